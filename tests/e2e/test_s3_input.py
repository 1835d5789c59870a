"""Bad input on the S3 port, and its access keys. No refused request leaves an object."""

import base64
import concurrent.futures
import contextlib
import hashlib
import json
import os
import re
import socket

import botocore
import pytest

from conftest import Cluster, Node, http, wait_until
from s3 import FLAGS, MIB, Key, Port, content, keys, refusal, reply_on, serving, sha256

DATA = os.urandom(300_000)
SIGNED, UNSIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
# The published check values of the text "123456789".
CHECKS = {"crc32": "cbf43926", "crc32c": "e3069283", "crc64nvme": "ae8b14860a799888"}
CHECKS |= {name: hashlib.new(name, b"123456789").hexdigest() for name in ("sha1", "sha256")}


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("s3")) as port:
        yield port


@pytest.fixture
def bucket(port):
    return port.new_bucket()


def encoded(data):
    return base64.b64encode(data).decode()


def put_chunks(port, target, pieces, payload, trailer=None, length=None, change=lambda body: body):
    length = sum(map(len, pieces)) if length is None else length
    headers = {"content-encoding": "aws-chunked", "x-amz-decoded-content-length": length}
    headers |= {"x-amz-trailer": trailer.split(":")[0]} if trailer else {}
    (headers, sign), body = port.sign("PUT", target, headers, payload), b""
    for piece in [*pieces, b""]:
        extension = f";chunk-signature={sign('-PAYLOAD', piece)}" if payload != UNSIGNED else ""
        body += f"{len(piece):x}{extension}\r\n".encode() + piece + (b"\r\n" if piece else b"")
    if trailer:
        signature = sign("-TRAILER", f"{trailer}\n".encode())
        body += f"{trailer}\r\n".encode() + f"x-amz-trailer-signature:{signature}\r\n".encode() * (payload != UNSIGNED)
    return port.send("PUT", target, change(body + b"\r\n"), headers)


@pytest.mark.parametrize("payload", [UNSIGNED, f"{SIGNED}-TRAILER", None])
def test_each_checksum_is_checked_in_each_place(port, bucket, payload):
    for algorithm, check in CHECKS.items():
        name, value, target = f"x-amz-checksum-{algorithm}", encoded(bytes.fromhex(check)), f"/{bucket}/{algorithm}"
        for end, code in [(b"56780", "BadDigest"), (b"56789", None)]:
            assert algorithm not in keys(port.s3, bucket)
            if payload:
                assert put_chunks(port, target, [b"1234", end], payload, f"{name}:{value}").code == code
            else:
                assert port.ask("PUT", target, b"1234" + end, {name: value}).code == code
        got = port.ask("GET", target, headers={"x-amz-checksum-mode": "ENABLED"})
        assert (got.body, got.headers[name], got.headers["content-encoding"]) == (b"123456789", value, None)


