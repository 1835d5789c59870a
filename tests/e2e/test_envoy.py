"""Envoy's rate limit service over three nodes: costs, several limits, the fields of its files, and metrics."""

import re
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from conftest import Cluster, Node, http, slipring, wait_until
from test_grpc import Client

OK, OVER = 1, 2
# Hits beyond a limit count until its unit ends, so the unit is long.
LIMITS = """
domain: web
descriptors:
  - {key: budget, rate_limit: &thousand {unit: year, requests_per_unit: 1000}}
  - {key: site, rate_limit: {<<: *thousand, requests_per_unit: 100}}
  - {key: user, rate_limit: {unit: year, requests_per_unit: 5, name: usual}}
  - {key: partner, rate_limit: {unit: year, requests_per_unit: 50, replaces: [{name: usual}]}}
  - {key: staff, rate_limit: {unlimited: true, replaces: [{name: usual}]}}
  - {key: file, value: "shared/*", share_threshold: true, rate_limit: &one {unit: year, requests_per_unit: 1}}
  - {key: file, value: "own/*.txt", rate_limit: *one}
  - {key: model, quota_mode: true, rate_limit: *one, metadata: {any: [thing]}}
  - {key: trial, shadow_mode: yes, rate_limit: *one}
  - {key: route, detailed_metric: true, rate_limit: *one}
"""


class Envoy:
    def __init__(self, node):
        self.client = Client(node)

    def __call__(self, *entries, domain="web", own=None, **fields):
        """The overall code and the remaining requests. Each entry, such as `user=ada`, is one descriptor."""
        pairs = [entry.split("=") for entry in entries]
        descriptors = [{"entries": [{"key": key, "value": value}], **(own or {})} for key, value in pairs]
        method = "envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit"
        reply = self.client(method, domain=domain, descriptors=descriptors, **fields)
        return reply.overall_code, [status.limit_remaining for status in reply.statuses]


def cost(hits):
    return {"hits_addend": {"value": hits}}


def metric(node, series):
    found = re.search(rf"^slipring_{re.escape(series)} (\d+)$", http(node, "GET", "/metrics")[1].decode(), re.MULTILINE)
    return int(found[1]) if found else 0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    limits = tmp_path_factory.mktemp("limits") / "web.yaml"
    limits.write_text(LIMITS)
    cluster = Cluster(3, ("--request-timeout-ms", "30000", "--limits", str(limits)))
    yield cluster
    cluster.close()


@pytest.fixture(scope="module")
def ask(cluster):
    envoy = Envoy(cluster.nodes[0])
    yield envoy
    envoy.client.close()


@pytest.mark.parametrize(("hits", "expected"), [(300, 4), (250, 4), (1200, 1)])
def test_spent_budget_refuses_a_request_without_hits(ask, hits, expected):
    passed = 0
    for _ in range(8):
        if ask(f"budget={hits}", own=cost(0))[0] == OK:
            passed += 1
            ask(f"budget={hits}", own=cost(hits))
    assert passed == expected


def test_cost_counts_at_every_limit(ask):
    assert ask("budget=both", "user=both", own=cost(30)) == (OVER, [970, 0])
    assert ask("budget=both", "user=both", own={**cost(28), "is_negative_hits": True}) == (OK, [998, 3])


def test_refused_requests_spend_no_other_limit(ask):
    ask("site=first", "user=first")
    with ThreadPoolExecutor(16) as pool:
        codes = list(pool.map(lambda _: ask("site=all", "user=busy")[0], range(120)))
    assert codes.count(OK) == 5
    assert ask("site=all", "user=quiet") == (OK, [94, 4])
    assert ask("site=all", "user=quiet", hits_addend=5) == (OVER, [94, 0])


def test_request_that_loses_at_its_last_limit_returns_its_hits(ask):
    assert ask("site=twice", "file=own/twice.txt", "file=own/twice.txt")[0] == OVER
    assert ask("site=twice", "file=own/twice.txt") == (OK, [99, 0])


