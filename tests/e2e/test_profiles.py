"""With their profiles, nodes answer the examples of peer-ring, dnd and Disperse as those systems do."""

import json

import pytest
import redis

from backups import running
from conftest import http, slipring, wait_until
from machines import needs_root, run
from manual import each_edition, fenced
from test_input import run as run_command
from test_input import settings

ONE_NODE = ("-H", "X-Is-Sync: true")
DISPERSE_GOSSIP = "--gossip-interval-ms 300 --gossip-fanout 3 --probe-interval-ms 1s --probe-timeout-ms 5s"


def kill(victims, survivor):
    before = len(json.loads(http(survivor, "GET", "/cache/members")[1]))
    for node in victims:
        node.kill()
    left = before - len(victims)
    wait_until("the connections close", lambda: len(json.loads(http(survivor, "GET", "/cache/members")[1])) == left)


@pytest.mark.feature_63
def test_profiles_are_ordinary_settings():
    def place(*flags, **variables):
        found = settings(*flags, **variables)
        return found["http_port"], found["peer_port"], found["data"]

    assert place("--profile", "peer-ring") == (4444, 4445, "slipring-data-4445")
    assert place("--profile", "peer-ring", "--data", "own", PORT="3000") == (3000, 4445, "own")
    assert place("--profile", "dnd", "--peer-port", "5001") == (6000, 5001, "slipring-data-5001")
    assert place(SLIPRING_PROFILE="disperse", PORT="7947", HTTP_PORT="8001") == (8001, 7947, "slipring-data-7947")
    assert place("--profile", "replicator", "--peer-port", "7947") == (8000, 7947, "slipring-data-7947")
    for flag, value, advice in (
        ("--dialect", "x", "disperse or replicator"),
        ("--cache-replicas", "8", "1 to 7, or all"),
    ):
        assert advice in run_command("config", flag, value, code=1)[1]


@pytest.mark.feature_4
@pytest.mark.feature_12
def test_peer_ring_gets_its_replies_and_its_copies():
    with running(3, "--profile", "peer-ring") as cluster:
        a, b, c = cluster.nodes
        counted = "?replicationFactor={}&quorumCount={}".format
        for query, acks in (("", "2"), (counted(3, 2), "2"), (counted(30, 30), "3"), (counted(1, 1), "2")):
            for value in ("123", {"a": "1"}, [1, 2], None):
                entry = json.dumps({"key": "123", "value": value}).encode()
                status, body, headers = http(a, "POST", "/kv" + query, data=entry)
                assert (status, body, headers["slipring-acks"]) == (201, b"{}", acks)
                stored = json.dumps(value).encode()
                assert http(b, "GET", "/kv/123" + query)[:2] == (200, stored.strip(b'"'))
                assert redis.Redis(port=c.redis_port).get("123") == stored
                for method in ("DELETE", "GET", "DELETE"):
                    assert http(c, method, "/kv/123" + query)[:2] == (200, b"")
        assert http(a, "POST", "/kv" + counted(2, 3), data=entry)[0] == 400
        slipring("bucket", "set", "default", "--replicas", "2", "--force", node=a)
        status, body, _ = http(a, "POST", "/kv" + counted(30, 1), data=entry)
        assert status == 400 and b"slipring bucket set default --replicas 3" in body


@pytest.mark.feature_51
@pytest.mark.feature_53
def test_dnd_takes_writes_on_its_last_node():
    with running(3, "--profile", "dnd") as cluster:
        a, b, c = cluster.nodes
        assert http(a, "GET", "/health")[:2] == (200, b"OK")
        assert http(a, "GET", "/kv/user1")[:2] == (404, b"None")
        kill([a, b], c)
        for value in (b'"text"\t', b'{"name": "Jack"}'):
            status, body, headers = http(c, "POST", "/kv/user1", data=value)
            assert (status, body, headers["slipring-acks"]) == (200, b"OK", "1")
            assert http(c, "GET", "/kv/user1")[:2] == (200, value)
        a.start()
        wait_until("the write arrives", lambda: http(a, "GET", "/kv/user1")[1] == value)


@pytest.mark.feature_60
@pytest.mark.feature_64
def test_disperse_changes_all_nodes_or_one():
    with running(3, "--profile", "disperse", *DISPERSE_GOSSIP.split()) as cluster:
        a, b, c = cluster.nodes

        def change(node, value, *headers):
            body = value and json.dumps({"value": value, "duration": "9000000000000"}).encode()
            status, body, told = http(node, "PUT" if value else "DELETE", "/cache/John10", *headers, data=body)
            assert status == 200, body
            return told.get("slipring-acks")

        def values():
            replies = [http(node, "GET", "/cache/John10") for node in cluster.nodes]
            return [body.decode() if status == 200 else status for status, body, _ in replies]

        assert change(a, "mine", *ONE_NODE) == "1" and values() == ["mine", 404, 404]
        assert change(b, None) is None and values() == [404] * 3
        assert change(c, "test") == "3" and values() == ["test"] * 3
        change(a, "mine", *ONE_NODE)
        change(b, None, *ONE_NODE)
        assert values() == ["mine", 404, "test"]
        client = redis.Redis(port=a.redis_port, db=1)
        assert client.set("John10", "later", get=True) == b"test"
        wait_until("a later write wins on all nodes", lambda: values() == ["later"] * 3)
        client.execute_command("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@read")
        assert http(a, "DELETE", "/cache/John10", *ONE_NODE, "-u", "reader:pw")[0] == 403
        assert change(b, None) == "3" and values() == [404] * 3
        kill([c], a)
        assert change(a, "two") == "2"


@needs_root
@pytest.mark.feature_61
@pytest.mark.feature_63
@each_edition("docs/reference/other-systems.md")
def test_examples_of_the_manual_run_in_one_folder(tmp_path, page):
    shown = run(tmp_path, *fenced(page))
    for reply in ("{}hello", 'OK{"name": "Jack"}', 'test[{"addr"', '"name":"alpha"', '"name":"beta"'):
        assert reply in shown
