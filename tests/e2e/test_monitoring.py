"""The dashboard and the alert rules work with a real Prometheus that reads the metrics of real nodes."""

import json
import pathlib
import re
import subprocess
import urllib.parse
import urllib.request

import pytest
import redis
from conftest import ROOT, free_port, http, slipring, wait_until

FOLDER = ROOT / "docs" / "monitoring"
CONFIG = """
global: {{scrape_interval: 250ms, evaluation_interval: 250ms}}
rule_files: ["{rules}"]
scrape_configs: [{{job_name: slipring, static_configs: [{{targets: [{targets}]}}]}}]
"""


class Prometheus:
    """A server that reads the metrics of some nodes."""

    def __init__(self, folder, nodes):
        self.url, config = f"http://127.0.0.1:{free_port()}", folder / "prometheus.yml"
        targets = ", ".join(f'"{node.http}"' for node in nodes)
        config.write_text(CONFIG.format(rules=FOLDER / "alerts.yaml", targets=targets))
        arguments = [f"--config.file={config}", f"--storage.tsdb.path={folder / 'data'}", f"--web.listen-address={self.url[7:]}"]
        self.log = open(folder / "log", "wb")
        self.process = subprocess.Popen(["prometheus", *arguments], stdout=self.log, stderr=self.log)

    def ask(self, path, **parameters):
        with urllib.request.urlopen(f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}") as response:
            return json.load(response)["data"]

    def close(self):
        self.process.kill()
        self.process.wait()
        self.log.close()


@pytest.fixture(scope="module")
def prometheus(cluster, tmp_path_factory):
    server = Prometheus(tmp_path_factory.mktemp("prometheus"), cluster.nodes)
    yield server
    server.close()


@pytest.mark.feature_21
def test_every_panel_shows_values(cluster, prometheus, tmp_path):
    slipring("backup", "create", tmp_path, node=cluster.nodes[0])
    dashboard = json.loads((FOLDER / "grafana.json").read_text())
    panels = {panel["title"]: panel["targets"] for panel in dashboard["panels"]}
    queries = {(title, target["expr"]) for title, targets in panels.items() for target in targets}
    variable = re.fullmatch(r"label_values\((\w+), job\)", dashboard["templating"]["list"][1]["query"])
    queries.add(("variable", variable[1]))
    alerts = (FOLDER / "alerts.yaml").read_text()
    # These have a series only for a global bucket, or for a node that is away. `test_alerts.py` reads them.
    queries |= {("alerts", name) for name in re.findall(r"\bslipring_(?!global_|purge_waits_for)\w+", alerts)}
    assert len(queries) > 30

    def are_complete():
        """Rates need several readings. Removes the queries that have a result."""
        http(cluster.nodes[0], "PUT", "/v1/kv/default/monitored", data=b"value")
        for title, query in sorted(queries):
            shown = query.replace("$job", "slipring").replace("$__rate_interval", "10s")
            if prometheus.ask("query", query=shown)["result"]:
                queries.discard((title, query))
        return not queries

    try:
        wait_until("every query has a result", are_complete)
    except AssertionError:
        raise AssertionError(f"no result: {queries}") from None


def test_alert_rules_are_evaluated(prometheus):
    def rules():
        return [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]

    wait_until("all rules are evaluated", lambda: rules() and all(rule["health"] != "unknown" for rule in rules()))
    assert len(rules()) == (FOLDER / "alerts.yaml").read_text().count("- alert:") and {rule["health"] for rule in rules()} == {"ok"}


def test_alerts_fire_for_their_faults():
    cases = pathlib.Path(__file__).with_name("alerts_test.yaml")
    done = subprocess.run(["promtool", "test", "rules", cases], capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr


def test_durations_are_counted_by_gateway(cluster):
    node = cluster.nodes[0]

    def count(gateway, operation):
        text = http(node, "GET", "/metrics")[1].decode()
        labels = f'gateway="{gateway}",operation="{operation}"'
        return int(re.search(rf"^slipring_request_duration_seconds_count{{{labels}}} (\d+)", text, re.M)[1])

    before = {key: count(*key) for key in [("redis", "write"), ("redis", "read"), ("http", "read"), ("http", "write")]}
    with redis.Redis(port=node.redis_port) as client:
        for _ in range(5):
            client.set("timed", 1)
        client.get("timed")
    http(node, "GET", "/v1/kv/default/timed")
    # The node counts a request after it has sent the reply.
    expected = {("redis", "write"): 5, ("redis", "read"): 1, ("http", "read"): 1, ("http", "write"): 0}
    wait_until("all are counted", lambda: {key: count(*key) - earlier for key, earlier in before.items()} == expected)
