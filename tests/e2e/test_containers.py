"""The containers of the chart and of the Compose file run as processes, with their arguments, variables and probes.

Only places differ: each container gets a folder and free ports, and reaches the others on loopback.
"""

import json
import re
import secrets
import shlex
import shutil
import subprocess

import pytest
import redis
import yaml

from conftest import BINARY, COMMAND_TIMEOUT, PATIENCE, ROOT, SOONER, free_port, keep_logs, slipring, wait_until
from machines import needs_root, run
from packagers import PACKAGING, compose, program, render, tool

pytestmark = pytest.mark.feature_22
PASSWORD = secrets.token_hex()


class Container:
    def __init__(self, folder, arguments, variables, files):
        name = variables["SLIPRING_NAME"]
        self.root, self.log, self.process = folder / name, folder / f"log-{name}", None
        self.ports = {port: free_port() for port in ("redis", "redis_cluster", "http", "peer")}
        self.arguments = [self.local(argument) for argument in arguments]
        self.variables = {name: self.local(value) for name, value in {"SLIPRING_DATA": "/data", **variables}.items()}
        self.variables |= {f"SLIPRING_{name.upper()}_PORT": str(port) for name, port in self.ports.items()}
        self.variables["SLIPRING_ADVERTISE"] = f"127.0.0.1:{self.ports['peer']}"
        self.variables.setdefault("SLIPRING_NODE", self.local("http://127.0.0.1:7379"))
        for path, text in files.items():
            file = self.root / path.lstrip("/")
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)

    def local(self, text):
        return f"{self.root}{text}" if text.startswith("/") else text.replace(":7379", f":{self.ports['http']}")

    def start(self):
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [BINARY, *self.arguments, *SOONER], env=self.variables, stdout=log, stderr=log
            )

    def execute(self, name, *arguments, input=None):
        assert name == "slipring", "the image has no other program"
        assert self.process.poll() is None, self.log.read_text()
        return subprocess.run(
            [BINARY, *arguments],
            env=self.variables,
            input=input,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT,
            check=False,
        )

    def wait_for(self, *command):
        wait_until(f"{command} succeeds", lambda: self.execute(*command).returncode == 0)

    def answers(self, probe):
        """Like the kubelet, this sends no login and checks no certificate."""
        assert self.process.poll() is None, self.log.read_text()
        url = f"{probe['scheme']}://127.0.0.1:{self.ports[probe['port']]}{probe['path']}"
        return tool("curl", "-fsk", "--max-time", "5", url, check=False).returncode == 0

    def client(self, password):
        return redis.Redis(
            port=self.ports["redis"],
            password=password,
            ssl=True,
            ssl_check_hostname=True,
            ssl_ca_certs=self.variables["SLIPRING_CA"],
        )


@pytest.fixture
def start(tmp_path):
    """Starts containers together. Each is a tuple of its arguments, its variables and its files."""
    containers = []

    def start(descriptions):
        containers.extend(Container(tmp_path, *description) for description in descriptions)
        for container in containers:
            container.variables["SLIPRING_JOIN"] = ",".join(
                other.variables["SLIPRING_ADVERTISE"] for other in containers
            )
            container.start()
        return containers

    yield start
    for container in containers:
        container.process.kill()
        container.process.wait()
    keep_logs(tmp_path)


def founding_token():
    return slipring("token", "create", "--founding").stdout.strip()


def variables_of_pod(entries, name, config):
    variables, fields = {}, {"metadata.name": name, "metadata.namespace": "blue", "status.podIP": "10.0.0.1"}
    fields["metadata.labels['topology.kubernetes.io/zone']"] = f"zone-of-{name}"
    for entry in entries:
        match entry:
            case {"valueFrom": {"fieldRef": {"fieldPath": field}}}:
                value = fields[field]
            case {"valueFrom": {"configMapKeyRef": {"key": key}}}:
                value = config[key]
            case _:
                value = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], entry["value"])
        variables[entry["name"]] = value
    return variables


