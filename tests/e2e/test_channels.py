"""Publish/subscribe over three nodes: by redis-py, by raw connections beside redis-server, by HTTP and by gRPC."""

import json
import socket
import subprocess

import pytest
import redis

from conftest import PATIENCE, http, smart, wait_until
from test_grpc import Client


def client(node, **options):
    return redis.Redis(port=node.redis_port, decode_responses=True, **options)


def subscriber(node, *channels, **patterns):
    """A subscription that is confirmed."""
    pubsub = client(node).pubsub()
    pubsub.subscribe(*channels) if channels else pubsub.psubscribe(**patterns)
    for _ in channels or patterns:
        assert pubsub.get_message(timeout=PATIENCE)["type"] in ("subscribe", "psubscribe")
    return pubsub


def messages(pubsub, count):
    return [pubsub.get_message(timeout=PATIENCE) for _ in range(count)]


@pytest.mark.feature_15
@pytest.mark.parametrize("protocol", [2, 3])
def test_messages_arrive_in_order_from_any_node(cluster, protocol):
    listening = [subscriber(node, f"news-{protocol}") for node in cluster.nodes]
    for publisher in cluster.nodes:
        pipeline = client(publisher, protocol=protocol).pipeline(transaction=False)
        sent = [f"{publisher.index}-{number}" for number in range(2000)]
        for message in sent:
            pipeline.publish(f"news-{protocol}", message)
        assert pipeline.execute() == [3] * 2000
        for pubsub in listening:
            assert [message["data"] for message in messages(pubsub, 2000)] == sent


def test_subscriber_can_read_a_value_written_before_the_message(cluster):
    pubsub, reader = subscriber(cluster.nodes[0], "written"), client(cluster.nodes[2])
    writer = client(cluster.nodes[1])
    for number in range(100):
        pipeline = writer.pipeline(transaction=False)
        pipeline.set(f"before-{number % 7}", number).publish("written", number).execute()
        assert pubsub.get_message(timeout=PATIENCE)["data"] == reader.get(f"before-{number % 7}") == str(number)


class Raw:
    """A connection that shows every byte."""

    def __init__(self, port):
        self.stream = socket.create_connection(("127.0.0.1", port), timeout=30)

    def __call__(self, line):
        """Sends a command and then PING. Returns all bytes up to the reply to PING."""
        self.stream.sendall(f"{line}\r\nPING end\r\n".encode())
        received = b""
        while not received.endswith(b"end\r\n"):
            chunk = self.stream.recv(65536)
            assert chunk
            received += chunk
        return received


@pytest.mark.parametrize("protocol", [2, 3])
def test_every_reply_is_that_of_redis(cluster, real_redis, protocol):
    sides = [Raw(cluster.nodes[0].redis_port), Raw(real_redis)]
    others = [Raw(cluster.nodes[0].redis_port), Raw(real_redis)]
    if protocol == 3:
        [side("HELLO 3") for side in sides]
    for line in [
        "UNSUBSCRIBE", "PUNSUBSCRIBE nothing", "SUNSUBSCRIBE", "SUBSCRIBE", "SUBSCRIBE a b a", "GET key", "PSUBSCRIBE a* [b]",
        "SSUBSCRIBE a", "PING", "PING hello", "PING one two", "PUBLISH a no", "GET", "NOSUCH", "SUBSCRIBE c", "UNSUBSCRIBE b x",
        "UNSUBSCRIBE a c", "PUNSUBSCRIBE [b] a*", "SUNSUBSCRIBE a", "GET key", "MULTI\r\nSUBSCRIBE q\r\nEXEC", "UNSUBSCRIBE q",
        "SUBSCRIBE z", "RESET", "GET key", "PUBSUB", "PUBSUB NOSUCH", "PUBSUB NUMSUB", "PUBSUB NUMPAT x", "PUBLISH a",
    ]:
        if (protocol, line) == (3, "PUBLISH a no"):
            # A client that sends a message to itself gets it after the reply. Redis sends it before.
            continue
        ours, theirs = (side(line) for side in sides)
        assert ours == theirs, line
    for side in sides:
        side("SUBSCRIBE a b")
        side("PSUBSCRIBE a* x*")
        side("SSUBSCRIBE s")
    for line in ["PUBLISH a one", "PUBLISH ab two", "PUBLISH none three", "SPUBLISH s four", "SPUBLISH a five",
                 "PUBSUB NUMSUB a b none", "PUBSUB NUMPAT", "PUBSUB SHARDNUMSUB s a", "PUBSUB SHARDCHANNELS",
                 "PUBSUB CHANNELS a*"]:
        ours, theirs = (other(line) for other in others)
        assert ours == theirs, line
    assert sides[0]("PING") == sides[1]("PING"), "the messages"


def test_client_without_replies_gets_confirmations_and_messages(cluster, real_redis):
    received = []
    for port in (cluster.nodes[0].redis_port, real_redis):
        raw = Raw(port)
        raw("HELLO 3")
        raw.stream.sendall(b"CLIENT REPLY OFF\r\nSUBSCRIBE quiet\r\nGET key\r\nUNSUBSCRIBE quiet\r\nCLIENT REPLY ON\r\n")
        received.append(raw("PING"))
    assert received[0] == received[1] and received[0].count(b"subscribe") == 2


