"""The features in features.txt, each with the tests that carry its number, and the tests that have no other home."""

import contextlib
import json
import os
import re
import subprocess

import pytest
import redis
import yaml

from backups import running
from conftest import ROOT, Node, features, http, slipring, wait_until
from cutting import CuttableCluster
from operated import metric
from test_grpc import Client

RUST_TESTS = ROOT / "crates" / "slipring" / "tests"


def test_each_feature_has_a_test():
    files = [*(ROOT / "tests" / "e2e").glob("test_*.py"), *RUST_TESTS.rglob("*.rs")]
    tested = {int(number) for file in files for number in re.findall(r"\bfeature_(\d+)", file.read_text())}
    assert tested == set(features()) == {*range(1, 75), 76, 77, 78, *range(80, 84)}


@pytest.mark.feature_73
def test_contribution_guide_names_real_tasks_and_files():
    guide = (ROOT / "CONTRIBUTING.md").read_text()
    assert "(CONTRIBUTING.md)" in (ROOT / "README.md").read_text() and "(CODE_OF_CONDUCT.md)" in guide
    xtask = (ROOT / "crates/dev/xtask/src/main.rs").read_text()
    tasks = re.findall(r"cargo xtask (\w+)", guide)
    assert tasks and [task for task in tasks if f"Task::{task.title()}" not in xtask] == []
    files = re.findall(r"]\(([^)#]+)", guide + (ROOT / "CODE_OF_CONDUCT.md").read_text())
    files += re.findall(r"\b(?:crates|tests)/[\w/.]+\w", guide)
    assert [file for file in files if not (ROOT / file).exists()] == []


@pytest.mark.feature_74
def test_release_needs_the_tests_and_the_number_of_the_binary():
    def jobs(path):
        return yaml.safe_load((ROOT / path).read_text())["jobs"]

    def scripts(job):
        return [step["run"] for step in job["steps"] if "run" in step]

    release = jobs(".github/workflows/release.yml")
    assert release["draft"]["needs"] == ["test", "package", "publish"]
    assert ".ci/run" in scripts(jobs(release["test"]["uses"])["test"])
    assert "cargo xtask package" in scripts(release["package"])
    (comparison,) = [script for script in scripts(release["package"]) if "GITHUB_REF_NAME" in script]
    version = slipring("--version").stdout.split()[1]
    for tag, code in ((f"v{version}", 0), ("v0.1.0", 1)):
        variables = os.environ | {"GITHUB_REF_NAME": tag}
        done = subprocess.run(["sh", "-c", comparison], cwd=ROOT, env=variables, check=False)
        assert done.returncode == code, tag


@pytest.mark.feature_13
def test_log_of_a_healthy_start_has_fields_and_no_dropped_frames():
    with running(3, "--log-format", "json") as cluster:
        lines = [line for node in cluster.nodes for line in node.log.read_text().splitlines()]
        assert not [line for line in lines if "another cluster" in line]
        events = [json.loads(line) for line in lines if line.startswith("{")]
        founded = next(event for event in events if event["fields"]["message"] == "founded a new cluster")
        assert founded["level"] == "INFO" and founded["fields"]["cluster"] == cluster.status()["cluster"][:8]


@pytest.mark.feature_11
@pytest.mark.feature_38
@pytest.mark.feature_39
@pytest.mark.feature_47
@pytest.mark.feature_54
def test_node_without_copies_joins_through_any_member_and_forwards():
    with running(2) as cluster:
        founder, second = cluster.nodes
        spare = Node(cluster.folder, 2, second.peer, ("--spare",))
        cluster.nodes.append(spare.start())
        cluster.wait_until_whole()

        def states():
            status = cluster.status()
            return [(node["seen"] or {}).get("state") for node in status["nodes"] if node["id"] != status["node"]]

        wait_until("the founder has gossip of both", lambda: states() == ["alive", "alive"])
        values = {b"\xff\0%d" % number: b"\0\xfe%d" % number for number in range(20)}
        client, grpc = redis.Redis(port=spare.redis_port), Client(spare)
        assert client.mset(values) and client.mget(values) == list(values.values())
        grpc("Kv/Put", key=b"\xff\0", value=b"\0\xfe")
        assert redis.Redis(port=founder.redis_port).get(b"\xff\0") == b"\0\xfe"
        assert sorted(node["own"]["keys"] for node in cluster.status()["nodes"]) == [0, 21, 21]
        assert client.delete(*values) == len(values)


@pytest.mark.feature_18
def test_read_repairs_a_copy_that_its_coordinator_cannot_reach():
    with contextlib.closing(CuttableCluster(3, ("--exchange-interval-ms", "1h"))) as cluster:
        a, b, c = cluster.nodes
        slipring("ok-to-stop", "--wait", node=a)
        paths = [f"/v1/kv/default/{number}" for number in range(40)]

        def on_own_copy():
            return {http(c, "GET", f"{path}?read_acks=1")[0] for path in paths}

        with cluster.cut([(a, c), (c, a)]):
            for path in paths:
                wait_until("the write succeeds", lambda path=path: http(a, "PUT", path, data=b"v")[0] == 204)
            assert 404 in on_own_copy()
            for path in paths:
                assert http(b, "GET", f"{path}?read_acks=3")[:2] == (200, b"v")
            wait_until("the third copy has all keys", lambda: on_own_copy() == {200})
            assert metric(b, "read_repairs_total") > 0
