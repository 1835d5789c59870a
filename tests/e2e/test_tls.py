"""TLS on the client ports, with redis-cli, redis-py, curl, gRPC and the client commands."""

import json
import os
import pathlib
import socket
import ssl
import subprocess

import grpc
import pytest
import redis

from conftest import BINARY, COMMAND_TIMEOUT, ROOT, Node, wait_until

GRPCURL = ROOT / "target" / "tools" / "bin" / "grpcurl"


def issue(folder, name, days=2, hosts="IP:127.0.0.1,DNS:localhost"):
    """An authority, and a certificate of it for some hosts."""
    openssl = lambda *arguments: subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True)
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
    openssl("req", "-x509", *key, "-keyout", f"{name}-ca.key", "-out", f"{name}-ca.pem", "-days", "2", "-subj", f"/CN={name} authority",
            "-addext", "keyUsage=critical,keyCertSign")
    openssl("req", *key, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", f"/CN={name}")
    (folder / f"{name}.ext").write_text(f"subjectAltName={hosts}\n")
    openssl("x509", "-req", "-in", f"{name}.csr", "-CA", f"{name}-ca.pem", "-CAkey", f"{name}-ca.key", "-CAcreateserial", "-days", str(days),
            "-extfile", f"{name}.ext", "-out", f"{name}.pem")
    return [str(folder / f"{name}{end}") for end in ("-ca.pem", ".pem", ".key")]


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    folder = tmp_path_factory.mktemp("certificates")
    return issue(folder, "one"), issue(folder, "other")


@pytest.fixture(scope="module")
def node(tmp_path_factory, certificates):
    folder = tmp_path_factory.mktemp("tls")
    # Copies, which a test replaces.
    for source, name in zip(certificates[0][1:], ("node.pem", "node.key")):
        (folder / name).write_bytes(pathlib.Path(source).read_bytes())
    node = Node(folder, 0, extra=("--tls-cert", folder / "node.pem", "--tls-key", folder / "node.key")).start()
    yield node
    node.kill()


def run(*command, code=0, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, **options)
    assert done.returncode == code, done
    return done.stdout + done.stderr


def members(node):
    return json.loads(run(BINARY, "--node", f"http://{node.http}", "status", "--json"))["nodes"]


@pytest.mark.feature_70
def test_every_client_can_use_tls(node, certificates):
    authority = certificates[0][0]
    secure = redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=authority)
    large = os.urandom(8 << 20)
    assert secure.set("k", "v") and secure.set("large", large) and secure.get("large") == large
    # More replies than the buffers of the system hold, before the client reads any.
    pipe = secure.pipeline(transaction=False)
    for _ in range(20):
        pipe.get("large")
    assert pipe.execute() == [large] * 20
    assert run("redis-cli", "--tls", "--cacert", authority, "-p", str(node.redis_port), "get", "k") == "v\n"
    verified = ("-quiet", "-verify_return_error", "-CAfile", authority)
    assert "$1\nv\n" in run("openssl", "s_client", *verified, "-connect", node.redis, input="GET k\nQUIT\n")
    for version in ("--http1.1", "--http2"):
        assert run("curl", "-s", version, "--cacert", authority, f"https://{node.http}/v1/kv/default/k") == "v"
    credentials = grpc.ssl_channel_credentials(pathlib.Path(authority).read_bytes())
    with grpc.secure_channel(node.http, credentials, options=[("grpc.enable_http_proxy", 0)]) as channel:
        check = channel.unary_unary("/grpc.health.v1.Health/Check")
        assert check(b"", timeout=60) == b"\x08\x01"
    command = lambda *words, ca=authority, code=0: run(BINARY, "--node", f"https://{node.http}", "--ca", ca, *words, code=code)
    assert command("get", "k") == "v\n" == command("cli", "GET", "k")
    assert "certificate" in command("get", "k", ca=certificates[1][0], code=1)


def test_clients_without_tls_get_the_reason(node):
    with socket.create_connection(("127.0.0.1", node.redis_port), timeout=60) as plain:
        plain.sendall(b"PING\r\n")
        assert plain.makefile("rb").readline().startswith(b"-ERR this port needs TLS")
    assert "use https://" in run("curl", "-s", f"http://{node.http}/healthz")


