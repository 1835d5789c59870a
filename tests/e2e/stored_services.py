"""All data besides Redis keys for the archive of a release. Each kind of data is a subclass of `Service`."""

import base64
import hashlib
import json
import re
from typing import ClassVar

import audit_logs
import blobs
import s3
import stored_keys
import strong
from conftest import answered, http, slipring, wait_until
from regions import ask, take
from s3_web import public_policy
from stored_keys import LARGE, SMALL, Keys, connect, paired
from test_watch import events

JSON = {"Content-Type": "application/json"}


def request(node, method, path, body=None, headers=None):
    """The status and the body of a response. Repeats a request that was rejected without effect."""

    def attempt():
        response = ask(node, method, path, body, headers)
        return response[0] != 503 and response

    return wait_until(f"{method} {path} is answered", attempt)


def call(node, method, path, **fields):
    """The JSON of a request that must succeed."""
    status, body = request(node, method, path, json.dumps(fields) if method in ("POST", "PUT") else None, JSON)
    assert status <= 300, (path, status, body)
    return json.loads(body or "null")


def pick(document, *names):
    return {name: document.get(name) for name in names}


class Service:
    """One kind of data.

    `fill` writes it with the release, and `change` goes on from it with the current binary. Both predict in `state`
    what `read` returns. `issued` contains what clients got from the release and use later, such as tokens.
    """

    is_in_backup = True

    def __init__(self, node, expected):
        self.node = node
        self.name = type(self).__name__
        self.state = expected["services"].setdefault(self.name, {})
        self.issued = expected["issued"].setdefault(self.name, {})


class Buckets(Service):
    POLICIES: ClassVar = {
        "strong": {"consistency": "strong"},
        "sharded": {"consistency": "strong", "shards": 2},
        "config": {"consistency": "strong"},
        "world": {"scope": "global"},
        "shared": {"on_conflict": "siblings", "durability": "fsync"},
        "lasting": {"ttl_ms": 10**12, "replicas": 2, "on_conflict": "merge"},
        "pages": {"engine": "memory", "durability": "none", "on_full": "evict", "max_bytes": 2**21},
    }

    def create(self, name, policy):
        preset = "strong" if "consistency" in policy else "durable"
        created = call(self.node, "POST", "/v1/buckets", name=name, preset=preset, policy=policy)
        self.state[name] = {"number": created["number"], "policy": created["policy"] | policy}

    def fill(self):
        # A deleted bucket leaves a gap in the numbers.
        call(self.node, "POST", "/v1/buckets", name="deleted")
        call(self.node, "DELETE", "/v1/buckets/deleted")
        self.state["deleted"] = None
        for name, policy in self.POLICIES.items():
            self.create(name, policy)

    def read(self):
        found = dict.fromkeys(self.state)
        for bucket in call(self.node, "GET", "/v1/buckets")["buckets"]:
            if bucket["name"] in found:
                # A later release may add fields to a policy.
                fields = (self.state[bucket["name"]] or bucket)["policy"]
                found[bucket["name"]] = {"number": bucket["number"], "policy": pick(bucket["policy"], *fields)}
        return found

    def change(self):
        self.create("later", {"durability": "fsync"})


