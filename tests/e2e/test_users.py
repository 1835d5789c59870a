"""Users and permissions on every port, and the rules of redis-server beside ours."""

import base64
import json
import os
import socket
import subprocess
import threading
import time

import grpc
import pytest
import redis
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from conftest import BINARY, COMMAND_TIMEOUT, Cluster, Node, http, slipring, wait_until

ADMIN = ("admin", "a secret")
# Paths that tell nothing about data or members.
OPEN_PATHS = {"/", "/dashboard/main.js", "/explorer", "/health", "/healthz", "/openapi.json", "/readyz"}


@pytest.fixture(scope="module")
def secured():
    """Two nodes on which clients need a password."""
    cluster = Cluster(2)
    first = redis.Redis(port=cluster.nodes[0].redis_port)
    first.acl_setuser(ADMIN[0], enabled=True, passwords=[f"+{ADMIN[1]}"], commands=["+@all"], keys=["*"], channels=["*"])
    first.execute_command("ACL", "SETUSER", "weak", "on", ">weak")
    first.execute_command("ACL", "SETUSER", "default", "off")
    wait_until("all nodes know the users", lambda: is_closed(cluster.nodes[1]))
    yield cluster
    cluster.close()


def is_closed(node):
    try:
        return not redis.Redis(port=node.redis_port).ping()
    except redis.AuthenticationError:
        return True


def client(node, user=ADMIN, **options):
    return redis.Redis(port=node.redis_port, username=user[0], password=user[1], decode_responses=True, **options)


def create(cluster, name, *rules):
    """Creates a user with its name as the password, and waits until all nodes know it."""
    client(cluster.nodes[0]).execute_command("ACL", "SETUSER", name, "reset", "on", f">{name}", *rules)
    lines = lambda node: client(node).acl_list()
    wait_until("all nodes know the user", lambda: lines(cluster.nodes[0]) == lines(cluster.nodes[1]))
    return name, name


def curl(node, user, method, path, data=None):
    return http(node, method, path, *(["-H", f"Authorization: {authorization(user)}"] if user else []), data=data)


def authorization(user):
    """The header for a name with its password or token."""
    is_token = user[1].startswith("sl1_")
    return f"Bearer {user[1]}" if is_token else f"Basic {base64.b64encode(':'.join(user).encode()).decode()}"


# Each user begins without rules. `A \| B` are two steps.
RULES = """
+get|+@read|+@read ~a*|~a* +@all|allkeys +@all -@dangerous|~* +@all -set|~* +@all -@write|%R~a* +@all|%W~a* +@all|%RW~a* +@all|%R~a* %W~a* +@all
~* +@string -@write|~* +config|~* +config|get|~* +@all -config|~* +@all -config|set|~* +@all -config +config|get|~* +@all -@all +get|~* -@all +@keyspace
allchannels +@all|&news* +@all|&news* &b +@pubsub|resetchannels +@all|&* resetchannels &a +@all|~* +@all resetkeys|~* +@all reset|nocommands allcommands ~a
(~a* +get) (%W~b* +set)|~a* +get (~b* +@all)|(~a* +@read) clearselectors|~* +select|0 +get|+GET ~A*|~[ab]* +@all|~?1 +@all|~a\\\\* +@all|~* +hset +lpush +eval
~* +@read -@all +@read|~* +get +mget -get|~* +get -@read|~* -@read +get|+@fast ~*|+@slow ~*|+@transaction +@connection|+@admin|+client|id|+client -client|kill
+nosuch|+@nosuch|foo|%~a|%X~a|~* ~a|&* &a|#12|<nope|!12|+config|nosuch|-config|nosuch|(~a|(on)|-get|x|+|-|sanitize-payload|skip-sanitize-payload|on off on
"""
COMMANDS = """
GET a1|GET b1|GET c|SET a1 v|SET b1 v|SET a1 v GET|MGET a1 a2|MGET a1 b1|MSET a1 v b1 v|DEL a1|EXISTS b1|INCR a1|APPEND a1 v|GETDEL a1|RENAME a1 a2|COPY a1 b1
BITOP AND a1 a2 b1|BITFIELD a1 GET u8 0|BITFIELD a1 SET u8 0 1|TTL a1|EXPIRE a1 9|TYPE a1|DUMP a1|KEYS x|SCAN 0|DBSIZE|FLUSHALL|PING|ECHO x|SELECT 0|SELECT 1
CONFIG GET timeout|CONFIG SET timeout 0|CLIENT ID|CLIENT LIST|CLIENT KILL x|ACL WHOAMI|ACL LIST|PUBLISH news1 x|PUBLISH b x|SUBSCRIBE news1|PSUBSCRIBE news*|PSUBSCRIBE n*
SPUBLISH b x|UNSUBSCRIBE b|MULTI|EXEC|AUTH x|INFO|COMMAND COUNT|CLUSTER KEYSLOT a|WAIT 0 0|MONITOR|SHUTDOWN|DEBUG SLEEP 0|OBJECT ENCODING a1
"""


