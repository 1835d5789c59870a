"""Uploads from signed forms. A form that is rejected stores nothing."""

import hashlib
import os

import pytest

from s3 import content, keys, serving
from s3_web import DOMAIN, FORM_END, FORM_TYPE, form_body, part, require_signatures

DATA = os.urandom(300_000) + b"\r\n--frontie"


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("s3"), "--s3-domain", DOMAIN) as port:
        require_signatures(port)
        yield port


@pytest.fixture
def bucket(port):
    return port.new_bucket()


@pytest.fixture(scope="module", params=["s3", "s3v4"])
def sign(port, request):
    """Gives the signed fields of a form, in both versions of the signature."""
    client = port.client(signature_version=request.param)

    def fields(bucket, fixed, conditions=(), life_s=600):
        conditions = [*conditions, *({name: value} for name, value in fixed.items())]
        return client.generate_presigned_post(bucket, "up/${filename}", fixed, conditions, life_s)["fields"]

    return fields


def test_form_stores_its_file_with_its_fields(port, bucket, sign):
    tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>1</Value></Tag></TagSet></Tagging>"
    fixed = {"Content-Type": "image/png", "x-amz-meta-by": "ada", "tagging": tags, "success_action_status": "201"}
    fields = sign(bucket, fixed, [["content-length-range", len(DATA), len(DATA)]]) | {"x-ignore-this": "x"}
    body = form_body(fields, DATA, "C:\\cats\\ä b.png", end=part("key", b"late") + FORM_END)
    reply = port.send("POST", f"/{bucket}", body, FORM_TYPE | {"x-amz-meta-unsigned": "1"})
    assert reply.status == 201, reply
    assert f"<Location>{port.url}/{bucket}/up/%C3%A4%20b.png<".encode() in reply.body
    got = port.s3.get_object(Bucket=bucket, Key="up/ä b.png")
    assert got["Body"].read() == DATA
    assert (got["ContentType"], got["Metadata"], got["TagCount"]) == ("image/png", {"by": "ada"}, 1)


def test_form_redirects(port, bucket, sign):
    fields = sign(bucket, {"success_action_redirect": "https://app.example/?a=1#top"})
    reply = port.send("POST", f"/{bucket}", form_body(fields, b""), FORM_TYPE)
    query = f"bucket={bucket}&key=up%2Fcat.png&etag=%22{hashlib.md5().hexdigest()}%22"
    assert (reply.status, reply.headers["location"]) == (303, f"https://app.example/?a=1&{query}#top")
    assert content(port.s3, bucket, "up/cat.png") == b""


def test_bad_form_is_told_its_fault(port, bucket, sign):
    conditions = [["starts-with", "$Content-Type", "image/"], ["content-length-range", 2, 200_000]]
    good = sign(bucket, {}, conditions) | {"Content-Type": "image/png"}
    bad_fields = [
        ("field key fails", good | {"key": "other"}),
        ("needs the field key", good | {"key": ""}),
        ("KeyTooLongError", good | {"key": "up/" * 400}),
        ("repeats the field key", good | {"Key": "up/2"}),
        ("field content-type fails", good | {"Content-Type": "image/png,text/html"}),
        ("no condition allows the field x-amz-meta-a", good | {"x-amz-meta-a": "1"}),
        ("field bucket fails", sign("other", {})),
        ("field bucket differs", sign("other", {}) | {"bucket": "other"}),
        ("has expired", sign(bucket, {}, life_s=-5)),
        ("SignatureDoesNotMatch", good | {"policy": sign(bucket, {})["policy"]}),
        ("InvalidPolicyDocument", sign(bucket, {}, [["ends-with", "$key", "png"]])),
        ("x-amz-acl", sign(bucket, {"acl": "public-read"})),
        ("BadDigest", sign(bucket, {"x-amz-checksum-crc32": "AAAAAA=="})),
        ("needs a signed request", {"key": "k"}),
        ("a signed form needs", {"key": "k", "policy": good["policy"]}),
        ("MaxPostPreDataLengthExceeded", good | {"x-ignore-a": "a" * 100_000}),
    ]
    for cause, body in [
        *((cause, form_body(fields, b"data")) for cause, fields in bad_fields),
        ("EntityTooLarge", form_body(good, DATA)),
        ("EntityTooSmall", form_body(good, b"x")),
        ("has no name", form_body(good, b"data", filename="")),
        ("last boundary", form_body(good, DATA[:100_000], end=b"")),
        ("exactly one", form_body(good, b"data", end=part("file", b"more") + FORM_END)),
        ("exactly one", FORM_END),
    ]:
        reply = port.send("POST", f"/{bucket}", body, FORM_TYPE)
        assert reply.status >= 400 and cause in reply.body.decode(), (cause, reply)
    assert port.send("POST", f"/{bucket}", b"key=k").code == "MalformedPOSTRequest"
    assert keys(port.s3, bucket) == []
    assert port.send("POST", f"/{bucket}", form_body(good, b"data"), FORM_TYPE).status == 204
