"""Each refusal and disconnection on the Redis port has a counter, and a line with its reason in the log."""

import pytest
from test_envoy import metric
from test_logins import Line

from conftest import Cluster, Node, wait_until


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    node = Node(tmp_path_factory.mktemp("reports"), 0, extra=("--user-connections", "8")).start()
    yield node
    node.kill()


def as_user(node):
    line = Line(node.redis_port)
    assert [line("ACL SETUSER ada reset on nopass"), line("AUTH ada x")] == ["+OK"] * 2
    return line


def protocol(node):
    line = Line(node.redis_port)
    line.stream.sendall(b"*x\r\n")
    return line


def killed(node):
    line = Line(node.redis_port)
    Line(node.redis_port)(f"CLIENT KILL ID {line('CLIENT ID')[1:]}")
    return line


def revoked(node):
    line = as_user(node)
    Line(node.redis_port)("ACL DELUSER ada")
    return line


def user_connections(node):
    return as_user(node), [(line, line("AUTH ada x")) for line in (Line(node.redis_port) for _ in range(8))]


def full(node):
    admin = Line(node.redis_port)
    most = admin("CONFIG GET maxclients")[1]
    admin("CONFIG SET maxclients 1"), Line(node.redis_port).read(), admin(f"CONFIG SET maxclients {most}")


def silent(node):
    admin = Line(node.redis_port)
    admin("CONFIG SET timeout 1"), admin.read(), Line(node.redis_port)("CONFIG SET timeout 0")


def slow(node):
    listener, publisher = Line(node.redis_port), Line(node.redis_port)
    listener("SUBSCRIBE flood")
    wait_until("the subscriber is gone", lambda: publisher(f"PUBLISH flood {'x' * 4_000_000}") == ":0")


@pytest.mark.parametrize("cause", [protocol, killed, revoked, user_connections, full, silent, slow])
def test_disconnection_is_counted_and_logged(node, cause):
    series = f'redis_disconnections_total{{reason="{cause.__name__}"}}'
    before, _open = metric(node, series), cause(node)
    wait_until("it is counted", lambda: metric(node, series) > before)
    wait_until("it is logged", lambda: f'reason="{cause.__name__}"' in node.log.read_text())


def test_flood_of_refusals_is_counted_and_logged_briefly(node):
    line = as_user(node)
    assert {line("GET secret") for _ in range(300)} == {"-NOPERM"}
    wait_until("all are counted", lambda: metric(node, 'redis_errors_total{error="NOPERM"}') == 300)
    assert 1 <= node.log.read_text().count("NOPERM") < 100


def test_quotas_and_channels_count_their_refusals():
    cluster = Cluster(2)
    try:
        limited = cluster.join(("--user-rate", "5"))
        line = Line(limited.redis_port)
        assert line(f"PUBLISH {'c' * 5000} x") == "-ERR"
        cluster.nodes[1].kill()
        replies = []
        wait_until("the rate is reached", lambda: replies.append(line("PUBLISH news x")) or "-OVERLOADED" in replies)

        # Requests for the metrics count for the rate, too.
        for name in ("channel_refusals", "channel_messages_lost", "user_requests_refused"):
            wait_until("it is counted", lambda name=name: metric(limited, f"{name}_total"))
        assert all(text in limited.log.read_text() for text in ("at most 4096", "may miss a message", "user_rate"))
    finally:
        cluster.close()
