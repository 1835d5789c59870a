"""Settings that must be equal belong to the cluster: nodes inherit them, and one command changes them."""

import json

import pytest
import redis

from conftest import http, slipring, wait_until
from fleets import SMALL, Fleet, last_words, start_together
from strong import status


def shown(node, *changes):
    listed = json.loads(slipring("settings", *changes, "--json", node=node).stdout)["settings"]
    return {setting["name"]: setting["value"] for setting in listed}


def knows_master(node, name):
    return redis.Redis(port=node.redis_port).execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", name) is not None


@pytest.fixture(scope="module")
def fleet():
    """Only the founder has a flag for a setting of the cluster."""
    with Fleet("a", *SMALL, "--sentinel-master", "jobs") as fleet:
        fleet.flags = SMALL
        fleet.add()
        fleet.add()
        fleet.wait_until_whole()
        yield fleet


def test_nodes_inherit_the_settings_and_a_new_cluster_heals_after_30_minutes(fleet):
    for node in fleet.nodes:
        assert knows_master(node, "jobs")
        assert shown(node)["replace_after_ms"] == 1_800_000
    assert status(fleet.nodes[0])["alerts"] == []


def test_change_holds_on_all_nodes_when_the_command_returns(fleet):
    first, *others = fleet.nodes
    changed = shown(first, "dialect=dnd", "redeliver-pops=yes", "redeliver_keys=a,*", "redeliver_keys=b*")
    try:
        assert changed["redeliver_pops"] is True and changed["redeliver_keys"] == ["a,*", "b*"]
        assert [http(node, "GET", "/health")[1] for node in others] == [b"OK"] * 2
        assert "setting dialect" in slipring("audit", node=first).stdout
    finally:
        assert shown(first, "dialect=slipring", "redeliver_pops=no", "redeliver_keys=")["redeliver_keys"] == []


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ("zone=a", "no setting of the cluster; it has dialect,"),
        ("replace_after_ms=10", "must lie in 1000"),
        ("replace_after_ms=soon", "replace_after_ms"),
        ("sentinel_master=a b", "one word"),
        ("dialect", "NAME=VALUE"),
        ("region=us", "region is given twice"),
    ],
)
def test_invalid_change_names_its_rule_and_changes_nothing(fleet, change, advice):
    before = shown(fleet.nodes[0])
    refused = slipring("settings", "region=eu", change, node=fleet.nodes[0], check=False)
    assert refused.returncode == 1 and advice in " ".join(refused.stderr.split())
    assert shown(fleet.nodes[0]) == before


def test_first_join_with_another_value_is_refused(fleet):
    newcomer = fleet.machine()
    newcomer.extra += ("--sentinel-master", "cache")
    told = last_words(newcomer.launch(), 1)
    assert 'the cluster has sentinel_master = "jobs"' in told and "slipring settings" in told
    assert len(status(fleet.nodes[0])["nodes"]) == 3


def test_all_nodes_restart_with_outdated_flags():
    with Fleet("aaa", *SMALL, "--sentinel-master", "old") as fleet:
        shown(fleet.nodes[0], "sentinel_master=new")
        for node in fleet.nodes:
            node.kill()
        start_together(fleet.nodes)
        fleet.wait_until_whole()
        for node in fleet.nodes:
            assert knows_master(node, "new") and not knows_master(node, "old")
        assert [('sentinel_master = "old"' in alert) for alert in status(fleet.nodes[0])["alerts"]] == [True] * 3
        shown(fleet.nodes[0], "sentinel_master=old")
        wait_until("the alerts end", lambda: status(fleet.nodes[0])["alerts"] == [])
