"""One address before a cluster: the sidecar, its Kubernetes example, and the manual's HAProxy configuration."""

import re
import shutil
import subprocess
import time
from contextlib import closing, contextmanager
from types import SimpleNamespace

import grpc
import kubernetes_validate
import pytest
import redis
import yaml

from conftest import BINARY, ROOT, SOON, Cluster, Node, free_port, freeze, http, slipring, wait_until
from purging import described
from regions import regions
from test_grpc import Client, refused
from test_packaging import KUBERNETES
from wire import OK, Wire, error_of


@contextmanager
def running(command, redis_port, http_port, log):
    """A proxy that listens on these ports."""
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:

        def listens():
            assert process.poll() is None, log.read_text()
            Wire(http_port, None).close()
            return True

        try:
            wait_until("the proxy listens", listens)
            yield SimpleNamespace(process=process, redis_port=redis_port, http=f"127.0.0.1:{http_port}", log=log)
        finally:
            process.kill()


def sidecar(folder, *flags):
    redis_port, http_port = free_port(), free_port()
    command = [BINARY, "sidecar", f"--redis-port={redis_port}", f"--http-port={http_port}", *flags]
    return running(command, redis_port, http_port, folder / f"sidecar-{redis_port}.log")


def node_behind(proxy, nodes, timeout=SOON):
    """The node that a new connection reaches, if it is among these."""
    with closing(Wire(proxy.redis_port, None, timeout=timeout)) as wire:
        info = str(wire.ask("INFO", "server"))
    return next((node for node in nodes if f"tcp_port:{node.redis_port}" in info), None)


def check_protocols(proxy):
    wait_until("a write succeeds", lambda: redis.Redis(port=proxy.redis_port).set("key", "value"))
    assert http(proxy, "GET", "/v1/kv/default/key")[:2] == (200, b"value")
    with closing(Client(proxy)) as client:
        assert client.value(b"key") == b"value"


@pytest.mark.parametrize(
    "flags, advice",
    [
        ("", "--node A,B"),
        ("--node ,", "--node A,B"),
        ("--node 7379", "write HOST:PORT"),
        ("--node redis://127.0.0.1:{port}", "not the HTTP address"),
        ("--node a:b@127.0.0.1:{port}", "use --user"),
        ("--node https://127.0.0.1:{port},127.0.0.1:{port}", "begin each address with https://"),
        ("--node 127.0.0.1:{port} --bind 0.0.0.0", "--insecure"),
        ("--node localhost:{port} --redis-port 0 --http-port {port}", "the sidecar itself"),
        ("--node localhost:{port} --redis-port {port} --http-port {port}", "another one with --http-port"),
    ],
)
def test_invalid_flags_name_the_next_step(flags, advice):
    done = slipring("sidecar", *flags.format(port=free_port()).split(), check=False)
    assert done.returncode == 1 and advice in done.stderr


@pytest.mark.feature_22
def test_kubernetes_example_serves_all_protocols_over_tls(tmp_path):
    text = (ROOT / "packaging" / "sidecar" / "deployment.yaml").read_text()
    kubernetes_validate.validate(yaml.safe_load(text), KUBERNETES[-1], strict=True)
    [container] = yaml.safe_load(text)["spec"]["template"]["spec"]["initContainers"]
    node = Node(tmp_path, 0, extra=("--tls", "auto")).start()
    try:
        authority = wait_until(
            "the CA is written", lambda: shutil.copy(node.data / "client-authority.pem", tmp_path / "authority.pem")
        )
        admin = redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=str(authority))
        (tmp_path / "password").write_text("secret\n")
        arguments = " ".join(container["args"][1:]).replace("/run/secrets/slipring", str(tmp_path))
        with sidecar(tmp_path, *arguments.replace("slipring:7379", node.http).split()) as proxy:
            wait_until("it reports the rejected login", lambda: "a user with +info" in proxy.log.read_text())
            admin.execute_command("ACL", "SETUSER", "sidecar", "on", ">secret", "+info")
            check_protocols(proxy)
            probe = " ".join(container["startupProbe"]["exec"]["command"][1:])
            assert slipring(*probe.replace("127.0.0.1:7379", proxy.http).split()).stdout == "ready\n"
            client, large = redis.Redis(port=proxy.redis_port), bytes(range(256)) * 8192
            assert client.set("large", large) and client.get("large") == large
            with open(f"/proc/{proxy.process.pid}/status") as status:
                assert int(status.read().partition("RssAnon:")[2].split()[0]) < 20 * 1024
            admin.config_set("requirepass", "other")
            wait_until("the program lacks a login", lambda: http(proxy, "GET", "/v1/layout")[0] == 401)
            proxy.process.terminate()
            assert proxy.process.wait(SOON) == 0
    finally:
        node.kill()