def pods_of_chart(*settings):
    """The container of the chart, and the variables of each pod."""
    objects = {one["kind"]: one for one in yaml.safe_load_all(render(*settings).stdout) if one}
    stateful_set = objects["StatefulSet"]["spec"]
    (spec,) = stateful_set["template"]["spec"]["containers"]
    names = [f"slipring-{index}" for index in range(stateful_set["replicas"])]
    return spec, [variables_of_pod(spec["env"], name, objects["ConfigMap"]["data"]) for name in names]


def start_pods(start, secret, *settings):
    """Starts the pods of the chart, and waits until all probes succeed, and one pod may stop."""
    spec, variables = pods_of_chart(*settings)
    (mount,) = (mount["mountPath"] for mount in spec["volumeMounts"] if mount["name"] == "secret")
    files = {f"{mount}/{key}": text for key, text in secret.items()}
    pods = start((spec["args"], own, files) for own in variables)
    for pod in pods:
        for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
            wait_until(f"{probe} succeeds", lambda pod=pod, probe=probe: pod.answers(spec[probe]["httpGet"]))
        pod.wait_for("slipring", "ok-to-stop")
    return pods


def check_protection(containers):
    for container in containers:
        assert "SLIPRING_INSECURE" not in container.variables
        with pytest.raises(redis.AuthenticationError):
            container.client(None).get("key")
        with pytest.raises((redis.ConnectionError, redis.InvalidResponse, redis.ResponseError)):
            redis.Redis(port=container.ports["redis"], password=PASSWORD).ping()
        wait_until("a write succeeds", lambda one=container: one.client(PASSWORD).set("key", "value"))
    count = lambda: len(json.loads(containers[0].execute("slipring", "status", "--json").stdout)["nodes"])
    wait_until("all containers are one cluster", lambda: count() == len(containers))


def test_pods_need_tls_and_the_password(start):
    pods = start_pods(start, {"token": founding_token(), "password": PASSWORD})
    check_protection(pods)
    authority, port = pods[0].root / "authority.pem", pods[1].ports["http"]
    authority.write_text(pods[0].execute("slipring", "ca", "show", "--pem").stdout)
    for service in ("slipring", "slipring.blue.svc"):
        tool(
            "curl",
            "-fsS",
            "--noproxy",
            "*",
            "--cacert",
            authority,
            "--resolve",
            f"{service}:{port}:127.0.0.1",
            "-u",
            f"default:{PASSWORD}",
            f"https://{service}:{port}/v1/kv/default/key",
        )


def test_pods_replace_themselves_after_the_loss_of_a_volume(start):
    pods = start_pods(start, {"token": founding_token(), "password": PASSWORD})
    check_protection(pods)

    def members(pod):
        return {node["id"] for node in json.loads(pod.execute("slipring", "status", "--json").stdout)["nodes"]}

    def lose_volume(pod, other):
        before = members(other)
        pod.process.kill()
        pod.process.wait()
        shutil.rmtree(pod.variables["SLIPRING_DATA"])
        pod.start()
        wait_until("a new node has the place", lambda: len(now := members(other)) == 3 and len(now - before) == 1)
        pod.wait_for("slipring", "health", "--whole")
        assert members(pod) == members(other)

    # One of them has founded the cluster, and each of them votes.
    for index, pod in enumerate(pods):
        lose_volume(pod, pods[index - 1])
    assert [pod.client(PASSWORD).get("key") for pod in pods] == [b"value"] * 3


@pytest.mark.feature_44
def test_compose_services_need_tls_and_the_password(start):
    secret = {"token": founding_token(), "password": PASSWORD}
    services = json.loads(compose(**secret).stdout)["services"].values()
    files = lambda service: {f"/run/secrets/{one['source']}": secret[one["source"]] for one in service["secrets"]}
    containers = start((service["command"], service["environment"], files(service)) for service in services)
    for container, service in zip(containers, services, strict=True):
        container.wait_for(*service["healthcheck"]["test"][1:])
    check_protection(containers)


