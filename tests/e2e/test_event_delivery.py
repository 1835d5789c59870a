"""The way of events of keys to their subscribers: after a restart, and between nodes."""

import pytest
from test_envoy import metric
from test_logins import Line

from conftest import Node, http, wait_until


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


@pytest.mark.parametrize("subscription", ["SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE *"])
def test_events_travel_only_to_nodes_with_subscribers(cluster, subscription):
    client = Line(cluster.nodes[0].redis_port)
    client("CONFIG SET notify-keyspace-events E$")
    keys = [f"key{number}" for number in range(20)]
    others = [Line(cluster.nodes[1].redis_port), Line(cluster.nodes[1].cluster_port)]
    others[0]("PSUBSCRIBE news.*"), others[1](subscription)

    def sent_for_writes():
        before = sum(metric(node, "key_events_sent_total") for node in cluster.nodes)
        assert [client(f"SET {key} 1") for key in keys] == ["+OK"] * len(keys)
        return sum(metric(node, "key_events_sent_total") for node in cluster.nodes) - before

    wait_until("no event travels", lambda: sent_for_writes() == 0)
    listener = Line(cluster.nodes[2].redis_port)
    listener(subscription)
    assert [client(f"SET {key} 1") for key in keys] == ["+OK"] * len(keys)
    assert sorted(listener.read()[-1] for _ in keys) == sorted(keys)


def test_writer_needs_no_permission_for_the_channel_of_its_event(tmp_path):
    node = Node(tmp_path, 0).start()
    try:
        listener = Line(node.redis_port)
        listener("CONFIG SET notify-keyspace-events E$"), listener("ACL SETUSER app on >pw ~* +set +del")
        listener("SUBSCRIBE __keyevent@0__:set")
        assert http(node, "PUT", "/v1/kv/default/limited", "-u", "app:pw", data=b"1")[0] == 204
        Line(node.redis_port)("SET last 1")
        assert listener.read()[2] == "limited"
    finally:
        node.kill()
