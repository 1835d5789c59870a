"""crustyring's gRPC services, for a client that knows only its field numbers and for one that uses reflection."""

import contextlib

import grpc
import pytest
import redis

from conftest import PATIENCE
from test_grpc import Client, is_unchanged, refused

pytestmark = pytest.mark.feature_77

GET, DELETE, SET = 0, 1, 2
QUERY = "dht.DhtNode/QueryDht"


def field(number, content):
    """A short field of bytes on the wire."""
    return bytes([number << 3 | 2, len(content)]) + content


def error(text):
    return field(1, text)


def value(content):
    return field(2, content)


NO_KEY = error(b"Key not present in database.")


@pytest.fixture(scope="module")
def clients(cluster):
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(contextlib.closing(Client(node))) for node in cluster.nodes]


def query(client, operation, key, content=None):
    """The encoded result. It uses no definitions of the node, so it checks names and numbers too."""
    request = bytes([1 << 3, operation]) + field(2, key) + (b"" if content is None else field(3, content))
    return client.channel.unary_unary(f"/{QUERY}")(request, timeout=PATIENCE)


def test_queries_return_the_previous_value_through_any_node(clients):
    a, b, c = clients
    key = b"\xff\x00777"
    assert query(a, GET, key) == NO_KEY
    assert query(a, SET, key, b"abc") == b""
    assert query(b, GET, key) == value(b"abc")
    assert query(c, SET, key, b"") == value(b"abc")
    assert query(a, GET, key, b"ignored") == value(b"")
    assert query(b, SET, key) == error(b"Value not provided.")
    assert query(b, DELETE, key) == value(b"")
    assert query(c, DELETE, key) == NO_KEY
    assert query(a, GET, key) == NO_KEY


def test_values_are_those_of_the_other_ports(cluster, clients):
    with redis.Redis(port=cluster.nodes[1].redis_port) as other:
        clients[0](QUERY, ty="Set", key=b"shared", value=b"1")
        assert other.incr("shared") == 2
        assert clients[2](QUERY, key=b"shared").value == b"2"
        other.hset("hash", "field", "a")
        assert is_unchanged(refused(clients[0], QUERY, key=b"hash"), grpc.StatusCode.INVALID_ARGUMENT)


@pytest.mark.parametrize(
    "fields", [{"key": b""}, {"key": b"k" * 100_000}, {"ty": 3, "key": b"k"}], ids=["empty", "long", "operation"]
)
def test_invalid_query_is_rejected(clients, fields):
    assert is_unchanged(refused(clients[0], QUERY, **fields), grpc.StatusCode.INVALID_ARGUMENT)


@pytest.mark.parametrize("method", ["ForwardQuery", "RegisterAsNeighbor", "TransferKeys"])
def test_calls_between_nodes_name_the_call_for_clients(clients, method):
    with pytest.raises(grpc.RpcError) as caught:
        list(clients[0](f"dht.DhtNode/{method}"))
    assert caught.value.code() == grpc.StatusCode.UNIMPLEMENTED
    assert method in caught.value.details() and "QueryDht" in caught.value.details()


@pytest.mark.feature_83
def test_registry_lists_the_urls_of_all_nodes(cluster, clients):
    listed = clients[1]("registry.Registry/GetConnectedNodes").nodes
    assert sorted(node.addr for node in listed) == sorted(f"http://{node.http}" for node in cluster.nodes)
    assert len({node.id for node in listed}) == len(cluster.nodes)
    encoded = clients[0].channel.unary_unary("/registry.Registry/GetConnectedNodes")(b"", timeout=PATIENCE)
    assert encoded.startswith(bytes([1 << 3 | 2])) and field(2, listed[0].addr.encode()) in encoded
    assert refused(clients[0], "registry.Registry/RegisterNode").code == grpc.StatusCode.UNIMPLEMENTED
