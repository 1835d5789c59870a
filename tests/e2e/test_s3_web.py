"""The S3 port for web applications: host names, CORS, public objects, tags, parts and add-only keys."""

import concurrent.futures
import json
import socket
import ssl

import pytest
import redis

from conftest import PATIENCE, http, slipring, wait_until
from s3 import Port, content, keys, refusal, reply_on, serving
from s3_web import DOMAIN, FORM_TYPE, allow_origin, form_body, public_policy, require_signatures, send_url, url_signer

PAGE = "https://app.example"


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("s3"), "--s3-domain", DOMAIN) as port:
        require_signatures(port)
        yield port


@pytest.fixture
def bucket(port):
    return port.new_bucket()


@pytest.fixture(scope="module")
def open_port(tmp_path_factory):
    """A node without a domain and without a password."""
    with serving(tmp_path_factory.mktemp("s3"), "--http-host", "node.test") as port:
        yield port


def upload_parts(s3, bucket, key, pieces, **options):
    upload = {"Bucket": bucket, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload, **options)["UploadId"]
    parts = []
    for number, piece in enumerate(pieces, 1):
        parts.append({"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=piece)["ETag"]})
    return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def tags_of(s3, bucket, key):
    return {tag["Key"]: tag["Value"] for tag in s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"]}


def tagging(*pairs):
    return {"TagSet": [{"Key": key, "Value": value} for key, value in pairs]}


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_bucket_is_in_the_host_name(port, bucket, version):
    other = port.new_bucket()
    signer = url_signer(port, version)
    names = ["/slash", f"{other}/k", "plain"]
    for name in names:
        url = signer.generate_presigned_url("put_object", {"Bucket": bucket, "Key": name})
        assert url.startswith(f"http://{bucket}.{DOMAIN}:")
        assert send_url(port, "PUT", url, b"v").status == 200
        assert send_url(port, "PUT", url.replace(bucket, other), b"v").code == "SignatureDoesNotMatch"
    assert b"<Key>plain<" in port.ask("GET", "/?list-type=2", headers={"host": f"{bucket}.{DOMAIN}"}).body
    assert port.ask("GET", f"/{bucket}/plain", headers={"host": DOMAIN}).body == b"v"
    assert port.ask("PUT", f"/{other}/k", b"v", {"host": f"missing.{DOMAIN}"}).code == "NoSuchBucket"
    assert b"matches no S3 domain" in port.ask("PUT", f"/{other}/k", b"v", {"host": "a.example"}).body
    assert keys(port.s3, bucket) == names
    assert keys(port.s3, other) == []


def test_bucket_in_an_unknown_host_name_is_rejected(open_port):
    bucket = open_port.new_bucket()
    for host, method, target, body in [
        (f"{bucket}.proxy.test", "PUT", "/other/k", b"v"),
        (f"{bucket}.node.test", "PUT", f"/{bucket}/k", b"v"),
        ("misspelled.node.test", "PUT", f"/{bucket}/k", b"v"),
        (f"{bucket}.localhost", "DELETE", f"/{bucket}", b""),
        (f"{bucket}.proxy.test", "PUT", f"/{bucket}/k", b"v"),
        ("missing.proxy.test", "PUT", f"/{bucket}/k", b"v"),
        ("s3.proxy.test", "PUT", f"/{bucket}/k", b"v"),
        # A proxy has replaced the host name that contained the bucket.
        ("node.test", "PUT", "/photo", b"a photo"),
        ("node.test", "PUT", "/photo?x-id=PutObject", b""),
        ("node.test", "DELETE", f"/{bucket}?x-id=DeleteObject", b""),
        ("node.test", "GET", "/?list-type=2", b""),
        ("node.test", "PUT", "/", b""),
    ]:
        reply = open_port.ask(method, target, body, {"host": host})
        assert reply.status == 400 and b"--s3-domain" in reply.body, (host, target)
    assert keys(open_port.s3, bucket) == []
    assert open_port.ask("GET", "/photo").code == "NoSuchBucket"


def test_known_hosts_are_path_style_without_a_domain(open_port):
    bucket = open_port.new_bucket()
    assert open_port.ask("PUT", f"/{bucket}/k", b"v").status == 200
    for host in ("localhost", "node.test", "store"):
        assert open_port.ask("GET", f"/{bucket}/k", headers={"host": host}).body == b"v", host


def test_domain_is_a_plain_name_and_gets_a_certificate(tmp_path):
    for wrong in ("*.a.test", ".a.test", "a.test:9000", "http://a.test", "10.0.0.1"):
        assert "such as s3.example.com" in slipring("config", "--s3-domain", wrong, check=False).stderr
    with serving(tmp_path, "--tls", "auto", "--s3-domain", "S3.example.test") as port:
        context = ssl.create_default_context(cafile=port.authority)
        plain = socket.create_connection(tuple(port.address.split(":")), timeout=PATIENCE)
        with context.wrap_socket(plain, server_hostname="new.s3.example.test") as secure:
            secure.sendall(b"PUT / HTTP/1.1\r\nHost: new.s3.example.test\r\n\r\n")
            assert reply_on(secure).status == 200
        assert upload_parts(port.s3, "new", "a b", [b"v"])["Location"] == f"{port.url}/new/a%20b"


def test_empty_upload_does_not_stall_the_next_one(port, bucket):
    with port.begin(f"/{bucket}/empty", 0, {"expect": "100-continue"}) as connection:
        assert reply_on(connection).headers["connection"] == "close"
    for body in (b"", b"next"):
        port.s3.put_object(Bucket=bucket, Key="k", Body=body)
    assert content(port.s3, bucket, "k") == b"next"


def test_cors_rules_admit_only_their_pages(port, bucket):
    def preflight(origin=PAGE, method="PUT", names="Content-Type,x-amz-meta-a"):
        headers = {"origin": origin, "access-control-request-method": method, "access-control-request-headers": names}
        return port.send("OPTIONS", f"/{bucket}/k", headers=headers)

    assert refusal(port.s3.get_bucket_cors, Bucket=bucket) == "NoSuchCORSConfiguration"
    allow_origin(port, bucket, "https://*.example", AllowedHeaders=["content-type", "x-amz-*"], MaxAgeSeconds=60)
    for wrong in ({"origin": "*.*"}, {"origin": "a\nb"}, {"origin": "*", "AllowedMethods": ["PATCH"]}):
        assert refusal(allow_origin, port=port, bucket=bucket, **wrong) == "InvalidRequest"
    assert port.s3.get_bucket_cors(Bucket=bucket)["CORSRules"][0]["MaxAgeSeconds"] == 60
    admitted = preflight().headers
    assert admitted["access-control-allow-origin"] == PAGE
    assert admitted["access-control-allow-headers"] == "Content-Type, x-amz-meta-a"
    assert admitted["access-control-max-age"] == "60"
    for reply in (preflight(f"{PAGE}.test"), preflight("null"), preflight(method="DELETE"), preflight(names="range")):
        assert reply.status == 403 and b"no CORS rule" in reply.body
        assert "access-control-allow-origin" not in reply.headers
    unsigned = port.send("PUT", f"/{bucket}/k", headers={"origin": PAGE})
    assert unsigned.code == "AccessDenied"
    assert unsigned.headers["access-control-allow-origin"] == PAGE
    port.s3.delete_bucket_cors(Bucket=bucket)
    assert preflight().code == "AccessForbidden"


def test_cors_rule_grants_no_permission(open_port):
    bucket = open_port.new_bucket()
    open_port.s3.put_object(Bucket=bucket, Key="k", Body=b"private")
    allow_origin(open_port, bucket, "*", AllowedMethods=["GET", "PUT", "POST", "DELETE"])
    for method, target, body, headers in [
        ("GET", f"/{bucket}/k", b"", {}),
        ("GET", f"/{bucket}?list-type=2", b"", {}),
        ("PUT", f"/{bucket}/k", b"other", {}),
        ("POST", f"/{bucket}", form_body({"key": "k"}, b"other"), FORM_TYPE),
        ("DELETE", f"/{bucket}/k", b"", {}),
        ("PUT", f"/{bucket}?policy", public_policy(bucket), {}),
    ]:
        reply = open_port.send(method, target, body, headers | {"origin": PAGE})
        assert reply.code == "AccessDenied" and "access-control-allow-origin" in reply.headers, (method, target)
    assert open_port.ask("GET", f"/{bucket}/k", headers={"origin": PAGE}).body == b"private"
    open_port.s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))
    assert open_port.send("GET", f"/{bucket}/k", headers={"origin": PAGE}).body == b"private"


def test_policy_publishes_a_prefix_and_nothing_else(port, bucket):
    for name in ("public/a", "private"):
        port.s3.put_object(Bucket=bucket, Key=name, Body=b"v", ContentType="text/html")
    policy = public_policy(bucket, "/public/*")
    port.s3.put_bucket_policy(Bucket=bucket, Policy=policy)
    for code, changes in [
        ("NotImplemented", {"Effect": "Deny"}),
        ("NotImplemented", {"Action": ["s3:GetObject", "s3:PutObject"]}),
        ("NotImplemented", {"Principal": {"AWS": "someone"}}),
        ("NotImplemented", {"Condition": {"Bool": {"aws:SecureTransport": "true"}}}),
        ("NotImplemented", {"pattern": "/*.png"}),
        ("MalformedPolicy", {"pattern": "-other/*"}),
        ("MalformedPolicy", {"pattern": ""}),
    ]:
        assert refusal(port.s3.put_bucket_policy, Bucket=bucket, Policy=public_policy(bucket, **changes)) == code
    assert port.s3.get_bucket_policy(Bucket=bucket)["Policy"] == policy
    assert port.s3.get_bucket_policy_status(Bucket=bucket)["PolicyStatus"]["IsPublic"]
    page = port.send("GET", f"/{bucket}/public/a?v=3&utm", headers={"sec-fetch-site": "cross-site"})
    assert page.body == b"v"
    assert page.headers["content-security-policy"] == "sandbox"
    assert page.headers["vary"] == "Origin"
    for path in ("/private", "", "?policy", "?versions", "/public/a?tagging"):
        assert port.send("GET", f"/{bucket}{path}").code == "AccessDenied", path
    for method in ("PUT", "DELETE"):
        assert port.send(method, f"/{bucket}/public/a").code == "AccessDenied"
    assert port.send("GET", f"/{bucket}/public/../private").code == "NoSuchKey"
    limited = port.client(port.create_key("default", "--prefix", "other/"))
    assert content(limited, bucket, "public/a") == b"v"
    assert refusal(limited.put_bucket_policy, Bucket=bucket, Policy=policy) == "AccessDenied"
    port.s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket, "", Action="s3:ListBucket"))
    assert b"<Key>private<" in port.send("GET", f"/{bucket}").body
    assert port.send("GET", f"/{bucket}/public/a").code == "AccessDenied"
    port.s3.delete_bucket_policy(Bucket=bucket)
    assert port.send("GET", f"/{bucket}").code == "AccessDenied"


