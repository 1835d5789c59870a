"""New strong buckets have shards=auto, unless their owner chooses a number."""

import itertools
from concurrent.futures import ThreadPoolExecutor

import pytest
from test_shard_splits import BALLAST

import strong
from backups import backup, running
from conftest import PATIENCE, slipring, wait_until
from test_types import first_difference
from wire import Wire

pytestmark = pytest.mark.feature_67

GIB = 1 << 30


def shard_bytes(node, *names):
    return [strong.bucket(node, name)["shard_bytes"] for name in names]


def test_new_buckets_grow_and_a_restore_keeps_what_their_owner_has_chosen(tmp_path):
    with running(1, "--profile", "redis") as cluster:
        node = cluster.nodes[0]
        strong.client(node, 3).set("opens", "the database")
        strong.create(cluster, "plain")
        strong.create(cluster, "single", "shards=1")
        strong.create(cluster, "sized", "shard_bytes=5GiB")
        for name, settings in [("converted", []), ("converted-single", ["--set", "shards=1"])]:
            slipring("bucket", "create", name, "--preset", "durable", node=node)
            slipring("bucket", "convert", name, "--preset", "strong", *settings, "--wait", node=node)
        slipring("log", "enable", node=node)
        assert shard_bytes(node, "default", "db3", "plain", "converted") == [GIB] * 4
        assert shard_bytes(node, "single", "converted-single", "audit-logs") == [None] * 3
        refused = slipring("bucket", "set", "audit-logs", "--set", "shards=auto", node=node, check=False)
        assert "cannot split" in refused.stderr

        backup("create", tmp_path, node=node)
        names = ["plain", "single", "sized"]
        for name in names:
            backup("restore", tmp_path, "--bucket", name, "--as", f"restored-{name}", node=node)
        assert shard_bytes(node, *(f"restored-{name}" for name in names)) == [GIB, None, 5 * GIB]


def test_repeated_creation_changes_no_choice_of_shards(cluster):
    node = cluster.nodes[0]
    choices = {"one": "shards=1", "large": "shard_bytes=5GiB", "usual": "shards=auto"}
    for name, setting in [*choices.items(), *choices.items(), ("large", "shards=auto")]:
        strong.create(cluster, name, setting)
    for name, setting in [("one", "shards=auto"), ("usual", "shards=1"), ("usual", "shard_bytes=5GiB")]:
        assert "bucket set" in slipring("bucket", "create", name, "--set", setting, node=node, check=False).stderr
    assert shard_bytes(node, *choices) == [None, 5 * GIB, GIB]


def test_program_can_create_its_bucket_again_after_a_split(cluster):
    number = strong.create(cluster, "own")
    strong.client(cluster.nodes[0], number).mset(BALLAST)
    strong.split(cluster, "own", 2)
    assert strong.create(cluster, "own") == number


def test_random_commands_reply_as_redis_does_while_the_cluster_grows(redis_7_4):
    with running(3, "--profile", "redis") as cluster, ThreadPoolExecutor(1) as pool:
        node = cluster.nodes[0]
        ours = [Wire(one.redis_port, 0, timeout=PATIENCE) for one in cluster.nodes]
        theirs = Wire(redis_7_4, 0)

        def grow():
            for count in (2, 4, 8):
                cluster.join(("--request-timeout-ms", "10000"))
                cluster.wait_until_whole()
                strong.split(cluster, "default", count)

            def holders():
                shards = strong.bucket(node, "default")["shards"]
                return {replica["node"] for shard in shards for replica in shard["replicas"]}

            wait_until("all six nodes have data", lambda: len(holders()) == 6)
            cluster.wait_until_whole()

        growing = pool.submit(grow)
        ballast = ["MSET", *itertools.chain.from_iterable(BALLAST.items())]
        for seed in itertools.takewhile(lambda _: not growing.done(), itertools.count()):
            assert first_difference(ours, theirs, seed, 1000, first=ballast) is None
        growing.result()