def cells(table):
    """The cells of a table. A bar between letters belongs to a subcommand, such as config|get."""
    for line in table.strip().splitlines():
        cell = ""
        for part in line.split("|"):
            is_sub = cell and part and part.split(" ")[0] in ("get", "set", "nosuch", "id", "kill", "0", "x") and cell.split(" ")[-1][1:] in (
                "config", "client", "select", "get")
            if cell and not is_sub:
                yield cell
            cell = f"{cell}|{part}" if is_sub else part
        yield cell


def reply(connection, *words):
    try:
        return connection.execute_command(*words)
    except redis.RedisError as error:
        return f"error: {error}"


def test_rules_allow_what_they_allow_in_redis(cluster, real_redis):
    ours, theirs = (redis.Redis(port=port, decode_responses=True) for port in (cluster.nodes[0].redis_port, real_redis))
    differences, asked = [], [command.split(" ") for command in cells(COMMANDS)]
    for rules in cells(RULES):
        set_up = [reply(one, "ACL", "SETUSER", "tried", "reset", *rules.split(" ")) for one in (ours, theirs)]
        # Our errors do not repeat passwords and hashes.
        hidden = rules.split(" ")[0][0] in "#<!"
        if hidden and all(str(one).startswith("error") for one in set_up):
            continue
        if set_up[0] != set_up[1]:
            differences.append((rules, *set_up))
        pipes = [one.pipeline(transaction=False) for one in (ours, theirs)]
        for pipe in pipes:
            for command in asked:
                pipe.execute_command("ACL", "DRYRUN", "tried", *command)
        told = zip(asked, *(map(str, pipe.execute(raise_on_error=False)) for pipe in pipes))
        differences += [(rules, *one) for one in told if one[1] != one[2]]
    assert ours.acl_deluser("tried") == 1
    assert differences == []


def test_real_calls_are_refused_with_the_errors_of_redis(cluster, real_redis):
    ports = cluster.nodes[0].redis_port, real_redis
    admins = [redis.Redis(port=port) for port in ports]
    for admin in admins:
        admin.execute_command("ACL", "SETUSER", "caller", "reset", "on", ">pw", "~a*", "&news*", "+@all", "-@dangerous")
        admin.mset({"a1": "1", "b1": "1"})
    connections = [redis.Redis(port=port, username="caller", password="pw", decode_responses=True).connection_pool.get_connection("_") for port in ports]
    lines = ["GET a1", "GET b1", "MGET a1 b1", "KEYS *", "FLUSHALL", "PUBLISH news1 x", "PUBLISH b x", "ACL WHOAMI", "ACL LIST", "MULTI", "SET a1 2", "SET b1 2",
             "EXEC", "MULTI", "GET a1", "EXEC", "GET", "NOSUCH", "AUTH wrong", "AUTH caller wrong", "AUTH caller pw", "HELLO 2 AUTH caller wrong", "GET a1", "RESET",
             "ACL WHOAMI", "SUBSCRIBE b", "AUTH caller pw", "SUBSCRIBE b", "SUBSCRIBE news1"]
    for line in lines:
        replies = []
        for connection in connections:
            connection.send_command(*line.split(" "))
            try:
                replies.append(connection.read_response())
            except redis.RedisError as error:
                replies.append(f"error: {error}")
        assert replies[0] == replies[1], line
    admins[0].acl_deluser("caller")


@pytest.mark.feature_70
def test_clients_need_a_login(secured):
    for node in secured.nodes:
        plain = redis.Redis(port=node.redis_port)
        with pytest.raises(redis.AuthenticationError, match="Authentication required"):
            plain.get("k")
        with pytest.raises(redis.AuthenticationError, match="HELLO must be called with the client already authenticated"):
            redis.Redis(port=node.redis_port, protocol=3).ping()
        with pytest.raises(redis.AuthenticationError, match="invalid username-password pair or user is disabled"):
            client(node, ("admin", "wrong")).ping()
        assert client(node).acl_whoami() == "admin" and client(node, protocol=3).ping()
        assert curl(node, None, "GET", "/v1/kv/default/k")[0] == 401 and curl(node, ADMIN, "GET", "/v1/buckets")[0] == 200
        assert curl(node, ("admin", "wrong"), "GET", "/v1/buckets")[0] == 401
        assert all(curl(node, None, "GET", path)[0] == 200 for path in OPEN_PATHS)
        with socket.create_connection(("127.0.0.1", node.redis_port), timeout=COMMAND_TIMEOUT) as stranger:
            stranger.sendall(b"*2\r\n$4\r\nPING\r\n$1000000\r\n")
            assert b"unauthenticated" in stranger.makefile("rb").readline(), "a stranger must not fill the memory"