def test_fields_mean_what_they_mean_in_the_original(ask):
    assert ask("user=ada", "partner=a") == (OK, [0, 49])
    assert ask("user=ada", "staff=a") == (OK, [0, 2**32 - 1])
    assert ask("user=ada") == (OK, [4]), "a replaced limit has counted nothing"
    files = ["shared/a", "shared/b", "own/a.txt", "own/b.txt", "own/a.txt", "own/a.pdf", "own/a.pdf"]
    assert [ask(f"file={name}")[0] for name in files] == [OK, OVER, OK, OK, OVER, OK, OK]
    assert [ask(*models)[0] for models in (["model=a"], *[["model=a", "model=b"]] * 2)] == [OK, OK, OVER]


def test_override_needs_a_known_domain(ask):
    none = {"limit": {"requests_per_unit": 0, "unit": "HOUR"}}
    assert [ask("any=a", domain=domain, own=none)[0] for domain in ("web", "other")] == [OVER, OK]
    with pytest.raises(grpc.RpcError, match="domain is empty"):
        ask("any=a", domain="")


def test_metrics_count_each_decision(cluster):
    node = cluster.nodes[1]
    ask = Envoy(node)
    for _ in range(4):
        ask("trial=a"), ask('route=/"a"'), ask("unknown=a"), ask("staff=a"), ask("user=a", domain="other")
    expected = {
        ("web", "trial", "within"): 1,
        ("web", "trial", "shadowed"): 3,
        ("web", "route_/_a_", "over"): 3,
        ("web", "", "no_limit"): 4,
        ("web", "staff", "unlimited"): 4,
        ("", "", "no_limit"): 4,
    }
    series = 'envoy_decisions_total{{domain="{}",limit="{}",result="{}"}}'
    assert {labels: metric(node, series.format(*labels)) for labels in expected} == expected
    for _ in range(3):
        http(node, "POST", "/v1/limits/counted", data=b'{"rate": "1/1d"}')
    assert metric(node, 'limit_decisions_total{result="over"}') == 2
    assert "a request of Envoy is over its limit" in node.log.read_text()


def test_edited_file_applies_and_a_broken_one_does_not(tmp_path):
    limits = tmp_path / "web.yaml"
    limits.write_text(LIMITS)
    node = Node(tmp_path, 0, extra=("--limits", str(limits))).start()
    try:
        ask = Envoy(node)
        assert ask("site=a") == (OK, [99])
        limits.write_text(LIMITS.replace("requests_per_unit: 100}", "requests_per_unit: many}"))
        wait_until("the node reports the file", lambda: metric(node, "limit_files_broken"))
        assert ask("site=a") == (OK, [98])
        wait_until("it logs the field", lambda: "descriptors[1].rate_limit" in node.log.read_text())
        limits.write_text(LIMITS.replace("requests_per_unit: 100}", "requests_per_unit: 10}"))
        wait_until("the node applies the file", lambda: metric(node, "limit_files_reloads_total"))
        assert (ask("site=a"), metric(node, "limit_files_broken")) == ((OK, [7]), 0)
    finally:
        node.kill()


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("#" * 30_000_000, "more than 1048576 bytes"),
        ("domain: web\ndescriptors: " + "[" * 100_000, "are invalid"),
        ("- &a0 x\n" + "".join(f"- &a{at + 1} [{f'*a{at}, ' * 9}]\n" for at in range(30)), "200000 values"),
        ("domain:\n", "domain"),
    ],
    ids=["large", "deep", "aliases", "nameless"],
)
def test_node_does_not_start_with_a_bad_file(tmp_path, text, reason):
    (tmp_path / "bad.yaml").write_text(text)
    done = slipring("start", "--data", str(tmp_path / "data"), "--limits", str(tmp_path / "bad.yaml"), check=False)
    assert done.returncode == 1
    assert reason in done.stderr
