"""The replies of a node have exactly the fields and types that its OpenAPI document states."""

import contextlib
import json
import re
import tempfile

import pytest
from jsonschema import Draft202012Validator

from conftest import Cluster, http

TRANSACTION = [
    {"op": "get", "key": "k"},
    {"op": "put", "key": "k", "value_base64": "_w", "ttl_ms": 600_000},
    {"op": "get", "key": "k"},
    {"op": "delete", "key": "k"},
    {"op": "add", "key": "k", "delta": 2},
]
# The request, its body and the expected status. Braces enclose the value of a path parameter.
# It is removed at the end of the process.
FOLDER = tempfile.TemporaryDirectory()
REQUESTS = [
    ("POST /v1/buckets", {"name": "strong", "preset": "strong"}, 201),
    ("POST /v1/buckets", {"name": "all", "preset": "everywhere", "policy": {"on_conflict": "merge"}}, 201),
    ("POST /v1/buckets", {"name": "old", "number": 40}, 201),
    ("POST /v1/buckets/{old}/rename", {"name": "new"}, 200),
    ("GET /v1/buckets/{strong}", None, 200),
    ("GET /v1/buckets/{missing}", None, 404),
    ("PATCH /v1/buckets/{cache}", {"max_bytes": "64MB"}, 200),
    ("POST /kv", {"key": "k", "value": [1]}, 201),
    ("GET /v1/kv/{default}", None, 200),
    ("GET /v1/explain/{default}/{k}", None, 200),
    ("POST /v1/inspect/{default}", {"commands": [["SCAN", "0"], ["TYPE", {"base64": "_w"}]]}, 200),
    ("POST /v1/collections/{default}/{tags}", {"command": "SADD", "arguments_base64": ["_w"]}, 200),
    ("GET /v1/cluster/large-keys/{default}", None, 200),
    ("GET /v1/cluster/ok-to-stop?strict=true", None, 503),
    ("GET /clusters?details=true", None, 200),
    ("POST /v1/txn/{strong}", {"then": TRANSACTION}, 200),
    ("GET /v1/explain/{strong}/{k}", None, 200),
    ("POST /v1/channels/{news}", {"message": "hello"}, 200),
    ("POST /v1/layout/plan", {"buckets": [{"bucket": "default", "replicas": 5}]}, 200),
    ("GET /v1/layout/partitions/{default}", None, 200),
    ("POST /v1/join-tokens", {"uses": 2}, 201),
    ("PUT /v1/registry/{peers}", {"address": "127.0.0.1:1", "ttl_ms": 300_000}, 204),
    ("GET /v1/registry/{peers}", None, 200),
    ("POST /v1/limits/{login}", {"rate": "1/d"}, 200),
    ("POST /v1/limits/{login}", {"rate": "1/d", "use_status": True}, 429),
    ("GET /v1/locks/{door}", None, 200),
    ("POST /v1/locks/{door}", {"holder": "ada"}, 200),
    ("GET /v1/locks/{door}", None, 200),
    ("POST /v1/queues/{jobs}/send", {"messages": [{"body": "a"}, {"body_base64": "_w"}]}, 200),
    ("POST /v1/queues/{jobs}/receive", {"count": 2}, 200),
    ("POST /v1/queues/{jobs}/redrive", {}, 200),
    ("GET /v1/queues/{jobs}", None, 200),
    ("PUT /v1/names/{ada}", b"\xff", 201),
    ("PUT /v1/names/{ada}", b"other", 409),
    ("PUT /store/{ada}", b"other", 409),
    ("PUT /store/{grace}", b"text", 200),
    ("GET /v1/names/{grace}", None, 200),
    ("GET /v1/names/{ada}?inspect=true", None, 200),
    ("POST /v1/logs/{audit}/enable", None, 200),
    ("POST /v1/logs/{audit}/entries", b"entry", 201),
    ("GET /v1/logs/{audit}", None, 200),
    ("PUT /v1/blobs/{photos}", None, 200),
    ("PUT /v1/blobs/{photos}/{cat}", bytes(200_000), 201),
    ("GET /v1/blobs/{photos}/{cat}?extents=true", None, 200),
    ("GET /v1/blobs/{photos}/{cat}?chunk=0", None, 200),
    ("GET /v1/blobs/{photos}", None, 200),
    ("POST /v1/federation/invitations", {}, 201),
    ("PUT /v1/backups/schedule", {"target": "/absent", "every_ms": "1h"}, 409),
    ("PUT /v1/backups/schedule", {"target": FOLDER.name, "every_ms": "1h", "keep_within_ms": "30d"}, 200),
    ("POST /v1/backups/probe", None, 200),
    ("GET /v1/backups/window", None, 200),
    ("PUT /v1/users/{ada}", {"rules": ["on", "+@read"]}, 204),
    ("POST /v1/users/{ada}/tokens", {"read_only": True}, 201),
    ("POST /v1/users/{ada}/keys", {"bucket": "photos"}, 201),
]


@pytest.fixture
def node():
    with contextlib.closing(Cluster(1)) as cluster:
        yield cluster.nodes[0]


def closed(schema):
    """The same schema, but it rejects fields that it does not list."""
    if isinstance(schema, list):
        return [closed(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    limit = {"additionalProperties": False} if "object" in schema.get("type", ()) else {}
    return limit | {name: closed(value) for name, value in schema.items()}


def pattern(path):
    return re.sub(r"{\w+}", "{}", path.split("?")[0])


def test_replies_match_their_schemas(node):
    document = closed(json.loads(http(node, "GET", "/openapi.json")[1]))
    paths = {pattern(path): item for path, item in document["paths"].items()}

    def problems(described, value):
        schema = described["content"]["application/json"].get("schema", {}) | {"components": document["components"]}
        return [f"{error.json_path}: {error.message}" for error in Draft202012Validator(schema).iter_errors(value)]

    # These come last, so that their lists are not empty.
    reads = [(f"GET {path}", None, 200) for path, item in paths.items() if "get" in item and "{" not in path]
    for request, body, expected in REQUESTS + reads:
        method, path = request.split()
        operation = paths[pattern(path)][method.lower()]
        data = body
        if isinstance(body, dict):
            assert problems(operation["requestBody"], body) == [], request
            data = json.dumps(body).encode()
        status, reply, headers = http(node, method, re.sub("[{}]", "", path), data=data)
        # The probes fail while a new bucket has no leader or no survey. That reply has a schema too.
        is_probe = path in ("/readyz", "/v1/cluster/ok-to-stop")
        assert status == expected or (is_probe and status == 503), (request, reply)
        response = operation["responses"][str(status)]
        is_json = headers.get("content-type") == "application/json"
        assert is_json == ("application/json" in response.get("content", {})), request
        if is_json:
            assert problems(response, json.loads(reply)) == [], request