# Allowed without permissions.
WITHOUT_RULES = {"auth", "hello", "quit", "reset"}


def test_no_command_forgets_the_check(secured):
    node, admin = secured.nodes[0], client(secured.nodes[0])
    weak = client(node, ("weak", "weak"), single_connection_client=True)
    allowed = []
    for entry in admin.execute_command("COMMAND").values():
        if entry["name"] in WITHOUT_RULES:
            continue
        subcommands = [sub[0].split("|") for sub in entry.get("subcommands", [])] or [[entry["name"]]]
        for name in subcommands:
            arity = next((abs(sub[1]) for sub in entry.get("subcommands", []) if sub[0].split("|") == name), abs(entry["arity"]))
            told = reply(weak, *name, *["1"] * (arity - len(name)))
            if "no permissions to run" not in str(told):
                allowed.append((name, told))
    assert allowed == []


def http_requests(node):
    """A request for each method of each route: the method, the route, the path and the body."""
    described = json.loads(http(node, "GET", "/openapi.json")[1])["paths"]
    bodies = {
        "/v1/buckets": {"name": "planted"}, "/v1/buckets/{bucket}": {"replicas": 1}, "/v1/layout/changes": {"partitions": 512}, "/kv": {"key": "k", "value": 1},
        "/v1/layout/plan": {"partitions": 512}, "/v1/channels/{key}": {"message": "x"}, "/v1/services/{service}/{bucket}/{key}": "Take",
        "/v1/collections/{bucket}/{key}": {"command": "HDEL", "arguments_base64": ["Zg=="]},
        "/v1/inspect/{bucket}": {"commands": [["TYPE", "k"]]},
        "/v1/buckets/{bucket}/conversion": {"preset": "strong"},
        "/v1/credits/transfers": {"id": "a", "to": "user:admin", "amount": 1},
        "/v1/txn/{bucket}": {"then": [{"op": "delete", "key": "k"}]},
        "/v1/federation/join": {"token": "x"}, "/v1/federation/remove": {"clusters": ["x"]},
        "/v1/limits/{key}": {"rate": "1/1s"}, "/cache/{key}": {"value": 1, "duration": "9s"}, "/v1/users/{name}": {"rules": ["on"]},
        "/v1/users/{name}/tokens": {}, "/v1/registry/{name}": {"address": "10.0.0.1:1", "ttl_ms": 9000},
        "/v1/queues/{name}/send": {"messages": [{"body": "x"}]},
        **{f"/v1/queues/{{name}}/{verb}": {"receipts": ["1-a"]} for verb in ("acknowledge", "extend", "release")},
    }
    for path, methods in described.items():
        place = path.replace("{bucket}", "default").replace("{service}", "kv").replace("{name}", "admin").replace("{key}", "k").replace("{id}", "0" * 16)
        place = place.replace("{log}", "l").replace("{index}", "0").replace("{size}", "0").replace("{cluster}", "0" * 32)
        for method in set(methods) - {"parameters"}:
            body = json.dumps(bodies.get(path, {})).encode() if "requestBody" in methods[method] else None
            # This step of an import deletes the key k.
            body = b"\x07default\x01\x01k\0\x01\0\0" if path == "/v1/transfers/steps" else body
            body = b'{"token": 1}' if (path, method) == ("/v1/locks/{key}", "put") else body
            place_asked = f"{place}?address=a" if (path, method) == ("/v1/registry/{name}", "delete") else place
            place_asked = f"{place}?token=1" if (path, method) == ("/v1/locks/{key}", "delete") else place_asked
            place_asked = "/v1/blobs/blobs/k" if path == "/v1/blobs/{bucket}/{key}" else place_asked
            place_asked = "/dashboard/main.js" if path == "/dashboard/{key}" else place_asked
            yield method.upper(), path, place_asked, body


