"""The shop of the tutorial, deployed as its page says. `cargo xtask test --part library` builds and runs it.

Buyers order tickets through all copies of the shop, while the copies change their version and their number. The test
runs this file as a program on a sixth machine.
"""

import base64
import collections
import contextlib
import itertools
import json
import os
import pathlib
import shutil
import ssl
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException, HTTPSConnection

import pytest
import redis

import machines
from conftest import BINARY, LOGS, PATIENCE, slipring, wait_until
from test_tutorial import PAGE

pytestmark = machines.needs_root

# The programs of version 1 and version 2.
PROGRAMS = [
    pathlib.Path(os.environ.get("TICKETS_V1", BINARY.parent / "tickets")),
    pathlib.Path(os.environ.get("TICKETS_V2", BINARY.parent / "tickets-v2")),
]
FOUNDERS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
EXTRAS = ["10.0.0.4", "10.0.0.5"]
EVENTS = [f"concert-{number}" for number in range(16)]
PRICES = {"orders": 40, "reduced-orders": 20}
PASSWORD = "secret"
# Each stage lasts until every running copy has sold so many tickets.
SALES_PER_STAGE = 20
# Only a failing drill takes so long.
DRILL_SECONDS = 1200


def exchange(connection, method, path, body=None, headers=None):
    with contextlib.closing(connection):
        try:
            connection.request(method, path, body, headers or {})
            response = connection.getresponse()
            return response.status, response.read().decode()
        except HTTPException as error:
            raise OSError(f"no complete response: {error!r}") from error


def ask_shop(host, method, path):
    return exchange(HTTPConnection(host, 8080, timeout=PATIENCE), method, path)


def ask_node(host, method, path, body=None, password=PASSWORD):
    context = ssl.create_default_context(cafile=os.environ["SLIPRING_CA"])
    login = base64.b64encode(f"default:{password}".encode()).decode()
    headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
    return exchange(HTTPSConnection(host, 7379, timeout=PATIENCE, context=context), method, path, body, headers)


def read(ask, *request):
    """The JSON of the first reply that is no temporary failure."""

    def reply():
        status, body = ask(*request)
        assert status in (200, 503, 504), (request, status, body)
        return status == 200 and body

    return json.loads(wait_until(f"{request} is answered", reply))


class Copies:
    """The running copies of the shop, by host."""

    def __init__(self, programs):
        self.programs = programs
        self.processes = {}
        self.token = slipring("token", "create", "--founding").stdout
        (settings,) = machines.blocks(PAGE, "ini")
        self.settings = settings.split()

    def launch(self, host, version, *settings):
        folder = pathlib.Path("..", host)
        (folder / "token").write_text(self.token)
        (folder / "password").write_text(PASSWORD)
        command = ["ip", "netns", "exec", host, "env", "-i", *self.settings, f"SLIPRING_BIND={host}", *settings]
        with open(folder / "log", "ab") as log:
            self.processes[host] = subprocess.Popen(
                [*command, self.programs[version - 1]], cwd=folder, stdout=log, stderr=log
            )

    def wait_until_ready(self):
        def is_ready(host):
            assert self.processes[host].poll() is None, f"the copy on {host} has ended"
            return ask_shop(host, "GET", "/ready")[0] == 200

        wait_until("all copies are ready", lambda: all(map(is_ready, self.processes)))

    def wait_until_whole(self):
        """Waits until the running copies are the only members, and any of them may stop."""

        def is_settled(host):
            cluster = read(ask_node, host, "GET", "/v1/cluster")
            return len(cluster["nodes"]) == len(self.processes) and not cluster["moving"]

        wait_until("all copies know each other, and nothing moves", lambda: all(map(is_settled, self.processes)))
        slipring("ok-to-stop", "--wait", "--timeout", str(PATIENCE))

    def stop(self, *hosts):
        for host in hosts:
            self.processes[host].terminate()
        for host in hosts:
            assert self.processes.pop(host).wait(PATIENCE) == 0, f"the copy on {host} has failed"

    def restart(self, host, version):
        slipring("ok-to-stop", "--reserve", "--wait", "--timeout", str(PATIENCE), "--node", f"https://{host}:7379")
        self.stop(host)
        self.launch(host, version)
        self.wait_until_ready()
        self.wait_until_whole()


