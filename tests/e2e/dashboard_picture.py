"""Makes the picture of the dashboard for the README: a real cluster under load.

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

PICTURE = ROOT / "docs" / "operate" / "dashboard.png"
NODES = [("ada", "east"), ("bob", "east"), ("cleo", "north"), ("dan", "north"), ("eve", "west"), ("finn", "west")]
# The charts show one minute.
SECONDS = 58
KEYS = 20_000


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


def main():
    with contextlib.closing(NamedCluster(len(NODES))) as cluster, new_page() as page:
        first, stop = cluster.nodes[0], threading.Event()
        for begin in range(0, KEYS, 500):
            redis.Redis(port=first.redis_port).mset({f"user:{n}": "x" * 100 for n in range(begin, begin + 500)})
        slipring("ok-to-stop", "--wait", node=first)
        for node in cluster.nodes:
            threading.Thread(target=use, args=(node, stop), daemon=True).start()
        page.look(1280, 930)
        page.ask("Emulation.setScrollbarsHidden", hidden=True)
        page.open(first)
        time.sleep(SECONDS)
        page.wait_for("The cluster is healthy", "#banner")
        PICTURE.write_bytes(page.picture())
        stop.set()


if __name__ == "__main__":
    main()