def test_no_http_route_forgets_the_check(secured):
    node, told = secured.nodes[1], []
    for method, path, place, body in http_requests(node):
        statuses = [curl(node, user, method, place, data=body)[0] for user in (None, ("weak", "weak"))]
        if statuses != ([200, 200] if place in OPEN_PATHS else [401, 403]):
            told.append((method, path, statuses))
    assert told == []


def grpc_answers(node, user, skipped=()):
    """Calls each method as a user, or without a login. Returns the answer or the status of each."""
    channel = grpc.insecure_channel(node.http, options=[("grpc.enable_http_proxy", 0)])
    base = ProtoReflectionDescriptorDatabase(channel)
    pool, told = DescriptorPool(base), {}
    metadata = [("authorization", authorization(user))] if user else []
    fields = {
        "Kv": {"bucket": "default", "key": b"k"}, "Services": {"service": "kv", "bucket": "default", "key": b"k", "request": '"Take"'},
        "Channels/Subscribe": {"channels": [b"c"]}, "Channels/Publish": {"channel": b"c"}, "Buckets/Create": {"name": "planted"},
        "Transactions": {"then": [{"key": b"k", "delete": {}}]}, "Watches": {"key": b"k"}, "Names": {"name": b"k"},
        "Logs": {"log": "l"}, "Buckets/Delete": {"name": "cache"}, "Buckets/Change": {"name": "cache", "replicas": 1},
        "Locks": {"name": b"k", "token": 1}, "Queues": {"queue": "k", "messages": [{"body": b"x"}], "receipts": ["1-a"]},
        "Limits": {"key": b"k", "count": 1, "period_ms": 1000}, "DhtNode/QueryDht": {"ty": "Set", "key": b"k", "value": b"x"},
        "RateLimitService": {"domain": "d", "descriptors": [{"entries": [{"key": "k"}], "limit": {"requests_per_unit": 1, "unit": 1}}]},
    }
    for service in base.get_services():
        if service.startswith("grpc."):
            continue
        for method in pool.FindServiceByName(service).methods:
            short = f"{service.rsplit('.')[-1]}/{method.name}"
            if short in skipped:
                continue
            request = GetMessageClass(method.input_type)
            wanted = fields.get(short, fields.get(short.split("/")[0], {}))
            given = {name: value for name, value in wanted.items() if name in method.input_type.fields_by_name}
            make = channel.unary_stream if method.server_streaming else channel.unary_unary
            call = make(f"/{service}/{method.name}", request.SerializeToString, GetMessageClass(method.output_type).FromString)
            try:
                answer = call(request(**given), metadata=metadata, timeout=60)
                told[short] = str(next(answer) if method.server_streaming else answer)
            except grpc.RpcError as error:
                told[short] = error.code().name
    channel.close()
    return told


def test_no_grpc_method_forgets_the_check(secured):
    for user, wanted in [(None, "UNAUTHENTICATED"), (("weak", "weak"), "PERMISSION_DENIED")]:
        told = grpc_answers(secured.nodes[0], user)
        assert {method: code for method, code in told.items() if code != wanted} == {}


TOKENS = {"read-only": {"read_only": True}, "add-only": {"add_only": True}, "prefix": {"prefix": "own:"}, "bucket": {"bucket": "cache"}}
USERS = {"read-only": ["--read-only"], "prefix": ["--prefix", "own:"], "bucket": ["--bucket", "cache"]}
# The changes that the limits of a guest allow.
OWN_CHANGES = {
    "token add-only": {"PUT /v1/blobs/{bucket}/{key}"},
    "token bucket": {"PUT /cache/{key}", "DELETE /cache/{key}"},
    "user prefix": {"POST /v1/credits/transfers"},
}
OWN_CHANGES["user bucket"] = OWN_CHANGES["user prefix"] | OWN_CHANGES["token bucket"]


def token_for(cluster, limits):
    """The login of a token of the administrator."""
    body = curl(cluster.nodes[0], ADMIN, "POST", "/v1/users/admin/tokens", data=json.dumps(limits).encode())[1]
    return ADMIN[0], json.loads(body)["token"]


@pytest.fixture(scope="module", params=[f"token {name}" for name in TOKENS] + [f"user {name}" for name in USERS])
def guest(request, secured, tmp_path_factory):
    """A login that must not change the keys of the tests, nor anything else that it shares with other clients, and its own changes."""
    kind, name = request.param.split()
    own = OWN_CHANGES.get(request.param, set())
    if kind == "token":
        return token_for(secured, TOKENS[name]), own
    folder = tmp_path_factory.mktemp("passwords")
    (folder / "admin").write_text(ADMIN[1])
    (folder / "guest").write_text("a secret of the guest")
    login = ("--user", ADMIN[0], "--password-file", folder / "admin")
    slipring("user", "add", name, *USERS[name], "--new-password-file", folder / "guest", *login, node=secured.nodes[0])
    return (name, "a secret of the guest"), own


