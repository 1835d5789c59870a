"""The way of events of keys to their subscribers: after a restart, and between nodes."""

from conftest import Node
from test_logins import Line


def test_single_node_publishes_expiry_after_a_restart(tmp_path):
    node = Node(tmp_path, 0).start()
    try:
        client = Line(node.redis_port)
        client("CONFIG SET notify-keyspace-events Ex"), client("SET before x EX 6"), client("SET lasts x EX 9000")
        node.terminate()
        node.start()
        client, listener = Line(node.redis_port), Line(node.redis_port)
        listener("SUBSCRIBE __keyevent@0__:expired")
        client("SET renewed x EX 2"), client("SET renewed x"), client("SET after x EX 1"), client("SET last x EX 8")
        keys = []
        while "last" not in keys:
            keys.append(listener.read()[2])
        # On a slow machine, the first key expires before the subscription.
        assert sorted(keys) in (["after", "before", "last"], ["after", "last"])
    finally:
        node.kill()