def test_half_handshakes_end_and_delay_no_client(node):
    ports = [int(address.rsplit(":", 1)[1]) for address in (node.redis, node.http, node.peer)]
    halves = [socket.create_connection(("127.0.0.1", port), timeout=50) for port in ports * 10]
    for half in halves:
        half.sendall(b"\x16\x03\x01\x02\x00\x01")
    assert redis.Redis(port=node.redis_port, ssl=True, ssl_cert_reqs="none").ping()
    assert run("curl", "-sk", f"https://{node.http}/healthz") == "ok\n"
    for half in halves:
        with half:
            assert half.recv(1) == b""


def test_certificate_without_its_key_stops_the_start(tmp_path, certificates):
    (authority, certificate, _), (*_, other_key) = certificates
    ports = ("--redis-port", "0", "--redis-cluster-port", "0", "--http-port", "0", "--peer-port", "0")
    start = lambda *files: run(BINARY, "start", "--data", tmp_path, *ports, *files, code=1)
    assert "needs both tls_cert and tls_key" in start("--tls-cert", authority)
    for key in (other_key, authority, str(tmp_path / "missing")):
        told = start("--tls-cert", certificate, "--tls-key", key)
        assert key in told and "name the file with the private key" in told


@pytest.mark.parametrize("flaw, reason", [({"days": -1}, "expired"), ({"hosts": "DNS:a.example"}, "not valid for name")])
def test_client_commands_refuse_a_wrong_certificate(tmp_path, flaw, reason):
    authority, certificate, key = issue(tmp_path, "wrong", **flaw)
    node = Node(tmp_path, 0, extra=("--tls-cert", certificate, "--tls-key", key)).start()
    try:
        told = run(BINARY, "--node", f"https://{node.http}", "--ca", authority, "status", code=1)
        assert reason in told.lower() and "--ca" in told, told
    finally:
        node.kill()


def test_insecure_node_says_so(tmp_path):
    node = Node(tmp_path, 0, extra=("--bind", "0.0.0.0", "--advertise", "192.0.2.1:7946", "--insecure")).start()
    try:
        url = "http://127.0.0.1:" + node.http.rsplit(":", 1)[1]
        for words, metric in (("need no password", "need_no_login"), ("without TLS", "lack_tls")):
            assert words in run(BINARY, "--node", url, "status")
            assert f"slipring_clients_{metric} 1" in run("curl", "-s", f"{url}/metrics")
            wait_until("the log warns", lambda: words in node.log.read_text())
    finally:
        node.kill()


def test_changed_certificate_counts_for_new_connections(node, certificates):
    (authority, *_), (other_authority, *files) = certificates
    opened = redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=authority, single_connection_client=True)
    assert opened.ping()
    for source, name in zip(files, ("node.pem", "node.key")):
        (node.folder / name).write_bytes(pathlib.Path(source).read_bytes())
    changed = redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=other_authority)
    wait_until("the node uses the new certificate", changed.ping)
    assert opened.ping(), "open connections remain"


def test_client_certificates_and_optional_tls(tmp_path, certificates):
    authority, certificate, key = certificates[0]
    own = ("--tls-cert", certificate, "--tls-key", key)
    node = Node(tmp_path, 0, extra=(*own, "--tls-client-ca", authority)).start()
    try:
        self_signed, *foreign = certificates[1]
        for shown, its_key in ((None, None), foreign, (self_signed, self_signed.removesuffix("pem") + "key")):
            with pytest.raises((redis.ConnectionError, ssl.SSLError)):
                redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=authority, ssl_certfile=shown, ssl_keyfile=its_key, retry=None).ping()
        assert redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=authority, ssl_certfile=certificate, ssl_keyfile=key).ping()
        command = lambda *own, code=0: run(BINARY, "--node", f"HTTPS://{node.http}", "--ca", authority, *own, "status", code=code)
        assert "cluster" in command("--cert", certificate, "--key", key) and "--key" in command("--cert", certificate, code=1)
        assert "--tls-client-ca" in command(code=1)
    finally:
        node.kill()
    public = ("--data", tmp_path / "public", "--bind", "0.0.0.0", "--advertise", "192.0.2.1:7946")
    assert "without encryption" in run(BINARY, "start", *public, *own, "--tls", "optional", code=1)
    both = Node(tmp_path, 1, extra=(*own, "--tls", "optional")).start()
    try:
        assert redis.Redis(port=both.redis_port).ping() and redis.Redis(port=both.redis_port, ssl=True, ssl_ca_certs=authority).ping()
        assert run("curl", "-s", f"http://{both.http}/healthz") == "ok\n" == run("curl", "-s", "--cacert", authority, f"https://{both.http}/healthz")
    finally:
        both.kill()