# The commands without the flag `readonly` that a guest may run. Every other command of the table must be rejected.
HARMLESS = {
    "concern only their connection": """
        asking auth client|caching client|capa client|getname client|getredir client|id client|info client|no-touch client|reply
        client|setinfo client|setname client|trackinginfo discard exec hello multi quit readonly readwrite reset select
        slipring.acks unwatch wait waitaof watch psubscribe punsubscribe ssubscribe subscribe sunsubscribe unsubscribe""",
    "change nothing": """
        acl|cat acl|genpass acl|whoami cluster|countkeysinslot cluster|getkeysinslot cluster|info cluster|keyslot cluster|links
        cluster|myid cluster|myshardid cluster|nodes cluster|shards cluster|slots command|count command|docs command|getkeys
        command|getkeysandflags command|info command|list echo function|dump function|list function|stats info memory|doctor
        memory|malloc-stats memory|purge memory|stats ping pubsub|channels pubsub|numpat pubsub|numsub pubsub|shardchannels
        pubsub|shardnumsub script|debug script|exists script|show time sentinel|ckquorum
        sentinel|get-master-addr-by-name sentinel|master sentinel|masters sentinel|myid sentinel|replicas sentinel|sentinels sentinel|slaves""",
    "check each command of the script": "eval evalsha fcall",
    "add to a cache, under the digest of the content": "script|load",
    "reach only clients with the same permissions": "client|tracking function|kill script|kill",
}
# These find their keys by a keyword or a count.
ARGUMENTS = {"xreadgroup": "GROUP g c STREAMS k >"}


def test_guest_changes_nothing_shared_with_any_command(secured, guest):
    node, (login, own), allowed = secured.nodes[0], guest, []
    connection = client(node, login, single_connection_client=True)
    connection.response_callbacks.clear()
    harmless = " ".join(HARMLESS.values()).split()
    admin = client(node)
    admin.response_callbacks.clear()
    rows = [row for entry in admin.execute_command("COMMAND") for row in entry[9] or [entry]]
    assert set(harmless) <= {row[0] for row in rows}
    for name, arity, flags, *_ in rows:
        if name in harmless or name in own or name.endswith("|help") or "readonly" in flags:
            continue
        words = name.split("|")
        told = reply(connection, *words, *ARGUMENTS.get(name, "1 " * (abs(arity) - len(words))).split())
        if "no permissions" not in str(told):
            allowed.append((name, told))
    for command in ["'SET', 'k', 'v'", "'FLUSHDB'", "'FLUSHALL'", "'PUBLISH', 'c', 'x'"]:
        told = reply(connection, "EVAL", f"return redis.call({command})", 0)
        if "permissions" not in str(told):
            allowed.append((command, told))
    assert allowed == []


# The requests that only read, besides those with the method GET.
READING_ROUTES = {"/v1/inspect/{bucket}"}
READING_METHODS = """
    Buckets/List Channels/Subscribe Cluster/Layout Cluster/Status Kv/Get Kv/Scan Locks/Get Logs/Prove Logs/ProveConsistency Logs/Read
    Logs/Status Names/Get Names/Inspect Names/List Queues/GetStats Queues/List Watches/Watch""".split()


def test_guest_changes_nothing_shared_over_http_or_grpc(secured, guest):
    node, (login, own), allowed = secured.nodes[0], guest, []
    assert curl(node, ADMIN, "PUT", "/v1/blobs/blobs")[0] < 300
    for method, path, place, body in http_requests(node):
        if method == "GET" or path in READING_ROUTES or f"{method} {path}" in own:
            continue
        status, answer, _ = curl(node, login, method, place, data=body)
        # The rights to a conflict are those to its key, so the node looks for the conflict first.
        if status != 403 and (path, status) != ("/v1/conflicts/{id}/restore", 404):
            allowed.append((method, path, status, answer))
    told = grpc_answers(node, login, {*READING_METHODS, *own})
    assert allowed + [(method, code) for method, code in told.items() if code != "PERMISSION_DENIED"] == []


