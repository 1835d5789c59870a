"""The routes for Redis commands, and for the dashboard's clients, slow logs and timeline."""

import base64
import contextlib
import json

import pytest

from conftest import Cluster, http, wait_until
from purging import client, create


@pytest.fixture(scope="module")
def node():
    with contextlib.closing(Cluster(1, ("--request-timeout-ms", "30000"))) as cluster:
        create(cluster.nodes, "app", "--preset", "strong")
        yield cluster.nodes[0]


def encoded(word):
    return {"base64": base64.urlsafe_b64encode(word).decode().rstrip("=")}


def inspect(node, *commands, bucket="app", login=()):
    """The replies, or the status and the message of an error."""
    body = json.dumps({"commands": [words.split() if isinstance(words, str) else words for words in commands]})
    status, answer, _ = http(node, "POST", f"/v1/inspect/{bucket}", *login, data=body.encode())
    return json.loads(answer)["replies"] if status == 200 else (status, json.loads(answer)["error"]["message"])


def test_replies_keep_their_shape_and_their_bytes(node):
    client(node, "app").rpush(b"k\xff", "ä", b"\xff\r\n", "x" * 5000)
    key = encoded(b"k\xff")
    elements, length, wrong, absent = inspect(
        node, ["LRANGE", key, "0", "-1"], ["llen", key], ["HLEN", key], "MEMORY USAGE no"
    )
    assert elements == ["ä", encoded(b"\xff\r\n") | {"bytes": 3}, encoded(b"x" * 4096) | {"bytes": 5000}]
    assert length == 3 and wrong["error"].startswith("WRONGTYPE") and absent is None
    assert inspect(node, ["TYPE", key], bucket="default") == ["none"]
    wait_until("the connections have ended", lambda: "http-inspect" not in str(client(node).client_list()))


def test_only_commands_that_read_are_accepted(node):
    commands = client(node).command()
    accepted = {name for name in commands if isinstance(inspect(node, [name, "k"]), list)}
    assert "hscan" in accepted and all("readonly" in commands[name]["flags"] for name in accepted)
    status, message = inspect(node, "TYPE k", "SET k v")
    assert status == 400 and "HSCAN" in message and not client(node, "app").exists("k")


def test_bad_and_large_requests_get_an_error(node):
    for commands in ([], [[]], [["TYPE", 1]], [["TYPE", {"base64": "!"}]], ["TYPE k"] * 129, [["TYPE", "k" * 2**20]]):
        assert inspect(node, *commands)[0] == 400
    assert inspect(node, "TYPE k", bucket="nosuch")[0] == 404
    client(node, "app").rpush("many", *range(1000))
    client(node, "app").set("long", bytes(2**20))
    for command in ("LRANGE many 0 -1", "GETRANGE long 0 -1"):
        status, message = inspect(node, *[command] * 40)
        assert status == 400 and "ask for fewer" in message


def test_commands_have_the_rights_of_their_user_and_token(node):
    admin = client(node, "app")
    for key in ("own:a", "own:b", "other"):
        admin.hset(key, "f", key)
    admin.execute_command("ACL", "SETUSER", "ada", "on", ">pw", "+scan", "+hscan", "~own:*")
    ada = ("-u", "ada:pw")
    scanned, own, *denied = inspect(
        node, "SCAN 0 COUNT 1000", "HSCAN own:a 0", "HSCAN other 0", "TYPE own:a", login=ada
    )
    assert sorted(scanned[1]) == ["own:a", "own:b"] and own == ["0", ["f", "own:a"]]
    assert [reply["error"].split()[0] for reply in denied] == ["NOPERM"] * 2
    assert inspect(node, "HSCAN other 0", login=ada)[0] == 403
    token = http(node, "POST", "/v1/users/ada/tokens", data=b'{"bucket": "app", "prefix": "own:b"}')[1]
    bearer = ("-H", f"Authorization: Bearer {json.loads(token)['token']}")
    scanned, denied = inspect(node, "SCAN 0 COUNT 1000", "HSCAN own:a 0", login=bearer)
    assert scanned[1] == ["own:b"] and "NOPERM" in denied["error"]
    assert inspect(node, "SCAN 0", bucket="default", login=bearer)[0] == 403
    for route, rule in (("timeline", "+info"), ("clients", "+client|list"), ("slow-log", "+slowlog|get")):
        assert http(node, "GET", f"/v1/cluster/{route}", *ada)[0] == 403
        admin.execute_command("ACL", "SETUSER", "ada", rule)
        assert http(node, "GET", f"/v1/cluster/{route}", *ada)[0] == 200


def test_list_of_queues_skips_other_keys(node):
    client(node, "app").sadd("tags", "a")
    assert http(node, "POST", "/v1/queues/jobs/send?bucket=app", data=b'{"messages": [{"body": "a"}]}')[0] == 200
    listed = json.loads(http(node, "GET", "/v1/queues?bucket=app")[1])
    assert [queue["name"] for queue in listed["queues"]] == ["jobs"]


def test_list_of_clients_is_bounded(node):
    with contextlib.ExitStack() as stack:
        for _ in range(110):
            last = stack.enter_context(client(node))
            last.ping()
        last.client_setname("n" * 100_000)
        (own,) = json.loads(http(node, "GET", "/v1/cluster/clients")[1])["nodes"]
        assert own["connections"] >= 110 and len(own["clients"]) == 100
        assert max(len(fields["name"]) for fields in own["clients"]) == 1024


@pytest.mark.feature_68
def test_route_for_collections_has_the_replies_and_the_rights_of_redis(node):
    def run(line, *login):
        command, key, *arguments = line.split()
        body = {"command": command, "arguments_base64": [encoded(word.encode())["base64"] for word in arguments]}
        status, reply, _ = http(node, "POST", f"/v1/collections/app/{key}", *login, data=json.dumps(body).encode())
        return reply if status == 200 else status

    assert run("RPUSH far:list a b") == b":2\r\n"
    assert run("blpop far:list 1") == b"*2\r\n$8\r\nfar:list\r\n$1\r\na\r\n"
    assert run("BLPOP far:empty 0") == run("BLPOP far:empty 3600") == b"*-1\r\n"
    for line in ("HLEN far:list", "HSET far:a f", "HSET far:a f v g", "BLPOP far:a far:list 1", "DEL far:list", "NO k"):
        assert run(line) == 400, line

    client(node).execute_command("ACL", "SETUSER", "far", "on", ">pw", "+hset", "+hlen", "~far:*")
    user = ("-u", "far:pw")
    assert run("HSET far:a f v", *user) == b":1\r\n"
    assert run("HSET near f v", *user) == run("HGET far:a f", *user) == 403
    for limits, read in ((b'{"read_only": true}', b":1\r\n"), (b'{"bucket": "default"}', 403)):
        token = json.loads(http(node, "POST", "/v1/users/far/tokens", data=limits)[1])["token"]
        bearer = ("-H", f"Authorization: Bearer {token}")
        assert (run("HSET far:a g v", *bearer), run("HLEN far:a", *bearer)) == (403, read)
