"""The scripts of the workflows run here, with stand-ins for the programs that would reach GitHub or a registry."""

import hashlib
import os
import shutil
import subprocess
import tarfile

import yaml

from conftest import ROOT
from packagers import CHART, PACKAGING, program, tool

VERSION = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
REGISTRY = "registry.invalid/owner"
TARGETS = {"amd64": "x86_64-unknown-linux-gnu", "arm64": "aarch64-unknown-linux-gnu"}


def jobs(name):
    return yaml.safe_load((ROOT / ".github" / "workflows" / name).read_text())["jobs"]


def run_job(name, folder, registry=REGISTRY):
    """Runs the scripts of a job of the release. The stand-ins print their arguments."""
    (folder / "bin").mkdir(exist_ok=True)
    for stand_in in ("docker", "gh", "helm"):
        real = f'[ "$1" != package ] || exec {program("helm")} "$@"\n' if stand_in == "helm" else ""
        (folder / "bin" / stand_in).write_text(f'#!/bin/sh\n{real}echo {stand_in} "$@"\n')
        (folder / "bin" / stand_in).chmod(0o755)
    variables = {"PATH": f"{folder / 'bin'}:{os.environ['PATH']}", "HOME": str(folder), "PASSWORD": "secret"}
    variables |= {"GITHUB_REF_NAME": f"v{VERSION}", "REGISTRY": registry}
    script = "\n".join(f"({step['run']})" for step in jobs("release.yml")[name]["steps"] if "run" in step)
    return subprocess.run(
        ["bash", "-ec", script], cwd=folder, env=variables, capture_output=True, text=True, check=False
    )


def write_package(folder, target):
    """The files of `cargo xtask package`. The binary contains only the name of its target."""
    name = f"slipring-{VERSION}-{target}"
    folder.mkdir(parents=True)
    (folder / "binary").write_text(target)
    archive = folder / f"{name}.tar.gz"
    with tarfile.open(archive, "w:gz") as files:
        files.add(folder / "binary", f"{name}/bin/slipring")
    (folder / "SHA256SUMS").write_text(f"{hashlib.sha256(archive.read_bytes()).hexdigest()}  {archive.name}\n")


def test_release_has_an_image_and_archives_for_both_processors_and_the_chart(tmp_path):
    release = jobs("release.yml")
    assert "test" in release["publish"]["needs"]
    shutil.copytree(PACKAGING, tmp_path / "packaging")
    assert "set the variable REGISTRY" in run_job("chart", tmp_path, registry="").stdout
    run_job("chart", tmp_path).check_returncode()
    chart = shutil.copytree(tmp_path / "target" / "chart", tmp_path / "packages" / "packages-chart")
    image = f"{REGISTRY}/slipring:{VERSION}"
    assert f'image: "{image}"' in tool("helm", "template", chart / f"slipring-{VERSION}.tgz").stdout

    for machine, target in zip(release["package"]["strategy"]["matrix"]["machine"], TARGETS.values(), strict=True):
        write_package(tmp_path / "packages" / f"packages-{machine}", target)
    published = run_job("publish", tmp_path)
    assert published.returncode == 0, published.stderr
    for platform, target in TARGETS.items():
        assert f"--platform linux/{platform} --build-context build=stage-{platform}" in published.stdout
        assert (tmp_path / f"stage-{platform}/usr/local/bin/slipring").read_text() == target
    assert f"imagetools create --tag {image} {image}-amd64 {image}-arm64" in published.stdout
    assert f"slipring-{VERSION}.tgz oci://{REGISTRY}/charts" in published.stdout

    files = {f"slipring-{VERSION}.tgz", *(f"slipring-{VERSION}-{target}.tar.gz" for target in TARGETS.values())}
    assert files <= set(run_job("draft", tmp_path).stdout.splitlines()[-1].split())
    assert files <= set((tmp_path / "SHA256SUMS").read_text().split())


def test_container_of_the_tests_may_create_namespaces():
    assert "--privileged" in jobs("test.yml")["test"]["container"]["options"].split()