def test_limited_token_redirects_invalidations_only_to_its_like(secured):
    limits = {"read_only": True}
    connect = lambda user: client(secured.nodes[0], user, single_connection_client=True)
    tracking, renewed = (connect(token_for(secured, limits | {"ttl_ms": ttl})) for ttl in (600_000, 900_000))
    for other in (connect(ADMIN), connect(token_for(secured, {"prefix": "other:"}))):
        assert "may not redirect" in reply(tracking, "CLIENT", "TRACKING", "ON", "REDIRECT", other.client_id())
    assert reply(tracking, "CLIENT", "TRACKING", "ON", "REDIRECT", renewed.client_id()) == "OK"


def test_limited_user_reaches_its_keys_alone(secured):
    user, admin = create(secured, "app", "~app:*", "&app:*", "+@all", "-@admin"), client(secured.nodes[0])
    admin.mset({"app:1": "1", "app:2": "2", "other": "3"})
    for node in secured.nodes:
        app = client(node, user)
        assert app.mget("app:1", "app:2") == ["1", "2"] and sorted(app.scan_iter()) == ["app:1", "app:2"] == sorted(app.keys())
        assert app.randomkey() in ("app:1", "app:2")
        assert "may not use all keys" in reply(app, "CLIENT", "TRACKING", "ON", "BCAST")
        for command in (["MGET", "app:1", "other"], ["GET", "other"], ["COPY", "app:1", "other"], ["SUBSCRIBE", "other"], ["PUBLISH", "other", "x"]):
            assert "no permissions" in reply(app, *command), command
        with pytest.raises(redis.exceptions.NoPermissionError):
            pipe = app.pipeline()
            pipe.set("app:1", "4").set("other", "4").execute()
        ask = lambda *request, **data: curl(node, user, *request, **data)
        assert ask("GET", "/v1/kv/default/app:1")[:2] == (200, b"1") and ask("GET", "/v1/kv/default/other")[0] == 403
        assert sorted(json.loads(ask("GET", "/v1/kv/default")[1])["keys"]) == ["app:1", "app:2"]
        assert ask("POST", "/v1/services/kv/default/other", data=b'"Get"')[0] == 403 == ask("GET", "/v1/channels/other")[0]
        assert ask("PUT", "/v1/kv/default/app:2", data=b"2")[0] == 204 and ask("DELETE", "/v1/kv/default/other")[0] == 403
    assert admin.get("other") == "3" and admin.get("app:1") == "1"
    log = admin.acl_log()
    assert {"app"} <= {entry["username"] for entry in log} and {"key", "channel"} <= {entry["reason"] for entry in log}


def test_limited_user_reaches_its_keys_alone_over_grpc(secured):
    user, admin = create(secured, "remote", "~remote:*", "+@all", "-@admin"), client(secured.nodes[0])
    admin.mset({"remote:1": "1", "other": "3"})
    login = base64.b64encode(":".join(user).encode()).decode()
    with grpc.insecure_channel(secured.nodes[1].http, options=[("grpc.enable_http_proxy", 0)]) as channel:
        methods = DescriptorPool(ProtoReflectionDescriptorDatabase(channel)).FindServiceByName("slipring.v1.Kv").methods_by_name

        def ask(name, **fields):
            method = methods[name]
            make = channel.unary_stream if method.server_streaming else channel.unary_unary
            call = make(f"/slipring.v1.Kv/{name}", GetMessageClass(method.input_type).SerializeToString, GetMessageClass(method.output_type).FromString)
            return call(GetMessageClass(method.input_type)(**fields), metadata=[("authorization", f"Basic {login}")], timeout=60)

        assert b"1" in ask("Get", key=b"remote:1").SerializeToString()
        assert [key for page in ask("Scan") for key in page.keys] == [b"remote:1"]
        for name in ("Get", "Put", "Delete", "Increment"):
            with pytest.raises(grpc.RpcError, match="PERMISSION_DENIED"):
                ask(name, key=b"other")
    assert admin.get("other") == "3"


def test_permissions_can_be_for_one_bucket(secured):
    user, node = create(secured, "cached", "~*", "+@all", "bucket=cache"), secured.nodes[0]
    assert "no permissions" in reply(client(node, user), "GET", "k") and client(node, user, db=1).set("k", "v")
    assert curl(node, user, "GET", "/v1/kv/default/k")[0] == 403 and curl(node, user, "GET", "/v1/kv/cache/k")[:2] == (200, b"v")


