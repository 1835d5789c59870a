"""The AWS SDKs for JavaScript and Go, which put the bucket into the host name. `cargo xtask apps` runs these tests."""

import json
import os
import pathlib
import subprocess

import pytest

from conftest import COMMAND_TIMEOUT, ROOT
from s3 import Port, content, keys, serving
from s3_web import DOMAIN, FORM_TYPE, domain_url, form_body, require_signatures, send_url

BUILT = ROOT / "target" / "apps"
PROGRAMS = {"javascript": ["node", str(ROOT / "tests/apps/s3/sdk.js")], "go": [str(BUILT / "s3-go")]}


def run(language: str, port: Port, home: pathlib.Path) -> subprocess.CompletedProcess[str]:
    """Runs the program on the bucket photos, and checks that it touches no other bucket."""
    require_signatures(port)
    for name in ("archive", "photos"):
        port.s3.create_bucket(Bucket=name)
    port.s3.put_object(Bucket="archive", Key="old", Body=b"old")
    variables = {"PATH": os.environ["PATH"], "HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true"}
    variables["NODE_PATH"] = str(BUILT / "s3-node" / "node_modules")
    command = [*PROGRAMS[language], domain_url(port), "photos", *port.key]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False)
    assert [one["Name"] for one in port.s3.list_buckets()["Buckets"]] == ["archive", "photos"]
    assert keys(port.s3, "archive") == ["old"]
    return done


@pytest.mark.parametrize("language", PROGRAMS)
def test_sdk_works_with_a_domain(language: str, tmp_path: pathlib.Path) -> None:
    with serving(tmp_path, "--s3-domain", DOMAIN) as port:
        done = run(language, port, tmp_path)
        assert done.returncode == 0, done.stderr
        assert keys(port.s3, "photos") == ["a b+ü/copy", "large", "photo"]
        assert content(port.s3, "photos", "a b+ü/copy") == b"a photo"
        if language == "javascript":
            signed = json.loads(done.stdout)
            assert send_url(port, "PUT", signed["url"], b"sent").status == 200
            body = form_body(signed["form"]["fields"], b"sent")
            assert send_url(port, "POST", signed["form"]["url"], body, FORM_TYPE).status == 204
            assert content(port.s3, "photos", "signed") == content(port.s3, "photos", "posted") == b"sent"


@pytest.mark.parametrize("language", PROGRAMS)
def test_sdk_is_told_the_missing_domain(language: str, tmp_path: pathlib.Path) -> None:
    with serving(tmp_path) as port:
        done = run(language, port, tmp_path)
        assert done.returncode != 0
        assert f"--s3-domain {DOMAIN}" in done.stderr
        assert keys(port.s3, "photos") == []