class Sales:
    """Orders tickets, and records what the shop has promised."""

    def __init__(self):
        self.numbers = itertools.count()
        # By order: its event and its kind.
        self.ordered = {}
        # By order: the ticket in the reply.
        self.acknowledged = {}
        self.unknown = set()
        self.unexpected = []
        # By host and kind.
        self.counts = collections.Counter()

    def buy(self, host, kind):
        """Sends a new order once. Returns the status and the body of the reply, if there is one."""
        number = next(self.numbers)
        order = f"order-{number}"
        event = EVENTS[number % len(EVENTS)]
        self.ordered[order] = (event, kind)
        try:
            status, body = ask_shop(host, "PUT", f"/events/{event}/{kind}/{order}")
        except ConnectionRefusedError:
            return None
        except OSError:
            self.unknown.add(order)
            return None
        if status == 200:
            self.acknowledged[order] = json.loads(body)
            self.counts[host, kind] += 1
        elif status == 504:
            self.unknown.add(order)
        elif status != 503 and (status, kind) != (404, "reduced-orders"):
            self.unexpected.append((host, order, status, body))
        return status, body

    def keep_buying(self, host, stop):
        for kind in itertools.cycle(PRICES):
            is_up = self.buy(host, kind)
            if stop.wait(0.02 if is_up else 0.2):
                return

    def wait_for(self, hosts, kind):
        goals = {host: self.counts[host, kind] + SALES_PER_STAGE for host in hosts}

        def have_sold():
            assert not self.unexpected, self.unexpected[:5]
            return all(self.counts[host, kind] >= goal for host, goal in goals.items())

        wait_until(f"each of {hosts} accepts {kind}", have_sold)

    def check(self, listed):
        """Compares the stored tickets of each event with the replies."""
        assert not self.unexpected, self.unexpected[:5]
        stored = {}
        for event, tickets in listed.items():
            # An order that ran twice would leave a gap, and a lost update would repeat a seat.
            assert sorted(ticket["seat"] for ticket in tickets) == list(range(1, len(tickets) + 1)), event
            for ticket in tickets:
                ordered_event, kind = self.ordered[ticket["order"]]
                assert (event, ticket["price"]) == (ordered_event, PRICES[kind]), ticket
                stored[ticket["order"]] = ticket
        lost = [ticket for order, ticket in self.acknowledged.items() if stored.get(order) != ticket]
        assert not lost, f"acknowledged, but lost or changed: {lost[:5]}"
        rejected = stored.keys() - self.acknowledged.keys() - self.unknown
        assert not rejected, f"rejected, but sold: {sorted(rejected)[:5]}"

    def repeat_unknown(self, host):
        """Repeats each order with an unknown outcome, as a client should. No earlier attempt can change it later."""
        for order in sorted(self.unknown):
            event, kind = self.ordered[order]
            self.acknowledged[order] = read(ask_shop, host, "PUT", f"/events/{event}/{kind}/{order}")


def found(copies):
    for host in FOUNDERS:
        copies.launch(host, 1)
    copies.wait_until_ready()
    shutil.copy(f"../{FOUNDERS[0]}/data/client-authority.pem", "client-authority.pem")
    pathlib.Path("password").write_text(PASSWORD)
    os.environ["SLIPRING_NODE"] = f"https://{FOUNDERS[0]}:7379"
    os.environ["SLIPRING_CA"] = "client-authority.pem"
    os.environ["SLIPRING_PASSWORD_FILE"] = "password"
    copies.wait_until_whole()
    slipring("bucket", "create", "tickets", "--preset", "strong", "--set", "service=tickets", "--set", "shards=8")


def check_ports(host):
    assert "slipring_" in ask_shop(host, "GET", "/metrics")[1]
    assert ask_node(host, "GET", "/v1/cluster", password="wrong")[0] == 401
    secure = {"ssl": True, "ssl_ca_certs": os.environ["SLIPRING_CA"]}
    assert redis.Redis(host, password=PASSWORD, **secure).ping()
    with pytest.raises(redis.AuthenticationError):
        redis.Redis(host, **secure).get("key")
    with pytest.raises(redis.RedisError, match="needs TLS"):
        redis.Redis(host, password=PASSWORD).ping()


