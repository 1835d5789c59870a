"""Owners transfer credits, never below zero and never twice."""

import base64
import http.client
import json
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis

import blobs
import strong
from audit_logs import entries
from backups import backup, running
from conftest import Cluster, Node, slipring, wait_until
from regions import ask
from test_logs import BUCKET

pytestmark = pytest.mark.feature_71


@pytest.fixture(scope="module")
def earning() -> Iterator[Cluster]:
    with running(3) as cluster:
        cluster.wait_until_three_vote()
        node = cluster.nodes[0]
        blobs.put(node, "blob", blobs.content(8 * blobs.MIB))
        wait_until("a node earns", lambda: max(balances(node).values(), default=0) > 1000)
        yield cluster


def credits(node: Node, *arguments: str) -> Any:
    return json.loads(slipring("credits", *arguments, "--json", node=node).stdout)


def balances(node: Node) -> Any:
    return credits(node, "balances")["balances"]


def login(user: str) -> dict[str, str]:
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:secret".encode()).decode()}


def fund(cluster: Cluster, *users: str) -> str:
    """Creates users with 100 credits each. Returns the account that has paid."""
    node = cluster.nodes[0]
    found = balances(node)
    richest = str(max(found, key=found.get))
    for user in users:
        redis.Redis(port=node.redis_port).execute_command("ACL", "SETUSER", user, "on", ">secret", "+get", "+@write")
        credits(node, "transfer", "100", "--from", richest[:13], "--to", f"user:{user}")
    return richest


def pay(node: Node, headers: dict[str, str], order: dict[str, Any]) -> tuple[int, Any]:
    status, body = ask(node, "POST", "/v1/credits/transfers", json.dumps(order), headers)
    return status, json.loads(body)


def test_only_the_owner_pays_and_only_what_it_has(earning: Cluster) -> None:
    node = earning.nodes[0]
    of_node = fund(earning, "ada", "bob")
    order = {"id": "rent", "from": "user:ada", "to": "user:bob", "amount": 60}
    token = slipring("user", "token", "ada", "--prefix", "app:", node=node).stdout.strip()
    for stranger in (login("bob"), {}, {"Authorization": f"Bearer {token}"}):
        assert pay(node, stranger, order)[0] == 403
    assert pay(node, login("ada"), order | {"from": of_node})[0] == 403
    invalid = {
        "amount": [0, -1, 1.5, "1", 1 << 64],
        "id": ["", "a b", "x" * 129, None],
        "to": ["bob", "user:", "user:nobody", "user:ada", "node:nobody", "node:" + "0" * 64],
        "form": ["user:ada"],
    }
    for field, values in invalid.items():
        assert {pay(node, login("ada"), order | {field: value})[0] for value in values} == {400}, field
    assert [pay(one, login("ada"), order)[1]["is_repeat"] for one in earning.nodes] == [False, True, True]
    for change, problem in [({"amount": 1}, "another id"), ({"id": "more", "amount": 41}, "only 40")]:
        status, answer = pay(node, login("ada"), order | change)
        assert status == 409 and problem in answer["error"]["message"]
    assert pay(node, login("ada"), {"id": "more", "to": of_node, "amount": 40})[0] == 200
    assert pay(node, login("ada"), order)[1]["is_repeat"]
    assert json.loads(ask(node, "GET", "/v1/credits/balances", None, login("bob"))[1])["balances"] == {"user:bob": 160}
    assert "user:bob" in slipring("credits", "--verify", node=node).stdout


def test_concurrent_and_repeated_transfers_survive_kills(earning: Cluster) -> None:
    users = ["one", "two", "three"]
    fund(earning, *users)
    done = threading.Event()
    confirmed: dict[str, Any] = {}
    rejected = set()

    def settle(user: str, order: dict[str, Any]) -> Any:
        try:
            status, answer = pay(random.choice(earning.nodes), login(user), order)
        except OSError, http.client.HTTPException:
            return None
        assert status in (200, 409, 429, 503, 504), answer
        return status in (200, 409) and answer

    def work(seed: int) -> None:
        rng = random.Random(seed)
        while not done.is_set():
            user, to = rng.sample(users, 2)
            name = f"kill{rng.getrandbits(64)}"
            order = {"id": name, "to": f"user:{to}", "amount": rng.randrange(1, 120)}
            answer = wait_until("the outcome is known", lambda user=user, order=order: settle(user, order))
            if "error" in answer:
                rejected.add(name)
            else:
                assert confirmed.setdefault(name, answer)["index"] == answer["index"]

    with ThreadPoolExecutor(6) as pool:
        # Two clients send each order.
        workers = [pool.submit(work, number // 2) for number in range(6)]
        try:
            for _ in range(4):
                goal = len(confirmed) + 20
                wait_until("transfers go on", lambda goal=goal: len(confirmed) >= goal)
                victim = strong.leader(earning, BUCKET)
                victim.kill()
                victim.start()
        finally:
            done.set()
        for worker in workers:
            worker.result()
    strong.wait_until_whole(earning)
    node = earning.nodes[0]
    logged = [entry for entry in map(json.loads, entries(node, "_transfers")) if entry["id"].startswith("kill")]
    assert rejected and sorted(entry["id"] for entry in logged) == sorted(confirmed)
    expected = {f"user:{user}": 100 for user in users}
    for entry in logged:
        expected[entry["from"]] -= entry["amount"]
        expected[entry["to"]] += entry["amount"]
        assert min(expected.values()) >= 0
    verified = credits(node, "--verify")
    assert {account: verified["balances"].get(account, 0) for account in expected} == expected
    assert sum(verified["balances"].values()) == sum(one["credits"] for one in verified["nodes"])


def test_restore_keeps_balances_and_ids(earning: Cluster, tmp_path: Path) -> None:
    fund(earning, "saver")
    orders = [{"id": name, "to": "user:default", "amount": 10} for name in ("first", "last")]
    assert [pay(earning.nodes[0], login("saver"), order)[0] for order in orders] == [200, 200]
    backup("create", tmp_path, node=earning.nodes[0])
    with running(1) as cluster:
        (node,) = cluster.nodes
        backup("restore", tmp_path, node=node)
        assert all(pay(node, login("saver"), order)[1]["is_repeat"] for order in orders)
        assert credits(node, "--verify")["balances"]["user:saver"] == 80