def test_upload_that_lies_keeps_the_old_object(port, bucket):
    target, pieces = f"/{bucket}/k", [DATA[:200_000], DATA[200_000:]]
    assert put_chunks(port, target, [b"old"], SIGNED).status == 200
    for code, reply in [
        ("BadDigest", port.ask("PUT", target, DATA, {"content-md5": encoded(bytes(16))})),
        ("InvalidDigest", port.ask("PUT", target, DATA, {"content-md5": "short"})),
        ("XAmzContentSHA256Mismatch", port.ask("PUT", target, DATA, payload=sha256(b"other"))),
        ("InvalidArgument", port.ask("PUT", target, DATA, payload="no hash")),
        ("IncompleteBody", port.ask("PUT", target, DATA, payload=UNSIGNED)),
        ("IncompleteBody", put_chunks(port, target, pieces, SIGNED, length=len(DATA) + 1)),
        ("IncompleteBody", put_chunks(port, target, pieces, SIGNED, length=len(DATA) - 1)),
        ("IncompleteBody", put_chunks(port, target, pieces, SIGNED, change=lambda body: body[:-90])),
        ("IncompleteBody", put_chunks(port, target, pieces, UNSIGNED, change=lambda body: b"f" * 11 + body)),
        (
            "SignatureDoesNotMatch",
            put_chunks(port, target, [b"abcd"], SIGNED, change=lambda b: b.replace(b"\nab", b"\nba")),
        ),
        (
            "MalformedTrailerError",
            put_chunks(port, target, [b"a"], UNSIGNED, "x-amz-checksum-crc32:AAAAAA==", change=lambda b: b[:9]),
        ),
        ("EntityTooLarge", put_chunks(port, target, pieces, UNSIGNED, length=1 << 60)),
    ]:
        assert (reply.code, reply.status // 100) == (code, 4), reply
    with port.begin(target, len(DATA)) as cut:
        cut.sendall(DATA[:-1])
        assert content(port.s3, bucket, "k") == b"old"
        cut.shutdown(socket.SHUT_WR)
        assert reply_on(cut).code == "IncompleteBody"
    assert content(port.s3, bucket, "k") == b"old"


def test_stalled_upload_ends_and_delays_no_other(port, bucket):
    with port.begin(f"/{bucket}/stalled", len(DATA)) as stalled:
        stalled.sendall(DATA[:200_000])
        port.s3.put_object(Bucket=bucket, Key="other", Body=DATA)
        assert reply_on(stalled).code == "RequestTimeout" and stalled.recv(1) == b""
    assert keys(port.s3, bucket) == ["other"]


def test_refusal_comes_before_the_body(port):
    with port.begin("/missing/k", 1 << 30, {"expect": "100-continue"}) as waiting:
        assert waiting.makefile("rb").readline().startswith(b"HTTP/1.1 404")
    assert port.ask("PUT", "/missing/k", bytes(8 * MIB)).code == "NoSuchBucket"


def test_odd_names_are_data_or_refused(port, bucket):
    for name in ("../../escaped", "a/../b", ".."):
        assert port.ask("PUT", f"/{bucket}/{name}", DATA).status == 200
        assert port.ask("GET", f"/{bucket}/{name}").body == DATA
    assert keys(port.s3, bucket) == ["..", "../../escaped", "a/../b"] and not list(port.node.folder.rglob("escaped"))
    assert port.ask("PUT", f"/{bucket}/{'k' * 1024}").status == 200
    for target, code in [
        (f"/{bucket}/{'k' * 2000}", "KeyTooLongError"),
        (f"/{bucket}/%FF", "InvalidURI"),
        ("/..", "InvalidBucketName"),
        (f"/{'b' * 2000}", "InvalidBucketName"),
    ]:
        assert port.ask("PUT", target).code == code


def test_wrong_and_old_signatures_are_refused(port, bucket):
    wrong, unknown = Key(port.key.id, "0" * 40), Key("SLAK000000000000", port.key.secret)
    assert refusal(port.client(wrong).put_object, Bucket=bucket, Key="k", Body=DATA) == "SignatureDoesNotMatch"
    assert refusal(port.client(unknown).list_buckets) == "InvalidAccessKeyId"
    for age_s in (1000, -1000):
        assert port.ask("PUT", f"/{bucket}/k", age_s=age_s).code == "RequestTimeTooSkewed"
    headers = port.sign("PUT", f"/{bucket}/k")[0]
    assert port.send("PUT", f"/{bucket}/other", b"", headers).code == "SignatureDoesNotMatch"
    assert port.send("PUT", f"/{bucket}/k", b"", headers | {"x-amz-meta-a": "1"}).code == "AccessDenied"
    for text in ("", "Basic YTpi", "AWS4-HMAC-SHA256 ", "AWS4-HMAC-SHA256 Credential=,,,", "AWS x"):
        assert port.send("PUT", f"/{bucket}/k", b"", headers | {"authorization": text}).status == 400
    url = port.client(signature_version="s3v4").generate_presigned_url("list_buckets", ExpiresIn=1)
    wait_until("the URL expires", lambda: port.send("GET", url).code == "AccessDenied")
    assert keys(port.s3, bucket) == []
    metrics = http(port.node, "GET", "/metrics")[1].decode()
    assert int(re.search(r'slipring_s3_refusals_total\{reason="unauthenticated"\} (\d+)', metrics)[1]) >= 5
    log = port.node.log.read_text()
    assert "SignatureDoesNotMatch" in log and port.key.secret not in log


def test_hostile_xml_is_refused_in_bounded_memory(port, bucket):
    port.s3.put_object(Bucket=bucket, Key="k", Body=b"v")
    before, one = port.node.peak_bytes(), "<Object><Key>k</Key></Object>"
    laughs = "".join(f'<!ENTITY e{level} "{f"&e{level - 1};" * 10}">' for level in range(1, 10))
    for text, code in [
        (f'<!DOCTYPE d [<!ENTITY e0 "k">{laughs}]><Delete><Object><Key>&e9;</Key></Object></Delete>', "MalformedXML"),
        (f'<!DOCTYPE d [<!ENTITY e SYSTEM "file://{port.node.ready}">]><Delete>{one}&e;</Delete>', "MalformedXML"),
        (f"<Delete>{one}{'<a>' * 500_000}", "MalformedXML"),
        (f"<Delete>{one}{'<a/>' * 500_000}</Delete>", "MalformedXML"),
        (f"<Delete>{one * 1001}</Delete>", "MalformedXML"),
        (f"<Delete>{one}", "MalformedXML"),
        (f"<Delete>{one}{' ' * 20 * MIB}</Delete>", "MaxMessageLengthExceeded"),
    ]:
        assert port.ask("POST", f"/{bucket}?delete", text.encode()).code == code
    assert keys(port.s3, bucket) == ["k"] and port.node.peak_bytes() < before + 60 * MIB


def test_part_numbers_end_at_ten_thousand(port, bucket):
    upload = {"Bucket": bucket, "Key": "k"}
    upload["UploadId"] = port.s3.create_multipart_upload(**upload)["UploadId"]
    for number in (0, 10_001):
        assert refusal(port.s3.upload_part, **upload, PartNumber=number, Body=b"x") == "InvalidArgument"
    tag = port.s3.upload_part(**upload, PartNumber=10_000, Body=b"x")["ETag"]
    parts = [{"PartNumber": number, "ETag": tag} for number in range(1, 10_001)]
    assert refusal(port.s3.complete_multipart_upload, **upload, MultipartUpload={"Parts": parts}) == "InvalidPart"
    assert refusal(port.s3.list_parts, **upload | {"Key": "other"}) == "NoSuchUpload"
    assert refusal(port.s3.list_parts, **upload | {"UploadId": "../x"}) == "NoSuchUpload"
    port.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts[-1:]})
    assert content(port.s3, bucket, "k") == b"x"