def test_sidecar_waits_for_its_first_node(tmp_path):
    node = Node(tmp_path, 0)
    node.http = f"127.0.0.1:{free_port()}"
    with sidecar(tmp_path, "--node", node.http) as proxy, closing(Wire(proxy.redis_port, None)) as wire:
        wire.send("SET", "early", 1)
        assert http(proxy, "GET", "/readyz")[0] == 503
        assert error_of(wire.read()).startswith("NOREPLICAS the sidecar reaches no node")
        assert proxy.log.read_text().count("cannot connect") == 1
        try:
            node.start()
            check_protocols(proxy)
            assert http(proxy, "GET", "/v1/kv/default/early")[0] == 404
        finally:
            node.kill()


@pytest.mark.parametrize("fault", ["kill", "freeze"])
def test_sidecar_leaves_a_failed_node(fresh, tmp_path, fault, record_property):
    with sidecar(tmp_path, "--node", fresh.nodes[0].http) as proxy:
        check_protocols(proxy)
        with closing(Wire(proxy.redis_port)) as wire:
            used = next(node for node in fresh.nodes if b"tcp_port:%d" % node.redis_port in wire.ask("INFO", "server"))
            used.kill() if fault == "kill" else freeze(used.process)
            failed = time.monotonic()
            wait_until("another node answers", lambda: node_behind(proxy, fresh.nodes, timeout=0.1), SOON)
            record_property("figure", f"sidecar, {fault}: another node after {time.monotonic() - failed:.2f} s")
            with pytest.raises(ConnectionError):
                wire.ask("SET", "repeated", 1)
        check_protocols(proxy)
        assert http(proxy, "GET", "/v1/kv/default/repeated")[0] == 404


def test_sidecar_does_not_relay_to_itself(tmp_path):
    redis_port, http_port = free_port(), free_port()
    node = Node(tmp_path, 0, extra=("--advertise-redis", f"127.0.0.1:{redis_port}")).start()
    command = [BINARY, "sidecar", f"--redis-port={redis_port}", f"--http-port={http_port}", "--node", node.http]
    try:
        with running(command, redis_port, http_port, tmp_path / "log") as proxy:
            wait_until("it rejects the address", lambda: "check --advertise" in proxy.log.read_text(), SOON)
    finally:
        node.kill()


def test_sidecar_outlives_its_only_seed(tmp_path):
    with closing(Cluster(1)) as cluster, sidecar(tmp_path, "--node", cluster.nodes[0].http) as proxy:
        check_protocols(proxy)
        later = [cluster.join(), cluster.join()]
        wait_until("it knows the new members", lambda: all(node.http in proxy.log.read_text() for node in later))
        cluster.nodes[0].kill()
        wait_until("a new member answers", lambda: node_behind(proxy, later), SOON)


def test_sidecar_uses_only_the_clusters_that_it_was_given(tmp_path):
    with closing(Cluster(1)) as one, closing(Cluster(1)) as other:
        nodes = one.nodes + other.nodes
        with sidecar(tmp_path, "--node", ",".join(node.http for node in nodes)) as proxy:
            used = wait_until("a cluster answers", lambda: node_behind(proxy, nodes))
            used.kill()
            wait_until("the other cluster answers", lambda: node_behind(proxy, nodes), SOON).kill()
            shutil.rmtree(used.data)
            used.start()
            wait_until("it finds a stranger", lambda: "belongs to another cluster" in proxy.log.read_text())
            assert node_behind(proxy, nodes) is None


