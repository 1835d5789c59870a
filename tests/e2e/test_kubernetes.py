"""A real kube-apiserver accepts the chart and the plain manifests. It has no kubelet, so no pod runs."""

import contextlib
import json
import os
import secrets
import shutil
import subprocess

import pytest

from conftest import ROOT, free_port, wait_until
from packagers import ALL, CHART, PACKAGING, program, tool, values

pytestmark = pytest.mark.feature_22


@contextlib.contextmanager
def running(log, *command):
    with open(log, "wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


def apiserver():
    """The same program as that of `cargo xtask sources`."""
    built = next((ROOT / "target" / "tools" / "bin").glob("kube-apiserver-*"), None)
    return os.environ.get("SLIPRING_KUBE_APISERVER") or built or program("kube-apiserver")


@contextlib.contextmanager
def api_server(folder):
    """Starts an API server with its etcd. Returns the variables for its clients."""
    port, token = free_port(), secrets.token_hex()
    store, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    tool("openssl", "genrsa", "-out", folder / "key", "2048")
    (folder / "tokens").write_text(f"{token},tests,1,system:masters\n")
    (folder / "config").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "tests",
        "clusters": [{"name": "tests", "cluster": {"server": f"https://127.0.0.1:{port}", "insecure-skip-tls-verify": True}}],
        "users": [{"name": "tests", "user": {"token": token}}],
        "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": "tests"}}]}))
    variables = {"KUBECONFIG": str(folder / "config"), "KUBECACHEDIR": str(folder / "cache")}
    etcd = [program("etcd"), f"--data-dir={folder}/etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}",
            f"--listen-peer-urls={peers}"]
    # No controller creates the account `default` that the admission plugin ServiceAccount needs.
    api = [apiserver(), f"--etcd-servers={store}", "--bind-address=127.0.0.1", f"--secure-port={port}", f"--cert-dir={folder}",
           "--advertise-address=192.0.2.1", "--service-cluster-ip-range=10.96.0.0/16", f"--token-auth-file={folder}/tokens",
           f"--service-account-key-file={folder}/key", f"--service-account-signing-key-file={folder}/key",
           "--service-account-issuer=https://kubernetes.default.svc", "--authorization-mode=RBAC",
           "--disable-admission-plugins=ServiceAccount"]
    with running(folder / "etcd.log", *etcd), running(folder / "api.log", *api) as process:
        def is_ready():
            assert process.poll() is None, (folder / "api.log").read_text()[-2000:]
            return tool("curl", "-fsk", f"https://127.0.0.1:{port}/readyz", check=False).returncode == 0

        wait_until("the API server is ready", is_ready)
        yield variables


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    with api_server(tmp_path_factory.mktemp("kubernetes")) as variables:
        yield variables


class Namespace:
    """A new namespace that enforces the level *restricted* of pod security."""

    def __init__(self, variables):
        self.name, self.variables = f"test-{secrets.token_hex(4)}", variables
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.create({"kind": "Namespace", "metadata": {"name": self.name, "labels": labels}})

    def run(self, name, *arguments, **options):
        return tool(name, *arguments, "--namespace", self.name, environment=self.variables, **options).stdout

    def create(self, one, *flags):
        self.run("kubectl", "create", "-f", "-", *flags, input=json.dumps({"apiVersion": "v1", **one}))

    def get(self, name):
        return json.loads(self.run("kubectl", "get", name, "-o", "json"))

    def install(self, *settings, chart=CHART):
        self.run("helm", "upgrade", "--install", "slipring", chart, *values(*settings))
        self.admit_pod()

    def admit_pod(self):
        """Submits a pod as the controller would. The server checks mounts and pod security only in pods."""
        spec = self.get("statefulset/slipring")["spec"]
        pod = spec["template"]["spec"]
        for name in (claim["metadata"]["name"] for claim in spec["volumeClaimTemplates"]):
            pod["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
        self.create({"kind": "Pod", "metadata": {"name": "slipring-0"}, "spec": pod}, "--dry-run=server")

    def allows(self, verb, resource, *flags):
        account = self.get("statefulset/slipring")["spec"]["template"]["spec"]["serviceAccountName"]
        user = f"--as=system:serviceaccount:{self.name}:{account}"
        return {"yes": True, "no": False}[self.run("kubectl", "auth", "can-i", verb, resource, user, *flags, check=False).strip()]


@pytest.fixture
def namespace(server):
    return Namespace(server)


def test_server_accepts_the_plain_manifests(namespace):
    namespace.run("kubectl", "apply", "--validate=strict", "--warnings-as-errors", "-f", PACKAGING / "kubernetes" / "slipring.yaml")
    namespace.admit_pod()
    assert namespace.get("service/slipring-peers")["spec"]["clusterIP"] == "None"
    assert namespace.get("poddisruptionbudget/slipring")["spec"]["maxUnavailable"] == 1


def test_upgrade_to_more_nodes_keeps_pods_and_secret(namespace):
    namespace.create({"kind": "Secret", "metadata": {"name": "slipring"}, "stringData": {"token": "a", "password": "b"}})
    kept = lambda: (namespace.get("secret/slipring"), namespace.get("statefulset/slipring")["spec"]["template"])
    namespace.install()
    before = kept()
    namespace.install("replicas=5")
    assert namespace.get("statefulset/slipring")["spec"]["replicas"] == 5
    assert kept() == before


def test_account_may_only_find_other_nodes(namespace):
    namespace.install(*ALL)
    wait_until("the role counts", lambda: namespace.allows("list", "endpointslices"))
    assert namespace.allows("watch", "endpointslices")
    for request in (["create", "endpointslices"], ["get", "secrets"], ["list", "endpointslices", "--all-namespaces"]):
        assert not namespace.allows(*request), request


@pytest.mark.parametrize("right, wrong, error", [
    ("readinessProbe", "readynessProbe", "readynessProbe"),
    ("runAsNonRoot: true", "runAsNonRoot: false", "violates PodSecurity"),
    ("name: data, mountPath", "name: lost, mountPath", 'Not found: "lost"'),
], ids=["field", "root", "mount"])
def test_server_refuses_a_broken_chart(namespace, tmp_path, right, wrong, error):
    chart = shutil.copytree(CHART, tmp_path / "chart")
    for file in (chart / "templates").iterdir():
        file.write_text(file.read_text().replace(right, wrong))
    with pytest.raises(AssertionError, match=error):
        namespace.install(chart=chart)