def test_changed_user_is_checked_again_at_once(secured):
    (one, other), admin = secured.nodes, client(secured.nodes[0])
    user = create(secured, "leaving", "~*", "&*", "+@all")
    listening = client(other, user).pubsub()
    listening.subscribe("c")
    assert listening.get_message(timeout=60)["type"] == "subscribe"
    working = client(other, user, single_connection_client=True, retry=None)
    stream = subprocess.Popen(["curl", "-sN", "-u", "leaving:leaving", f"http://{other.http}/v1/channels/c"], stdout=subprocess.PIPE)
    assert working.set("k", "v")
    wait_until("both listen", lambda: dict(admin.pubsub_numsub("c"))["c"] == 2)
    admin.execute_command("ACL", "SETUSER", "leaving", "-set")
    wait_until("the change counts", lambda: "no permissions" in str(reply(working, "SET", "k", "v")))
    assert stream.wait(timeout=60) is not None, "a subscription ends when the permissions change"
    assert admin.acl_deluser("leaving") == 1
    assert "no permissions" not in str(reply(client(one, user), "PING"))
    wait_until("its connections are closed", lambda: not [one for one in client(other).client_list() if one["user"] == "leaving"])
    with pytest.raises((redis.ConnectionError, redis.AuthenticationError)):
        working.ping()


def test_token_has_fewer_permissions_and_can_be_revoked(secured):
    node, other = secured.nodes
    create(secured, "robot", "~*", "+@all")
    limits = json.dumps({"prefix": "robot:", "bucket": "default", "ttl_ms": 600_000}).encode()
    status, body, _ = curl(node, ADMIN, "POST", "/v1/users/robot/tokens", data=limits)
    token = json.loads(body)["token"]
    ask = lambda node, method, path, **data: http(node, method, path, "-H", f"Authorization: Bearer {token}", **data)[0]
    wait_until("the other node knows the token", lambda: ask(other, "PUT", "/v1/kv/default/robot:1", data=b"x") == 204)
    assert status == 201 and ask(node, "GET", "/v1/kv/default/robot:1") == 200
    assert ask(node, "GET", "/v1/kv/default/other") == 403 == ask(node, "GET", "/v1/kv/cache/robot:1") == ask(node, "GET", "/v1/cluster")
    assert client(other, ("robot", token)).get("robot:1") == "x" and "no permissions" in reply(client(other, ("default", token)), "GET", "other")
    [listed] = next(user["tokens"] for user in json.loads(curl(node, ADMIN, "GET", "/v1/users")[1])["users"] if user["name"] == "robot")
    assert token not in json.dumps(client(node).acl_list()) and curl(node, ADMIN, "DELETE", f"/v1/tokens/{listed['id']}")[0] == 204
    wait_until("the other node refuses the token", lambda: ask(other, "GET", "/v1/kv/default/robot:1") == 401)


def test_expired_token_ends_open_connections(secured):
    node = secured.nodes[0]
    create(secured, "brief", "~*", "&*", "+@all", "-@admin")
    token = json.loads(curl(node, ADMIN, "POST", "/v1/users/brief/tokens", data=b'{"ttl_ms": 5000}')[1])["token"]
    working = client(node, ("brief", token), single_connection_client=True, retry=None)
    stream = subprocess.Popen(["curl", "-sN", "-H", f"Authorization: Bearer {token}", f"http://{node.http}/v1/channels/c"], stdout=subprocess.PIPE)
    assert working.set("k", "v")
    wait_until("the token ends", lambda: "error" in str(reply(working, "GET", "k")))
    assert stream.wait(timeout=60) is not None, "a subscription ends with its token"


def test_failing_logins_cost_little(secured):
    node = secured.nodes[0]
    assert client(node).ping()
    deadline = time.monotonic() + COMMAND_TIMEOUT
    with socket.create_connection(("127.0.0.1", node.redis_port), timeout=COMMAND_TIMEOUT) as guessing:
        replies = guessing.makefile("rb")
        for _ in range(100):
            guessing.sendall(b"AUTH admin guess\r\n" * 100)
            told = [replies.readline() for _ in range(100)]
            assert all(line.startswith(b"-WRONGPASS") for line in told)
            assert time.monotonic() < deadline, "each hashed guess delays its reply by 8 s, so these would take a day"
    assert client(node).ping(), "a known login still works"
    metrics = curl(node, ADMIN, "GET", "/metrics")[1].decode()
    assert int(metrics.split("slipring_failed_logins_total ")[1].split()[0]) >= 10_000