def check_only_global_writes(proxy, node):
    """Each protocol writes to the global bucket `carts`, and only reads the local bucket `default`."""
    advice, carts = "nodes of one cluster", described(node, "carts")["number"]
    buckets = slipring("bucket", "list", "--json", node=node).stdout.count('"name"')
    with closing(Wire(proxy.redis_port)) as wire:
        assert wire.ask("GET", "home") == node.http.encode()
        for words in ("SET stray 1", "DEL home", "FLUSHDB", "EVAL return 0"):
            assert advice in error_of(wire.ask(*words.split())), words
        assert wire.ask("SELECT", carts) == OK and wire.ask("SET", "stray", 1) == OK
        for words in (
            "MOVE stray 0",
            "COPY stray stray DB 0",
            f"SWAPDB 0 {carts}",
            "FLUSHALL",
            "FUNCTION FLUSH",
            "CL.THROTTLE k 1 1 1",
        ):
            assert advice in error_of(wire.ask(*words.split())), words
        for words in ("MULTI", "SELECT 0", "SET stray 1"):
            wire.ask(*words.split())
        assert advice in str(wire.ask("EXEC"))
        wire.ask("RESET")
        assert advice in error_of(wire.ask("SET", "stray", 1))
        assert "Sentinel client would leave" in error_of(wire.ask("SENTINEL", "MASTERS"))
        assert wire.ask("PUBLISH", "news", "hello") == 0
    shell = slipring("--node", proxy.http, "cli", "SET", "stray", "1", check=False)
    assert advice in shell.stdout + shell.stderr

    assert http(proxy, "GET", "/v1/kv/default/home")[:2] == (200, node.http.encode())
    assert http(proxy, "PUT", "/v1/kv/carts/stray", data=b"1")[0] < 300
    hash_set = b'{"command": "HSET", "arguments_base64": ["YQ", "YQ"]}'
    assert http(proxy, "POST", "/v1/collections/carts/hash", "-s", data=hash_set)[0] == 200
    for method, path, data in (
        ("PUT", "/v1/kv/default/stray", b"1"),
        ("DELETE", "/v1/kv/default/home", None),
        ("POST", "/v1/collections/default/hash", hash_set),
        ("POST", "/v1/services/kv/default/stray", b"{}"),
        ("PUT", "/kv/stray", b"{}"),
        ("POST", "/v1/queues/jobs/send", b"{}"),
        ("POST", "/v1/locks/job", b"{}"),
    ):
        status, body, _ = http(proxy, method, path, "-s", data=data)
        assert status == 400 and advice in body.decode(), path

    with closing(Client(proxy)) as client:
        assert client.value(b"home") == node.http.encode()
        client("Kv/Put", bucket="carts", key=b"stray", value=b"1")
        for method, fields in (("Kv/Put", {"key": b"stray"}), ("Kv/Delete", {"key": b"home"}), ("Queues/Send", {})):
            refusal = refused(client, method, **fields)
            assert (refusal.code, refusal.outcome) == (
                grpc.StatusCode.INVALID_ARGUMENT,
                "unchanged",
            ) and advice in refusal.text

    assert slipring("--node", node.http, "cli", "keys", "*").stdout == "home\n"
    assert slipring("bucket", "list", "--json", node=node).stdout.count('"name"') == buckets


def test_sidecar_of_several_regions_writes_only_to_global_buckets(tmp_path):
    with regions(1, 1) as (east, west):
        nodes = [east.node, west.node]
        seeds = ",".join(node.http for node in nodes)
        slipring("bucket", "create", "carts", "--set", "scope=global", node=east.node)
        wait_until("both have the bucket", lambda: "carts" in slipring("bucket", "list", node=west.node).stdout)
        for node in nodes:
            slipring("put", "home", node.http, node=node)

        with sidecar(tmp_path, "--node", seeds) as proxy:
            used = wait_until("a region answers", lambda: node_behind(proxy, nodes))
            check_only_global_writes(proxy, used)
            used.kill()
            [left] = [node for node in nodes if node is not used]
            wait_until("the other region answers", lambda: node_behind(proxy, [left]))
            check_only_global_writes(proxy, left)

        with sidecar(tmp_path, "--node", seeds) as started_in_outage:
            check_only_global_writes(started_in_outage, left)
        with sidecar(tmp_path, "--node", f"{left.http},http://{left.http}") as of_one_region:
            check_protocols(of_one_region)