def roll(copies, sales):
    """Deploys version 2, with a rollback of one copy after the first reduced tickets are stored."""
    first, second, third = FOUNDERS
    held_back = (503, "reduced tickets are not on sale yet")
    sales.wait_for(FOUNDERS, "orders")
    for host in (first, second):
        copies.restart(host, 2)
        sales.wait_for(FOUNDERS, "orders")
        assert sales.buy(host, "reduced-orders") == held_back
    assert not any(sales.counts[host, "reduced-orders"] for host in FOUNDERS)
    copies.restart(third, 2)
    sales.wait_for(FOUNDERS, "reduced-orders")

    copies.restart(second, 1)
    wait_until("the others notice the rollback", lambda: sales.buy(first, "reduced-orders") == held_back)
    sales.wait_for(FOUNDERS, "orders")
    prices = {ticket["price"] for tickets in list_tickets(second).values() for ticket in tickets}
    assert prices == set(PRICES.values()), "version 1 reads the tickets of version 2"
    copies.restart(second, 2)
    sales.wait_for(FOUNDERS, "reduced-orders")


def grow_and_shrink(copies, sales):
    def holders():
        buckets = read(ask_node, FOUNDERS[0], "GET", "/v1/cluster")["buckets"]
        shards = next(bucket["shards"] for bucket in buckets if bucket["name"] == "tickets")
        return {replica["node"] for shard in shards for replica in shard["replicas"] if replica["is_voter"]}

    founders = holders()
    for host in EXTRAS:
        copies.launch(host, 2, "SLIPRING_LEAVE_ON_STOP=true")
    copies.wait_until_ready()
    copies.wait_until_whole()
    wait_until("the new copies store tickets", lambda: len(holders()) == len(FOUNDERS + EXTRAS))
    sales.wait_for(FOUNDERS + EXTRAS, "reduced-orders")

    copies.stop(*EXTRAS)
    copies.wait_until_whole()
    wait_until("the founders store all tickets again", lambda: holders() == founders)
    sales.wait_for(FOUNDERS, "reduced-orders")


def list_tickets(host):
    return {event: read(ask_shop, host, "GET", f"/events/{event}") for event in EVENTS}


def restore_next_backup(target):
    """The tickets in the first scheduled backup that begins after this call."""
    status = lambda: json.loads(slipring("backup", "status", "--json").stdout)
    now_ms = status()["now_ms"]
    wait_until("the schedule has taken a backup", lambda: (status()["last"] or {}).get("started_ms", 0) > now_ms)
    slipring("backup", "restore", target, "--bucket", "tickets", "--as", "restored")
    path = "/v1/services/tickets/restored"
    return {event: read(ask_node, FOUNDERS[0], "POST", f"{path}/{event}", '"List"')["Listed"] for event in EVENTS}


def drill(*programs):
    copies = Copies(programs)
    found(copies)
    for host in FOUNDERS:
        check_ports(host)
    backups = pathlib.Path("backups").absolute()
    backups.mkdir()
    slipring("backup", "schedule", backups, "--every", "10s", "--keep", "7")

    sales = Sales()
    stop = threading.Event()
    with ThreadPoolExecutor(len(FOUNDERS + EXTRAS)) as pool, contextlib.ExitStack() as stack:
        stack.callback(stop.set)
        buyers = [pool.submit(sales.keep_buying, host, stop) for host in FOUNDERS + EXTRAS]
        roll(copies, sales)
        grow_and_shrink(copies, sales)
    for buyer in buyers:
        buyer.result()
    sales.check(list_tickets(FOUNDERS[0]))
    figures = {"acknowledged": len(sales.acknowledged), "unknown": len(sales.unknown)}

    sales.repeat_unknown(FOUNDERS[1])
    listed = list_tickets(FOUNDERS[2])
    sales.check(listed)
    assert restore_next_backup(backups) == listed
    return figures


def test_one_copy_runs_as_the_page_says(tmp_path):
    script = next(block for block in machines.blocks(PAGE) if "tickets &" in block)
    shown = machines.run(tmp_path, f"ln -s {PROGRAMS[0]} ../bin/tickets", script)
    assert shown.count('{"order":"ada","seat":1,"price":40}') == 2 and '{"order":"bob","seat":2,"price":40}' in shown


def test_copies_roll_grow_and_shrink_without_losing_a_ticket(tmp_path, record_property):
    script = f"# on 10.0.0.6\nSLIPRING_BINARY={BINARY} {sys.executable} {__file__} {PROGRAMS[0]} {PROGRAMS[1]}"
    try:
        output = machines.run(tmp_path, script, count=6, timeout=DRILL_SECONDS)
    finally:
        kept = LOGS / "tutorial_drill"
        kept.mkdir(parents=True, exist_ok=True)
        for log in tmp_path.glob("*/log"):
            shutil.copy(log, kept / f"log-{log.parent.name}")
    record_property("figure", f"tickets: {output.splitlines()[-1]}")


if __name__ == "__main__":
    print(json.dumps(drill(*sys.argv[1:])))