def test_two_administrators_cannot_remove_each_other(secured):
    """Each time, two nodes get the change of one administrator by the other one at the same moment."""
    admin = client(secured.nodes[0])
    # Users of other tests may be administrators, too.
    admin.acl_deluser("none", *set(admin.acl_users()) - {"default", "weak", ADMIN[0]})
    create(secured, "second", "~*", "&*", "+@all")
    users = {ADMIN[0]: ADMIN, "second": ("second", "second")}
    for _ in range(5):
        begin, replies = threading.Barrier(2), {}

        def disable(node, name, other):
            connection = client(node, users[name])
            connection.ping()
            begin.wait()
            replies[other] = reply(connection, "ACL", "SETUSER", other, "off")

        threads = [threading.Thread(target=disable, args=(node, *names)) for node, names in
                   zip(secured.nodes, [(ADMIN[0], "second"), ("second", ADMIN[0])])]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        off = [name for name, answer in replies.items() if answer is True or answer == "OK"]
        assert len(off) == 1, replies
        left = next(user for name, user in users.items() if name not in off)
        wait_until("it is on again", lambda: reply(client(secured.nodes[0], left), "ACL", "SETUSER", off[0], "on") in (True, "OK"))
        ready = lambda: all(client(node, user).ping() for node in secured.nodes for user in users.values())
        wait_until("both can log in", ready, is_passing=lambda error: isinstance(error, redis.RedisError))
    assert client(secured.nodes[0]).acl_deluser("second") == 1


def test_lost_password_of_the_administrator_can_be_replaced(tmp_path):
    node = Node(tmp_path, 0).start()
    recover = lambda check=True: subprocess.run([BINARY, "recover", "--data", node.data, "--admin", "root"], input="new\n", text=True,
                                                capture_output=True, timeout=COMMAND_TIMEOUT, check=check)
    try:
        first = redis.Redis(port=node.redis_port)
        first.execute_command("ACL", "SETUSER", "root", "on", ">lost", "~*", "&*", "+@all")
        first.execute_command("ACL", "SETUSER", "default", "off")
        assert "another process" in recover(check=False).stderr, "the node runs"
        node.terminate()
        assert "start this node" in recover().stdout
        node.start()
        root = client(node, ("root", "new"))
        wait_until("it has the new password", root.ping, is_passing=lambda error: isinstance(error, redis.RedisError))
        assert root.execute_command("ACL", "SETUSER", "default", "off") in (True, "OK")
        with pytest.raises(redis.AuthenticationError):
            client(node, ("root", "lost")).ping()
        root.execute_command("ACL", "SETUSER", "root", "resetpass", ">later")
        node.terminate()
        node.start()
        assert client(node, ("root", "later")).ping(), "the replacement happens once"
    finally:
        node.kill()


def test_commands_manage_users_and_show_the_history(tmp_path):
    node = Node(tmp_path, 0).start()
    try:
        def run(*arguments, user="root", text="", code=0):
            environment = {**os.environ, "SLIPRING_PASSWORD": "first secret"}
            login = ["--user", user] if user else []
            command = [BINARY, "--node", f"http://{node.http}", *login, *arguments]
            done = subprocess.run(command, input=text, capture_output=True, text=True, env=environment, timeout=COMMAND_TIMEOUT)
            assert done.returncode == code, done
            return done.stdout + done.stderr

        assert "another administrator" in run("user", "disable", "default", user=None, code=1)
        run("user", "add", "root", "--admin", user=None, text="first secret\n")
        run("user", "disable", "default")
        assert "needs a user" in run("status", user=None, code=1) and "cluster" in run("status")
        run("user", "add", "ada", "--read-only", "--prefix", "app:", text="second secret\n")
        assert "there is a user" in run("user", "add", "ada", text="x\n", code=1)
        assert "Unknown command" in run("user", "allow", "ada", "+nosuch", code=1)
        run("user", "allow", "ada", "+set")
        assert "%R~app:*" in run("user", "list") and run("cli", "ACL", "WHOAMI") == "root\n"
        token = run("user", "token", "ada", "--expires", "1d").strip()
        (tmp_path / "token").write_text(token)
        assert "no such key" in run("get", "app:1", "--user-token-file", str(tmp_path / "token"), user=None, code=1)
        assert "must not read" in run("get", "other", "--user-token-file", str(tmp_path / "token"), user=None, code=1)
        run("bucket", "create", "orders")
        told = run("audit")
        assert all(change in told for change in ("create user ada", "change user default", "create bucket orders", "root", "127.0.0.1"))
        for secret in ("first secret", "second secret", token, "argon2"):
            assert secret not in told + run("user", "list") + run("layout", "show", "--json") + node.log.read_text()
        run("user", "passwd", "ada", text="first secret\n")
        assert "no such key" in run("get", "app:1", user="ada", code=1)
        run("user", "delete", "ada")
        assert "ada" not in run("user", "list")
    finally:
        node.kill()