def test_restart_keeps_a_changed_password(start):
    (pod,) = start_pods(start, {"token": founding_token(), "password": PASSWORD}, "replicas=1")
    check_protection([pod])
    assert "--initial-password-file" in pod.execute("slipring", "audit", "--json").stdout
    changed = secrets.token_hex()
    pod.execute("slipring", "user", "passwd", "default", input=changed).check_returncode()
    pod.process.terminate()
    assert pod.process.wait(PATIENCE) == 0
    pod.start()
    # The secret still has the first password.
    pod.wait_for("slipring", "health", "--whole")
    assert pod.client(changed).get("key") == b"value"
    with pytest.raises(redis.AuthenticationError):
        pod.client(PASSWORD).ping()


def test_insecure_pod_needs_no_password(start):
    (pod,) = start_pods(start, {"token": founding_token()}, "replicas=1", "insecure=true", "settings.bind=127.0.0.1")
    assert redis.Redis(port=pod.ports["redis"]).set("key", "value")


@needs_root
@pytest.mark.parametrize(
    "settings",
    [
        (),
        ("insecure=true",),
        ("tls.secret=own", "settings.tls_client_ca=/run/secrets/tls/ca.crt", "settings.http_port=8000"),
    ],
    ids=["password", "insecure", "certificates"],
)
def test_stop_hook_lets_one_pod_stop_at_a_time(tmp_path, settings):
    """Each pod has its own network here, and the user of the image."""
    spec, variables = pods_of_chart(*settings)
    _, *hook = spec["lifecycle"]["preStop"]["exec"]["command"]
    assert hook[-2] == "--timeout"
    hook, impatient_hook = shlex.join(hook), shlex.join([*hook[:-1], "1"])

    def in_pod(index, commands, without=()):
        own = {name: value for name, value in variables[index].items() if name not in without} | {
            "SLIPRING_DATA": f"/run/pods/{index}",
            "SLIPRING_JOIN": "10.0.0.1,10.0.0.2,10.0.0.3",
            "SLIPRING_ADVERTISE": f"10.0.0.{index + 1}:7946",
        }
        environment = shlex.join(f"{name}={value}" for name, value in own.items())
        program = f"setpriv --reuid 65532 --regid 65532 --clear-groups env -i {environment} /run/slipring"
        return f"# on 10.0.0.{index + 1}\n{commands.replace('SLIPRING', program)}"

    files = f"""
    cp $(command -v slipring) /run/slipring
    mkdir -p /run/pods /run/secrets/slipring /run/secrets/tls
    cd /run/secrets
    slipring token create --founding > slipring/token
    echo {PASSWORD} > slipring/password
    openssl req -x509 -newkey rsa:2048 -nodes -keyout tls/tls.key -out tls/tls.crt -subj /CN=slipring \\
        -addext subjectAltName=DNS:slipring -addext basicConstraints=CA:FALSE
    cp tls/tls.crt tls/ca.crt
    chown -R 65532 /run/pods /run/secrets
    """
    start_node = f"SLIPRING {shlex.join(spec['args'])} >&2 & echo $! > pid"
    shown = run(
        tmp_path,
        files,
        *(in_pod(index, start_node) for index in range(3)),
        # The secret keeps the first password.
        in_pod(
            0,
            f"SLIPRING health --local --whole --within 2m; echo {secrets.token_hex()} | SLIPRING user passwd default",
            without=("SLIPRING_NODE", "SLIPRING_USER", "SLIPRING_PASSWORD_FILE"),
        ),
        in_pod(0, f"SLIPRING {hook}"),
        in_pod(1, f"! SLIPRING {impatient_hook}"),
        in_pod(
            0, f"kill $(cat pid); while grep -qs slipring /proc/$(cat pid)/cmdline; do sleep 0.1; done; {start_node}"
        ),
        in_pod(1, f"SLIPRING {hook}"),
    )
    assert shown.count("the stop is reserved for this node") == 2 and "has reserved the next stop" in shown


