"""The files in `packaging` are valid, and use commands and settings that the binary has."""

import json
import re
import shutil
import tomllib

import kubernetes_validate
import pytest
import yaml

from conftest import BINARY, ROOT, free_port, slipring
from packagers import ALL, CHART, PACKAGING, compose, render, tool

CONTAINER_FILE = PACKAGING / "container" / "Dockerfile"
# The time limit in seconds for the image, which compiles the server.
BUILD_TIMEOUT = 3600
# The oldest and the newest release of Kubernetes to check.
KUBERNETES = ["1.27", "1.34"]
# Variables that are no settings of a node.
OTHERS = {"SLIPRING_POD_IP", "SLIPRING_CERT", "SLIPRING_KEY", "SLIPRING_CA", "SLIPRING_IMAGE", "SLIPRING_NODE", "SLIPRING_PASSWORD", "SLIPRING_PASSWORD_FILE", "SLIPRING_USER"}


def validate(text):
    """Checks each object, and returns the kinds."""
    objects = [one for one in yaml.safe_load_all(text) if one]
    for one in objects:
        for version in KUBERNETES:
            kubernetes_validate.validate(one, version, strict=True)
    return [one["kind"] for one in objects]


def test_plain_manifests_are_valid():
    assert "StatefulSet" in validate((PACKAGING / "kubernetes" / "slipring.yaml").read_text())


def test_plain_manifests_are_those_of_the_chart():
    objects = lambda text: [one for one in yaml.safe_load_all(text) if one]
    plain = (PACKAGING / "kubernetes" / "slipring.yaml").read_text()
    assert objects(plain) == objects(render().stdout), "render them again; their first lines show the command"


@pytest.mark.feature_22
def test_every_option_of_the_chart_is_valid():
    text = render(*ALL).stdout
    assert {"Role", "RoleBinding", "ServiceAccount"} <= set(validate(text))
    rules = lambda text: [one["rules"] for one in yaml.safe_load_all(text) if one and one["kind"] == "Role"]
    assert rules(text) == rules((ROOT / "docs" / "kubernetes-role.yaml").read_text()), "the permissions that discovery needs"
    refused = render("settings.tls=optional", check=False)
    assert refused.returncode != 0 and "set tls.secret" in refused.stderr


@pytest.mark.feature_22
@pytest.mark.feature_44
def test_compose_file_has_five_nodes_with_volumes():
    services = json.loads(compose("token", "password").stdout)["services"]
    volumes = {volume["source"] for service in services.values() for volume in service["volumes"]}
    assert len(services) == len(volumes) == 5
    assert {volume["target"] for service in services.values() for volume in service["volumes"]} == {"/data"}


def test_compose_file_has_no_default_password():
    refused = compose("token", "", check=False)
    assert refused.returncode != 0 and "SLIPRING_PASSWORD" in refused.stderr


def lint(file):
    """The errors and warnings in a container file."""
    return json.loads(tool("npx", "--yes", "dockerfile-utils@0.16.3", "lint", "--json", file, check=False).stdout)


@pytest.mark.feature_22
def test_container_file_is_valid(tmp_path):
    """Lints the file. If an engine runs, the test also builds the image and runs its binary."""
    assert lint(CONTAINER_FILE) == []
    (tmp_path / "broken").write_text(CONTAINER_FILE.read_text().replace("--interval", "--intervall"))
    assert "intervall" in str(lint(tmp_path / "broken"))
    runs = lambda engine: shutil.which(engine) and tool(engine, "info", check=False).returncode == 0
    if engine := next(filter(runs, ["docker", "podman"]), None):
        tool(engine, "build", "-t", "slipring-test", "-f", CONTAINER_FILE, ROOT, timeout=BUILD_TIMEOUT)
        assert tool(engine, "run", "--rm", "slipring-test", "--version").stdout == slipring("--version").stdout


def test_image_needs_neither_root_nor_a_shell():
    stage = CONTAINER_FILE.read_text().rpartition("\nFROM ")[2]
    assert "/distroless/" in stage.splitlines()[0]
    assert re.findall(r"^USER (.*)", stage, re.M) == ["65532:65532"]
    name, *arguments = json.loads(re.search(r"^HEALTHCHECK .* CMD (.*)", stage, re.M)[1])
    assert name == "slipring"
    slipring(*arguments, "--help")


def test_systemd_service_is_valid_and_hardened(tmp_path):
    unit = tmp_path / "slipring.service"
    unit.write_text((PACKAGING / "systemd" / unit.name).read_text().replace("ExecStart=slipring", f"ExecStart={BINARY}"))
    # An unknown key is only a warning.
    assert unit.name not in tool("systemd-analyze", "verify", "--man=no", unit).stderr
    # The threshold is an exposure of 2 out of 10.
    tool("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)


def service_setting(name):
    unit = (PACKAGING / "systemd" / "slipring.service").read_text()
    return re.findall(rf"^{name}=(.*)", unit, re.MULTILINE)


def system_calls(name):
    """The calls in a group of systemd, or the one call with this name."""
    if not name.startswith("@"):
        return {name}
    lines = tool("systemd-analyze", "syscall-filter", name).stdout.splitlines()[1:]
    return {call for line in map(str.strip, lines) if line and line[0] != "#" for call in system_calls(line)}


def test_systemd_service_can_give_its_socket_to_a_group():
    allowed = set()
    for line in service_setting("SystemCallFilter"):
        calls = {call for name in line.lstrip("~").split() for call in system_calls(name)}
        allowed = allowed - calls if line.startswith("~") else allowed | calls
    assert {"lchown", "fchownat"} <= allowed and "setuid" not in allowed
    assert service_setting("PrivateUsers") == ["no"]
    assert service_setting("RuntimeDirectory") == ["slipring"]


def test_systemd_service_writes_backups_only_to_a_folder_of_its_own():
    assert service_setting("ReadWritePaths") == ["-/var/backups/slipring"]
    assert "d /var/backups/slipring 0700 slipring slipring" in (PACKAGING / "systemd" / "tmpfiles.conf").read_text()


def test_packages_use_only_settings_that_exist():
    settings = json.loads(slipring("config", "--json").stdout)
    known = {f"SLIPRING_{setting['name'].upper()}" for setting in settings} | OTHERS
    files = [path for path in PACKAGING.rglob("*") if path.is_file()]
    used = {name for path in files for name in re.findall(r"\bSLIPRING_[A-Z][A-Z_]*", path.read_text())}
    assert len(used) > 8 and used <= known, used - known


def test_chart_has_the_version_of_the_binary():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == version
    page = (ROOT / "docs" / "start" / "install.md").read_text()
    assert set(re.findall(r"slipring(?::| --version )([\d.]{5,})", page)) == {version}


def test_health_is_an_exit_code(cluster):
    node = cluster.nodes[0]
    for arguments in ([], ["--live"], ["--whole", "--within", "60"]):
        slipring("health", *arguments, node=node)
    dead = slipring("health", "--node", f"http://127.0.0.1:{free_port()}", check=False)
    assert dead.returncode == 1 and "cannot connect" in dead.stderr


def test_manual_has_a_page_for_each_command(tmp_path):
    slipring("man", str(tmp_path / "man1"))
    assert "SLIPRING_DATA" in (tmp_path / "man1" / "slipring-start.1").read_text()
    assert (tmp_path / "man1" / "slipring.1").exists()