def test_second_cluster_ends_local_writes_with_tls_and_passwords(tmp_path):
    _, second = nodes = [Node(tmp_path, index, extra=("--tls", "auto")) for index in range(2)]
    authorities, password = tmp_path / "authorities.pem", tmp_path / "password"
    password.write_text("secret\n")
    try:
        for node in nodes:
            node.start()
            authority = wait_until("the CA is written", (node.data / "client-authority.pem").read_text)
            with authorities.open("a") as file:
                file.write(authority)
            redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=str(authorities)).config_set(
                "requirepass", "secret"
            )
        second.kill()
        seeds = ",".join(f"https://{node.http}" for node in nodes)
        with (
            sidecar(
                tmp_path, "--node", seeds, "--ca", authorities, "--user", "default", "--password-file", password
            ) as proxy,
            closing(Wire(proxy.redis_port, None)) as early,
        ):
            # Without a federation, a silent address counts as a node of the same cluster.
            assert early.ask("AUTH", "secret") == OK and early.ask("SET", "key", "value") == OK
            second.start()
            with pytest.raises(ConnectionError):
                early.read()
            with closing(Wire(proxy.redis_port, None)) as wire:
                assert error_of(wire.ask("GET", "key")).startswith("NOAUTH")
                assert wire.ask("AUTH", "secret") == OK
                assert "database 0 is not global" in error_of(wire.ask("SET", "key", "other"))
            assert http(proxy, "GET", "/v1/layout")[0] == 401
            assert http(proxy, "GET", "/v1/layout", "-u", "default:secret")[0] == 200
            status, body, _ = http(proxy, "PUT", "/v1/kv/default/key", "-u", "default:secret", data=b"other")
            assert status == 400 and b"not global" in body
    finally:
        for node in nodes:
            if node.process:
                node.kill()


def test_haproxy_configuration_of_the_manual_survives_a_kill(fresh, tmp_path):
    haproxy = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy") or pytest.skip("HAProxy is not installed")
    text = re.search(r"```haproxy\n(.*?)```", (ROOT / "docs" / "use" / "failover.md").read_text(), re.DOTALL)[1]
    for letter, node in zip("abc", fresh.nodes, strict=True):
        text = text.replace(f"node-{letter}:6379 port 7379", f"{node.redis} port {node.http.split(':')[1]}")
        text = text.replace(f"node-{letter}:7379", node.http)
    redis_port, http_port = free_port(), free_port()
    file = tmp_path / "haproxy.cfg"
    file.write_text(text.replace(" :6379", f" 127.0.0.1:{redis_port}").replace(" :7379", f" 127.0.0.1:{http_port}"))
    with running([haproxy, "-n", "100", "-f", file], redis_port, http_port, tmp_path / "log") as proxy:
        reached = lambda: {node_behind(proxy, fresh.nodes) for _ in range(6)}
        wait_until("connections reach all nodes", lambda: reached() == set(fresh.nodes))
        check_protocols(proxy)
        fresh.nodes[0].kill()
        assert reached() == set(fresh.nodes[1:])
        check_protocols(proxy)
        fresh.nodes[1].kill()
        wait_until("a node without a majority is not used", lambda: "no server available" in proxy.log.read_text())


def test_shell_with_addresses_of_two_clusters_writes_no_local_key_into_the_second(tmp_path):
    first, second = nodes = [Node(tmp_path, index) for index in range(2)]
    try:
        addresses = [word for node in nodes for word in ("-u", node.start().redis)]
        command = [BINARY, "cli", "--node", first.http, *addresses]
        with subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as shell:
            shell.stdin.write("SET before 1\n")
            shell.stdin.flush()
            assert shell.stdout.readline() == "OK\n"
            first.kill()
            output, _ = shell.communicate("SET after 1\n")
        assert "nodes of one cluster" in output
        assert redis.Redis(port=second.redis_port).dbsize() == 0
    finally:
        for node in nodes:
            node.kill()