def confined(*writable):
    """The words before a command that has the user of the image, and may write only these folders."""
    steps = [f"mount --bind {folder} {folder}" for folder in writable]
    steps += ["mount -o remount,bind,ro /", "mount -o remount,bind,ro /run"]
    script = "; ".join([*steps, 'exec setpriv --reuid 65532 --regid 65532 --clear-groups "$@"'])
    return f"unshare --mount sh -ec {shlex.quote(script)} -"


@needs_root
def test_docker_run_of_the_install_page_gives_a_node_with_a_password(tmp_path):
    """As from a published port, the client's connection arrives from another address."""
    page = (ROOT / "docs" / "start" / "install.md").read_text()
    line = re.search(r"^docker run .* -e (\S+) REGISTRY/slipring:\S+ (.*)\n(redis-cli) (.*)\ndocker exec slipring slipring (.*)", page, re.M)
    variable, arguments, client, request, command = line.groups()
    program = f"{confined('/run/data')} env -i SLIPRING_DATA=/run/data {variable} /run/slipring"
    container = f"""
    cp $(command -v slipring) /run/slipring
    install -d -o 65532 /run/data
    ! {program.replace(variable, "SLIPRING_INITIAL_PASSWORD=")} {arguments} 2>&1
    {program} {arguments} >&2 &
    {program} health --within 2m
    {program} {command}
    """
    host = f"# on 10.0.0.2\n{client} -h 10.0.0.1 {request}; {client} -h 10.0.0.1 get greeting || true"
    shown = run(tmp_path, container, host, count=2)
    assert "SLIPRING_INITIAL_PASSWORD is empty" in shown and "OK\nNOAUTH" in shown


@needs_root
def test_shrink_asks_the_cluster_although_the_pod_has_no_name(tmp_path):
    """The name server denies every name, as it does that of a pending pod."""
    commands = f"""
    printf 'nameserver 127.0.0.1\\nsearch blue.svc.cluster.local\\n' > resolv.conf
    mount --bind resolv.conf /etc/resolv.conf
    {program("dnsmasq")} --no-daemon --conf-file= --no-resolv --no-hosts --local=/#/ >&2 &
    export SLIPRING_DATA=$PWD/data
    slipring start --name db-1 >&2 &
    slipring health --within 2m
    slipring shrink 'db-*' --to 1 --unless-gone db-1.db-peers 2>&1 || echo refused
    """
    shown = run(tmp_path, commands, count=1)
    assert "keep more nodes" in shown and shown.endswith("refused\n"), shown


@needs_root
def test_systemd_service_can_write_backups_to_the_folder_of_the_manual(tmp_path):
    """`ProtectSystem=strict` leaves only the state and `ReadWritePaths` writable."""
    paths = " ".join(re.findall(r"^ReadWritePaths=(.*)", (PACKAGING / "systemd" / "slipring.service").read_text(), re.M))
    writable = [path for path in paths.replace("-/", "/").split() if path == "/var/backups/slipring"]
    program = f"{confined('/run/data', *writable)} env -i SLIPRING_DATA=/run/data /run/slipring"
    commands = f"""
    cp $(command -v slipring) /run/slipring
    install -d -o 65532 /run/data /run/var/backups/slipring
    mount --bind /run/var /var
    {"" if writable else "mount -o remount,bind,ro /var"}
    {program} start >&2 &
    {program} health --within 2m
    {program} put greeting hello
    {program} backup schedule /var/backups/slipring --every 1h
    for _ in $(seq 120); do {program} backup status --check && break; sleep 1; done
    {program} backup verify /var/backups/slipring
    """
    assert "the backups are healthy" in run(tmp_path, commands, count=1)