def test_cluster_issues_certificates_for_its_clients(tmp_path):
    node = Node(tmp_path, 0, extra=("--tls", "auto", "--http-host", "a.example")).start()
    file = node.data / "client-authority.pem"
    secure = lambda: redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=str(file), retry=None)
    try:
        wait_until("the file for clients is there", file.exists)
        assert secure().set("k", "v")
        assert run("redis-cli", "--tls", "--cacert", str(file), "-p", str(node.redis_port), "get", "k") == "v\n"
        port = node.http.rsplit(":", 1)[1]
        named = ("--resolve", f"a.example:{port}:127.0.0.1", f"https://a.example:{port}/v1/kv/default/k")
        for address in ((f"https://{node.http}/v1/kv/default/k",), named):
            assert run("curl", "-s", "--cacert", str(file), *address) == "v"
        with grpc.secure_channel(node.http, grpc.ssl_channel_credentials(file.read_bytes()), options=[("grpc.enable_http_proxy", 0)]) as channel:
            assert channel.unary_unary("/grpc.health.v1.Health/Check")(b"", timeout=60) == b"\x08\x01"
        if GRPCURL.exists():
            assert "SERVING" in run(GRPCURL, "-cacert", file, node.http, "grpc.health.v1.Health/Check")
        strict = ssl.create_default_context(cafile=file)
        strict.verify_flags |= ssl.VERIFY_X509_STRICT
        with socket.create_connection(("127.0.0.1", node.redis_port), timeout=60) as plain, strict.wrap_socket(plain, server_hostname="localhost"):
            pass
        command = lambda *words: run(BINARY, "--node", f"https://{node.http}", "--ca", file, *words)
        before, opened = file.read_bytes(), secure()
        assert opened.ping() and "BEGIN CERTIFICATE" in command("ca", "show", "--pem")
        # The command loses its connections, because its file is the former one.
        subprocess.run([BINARY, "--node", f"https://{node.http}", "--ca", file, "ca", "rotate"], capture_output=True, timeout=COMMAND_TIMEOUT)
        wait_until("the file changes", lambda: file.read_bytes() != before)
        wait_until("clients with the new file connect", lambda: secure().get("k") == b"v")
        (tmp_path / "former.pem").write_bytes(before)
        with pytest.raises(redis.ConnectionError):
            redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=str(tmp_path / "former.pem"), retry=None).ping()
    finally:
        node.kill()


def test_other_machines_need_tls_and_a_login(tmp_path, certificates):
    authority, certificate, key = certificates[0]
    tls = ("--tls-cert", certificate, "--tls-key", key)
    reachable = ("--bind", "0.0.0.0", "--advertise", "127.0.0.1:7946")
    ports = ("--redis-port", "0", "--redis-cluster-port", "0", "--http-port", "0", "--peer-port", "0")
    start = lambda *extra: run(BINARY, "start", "--data", tmp_path / "data-0", *ports, *reachable, *extra, code=1)
    assert "--tls-cert" in start() and "slipring user add root --admin" in start(*tls)
    node = Node(tmp_path, 0).start()
    try:
        token = run(BINARY, "--node", f"http://{node.http}", "token", "create").strip()
        joining = ("--data", tmp_path / "data-1", "--join", node.peer, "--token", token)
        assert "clients of other machines" in run(BINARY, "start", *joining, *ports, *reachable, *tls, code=1)
        assert len(members(node)) == 1, "it is no dead member"
        admin = redis.Redis(port=node.redis_port)
        admin.execute_command("ACL", "SETUSER", "root", "on", ">pw", "~*", "&*", "+@all")
        admin.execute_command("ACL", "SETUSER", "default", "off")
        node.terminate()
        node.extra = (*reachable, *tls)
        node.start()
        assert redis.Redis(port=node.redis_port, ssl=True, ssl_ca_certs=authority, username="root", password="pw").ping()
        assert "create user root" in (node.data / "audit.log").read_text()
    finally:
        node.kill()