class Relabelled(Service):
    """Buckets that have had another name, database number or kind. Each has keys from before and after that change."""

    # The presets with which they are created.
    PRESETS: ClassVar = {
        "to-strong": "durable",
        "to-quorum": "strong",
        "resharded": "strong",
        "reused": "strong",
        "left": "strong",
        "right": "durable",
    }

    def keys(self, name):
        return Keys(connect(self.node, name), self.state[name]["keys"])

    def create(self, name, preset, **fields):
        created = call(self.node, "POST", "/v1/buckets", name=name, preset=preset, **fields)
        self.state[name] = {"number": created["number"], "is_strong": preset == "strong", "keys": {}}
        # A conversion into a quorum bucket rejects lists and streams.
        stored_keys.fill(self.keys(name), name, SMALL, is_strong=False)
        stored_keys.fill_pages(self.keys(name), name)

    def convert(self, name, preset, *options):
        slipring("bucket", "convert", name, "--preset", preset, *options, "--wait", node=self.node)
        self.state[name]["is_strong"] = preset == "strong"

    def rename(self, old, new):
        call(self.node, "POST", f"/v1/buckets/{old}/rename", name=new)
        self.state[new] = self.state.pop(old)

    def swap(self, one, other):
        one, other = self.state[one], self.state[other]
        self.keys("right").run("SWAPDB", one["number"], other["number"])
        one["number"], other["number"] = other["number"], one["number"]

    def write_to_all(self, label):
        for name in self.state:
            keys = self.keys(name)
            for key in list(keys.model):
                stored_keys.change_key(keys, key, label)

    def fill(self):
        self.create_and_convert()
        self.relabel()

    def create_and_convert(self):
        for name, preset in self.PRESETS.items():
            self.create(name, preset)
        self.convert("to-strong", "strong")
        self.convert("to-quorum", "durable")
        self.convert("resharded", "strong", "--set", "shards=2")

    def relabel(self):
        self.rename("reused", "renamed")
        self.create("reused", "durable", number=100)
        self.swap("left", "right")
        self.write_to_all("relabelled")

    def read(self):
        found = {}
        for name in self.state:
            bucket = call(self.node, "GET", f"/v1/buckets/{name}")
            [keys] = wait_until(f"{name} is read", lambda name=name: [stored_keys.read(connect(self.node, name))])
            is_strong = bucket["policy"].get("consistency") == "strong"
            found[name] = {"number": bucket["number"], "is_strong": is_strong, "keys": keys}
        return found

    def change(self):
        self.convert("to-quorum", "strong")
        self.rename("renamed", "renamed-again")
        self.swap("to-strong", "right")
        self.write_to_all("relabelled again")