def test_tags_follow_their_object(port, bucket):
    s3 = port.s3
    at = {"Bucket": bucket, "Key": "k"}
    etag = s3.put_object(**at, Body=b"v", Tagging="A=1&b+c=%C3%A4")["ETag"]
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=at)
    s3.copy_object(Bucket=bucket, Key="other", CopySource=at, TaggingDirective="REPLACE", Tagging="d=")
    upload_parts(s3, bucket, "parts", [b"v"], Tagging="d=")
    s3.put_object_tagging(**at, Tagging=tagging(("e", "<5>")))
    for pairs in ([("a", "1"), ("a", "2")], [("a" * 129, "")], [(str(number), "") for number in range(11)]):
        assert refusal(s3.put_object_tagging, **at, Tagging=tagging(*pairs)) == "InvalidTag"
    wide = tagging(*((str(number), "𝄞" * 256) for number in range(10)))
    assert refusal(s3.put_object_tagging, **at, Tagging=wide) == "InvalidRequest"
    assert refusal(s3.put_object_tagging, Bucket=bucket, Key="missing", Tagging=tagging()) == "NoSuchKey"
    assert tags_of(s3, bucket, "copy") == {"A": "1", "b c": "ä"}
    assert tags_of(s3, bucket, "other") == tags_of(s3, bucket, "parts") == {"d": ""}
    assert tags_of(s3, bucket, "k") == {"e": "<5>"}
    got = s3.get_object(**at)
    assert (got["TagCount"], got["ETag"], got["Body"].read()) == (1, etag, b"v")
    s3.delete_object_tagging(**at)
    s3.put_object(Bucket=bucket, Key="copy", Body=b"new")
    assert tags_of(s3, bucket, "k") == tags_of(s3, bucket, "copy") == {}


