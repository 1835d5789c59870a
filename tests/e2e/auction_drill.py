"""The tutorial's auction house closes each auction once, while copies die and join, and after a restore.

`cargo xtask test --part library` builds the program outside the checkout, and runs this file.
"""

import json
import os
import pathlib
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException

import pytest

from conftest import BINARY, PATIENCE, free_port, slipring, wait_until

PROGRAM = pathlib.Path(os.environ.get("AUCTIONS", BINARY.parent / "auctions"))
AUCTIONS = 10_000
CLIENTS = 32
# The auctions end at different times, so that the kill and the joins meet some that are due.
SECONDS = range(10, 30)
# Only a failing drill takes so long.
DRILL_SECONDS = 600


class Copy:
    """One process of the program."""

    def __init__(self, folder, join):
        folder.mkdir()
        self.output = folder / "results"
        self.http, self.peer = free_port(), free_port()
        self.connections = threading.local()
        ports = {"HTTP_PORT": self.http, "PEER_PORT": self.peer, "REDIS_PORT": 0, "REDIS_CLUSTER_PORT": 0}
        settings = {**ports, "MEMBERSHIP": "local", **({"JOIN": f"127.0.0.1:{join.peer}"} if join else {})}
        variables = os.environ | {f"SLIPRING_{name}": str(value) for name, value in settings.items()}
        with open(self.output, "wb") as output, open(folder / "log", "wb") as log:
            self.process = subprocess.Popen([PROGRAM], cwd=folder, env=variables, stdout=output, stderr=log)

    def ask(self, path, body=None):
        """The JSON of the first reply that is no temporary failure."""

        def reply():
            connection = vars(self.connections).setdefault("own", HTTPConnection("127.0.0.1", self.http, PATIENCE))
            try:
                method = "POST" if body else "GET"
                connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
                response = connection.getresponse()
                text = response.read()
            except OSError, HTTPException:
                connection.close()
                return None
            assert response.status in (200, 429, 503, 504), (path, response.status, text)
            return response.status == 200 and text

        return json.loads(wait_until(f"{path} is answered", reply))

    def call(self, lot, request):
        return self.ask(f"/v1/services/auctions/auctions/lot-{lot}", request)

    def results(self):
        return self.ask("/v1/queues/results")

    def command(self, *arguments):
        slipring(*arguments, "--node", f"127.0.0.1:{self.http}")

    def buckets(self):
        return [bucket["name"] for bucket in self.ask("/v1/cluster")["buckets"]]

    def members(self):
        return len(self.ask("/v1/cluster")["nodes"])


@pytest.fixture
def start(tmp_path):
    copies = []

    def start(join=None):
        copies.append(Copy(tmp_path / f"copy-{len(copies)}", join))
        return copies[-1]

    yield start
    for copy in copies:
        copy.process.kill()
        copy.process.wait()


def test_each_auction_closes_once_while_a_copy_is_killed_and_three_join(start):
    first = start()
    first.members()
    copies = [first, start(first), start(first)]
    wait_until("three copies form a cluster", lambda: all(copy.members() == 3 for copy in copies))
    # This creates both buckets.
    first.call(0, {"read": None})
    first.results()
    wait_until("any copy may stop", lambda: first.ask("/v1/cluster")["wholeness"]["is_whole"])

    def leader():
        (bucket,) = (bucket for bucket in first.ask("/v1/cluster")["buckets"] if bucket["name"] == "auctions")
        return bucket["shards"][0]["leader"]

    leading = wait_until("the auctions have a leader", leader)
    (victim,) = (copy for copy in copies if copy.ask("/v1/cluster")["node"] == leading)
    survivors = [copy for copy in copies if copy is not victim]

    def sell(lot):
        copy = survivors[lot % 2]
        assert copy.call(lot, {"write": {"Open": SECONDS[lot % len(SECONDS)]}}) == {"reply": {"Ok": None}}
        is_sold = copy.call(lot, {"write": {"Bid": ["ada", lot]}}) == {"reply": {"Ok": None}}
        return f"lot-{lot} goes to ada for {lot}" if is_sold else f"lot-{lot} is not sold"

    with ThreadPoolExecutor(CLIENTS) as clients:
        sales = clients.map(sell, range(AUCTIONS))
        wait_until("some auctions have closed", lambda: survivors[0].results()["sent"] > AUCTIONS / 50, DRILL_SECONDS)
        victim.process.kill()
        assert survivors[0].results()["sent"] < AUCTIONS, "the kill must meet open auctions"
        copies += [start(survivors[0]) for _ in range(3)]
        expected = set(sales)

    wait_until("three copies have joined", lambda: copies[-1].members() == 6)
    wait_until("all results are printed", lambda: copies[-1].results()["acknowledged"] >= AUCTIONS, DRILL_SECONDS)
    assert copies[-1].results()["sent"] == AUCTIONS
    # The killed copy may have printed a result without acknowledging it, so another one prints that again.
    assert {line for copy in copies for line in copy.output.read_text().splitlines()} == expected


def test_restored_auction_closes_unless_it_is_a_copy_under_another_name(start, tmp_path):
    original, other = start(), start()
    place = str(tmp_path / "backups")
    # Buckets get their database numbers at their first use, and a restore refuses to take the number of another bucket.
    for copy in (original, other):
        wait_until("the queue has its bucket", lambda copy=copy: "queues" in copy.buckets())
    original.call("saved", {"write": {"Open": 15}})
    original.command("backup", "create", place)
    assert original.results()["sent"] == 0, "the backup must contain the alarm"
    original.command("backup", "restore", place, "--bucket", "auctions", "--as", "copy")
    other.command("backup", "restore", place, "--bucket", "auctions")
    for copy in (original, other):
        wait_until("the auction has closed", lambda copy=copy: copy.results()["sent"] == 1)

    original.call("later", {"write": {"Open": 1}})
    wait_until("a later auction has closed", lambda: original.call("later", {"read": None})["answer"]["is_closed"])
    assert not original.ask("/v1/services/auctions/copy/lot-saved", {"read": None})["answer"]["is_closed"]
    wait_until("its result has arrived", lambda: original.results()["sent"] == 2)
    original.command("bucket", "delete", "auctions", "--yes")
    original.command("bucket", "rename", "copy", "auctions")
    wait_until("the enabled copy has closed its auction", lambda: original.results()["sent"] == 3)
