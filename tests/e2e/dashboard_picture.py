"""Makes the pictures of the dashboard for the README and the manual: a real cluster under load.

SLIPRING_BINARY=target/release/slipring target/e2e-venv/bin/python tests/e2e/dashboard_picture.py
"""

import contextlib
import itertools
import math
import random
import threading
import time

import redis

from conftest import ROOT, Cluster, slipring
from dashboard import new_page
from purging import create

FOLDER = ROOT / "docs" / "operate"
NODES = [("ada", "east"), ("bob", "east"), ("cleo", "north"), ("dan", "north"), ("eve", "west"), ("finn", "west")]
# The charts show one minute.
SECONDS = 62
KEYS = 5000


class NamedCluster(Cluster):
    def join(self, extra=()):
        name, zone = NODES[len(self.nodes)]
        return super().join((*extra, "--name", name, "--zone", zone))


def use(node, stop):
    """Reads and writes at a rate that rises and falls."""
    client = redis.Redis(port=node.redis_port)
    for number in itertools.count():
        if stop.wait(0.012 + 0.005 * math.sin(time.monotonic() / 4)):
            return
        key = f"user:{random.randrange(KEYS)}"
        client.get(key) if number % 4 else client.set(key, "x" * 100)


def fill_shop(shop):
    """Writes keys of each type."""
    for number, name in enumerate(["Ada Lovelace", "Grace Hopper", "Alan Turing", "Barbara Liskov"], 1041):
        shop.hset(f"shop:user:{number}", mapping={"name": name, "plan": "team", "visits": number % 97})
        shop.set(f"shop:session:{number}", name * 20, ex=(number - 1040) * 900)
        shop.sadd(f"shop:cart:{number}", *range(number - 1039))
        shop.xadd("shop:orders", {"customer": name, "total": f"{number % 83}.90", "currency": "EUR"})
    shop.zadd("shop:bestsellers", {f"item:{number}": number for number in range(2400)})
    shop.rpush("shop:mails", *range(312))


def main():
    with contextlib.closing(NamedCluster(len(NODES))) as cluster, new_page() as page:
        first, stop = cluster.nodes[0], threading.Event()
        for begin in range(0, KEYS, 500):
            redis.Redis(port=first.redis_port).mset({f"user:{n}": "x" * 100 for n in range(begin, begin + 500)})
        fill_shop(create([first], "shop", "--preset", "strong")[0])
        slipring("ok-to-stop", "--wait", node=first)
        for node in cluster.nodes:
            threading.Thread(target=use, args=(node, stop), daemon=True).start()
        page.look(1280, 965)
        page.ask("Emulation.setScrollbarsHidden", hidden=True)
        page.open(first, "overview?minutes=1")
        time.sleep(SECONDS)
        page.wait_for("The cluster is healthy", "#banner")
        (FOLDER / "dashboard.png").write_bytes(page.picture())
        page.show("keys?bucket=shop&match=shop:*")
        page.settle()
        page.follow("shop:orders")
        (FOLDER / "dashboard-keys.png").write_bytes(page.picture())
        stop.set()


if __name__ == "__main__":
    main()