def test_settings_end_with_their_bucket(port):
    s3 = port.s3
    tags = tagging(("team", "web"))["TagSet"]
    s3.create_bucket(Bucket="tagged", CreateBucketConfiguration={"Tags": tags})
    assert s3.get_bucket_tagging(Bucket="tagged")["TagSet"] == tags
    s3.put_bucket_tagging(Bucket="tagged", Tagging=tagging(("a", "1")))
    assert s3.get_bucket_tagging(Bucket="tagged")["TagSet"] == [{"Key": "a", "Value": "1"}]
    s3.delete_bucket(Bucket="tagged")
    s3.create_bucket(Bucket="tagged")
    assert refusal(s3.get_bucket_tagging, Bucket="tagged") == "NoSuchTagSet"


@pytest.mark.parametrize("pieces", [[b"a" * 70_000, b"bb", b"c"], [b"a", b"", b"cc"]])
def test_parts_of_an_object_are_read_and_described(port, bucket, pieces):
    at = {"Bucket": bucket, "Key": "k"}
    done = upload_parts(port.s3, bucket, "k", pieces, ChecksumAlgorithm="CRC32")
    assert [content(port.s3, bucket, "k", PartNumber=number) for number in (1, 2, 3)] == pieces
    assert port.s3.head_object(**at, PartNumber=1)["PartsCount"] == 3
    for number in (0, 4):
        assert refusal(port.s3.get_object, **at, PartNumber=number) == "InvalidPartNumber"
    names = ["ETag", "Checksum", "ObjectParts", "ObjectSize"]
    got = port.s3.get_object_attributes(**at, ObjectAttributes=names, MaxParts=1, PartNumberMarker=1)
    assert got["ETag"] == done["ETag"].strip('"')
    assert got["ObjectSize"] == sum(map(len, pieces))
    assert got["Checksum"]["ChecksumCRC32"] + "-3" == done["ChecksumCRC32"]
    assert got["ObjectParts"]["Parts"] == [{"PartNumber": 2, "Size": len(pieces[1])}]
    assert got["ObjectParts"]["IsTruncated"] and "StorageClass" not in got
    assert refusal(port.s3.get_object_attributes, **at, ObjectAttributes=["Color"]) == "InvalidArgument"
    port.s3.put_object(**at, Body=b"whole")
    assert content(port.s3, bucket, "k", PartNumber=1) == b"whole"
    assert "ObjectParts" not in port.s3.get_object_attributes(**at, ObjectAttributes=names)