def test_object_has_ten_thousand_parts(port, bucket):
    upload = {"Bucket": bucket, "Key": "k"}
    upload["UploadId"] = port.s3.create_multipart_upload(**upload)["UploadId"]

    def put(number):
        reply = port.ask("PUT", f"/{bucket}/k?partNumber={number}&uploadId={upload['UploadId']}", b"%d," % number)
        assert reply.status == 200, reply
        return {"PartNumber": number, "ETag": reply.headers["etag"]}

    with concurrent.futures.ThreadPoolExecutor(16) as threads:
        parts = list(threads.map(put, range(1, 10_001)))
    before = port.node.peak_bytes()
    listed = port.s3.get_paginator("list_parts").paginate(**upload).search("Parts[].PartNumber")
    assert list(listed) == list(range(1, 10_001))
    assert port.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})["ETag"].endswith('-10000"')
    assert content(port.s3, bucket, "k") == b"".join(b"%d," % number for number in range(1, 10_001))
    assert port.node.peak_bytes() < before + 200 * MIB


def test_key_has_the_rights_of_its_user_and_ends_with_it(port, bucket):
    other = port.new_bucket()
    for where, name in [(bucket, "app/1"), (bucket, "hidden/1"), (other, "app/1")]:
        port.s3.put_object(Bucket=where, Key=name, Body=b"v")
    port.command("user", "add", "app", "--bucket", bucket, "--prefix", "app/", given="a password\n")
    key, reading = port.create_key("app"), port.create_key("app", "--read-only")
    app, reader = port.client(key), port.client(reading)
    app.put_object(Bucket=bucket, Key="app/2", Body=DATA)
    assert keys(reader, bucket) == ["app/1", "app/2"]
    assert app.list_objects_v2(Bucket=bucket, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "app/"}]
    assert [one["Name"] for one in app.list_buckets()["Buckets"]] == [bucket]
    for operation, arguments in [
        (app.get_object, {"Key": "hidden/1"}),
        (app.put_object, {"Key": "hidden/1"}),
        (app.create_multipart_upload, {"Key": "hidden/1"}),
        (app.copy_object, {"Key": "app/3", "CopySource": f"{bucket}/hidden/1"}),
        (app.get_object, {"Bucket": other, "Key": "app/1"}),
        (app.list_objects_v2, {"Bucket": other}),
        (app.create_bucket, {"Bucket": "new"}),
        (app.delete_bucket, {}),
        (reader.put_object, {"Key": "app/1"}),
        (reader.delete_object, {"Key": "app/1"}),
    ]:
        assert refusal(operation, **{"Bucket": bucket} | arguments) == "AccessDenied", (operation, arguments)
    deleted = app.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "app/1"}, {"Key": "hidden/1"}]})
    assert (deleted["Deleted"], deleted["Errors"][0]["Code"]) == ([{"Key": "app/1"}], "AccessDenied")
    assert {key.id, reading.id} <= {one["id"] for one in json.loads(port.command("user", "keys", "--json"))}
    assert json.loads(port.command("user", "tokens", "--json")) == []
    port.command("user", "revoke", reading.id)
    assert refusal(reader.list_buckets) == "InvalidAccessKeyId"
    with Port(port.node, key).begin(f"/{bucket}/app/late", 2, {"expect": "100-continue"}) as late:
        assert late.recv(100).startswith(b"HTTP/1.1 100")
        port.command("user", "disable", "app")
        late.sendall(b"ab")
        assert reply_on(late).code == "AccessDenied"
    assert refusal(app.list_buckets) == "InvalidAccessKeyId"
    port.command("user", "enable", "app")
    assert keys(app, bucket) == ["app/2"]
    port.command("user", "delete", "app")
    port.command("user", "add", "app", given="a password\n")
    assert refusal(app.list_buckets) == "InvalidAccessKeyId"


