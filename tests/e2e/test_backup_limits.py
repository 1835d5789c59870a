"""A restore or a rewind evicts no key that a bucket has held, and none of another bucket, whatever its size limit was before or afterwards."""

import json

import pytest

import strong
from backups import backup, running
from conftest import http, slipring, wait_until
from test_backup_moments import quiet_moment, wait_until_covered
from test_rewind import done, rewind
from test_strong_eviction import MIB, fill, limit_of

pytestmark = pytest.mark.feature_69

# They take three times the low limit.
KEYS = 750
LOW = ("max_bytes=1MiB", "eviction=allkeys-lru")
HIGH = ("max_bytes=100MiB", "eviction=allkeys-lru")


def change(node, name, *settings):
    slipring("bucket", "set", name, *(f"--set={setting}" for setting in settings), node=node)


def schedule(node, target):
    """No backup follows the first one, so only the archive knows later limits."""
    target.mkdir()
    backup("schedule", target, "--every", "1h", node=node)
    wait_until("a backup ends", lambda: backup("status", node=node)["last"])


def keys_after_a_write(node, name):
    """A leader evicts before it admits a write above its limit."""
    database = strong.client(node, strong.bucket(node, name)["number"])
    database.set("key:0", "again")
    return database.dbsize()


def test_restore_takes_the_limit_of_its_moment(tmp_path):
    target = tmp_path / "target"
    with running(1, "--profile", "redis") as cluster:
        (node,) = cluster.nodes
        change(node, "default", *LOW)
        raised = strong.client(node, strong.create(cluster, "raised", *LOW))
        schedule(node, target)
        change(node, "default", "max_bytes=null")
        change(node, "raised", *HIGH)
        fill(strong.client(node, 0), "key", KEYS)
        fill(raised, "key", KEYS)
        moment = quiet_moment()
        wait_until_covered(moment, target)
        with running(1, "--profile", "redis") as other:
            backup("restore", target, "--at", "latest", node=other.nodes[0])
            assert [limit_of(other.nodes[0], name)[0] for name in ("default", "raised")] == [None, 100 * MIB]
            assert [keys_after_a_write(other.nodes[0], name) for name in ("default", "raised")] == [KEYS, KEYS]

        change(node, "raised", *LOW)
        strong.create(cluster, "existing", *LOW)
        for name in ("new", "existing"):
            backup("restore", target, "--bucket", "raised", "--as", name, "--at", moment, node=node)
            assert limit_of(node, name)[0] == 100 * MIB and keys_after_a_write(node, name) == KEYS


def test_rewind_keeps_the_present_settings_unless_they_would_evict(tmp_path):
    names = ("lowered", "raised", "deleted")
    with running(1, "--profile", "redis") as cluster:
        (node,) = cluster.nodes
        databases = [strong.client(node, strong.create(cluster, name, *LOW)) for name in names]
        schedule(node, tmp_path / "target")
        for name, database in zip(names, databases, strict=True):
            change(node, name, *HIGH)
            fill(database, "key", KEYS)
        moment = quiet_moment()
        change(node, "lowered", *LOW)
        change(node, "raised", "max_bytes=200MiB")
        change(node, "raised", "reads=lease")
        slipring("bucket", "delete", "deleted", "--yes", node=node)

        # The second rewind finds other ids than the backup has.
        for changed_limits in (1, 0):
            plan = done(rewind(node, "--to", moment, "--yes"))
            assert plan.count(f"again with max_bytes={100 * MIB} and allkeys-lru") == changed_limits, plan
            done(rewind(node, "--finish", "--yes"))
            assert [limit_of(node, name)[0] for name in names] == [100 * MIB, 200 * MIB, 100 * MIB]
            assert [keys_after_a_write(node, name) for name in names] == [KEYS] * 3
            assert json.loads(http(node, "GET", "/v1/buckets/raised")[1])["policy"]["reads"] == "lease"


def test_rewind_of_one_database_evicts_no_key_of_another(tmp_path):
    shared = (*LOW, "limit_scope=shared")
    with running(1, "--profile", "redis") as cluster:
        (node,) = cluster.nodes
        rewound, other = (strong.client(node, strong.create(cluster, name, *shared)) for name in ("rewound", "other"))
        schedule(node, tmp_path / "target")
        fill(rewound, "key", 200)
        moment = quiet_moment()
        rewound.flushdb()
        wait_until("the flush has made room", lambda: other.info("memory")["used_memory"] < 1000)
        fill(other, "key", 200)

        assert "for this bucket alone" in done(rewind(node, "--to", moment, "--bucket", "rewound", "--yes"))
        done(rewind(node, "--finish", "--yes"))
        assert [limit_of(node, name)[2] for name in ("rewound", "other")] == [None, "shared"]
        assert [keys_after_a_write(node, name) for name in ("rewound", "other")] == [200, 200]