def test_each_object_is_its_only_version(port, bucket):
    for name in ("a +", "b/1", "b/2", "c"):
        port.s3.put_object(Bucket=bucket, Key=name)
    pages = port.s3.get_paginator("list_object_versions").paginate(Bucket=bucket, Delimiter="/", MaxKeys=1)
    listed = pages.build_full_result()
    assert listed["CommonPrefixes"] == [{"Prefix": "b/"}]
    versions = [{"Key": one["Key"], "VersionId": one["VersionId"]} for one in listed["Versions"]]
    port.s3.delete_objects(Bucket=bucket, Delete={"Objects": versions})
    assert keys(port.s3, bucket) == ["b/1", "b/2"]


def test_request_id_is_in_the_response_and_the_log(port):
    assert len({port.s3.list_buckets()["ResponseMetadata"]["RequestId"] for _ in range(3)}) == 3
    reply = port.ask("GET", "/", age_s=1000)
    assert f"<RequestId>{reply.headers['x-amz-request-id']}<".encode() in reply.body
    corrupt = port.ask("PUT", f"/{port.new_bucket()}/k", b"v", payload="0" * 64)
    wait_until("the log has the id", lambda: corrupt.headers["x-amz-request-id"] in port.node.log.read_text())


def test_add_only_key_cannot_replace_or_delete(port, bucket):
    adder = Port(port.node, port.create_key("default", "--add-only"))
    s3 = adder.s3
    at = {"Bucket": bucket, "Key": "k"}
    etag = s3.put_object(**at, Body=b"first")["ETag"]
    upload_parts(s3, bucket, "parts", [b"other"])
    rules = {"Rules": [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
    for attempt in [
        lambda: s3.put_object(**at),
        lambda: s3.put_object(**at, IfMatch=etag),
        lambda: s3.copy_object(**at, CopySource=f"{bucket}/parts"),
        lambda: upload_parts(s3, bucket, "k", [b"other"]),
        lambda: s3.delete_object(**at),
        lambda: s3.put_object_tagging(**at, Tagging=tagging()),
        lambda: s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration=rules),
        lambda: s3.delete_bucket(Bucket=bucket),
    ]:
        assert refusal(attempt) == "AccessDenied"
    assert refusal(s3.put_object, **at, IfNoneMatch="*") == "PreconditionFailed"
    assert s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "k"}]})["Errors"]
    form = form_body(s3.generate_presigned_post(**at)["fields"], b"other")
    assert b"add-only" in port.send("POST", f"/{bucket}", form, FORM_TYPE).body
    assert content(s3, bucket, "k") == b"first"
    with concurrent.futures.ThreadPoolExecutor(8) as threads:
        statuses = list(threads.map(lambda byte: adder.ask("PUT", f"/{bucket}/race", bytes([byte])).status, range(8)))
    assert sorted(statuses) == [200] + [403] * 7
    assert content(s3, bucket, "race") == bytes([statuses.index(200)])
    listed = json.loads(port.command("user", "keys", "--json"))
    assert [key["id"] for key in listed if key["add_only"]] == [adder.key.id]