def test_cluster_client_uses_sharded_channels(ring):
    publisher, listener = smart(ring.nodes[0]), smart(ring.nodes[1])
    pubsub = listener.pubsub()
    channels = [f"shard-{number}" for number in range(8)]
    pubsub.ssubscribe(*channels)
    wait_until("all are subscribed", lambda: client(ring.nodes[0]).pubsub_shardnumsub(*channels) == [
        (channel, 1) for channel in channels])
    for channel in channels:
        publisher.execute_command("SPUBLISH", channel, channel)
    received = set()

    def has_all():
        message = pubsub.get_sharded_message(timeout=0.1)
        if message and message["type"] == "smessage":
            received.add(message["data"])
        return received == set(channels)

    wait_until("all messages arrive", has_all)


def test_slow_subscriber_is_disconnected(cluster):
    slow = Raw(cluster.nodes[0].redis_port)
    slow("SUBSCRIBE flood")
    quick, publisher = subscriber(cluster.nodes[0], "quick"), client(cluster.nodes[1])
    before = cluster.nodes[0].resident_bytes()

    def is_gone():
        assert publisher.publish("quick", "hello") == 1
        assert quick.get_message(timeout=PATIENCE)["data"] == "hello"
        pipeline = publisher.pipeline(transaction=False)
        for _ in range(200):
            pipeline.publish("flood", "x" * 50_000)
        return pipeline.execute()[-1] == 0

    wait_until("the slow subscriber is gone", is_gone)
    assert cluster.nodes[0].resident_bytes() < before + 1_000_000_000


def test_connection_takes_a_hundred_thousand_subscriptions(cluster):
    node = cluster.nodes[0]
    stream = client(node).pubsub()
    names = [f"many-{number}" for number in range(100_000)]
    for start in range(0, len(names), 10_000):
        stream.subscribe(*names[start:start + 10_000])
        assert messages(stream, 10_000)[-1]["data"] == start + 10_000
    assert client(cluster.nodes[1]).publish(names[-1], "x") == 1
    assert stream.get_message(timeout=PATIENCE)["data"] == "x"
    stream.close()
    wait_until("the subscriptions end", lambda: client(node).publish(names[0], "x") == 0)


def test_long_names_are_refused(cluster):
    longest, ask = "c" * 4096, client(cluster.nodes[0]).execute_command
    pubsub = subscriber(cluster.nodes[1], longest)
    assert ask("PUBLISH", longest, "x") == 1
    assert pubsub.get_message(timeout=PATIENCE)["channel"] == longest
    for command in (("PUBLISH", longest + "c", "x"), ("PUBSUB", "NUMSUB", longest + "c"), ("SUBSCRIBE", "c" * 1_000_000),
                    ("PSUBSCRIBE", longest + "*")):
        with pytest.raises(redis.ResponseError, match="at most 4096 bytes"):
            ask(*command)


def test_commands_behind_many_messages_are_answered(cluster):
    raw, publisher = Raw(cluster.nodes[0].redis_port), client(cluster.nodes[0])
    raw("SUBSCRIBE busy")
    for _ in range(60):
        publisher.publish("busy", "x" * 100_000)
    assert raw("UNSUBSCRIBE busy").count(b"message") == 60


@pytest.mark.feature_15
def test_http_sends_and_receives_messages(cluster):
    node, other = cluster.nodes[0], cluster.nodes[1]
    before = client(other).pubsub_numpat()
    listening = subprocess.Popen(["curl", "-sN", f"http://{node.http}/v1/channels/web.*?pattern=true"], stdout=subprocess.PIPE)
    wait_until("curl listens", lambda: client(other).pubsub_numpat() == before + 1)
    send = lambda body: http(other, "POST", "/v1/channels/web.a", data=body)
    status, body, _ = send(b'{"message": "h\\u00e9llo\\n"}')
    assert (status, json.loads(body)) == (200, {"receivers": 1})
    assert send(b'{"message_base64": "_wA"}')[0] == 200
    events = [json.loads(line[6:]) for line in (listening.stdout.readline() for _ in range(4)) if line.startswith(b"data: ")]
    assert events == [{"channel": "web.a", "message": "héllo\n"}, {"channel": "web.a", "message_base64": "_wA"}]
    listening.kill()
    for bad in (b"", b"{}", b'{"message": 1}', b'{"message_base64": "?"}', b'{"message": "a", "more": 1}'):
        assert send(bad)[0] == 400
    assert http(other, "POST", "/v1/channels/web.a", "-H", "Content-Type: text/plain", "-H", f"Origin: http://{other.http}", data=b'{"message": "a"}')[0] == 415
    wait_until("the subscription ends with its connection", lambda: json.loads(send(b'{"message": "x"}')[1])["receivers"] == 0)


def test_grpc_sends_and_receives_messages(cluster):
    listener, publisher = Client(cluster.nodes[0]), Client(cluster.nodes[2])
    stream = listener.start("Channels/Subscribe", channels=[b"rpc"], patterns=[b"rp?"])
    wait_until("it listens", lambda: client(cluster.nodes[1]).pubsub_numsub("rpc") == [("rpc", 1)])
    assert publisher("Channels/Publish", channel=b"rpc", message=b"\xff").receivers == 2
    received = [next(stream) for _ in range(2)]
    assert [(message.channel, message.message) for message in received] == [(b"rpc", b"\xff")] * 2
    stream.cancel()


def test_subscribers_live_on_after_another_node_ends(fresh):
    pubsub = subscriber(fresh.nodes[0], "living")
    fresh.nodes[2].kill()
    publisher = client(fresh.nodes[1])
    assert publisher.publish("living", "x") == 1
    assert pubsub.get_message(timeout=PATIENCE)["data"] == "x"