def test_unsigned_request_is_of_the_user_default(tmp_path):
    with serving(tmp_path) as port:
        unsigned, bucket = port.client(signature_version=botocore.UNSIGNED), port.new_bucket()
        unsigned.put_object(Bucket=bucket, Key="k", Body=DATA)
        for page in ({"Origin": "https://a.example"}, {"Host": "foreign"}):
            assert port.send("GET", f"/{bucket}/k", headers=page).code == "AccessDenied"
        assert port.ask("GET", f"/{bucket}/k", headers={"host": "foreign"}).body == DATA
        port.command("user", "passwd", "default", given="a password\n")
        assert refusal(unsigned.get_object, Bucket=bucket, Key="k") == "AccessDenied"
        assert content(port.s3, bucket, "k") == DATA


def test_key_works_on_all_nodes_and_no_file_has_its_secret():
    with contextlib.closing(Cluster(2, FLAGS)) as cluster:
        first = Port(cluster.nodes[0])
        bucket = first.new_bucket()
        first.s3.put_object(Bucket=bucket, Key="k", Body=DATA)
        assert f"s3       {first.url}" in first.node.log.read_text()
        assert cluster.nodes[1].terminate() == 0
        second = Port(cluster.nodes[1].start(), first.key)
        wait_until("the node serves again", lambda: second.ask("GET", f"/{bucket}/k").body == DATA)
        for node in cluster.nodes:
            node.kill()
        files = [path.read_bytes() for path in cluster.folder.rglob("*") if path.is_file()]
        secrets = (first.key.secret.encode(), bytes.fromhex(first.key.secret))
        assert not any(secret in file for secret in secrets for file in files)


def test_port_is_off_unless_it_is_set(tmp_path):
    node = Node(tmp_path, 0).start()
    node.kill()
    assert json.loads(node.ready.read_text())["s3"] is None


def test_full_port_refuses_and_recovers(tmp_path):
    with serving(tmp_path, "--connections", "16") as port, contextlib.ExitStack() as stack:
        bucket = port.new_bucket()
        for number in range(8):
            busy = stack.enter_context(port.begin(f"/{bucket}/{number}", 2, {"expect": "100-continue"}))
            assert busy.recv(100).startswith(b"HTTP/1.1 100")
        assert port.ask("GET", "/").code == "SlowDown"
        stack.close()
        wait_until("the port has room", lambda: port.ask("GET", "/").status == 200)