def test_add_only_token_is_limited_on_the_other_ports(port, bucket):
    token = port.command("user", "token", "default", "--add-only").strip()

    def status(method, path, data=None):
        return http(port.node, method, path, "-H", f"Authorization: Bearer {token}", data=data)[0]

    assert status("PUT", f"/v1/blobs/{bucket}/k", b"first") == 201
    assert status("PUT", f"/v1/blobs/{bucket}/k", b"second") == 403
    assert status("PUT", "/v1/kv/default/k", b"v") == 403
    assert status("POST", "/v1/users/default/keys", b"{}") == 403
    for path in (f"/v1/blobs/{bucket}/k", f"/v1/blobs/{bucket}", f"/v1/buckets/{bucket}"):
        assert status("DELETE", path) == 403
    with redis.Redis(port=port.node.redis_port, password=token) as client:
        assert client.get("k") is None
        for command in (["FLUSHALL"], ["DEL", "k"], ["EVAL", "redis.call('set', KEYS[1], 1)", 1, "k"]):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command(*command)
    assert content(port.s3, bucket, "k") == b"first"


def test_backup_keeps_settings_tags_and_parts(tmp_path):
    target = str(tmp_path / "backups")
    rules = [{"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 9}}]
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    with serving(tmp_path / "old") as old:
        bucket = old.new_bucket()
        upload_parts(old.s3, bucket, "k", [b"a", b"", b"cc"], Tagging="a=1")
        old.command("backup", "create", target)
        # The incremental backup must notice changes that leave all bytes as they are.
        old.s3.put_object_tagging(Bucket=bucket, Key="k", Tagging=tagging(("b", "2")))
        old.s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))
        old.s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})
        allow_origin(old, bucket, PAGE)
        old.command("backup", "create", target)
    with serving(tmp_path / "new") as new:
        new.command("backup", "restore", target)
        require_signatures(new)
        assert tags_of(new.s3, bucket, "k") == {"b": "2"}
        assert "Expiration" in new.s3.head_object(Bucket=bucket, Key="k")
        part = new.send("GET", f"/{bucket}/k?partNumber=3", headers={"origin": PAGE})
        assert (part.body, part.headers["access-control-allow-origin"]) == (b"cc", PAGE)
