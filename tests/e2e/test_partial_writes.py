"""A request with several parts is reported as refused only if none of them has had an effect."""

import grpc
import pytest
import redis

from conftest import Cluster, answered, http, wait_until
from test_grpc import Client

KEYS = [f"key:{number}" for number in range(40)]


@pytest.fixture(scope="module")
def survivor():
    """The living one of two nodes. Buckets 2 and 3 have one copy of each key, so about half of their keys are away."""
    cluster = Cluster(2)
    try:
        alive, dead = cluster.nodes
        assert (
            http(
                alive, "POST", "/v1/buckets", data=b'{"name": "single", "preset": "durable", "policy": {"replicas": 1}}'
            )[0]
            == 201
        )
        limits = b'{"name": "limits", "policy": {"replicas": 1, "service": "limiter"}}'
        assert http(alive, "POST", "/v1/buckets", data=limits)[0] == 201
        cluster.wait_until_whole()
        client = redis.Redis(port=alive.redis_port, db=2, decode_responses=True)
        answered(lambda: client.mset(dict.fromkeys(KEYS, "before")))
        dead.kill()
        wait_until("the other node is gone", lambda: not all(n["is_connected"] for n in cluster.status()["nodes"]))
        yield alive
    finally:
        cluster.close()


@pytest.fixture
def halved(survivor):
    return redis.Redis(port=survivor.redis_port, db=2, decode_responses=True)


def values(client):
    """The value of each key that can be read."""
    pipeline = client.pipeline(transaction=False)
    for key in KEYS:
        pipeline.get(key)
    replies = zip(KEYS, pipeline.execute(raise_on_error=False), strict=True)
    return {key: value for key, value in replies if not isinstance(value, Exception)}


def error(client, *command):
    with pytest.raises(redis.ResponseError) as raised:
        client.execute_command(*command)
    return str(raised.value)


def mset(keys, value):
    return ["MSET", *(word for key in keys for word in (key, value))]


def test_write_of_reachable_and_other_keys_is_unknown(halved):
    here = list(values(halved))
    assert 0 < len(here) < len(KEYS)
    for command, value in [(mset(KEYS, "after"), "after"), (["DEL", *KEYS], None), (["UNLINK", *KEYS], None)]:
        message = error(halved, *command)
        assert message.startswith("UNKNOWN") and f"for {len(here)} of its keys" in message
        assert "nothing was done" not in message
        assert values(halved) == dict.fromkeys(here, value)


def test_request_without_any_effect_is_refused(halved):
    away = [key for key in KEYS if key not in values(halved)]
    for command in [mset(away, "after"), ["DEL", *away], ["MGET", *KEYS], ["EXISTS", *KEYS]]:
        assert error(halved, *command).startswith("NOREPLICAS")


def test_invalid_key_refuses_the_whole_command(halved):
    before = values(halved)
    assert "longer than 4096" in error(halved, *mset([*before, "k" * 5000], "changed"))
    assert values(halved) == before


def test_envoy_request_that_has_counted_is_not_refused(survivor):
    client, limit = Client(survivor), {"requests_per_unit": 100, "unit": "HOUR"}

    def outcome(keys, **changes):
        descriptors = [
            {"entries": [{"key": key, "value": "v"}], "limit": limit, "hits_addend": {"value": 1}} for key in keys
        ]
        descriptors[-1].update(changes)
        try:
            reply = client(
                "envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", domain="web", descriptors=descriptors
            )
        except grpc.RpcError as error:
            return error.code()
        return reply.statuses[0].limit_remaining

    outcomes = {key: outcome([key]) for key in KEYS}
    here = next(key for key in KEYS if outcomes[key] == 99)
    away = next(key for key in KEYS if outcomes[key] == grpc.StatusCode.UNAVAILABLE)
    assert outcome([here, "other"], limit={"requests_per_unit": 1}) == grpc.StatusCode.INVALID_ARGUMENT
    assert outcome([here, away]) == grpc.StatusCode.UNKNOWN
    assert outcome([here]) == 97, "only the request with the unknown outcome has counted"


def test_default_user_refuses_the_deletion_of_all_users(cluster):
    client = redis.Redis(port=cluster.nodes[0].redis_port, decode_responses=True)
    client.execute_command("ACL", "SETUSER", "ada")
    assert "cannot be removed" in error(client, "ACL", "DELUSER", "ada", "default")
    assert "ada" in client.acl_users()
