"""Nodes with an S3 port, and clients for it. Each client gets its key and its address, and looks up nothing else."""

import collections
import contextlib
import datetime
import hashlib
import hmac
import http.client
import itertools
import json
import os
import re
import socket
import subprocess
import urllib.parse

import boto3
import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from conftest import BINARY, COMMAND_TIMEOUT, PATIENCE, Node

MIB = 1 << 20
# A long time limit avoids unknown outcomes on a slow machine.
FLAGS = ("--s3-port", "0", "--request-timeout-ms", "30000")
NUMBERS = itertools.count()
Key = collections.namedtuple("Key", "id secret")
Reply = collections.namedtuple("Reply", "status code body headers")
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"


class Port:
    """The S3 port of a node, with a key of the user default."""

    def __init__(self, node, key=None):
        self.node, self.address = node, json.loads(node.ready.read_text())["s3"]
        self.authority = str(node.data / "client-authority.pem") if "auto" in node.extra else None
        self.url = f"{'https' if self.authority else 'http'}://{self.address}"
        self.key = key or self.create_key("default")
        self.s3 = self.client()

    def command(self, *words, given=""):
        """Runs a command as the owner of the node."""
        line = [BINARY, *words, "--node", self.url.replace(self.address, self.node.http)]
        line += [
            "--user-token-file",
            self.node.data / "owner-token",
            *(["--ca", self.authority] if self.authority else []),
        ]
        done = subprocess.run(line, input=given, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def create_key(self, user, *limits):
        printed = json.loads(self.command("user", "key", user, "--json", *limits))
        return Key(printed["access_key_id"], printed["secret_access_key"])

    def client(self, key=None, url=None, **options):
        """boto3 with its defaults, except that it repeats no request."""
        core, key = botocore.session.Session(), key or self.key
        for file in ("config_file", "credentials_file"):
            core.set_config_variable(file, os.devnull)
        config = Config(proxies={}, retries={"total_max_attempts": 1}, read_timeout=PATIENCE, **options)
        session = boto3.Session(key.id, key.secret, region_name="us-east-1", botocore_session=core)
        return session.client("s3", endpoint_url=url or self.url, verify=self.authority, config=config)

    def new_bucket(self):
        name = f"bucket-{next(NUMBERS)}"
        self.s3.create_bucket(Bucket=name)
        return name

    def sign(self, method, target, headers=(), payload="UNSIGNED-PAYLOAD", age_s=0):
        """The headers of a request with Signature Version 4, and a function that signs its chunks and its trailer."""
        time = (datetime.datetime.now(datetime.UTC) - datetime.timedelta(seconds=age_s)).strftime("%Y%m%dT%H%M%SZ")
        headers = {"host": self.address, "x-amz-date": time, "x-amz-content-sha256": payload, **dict(headers)}
        scope, key, chain = f"{time[:8]}/eu-west-1/s3/aws4_request", f"AWS4{self.key.secret}".encode(), []
        for part in scope.split("/"):
            key = hmac.digest(key, part.encode(), "sha256")

        def sign_next(kind, data):
            hashes = [sha256(b"")] * (kind == "-PAYLOAD") + [sha256(data)]
            text = "\n".join([f"AWS4-HMAC-SHA256{kind}", time, scope, *chain[-1:], *hashes])
            chain.append(hmac.digest(key, text.encode(), "sha256").hex())
            return chain[-1]

        path, _, query = target.partition("?")
        pairs = sorted(urllib.parse.parse_qsl(query, keep_blank_values=True))
        names, lines = ";".join(sorted(headers)), "".join(f"{name}:{headers[name]}\n" for name in sorted(headers))
        request = "\n".join([method, path, urllib.parse.urlencode(pairs), lines, names, payload])
        fields = f"Credential={self.key.id}/{scope}, SignedHeaders={names}, Signature={sign_next('', request.encode())}"
        return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}, sign_next

    def send(self, method, target, body=b"", headers=()):
        """Sends a request as it is, without TLS. The target may be a whole URL."""
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=PATIENCE)) as connection:
            connection.request(method, target.removeprefix(self.url), body, dict(headers))
            return reply_of(connection.getresponse())

    def ask(self, method, target, body=b"", headers=(), **options):
        return self.send(method, target, body, self.sign(method, target, headers, **options)[0])

    def begin(self, target, length, headers=()):
        """A socket with the signed head of a PUT."""
        host, port = self.address.rsplit(":", 1)
        connection = socket.create_connection((host, int(port)), timeout=PATIENCE)
        signed = self.sign("PUT", target, {"content-length": length, **dict(headers)})[0]
        lines = [f"PUT {target} HTTP/1.1", *(f"{name}: {value}" for name, value in signed.items()), "", ""]
        connection.sendall("\r\n".join(lines).encode())
        return connection


@contextlib.contextmanager
def serving(folder, *flags):
    node = Node(folder, 0, extra=(*FLAGS, *flags)).start()
    try:
        yield Port(node)
    finally:
        node.kill()


@pytest.fixture(scope="module", params=["plain", "tls"])
def either_port(request, tmp_path_factory):
    """Clients frame and sign their bodies differently with and without TLS."""
    with serving(tmp_path_factory.mktemp("s3"), *(("--tls", "auto") if request.param == "tls" else ())) as port:
        yield port


def sha256(data):
    return hashlib.sha256(data).hexdigest()


def reply_of(response):
    body = response.read()
    code = re.search(rb"<Error><Code>(\w+)<", body) if response.status >= 300 else None
    return Reply(response.status, code and code[1].decode(), body, response.headers)


def reply_on(connection):
    response = http.client.HTTPResponse(connection)
    response.begin()
    return reply_of(response)


def refusal(operation, **arguments):
    """The code with which an operation of boto3 fails."""
    with pytest.raises(ClientError) as caught:
        operation(**arguments)
    return caught.value.response["Error"]["Code"]


def content(s3, bucket, key, **arguments):
    return s3.get_object(Bucket=bucket, Key=key, **arguments)["Body"].read()


def keys(s3, bucket, **arguments):
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, **arguments)
    return [one["Key"] for page in pages for one in page.get("Contents", [])]