class Grown(Service):
    """A bucket that may evict, and whose shard has split. Its keys were then renamed, within shards and across them."""

    LIMIT: ClassVar = {"max_bytes": 2**30, "eviction": "allkeys-lru"}

    def keys(self):
        return Keys(connect(self.node, "grown"), self.state.setdefault("keys", {}))

    def split(self):
        def set_size(size):
            slipring("bucket", "set", "grown", "--set", "shards=auto", "--set", f"shard_bytes={size}", node=self.node)

        before = len(strong.bucket(self.node, "grown")["shards"])
        set_size("4KiB")
        wait_until("a split begins", lambda: len(strong.bucket(self.node, "grown")["shards"]) > before)
        set_size("1GiB")
        wait_until("the split has ended", lambda: not strong.bucket(self.node, "grown")["is_splitting"])

    def fill(self):
        call(self.node, "POST", "/v1/buckets", name="grown", preset="strong", policy=self.LIMIT)
        self.state["limit"] = self.LIMIT
        keys = self.keys()
        for prefix, size in {"near": LARGE // 4, "far": LARGE // 4, "kept": SMALL}.items():
            stored_keys.fill(keys, prefix, size, is_strong=True)
        for number in range(100):
            keys.set(f"ballast:{number}", "x" * 200)
        self.split()
        for key in list(keys.model):
            if key.startswith("near:"):
                keys.rename(key, f"{{{key}}}:renamed")
            elif key.startswith("far:"):
                keys.rename(key, f"{key}:renamed")
        keys.ltrim("{near:list}:renamed", LARGE)

    def read(self):
        [keys] = wait_until("grown is read", lambda: [stored_keys.read(connect(self.node, "grown"))])
        return {"keys": keys, "limit": pick(call(self.node, "GET", "/v1/buckets/grown")["policy"], *self.LIMIT)}

    def change(self):
        keys = self.keys()
        for key in list(keys.model):
            if not key.startswith("ballast:"):
                stored_keys.change_key(keys, key, "grown again")
        self.split()


class Sloppy(Service):
    """While a replica is down, other nodes store these keys as stand-ins."""

    def write(self, label):
        keys = Keys(connect(self.node, "baskets"), self.state)
        for number in range(16):
            keys.set(f"basket:{number}", label)

    def fill(self):
        call(self.node, "POST", "/v1/buckets", name="baskets", policy={"quorum": "sloppy", "replicas": 2})
        self.write("first")

    def read(self):
        values = answered(lambda: connect(self.node, "baskets").mget(list(self.state)))
        return {key: {"type": "string", "value": value} for key, value in zip(self.state, values, strict=True)}

    def change(self):
        self.write("later")


class Siblings(Service):
    PATH = "/v1/kv/shared/cart"

    def put(self, value, headers=None):
        assert request(self.node, "PUT", self.PATH, value, headers)[0] == 204

    def context(self):
        return {"If-Match": wait_until("it is read", lambda: http(self.node, "GET", self.PATH)[2].get("etag"))}

    def fork(self, *values):
        seen = self.context()
        for value in values:
            self.put(value, seen)
        self.state["values"] = sorted(values)

    def fill(self):
        self.put("first")
        self.fork("left", "right")

    def read(self):
        status, body = request(self.node, "GET", self.PATH)
        values = map(bytes.fromhex, json.loads(body)["siblings_hex"]) if status == 300 else [body]
        return {"values": sorted(value.decode() for value in values)}

    def change(self):
        self.fork("merged here", "merged there")


class Functions(Service):
    def run(self, *command):
        return answered(lambda: connect(self.node, "strong").execute_command(*command))

    def load(self, name):
        code = f"#!lua name={name}\nredis.register_function('{name}', function() return 'from {name}' end)"
        self.run("FUNCTION", "LOAD", code)
        self.state[name] = {"code": code, "result": f"from {name}"}

    def fill(self):
        for name in ("shop", "mail", "deleted"):
            self.load(name)
        self.run("FUNCTION", "DELETE", "deleted")
        del self.state["deleted"]

    def read(self):
        found = {}
        for library in map(paired, self.run("FUNCTION", "LIST", "WITHCODE")):
            name = library["library_name"]
            found[name] = {"code": library["library_code"], "result": self.run("FCALL", name, 0)}
        return found

    def change(self):
        self.load("later")


class Queues(Service):
    WAITING: ClassVar = [f"job {number}" for number in range(20)]

    def post(self, action, **fields):
        return call(self.node, "POST", f"/v1/queues/jobs/{action}", **fields)

    def receive(self, **fields):
        return self.post("receive", count=128, lease_ms="24h", **fields)["messages"]

    def lease(self, body, attempts):
        self.post("send", messages=[{"body": body, "attempts": attempts}])
        [message] = self.receive()
        return [message["receipt"]]

    def fill(self):
        self.post("acknowledge", receipts=self.lease("done", attempts=5))
        self.post("release", receipts=self.lease("poison", attempts=1))
        self.issued["receipts"] = self.lease("leased", attempts=5)
        self.post("release", receipts=self.lease("retried", attempts=5))
        self.post("send", messages=[{"body": "delayed", "delay_ms": "300d"}])
        self.post("send", messages=[{"body": body, "id": body} for body in self.WAITING])
        self.state.update(waiting=22, leased=1, dead=1, sent=25, acknowledged=1)

    def read(self):
        return pick(call(self.node, "GET", "/v1/queues/jobs"), *self.state)

    def change(self):
        """Only a receive shows the bodies, so they are compared here."""
        sent = self.post("send", messages=[{"body": "again", "id": "job 3"}, {"body": "later"}])["messages"]
        assert [message["duplicate"] for message in sent] == [True, False]
        received = self.receive()
        assert [message["body"] for message in received] == ["retried", *self.WAITING, "later"]
        assert [message["attempt"] for message in received] == [2] + [1] * 21
        [dead] = self.receive(dead=True)
        assert dead["body"] == "poison"
        self.post("acknowledge", receipts=[*self.issued["receipts"], dead["receipt"]])
        self.state.update(waiting=1, leased=22, dead=0, sent=26, acknowledged=3)


class Locks(Service):
    def acquire(self, name, holder):
        token = call(self.node, "POST", f"/v1/locks/{name}", ttl_ms="24h", holder=holder)["token"]
        assert token > self.issued.get("last_token", 0), "fencing tokens only rise"
        self.issued["last_token"] = token
        self.state[name] = {"held": True, "token": token, "holder": holder}

    def release(self, name):
        call(self.node, "DELETE", f"/v1/locks/{name}?token={self.state[name]['token']}")
        self.state[name] = {"held": False, "token": None, "holder": None}

    def fill(self):
        self.acquire("held", "ada")
        # No live record has the highest token.
        for _ in range(10):
            self.acquire("released", "grace")
            self.release("released")

    def read(self):
        locks = {name: call(self.node, "GET", f"/v1/locks/{name}") for name in self.state}
        return {name: pick(lock, "held", "token", "holder") for name, lock in locks.items()}

    def change(self):
        self.acquire("released", "edsger")
        assert request(self.node, "POST", "/v1/locks/held", "{}", JSON)[0] == 409
        call(self.node, "PUT", "/v1/locks/held", token=self.state["held"]["token"], ttl_ms="24h")
        self.release("held")


class Limits(Service):
    # No request returns within a day.
    RULES: ClassVar = {"bucket": {"rate": "1/1d", "burst": 100}, "window": {"rate": "100/1d"}}

    def take(self, algorithm, count):
        rule = self.RULES[algorithm]
        return call(self.node, "POST", f"/v1/limits/{algorithm}", algorithm=algorithm, take=count, **rule)

    def fill(self):
        self.state.update(dict.fromkeys(self.RULES, 100))
        self.change()

    def read(self):
        return {algorithm: self.take(algorithm, 0)["remaining"] for algorithm in self.RULES}

    def change(self):
        for algorithm in self.RULES:
            assert self.take(algorithm, 7)["allowed"]
            self.state[algorithm] -= 7


class Names(Service):
    def take(self, name, value):
        assert take(self.node, name, value)
        self.state[name] = value

    def fill(self):
        for number in range(5):
            self.take(f"name-{number}", f"user {number}")

    def read(self):
        names = call(self.node, "GET", "/v1/names")["names"]
        return {name: call(self.node, "GET", f"/v1/names/{name}?local=true")["value"] for name in names}

    def change(self):
        assert not take(self.node, "name-0", "another user")
        self.take("later", "user 5")


class Users(Service):
    def add(self, name, switch, *permissions):
        call(self.node, "PUT", f"/v1/users/{name}", rules=[switch, f">password of {name}", *permissions])

    def fill(self):
        self.add("reader", "on", "~small:*", "+get", "bucket=default")
        self.add("admin", "on", "~*", "&*", "+@all")
        self.add("disabled", "off", "~*", "+@all")
        self.add("deleted", "on", "~*", "+@all")
        call(self.node, "DELETE", "/v1/users/deleted")
        self.issued["token"] = call(self.node, "POST", "/v1/users/admin/tokens", prefix="small:")["token"]
        self.state.update(reader=[200, 403, 403], admin=[200] * 3, disabled=[401] * 3, deleted=[401] * 3)
        self.state["token"] = [200, 403, 200]

    def read(self):
        """For each login, the status of a read: of one key, of a key with another prefix, and in another bucket."""
        found = {}
        for name in self.state:
            basic = base64.b64encode(f"{name}:password of {name}".encode()).decode()
            login = {"Authorization": f"Bearer {self.issued['token']}" if name == "token" else f"Basic {basic}"}
            paths = ("default/small:string", "default/persisted", "strong/small:string")
            found[name] = [request(self.node, "GET", f"/v1/kv/{path}", headers=login)[0] for path in paths]
        return found

    def change(self):
        call(self.node, "PUT", "/v1/users/disabled", rules=["on"])
        self.state["disabled"] = [200] * 3


def blob(seed, size):
    """Bytes that compress well. Their period is prime, so that no two chunks are equal."""
    return (hashlib.shake_128(seed.encode()).digest(251) * (size // 251 + 1))[:size]


class Blobs(Service):
    def put(self, name, size):
        content = blob(name, size)
        status, body = request(self.node, "PUT", f"/v1/blobs/blobs/{name}", content, {"Content-Type": f"test/{name}"})
        assert status == 201, body
        self.state[name] = {"sha256": s3.sha256(content), "type": f"test/{name}", "root": json.loads(body)["root"]}

    def delete(self, name):
        call(self.node, "DELETE", f"/v1/blobs/blobs/{name}")
        del self.state[name]

    def fill(self):
        # A small blob is in its record.
        for name, size in {"empty": 0, "inline": 900, "coded": 140_000, "deleted": 900}.items():
            self.put(name, size)
        self.delete("deleted")

    def read(self):
        names = [entry["name"] for entry in call(self.node, "GET", "/v1/blobs/blobs")["blobs"]]
        return {name: wait_until(f"{name} is read", lambda name=name: self.download(name)) for name in names}

    def download(self, name):
        status, content, headers = blobs.ask(self.node, "GET", name)
        found = {"sha256": s3.sha256(content), "type": headers["Content-Type"], "root": headers["Slipring-Root"]}
        return status != 503 and found

    def change(self):
        self.put("later", 70_000)
        self.delete("inline")


class PlainPort(s3.Port):
    """An S3 port without boto3, which can sign only by the real clock."""

    def __init__(self, node, key):
        self.address = json.loads(node.ready.read_text())["s3"]
        self.url = f"http://{self.address}"
        self.key = key


class S3Objects(Service):
    """An object of two parts, with metadata."""

    def send(self, method, target, body=b"", headers=()):
        """Signs with the key in `issued` if there is one, by the node's clock."""
        key = self.issued.get("key")
        port = PlainPort(self.node, key and s3.Key(*key))

        def attempt():
            signed = port.sign(method, target, headers, age_s=self.node.clock_lag_s)[0] if key else headers
            reply = port.send(method, target, body, signed)
            return reply.status != 503 and reply

        reply = wait_until(f"{method} {target} is answered", attempt)
        assert reply.status in (200, 204), reply.body
        return reply

    def begin(self, name):
        reply = self.send("POST", f"/photos/{name}?uploads", headers={"x-amz-meta-author": "ada"})
        return f"/photos/{name}?uploadId={elements(reply, 'UploadId')[0]}"

    def complete(self, upload, parts):
        listed = "".join(
            f"<Part><PartNumber>{number}</PartNumber><ETag>{hashlib.md5(part).hexdigest()}</ETag></Part>"
            for number, part in enumerate(parts, 1)
        )
        self.send("POST", upload, f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode())

    def upload(self, name):
        parts = [blob(name, 2000), b"the end"]
        upload = self.begin(name)
        for number, part in enumerate(parts, 1):
            self.send("PUT", f"{upload}&partNumber={number}", part)
        self.complete(upload, parts)
        digest = hashlib.md5(b"".join(hashlib.md5(part).digest() for part in parts)).hexdigest()
        self.state[name] = {"sha256": s3.sha256(b"".join(parts)), "etag": f'"{digest}-2"', "x-amz-meta-author": "ada"}

    def fill(self):
        self.send("PUT", "/photos")
        self.upload("complete")

    def read(self):
        found = {}
        for name in self.state:
            reply = self.send("GET", f"/photos/{name}")
            found[name] = {"sha256": s3.sha256(reply.body), **pick(reply.headers, "etag", "x-amz-meta-author")}
        return found

    def change(self):
        self.upload("later")


def elements(reply, name):
    return re.findall(f"<{name}>(.*?)</{name}>", reply.body.decode())


class S3Settings(S3Objects):
    """The settings of a bucket of blobs, and the tags of an object."""

    TAGS = "<Tagging><TagSet><Tag><Key>owner</Key><Value>{}</Value></Tag></TagSet></Tagging>"
    DOCUMENTS: ClassVar = {
        "/photos?cors": "<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod>"
        "<AllowedOrigin>https://app.example</AllowedOrigin></CORSRule></CORSConfiguration>",
        "/photos?lifecycle": "<LifecycleConfiguration><Rule><ID>old</ID><Filter><Prefix>tmp/</Prefix></Filter>"
        "<Status>Enabled</Status><Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>",
        "/photos?policy": public_policy("photos", "/public/*"),
        "/photos?tagging": TAGS.format("ada"),
        "/photos/complete?tagging": TAGS.format("grace"),
    }

    @staticmethod
    def values(document):
        """The content of a document, whatever its order and its namespace."""
        if document.startswith("{"):
            return json.loads(document)
        return dict(re.findall(r"<(\w+)>([^<]+)<", document))

    def put(self, target, document):
        self.send("PUT", target, document.encode())
        self.state[target] = self.values(document)

    def fill(self):
        for target, document in self.DOCUMENTS.items():
            self.put(target, document)

    def read(self):
        return {target: self.values(self.send("GET", target).body.decode()) for target in self.state}

    def change(self):
        self.put("/photos?tagging", self.TAGS.format("edsger"))


class S3Uploads(S3Objects):
    """An access key, and an open upload with one part."""

    is_in_backup = False
    PARTS: ClassVar = [blob("open", 3000), b"written later"]

    def fill(self):
        key = call(self.node, "POST", "/v1/users/admin/keys")
        self.issued["key"] = [key["access_key_id"], key["secret_access_key"]]
        self.issued["upload"] = self.begin("open")
        self.send("PUT", f"{self.issued['upload']}&partNumber=1", self.PARTS[0])
        self.state["uploads"] = ["open"]

    def read(self):
        return {"uploads": elements(self.send("GET", "/photos?uploads"), "Key")}

    def change(self):
        self.send("PUT", f"{self.issued['upload']}&partNumber=2", self.PARTS[1])
        self.complete(self.issued["upload"], self.PARTS)
        assert self.send("GET", "/photos/open").body == b"".join(self.PARTS)
        self.state["uploads"] = []


class AuditLogs(Service):
    def append(self, entry):
        assert audit_logs.append(self.node, "payments", entry)["index"] == len(self.state["payments"])
        self.state["payments"].append(entry)

    def fill(self):
        self.state["payments"] = []
        # A full tile has 256 entries. Each append logs its tile again, which is too much for encrypted records.
        for number in range(5 if "--disk-key-file" in self.node.extra else 260):
            self.append(f"payment {number}")

    def read(self):
        return {"payments": [entry.decode() for entry in audit_logs.entries(self.node, "payments")]}

    def change(self):
        self.append("a later payment")
        audit_logs.log(self.node, "verify", "payments", "--log-key", audit_logs.state(self.node, "payments")["key"])


class Revisions(Service):
    """The revisions of keys, and the applied Raft entries that a watch replays."""

    is_in_backup = False

    def write(self, operation, key, when=(), **fields):
        transaction = {"if": when, "then": [{"op": operation, "key": key, **fields}]}
        response = call(self.node, "POST", "/v1/txn/config", **transaction)
        changes = self.state.setdefault("changes", [])
        assert response["succeeded"]
        assert response["revision"] > max((change["revision"] for change in changes), default=0)
        changes.append({"type": operation, "key": key, "value": fields.get("value"), "revision": response["revision"]})

    def fill(self):
        call(self.node, "POST", "/v1/logs/_bucket.config/enable")
        self.write("put", "kept", value="1")
        self.write("put", "deleted", value="2")
        self.write("delete", "deleted")
        audit_logs.events(self.node, "_bucket.config", type="delete")

    def read(self):
        last = call(self.node, "POST", "/v1/txn/config", then=[{"op": "get", "key": "kept"}])["revision"]
        changes = []
        with events(self.node, "config?after=0") as stream:
            for event in stream:
                assert event["type"] != "error", event
                if event["type"] != "progress":
                    changes.append(pick(event, "type", "key", "value", "revision"))
                if event["revision"] >= last:
                    break
        return {"changes": changes}

    def change(self):
        unchanged = {"key": "kept", "revision": self.state["changes"][0]["revision"]}
        self.write("put", "kept", when=[unchanged], value="3")
        revisions = [change["revision"] for change in self.state["changes"]]
        logged = audit_logs.events(self.node, "_bucket.config", revision=revisions[-1])
        assert [event.get("revision") for event in logged[1:]] == revisions


class Checkpoints(Service):
    """Each log keeps its key, and extends the checkpoint that the release has signed. The credits are such a log."""

    is_in_backup = False

    def credits(self):
        return {node["id"]: node["credits"] for node in call(self.node, "GET", "/v1/credits")["nodes"]}

    def fill(self):
        logs = ["payments", "_cluster", "_bucket.config"]
        # Nodes audit only each other.
        if len(call(self.node, "GET", "/v1/cluster")["nodes"]) > 1:
            wait_until("a node has earned credits", lambda: any(self.credits().values()))
            logs.append("_credits")
        self.issued["credits"] = self.credits()
        for name in logs:
            self.state[name] = audit_logs.state(self.node, name)["key"]
            self.issued[name] = audit_logs.get(self.node, f"{name}/checkpoint").decode()

    def read(self):
        return {name: audit_logs.state(self.node, name)["key"] for name in self.state}

    def change(self):
        """The other services have extended the logs by now."""
        checkpoint = self.node.folder / "checkpoint"
        for name, key in self.state.items():
            checkpoint.write_text(self.issued[name], encoding="utf-8")
            audit_logs.log(self.node, "verify", name, "--log-key", key, "--since", checkpoint)
        if "_credits" in self.state:
            slipring("credits", "--verify", node=self.node)
        credits = self.credits()
        assert all(credits[node] >= earned for node, earned in self.issued["credits"].items())


class Settings(Service):
    """The cluster's id, its join tokens, and its choice of key events."""

    is_in_backup = False

    def config(self, action, *value):
        return connect(self.node, "default").execute_command("CONFIG", action, "notify-keyspace-events", *value)

    def fill(self):
        self.config("SET", "xE")
        self.state["key_events"] = "xE"
        self.state["cluster"] = call(self.node, "GET", "/v1/cluster")["cluster"]
        self.state["join_tokens"] = self.read()["join_tokens"]
        self.change()

    def read(self):
        return {
            "key_events": self.config("GET")[1],
            "cluster": call(self.node, "GET", "/v1/cluster")["cluster"],
            "join_tokens": sorted(token["id"] for token in call(self.node, "GET", "/v1/join-tokens")["tokens"]),
        }

    def change(self):
        token = call(self.node, "POST", "/v1/join-tokens", expires_in_s=86_400)
        self.state["join_tokens"] = sorted([*self.state["join_tokens"], token["id"]])


class Changes(Service):
    """The history of the layout. Later changes are appended to it."""

    is_in_backup = False

    def history(self):
        return call(self.node, "GET", "/v1/audit")["changes"]

    def fill(self):
        self.state.update({str(change["epoch"]): change for change in self.history()})
        assert self.state

    def read(self):
        found = {str(change["epoch"]): change for change in self.history()}
        return {epoch: pick(found.get(epoch, {}), *change) for epoch, change in self.state.items()}

    def change(self):
        """The other services have changed the layout by now."""
        assert len(self.history()) > len(self.state)


# In the order in which they need each other.
SERVICES = [
    Buckets,
    Relabelled,
    Grown,
    Sloppy,
    Siblings,
    Functions,
    Queues,
    Locks,
    Limits,
    Names,
    Users,
    Blobs,
    S3Objects,
    S3Settings,
    S3Uploads,
    AuditLogs,
    Revisions,
    Checkpoints,
    Settings,
    Changes,
]
