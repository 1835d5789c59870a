"""The operations of the S3 port with boto3, with and without TLS."""

import base64
import concurrent.futures
import datetime
import hashlib
import io
import os
import ssl
import urllib.error
import urllib.request
import zlib

import pytest
from botocore.exceptions import ClientError

from s3 import MIB, content, either_port, keys, refusal

__all__ = ["either_port"]


@pytest.fixture(scope="module")
def s3(either_port):
    return either_port.s3


@pytest.fixture(scope="module")
def bucket(either_port):
    return either_port.new_bucket()


def etag(data):
    return f'"{hashlib.md5(data).hexdigest()}"'


def crc32(data):
    return base64.b64encode(zlib.crc32(data).to_bytes(4)).decode()


def test_bucket_is_deleted_only_when_empty(s3):
    assert refusal(s3.head_bucket, Bucket="my-bucket-1") == "404"
    assert refusal(s3.get_object, Bucket="my-bucket-1", Key="k") == "NoSuchBucket"
    s3.create_bucket(Bucket="my-bucket-1", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    assert refusal(s3.create_bucket, Bucket="my-bucket-1") == "BucketAlreadyOwnedByYou"
    assert refusal(s3.create_bucket, Bucket="default") == "BucketAlreadyExists"
    names = [one["Name"] for one in s3.list_buckets()["Buckets"]]
    assert "my-bucket-1" in names and "default" not in names
    assert s3.get_bucket_location(Bucket="my-bucket-1")["LocationConstraint"] is None
    assert "Status" not in s3.get_bucket_versioning(Bucket="my-bucket-1")
    s3.put_object(Bucket="my-bucket-1", Key="k", Body=b"v")
    assert refusal(s3.delete_bucket, Bucket="my-bucket-1") == "BucketNotEmpty"
    for _ in range(2):
        s3.delete_object(Bucket="my-bucket-1", Key="k")
    s3.delete_bucket(Bucket="my-bucket-1")
    assert refusal(s3.list_objects_v2, Bucket="my-bucket-1") == "NoSuchBucket"


@pytest.mark.parametrize("size", [0, 1, 65_536, 65_537, 3 * MIB + 1])
def test_object_returns_its_bytes_and_their_checksums(s3, bucket, size):
    data = os.urandom(size)
    put = s3.put_object(Bucket=bucket, Key="sized", Body=data)
    got = s3.get_object(Bucket=bucket, Key="sized")
    assert (put["ETag"], put["ChecksumCRC32"]) == (got["ETag"], got["ChecksumCRC32"]) == (etag(data), crc32(data))
    assert got["Body"].read() == data and "ContentEncoding" not in got
    assert s3.head_object(Bucket=bucket, Key="sized")["ContentLength"] == size


@pytest.mark.parametrize("algorithm", ["SHA1", "SHA256"])
def test_other_checksums_are_stored(s3, bucket, algorithm):
    s3.put_object(Bucket=bucket, Key="summed", Body=b"data", ChecksumAlgorithm=algorithm)
    head = s3.head_object(Bucket=bucket, Key="summed", ChecksumMode="ENABLED")
    assert base64.b64decode(head[f"Checksum{algorithm}"]) == hashlib.new(algorithm, b"data").digest()


def test_headers_are_stored_and_can_be_overridden(s3, bucket):
    headers = {"ContentType": "text/x", "ContentEncoding": "gzip", "CacheControl": "no-cache", "ContentLanguage": "de"}
    headers |= {"ContentDisposition": 'attachment; filename="a  b"', "Metadata": {"colour": "dark  red", "empty": ""}}
    s3.put_object(Bucket=bucket, Key="described", Body=b"v", **headers)
    head = s3.head_object(Bucket=bucket, Key="described")
    assert {name: head[name] for name in headers} == headers
    assert s3.get_object(Bucket=bucket, Key="described", ResponseContentType="a/b")["ContentType"] == "a/b"
    assert refusal(s3.put_object, Bucket=bucket, Key="k", Metadata={"a": "b" * 3000}) == "MetadataTooLarge"


def test_range_has_its_bytes_and_no_checksum(s3, bucket):
    data = os.urandom(2 * MIB)
    s3.put_object(Bucket=bucket, Key="ranged", Body=data)
    for text, part in [
        ("5-9", data[5:10]),
        ("1000000-", data[1_000_000:]),
        ("-7", data[-7:]),
        ("9-99999999", data[9:]),
    ]:
        got = s3.get_object(Bucket=bucket, Key="ranged", Range=f"bytes={text}")
        assert got["Body"].read() == part and "ChecksumCRC32" not in got
    assert got["ContentRange"] == f"bytes 9-{len(data) - 1}/{len(data)}"
    assert refusal(s3.get_object, Bucket=bucket, Key="ranged", Range=f"bytes={len(data)}-") == "InvalidRange"


def test_conditions_guard_reads_writes_and_deletions(s3, bucket):
    at = {"Bucket": bucket, "Key": "guarded"}
    assert refusal(s3.put_object, **at, IfMatch=etag(b"1")) == "NoSuchKey"
    s3.put_object(**at, Body=b"1", IfNoneMatch="*")
    assert refusal(s3.put_object, **at, Body=b"x", IfNoneMatch="*") == "PreconditionFailed"
    s3.put_object(**at, Body=b"2", IfMatch=etag(b"1"))
    for operation in (s3.put_object, s3.get_object, s3.delete_object):
        assert refusal(operation, **at, IfMatch=etag(b"1")) == "PreconditionFailed"
    time = s3.head_object(**at)["LastModified"]
    assert refusal(s3.get_object, **at, IfNoneMatch=etag(b"2")) == "304"
    assert refusal(s3.get_object, **at, IfModifiedSince=time) == "304"
    assert content(s3, bucket, "guarded", IfModifiedSince=time - datetime.timedelta(seconds=1)) == b"2"
    s3.delete_object(**at, IfMatch=etag(b"2"))
    assert refusal(s3.get_object, **at) == "NoSuchKey"


def test_one_of_many_conditional_writers_wins(s3, bucket):
    def wins(data):
        try:
            return s3.put_object(Bucket=bucket, Key="raced", Body=data, IfNoneMatch="*") and data
        except ClientError as error:
            assert error.response["Error"]["Code"] == "PreconditionFailed"

    with concurrent.futures.ThreadPoolExecutor(8) as threads:
        won = [data for data in threads.map(wins, [os.urandom(100_000) for _ in range(8)]) if data]
    assert won == [content(s3, bucket, "raced")]


def test_copy_keeps_or_replaces_the_headers(either_port, s3, bucket):
    data, other, source = os.urandom(MIB), either_port.new_bucket(), {"Bucket": bucket, "Key": "a ü+?&/source"}
    s3.put_object(**source, Body=data, ContentType="a/b", Metadata={"a": "1"})
    assert s3.copy_object(Bucket=other, Key="copy", CopySource=source)["CopyObjectResult"]["ETag"] == etag(data)
    got = s3.get_object(Bucket=other, Key="copy")
    assert (got["Body"].read(), got["ContentType"], got["Metadata"]) == (data, "a/b", {"a": "1"})
    assert refusal(s3.copy_object, **source, CopySource=source) == "InvalidRequest"
    s3.copy_object(**source, CopySource=source, MetadataDirective="REPLACE", Metadata={"b": "2"})
    assert s3.head_object(**source)["Metadata"] == {"b": "2"}
    copy = {"Bucket": other, "Key": "refused"}
    assert refusal(s3.copy_object, **copy, CopySource=source, CopySourceIfMatch='"other"') == "PreconditionFailed"
    assert refusal(s3.copy_object, **copy, CopySource=f"{bucket}/missing") == "NoSuchKey"


def test_lists_have_each_key_once_in_any_pages(either_port, s3):
    bucket = either_port.new_bucket()
    odd = ["a b+c%20&<>\"'", "line\r\nend", "ü/\U0010ffff", "ü/\U0010ffff/x", "/lead", "a//b", "a/", "a0", " space "]
    names = sorted([*odd, *(f"a/{folder}/{number}" for folder in "xyz" for number in range(3))], key=str.encode)
    for name in names:
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode())
    for version in ("list_objects", "list_objects_v2"):
        for prefix, delimiter in [("", ""), ("", "/"), ("a/", "/"), ("a", "/x"), ("ü", "\U0010ffff"), ("none", "/")]:
            rests = [name.removeprefix(prefix) for name in names if name.startswith(prefix)]
            expected = {prefix + ("".join(rest.partition(delimiter)[:2]) if delimiter else rest) for rest in rests}
            for size in (1, 4, 1000):
                pages = s3.get_paginator(version).paginate(
                    Bucket=bucket, Prefix=prefix, Delimiter=delimiter, PaginationConfig={"PageSize": size}
                )
                found = [name for name in pages.search("[Contents[].Key, CommonPrefixes[].Prefix][]") if name]
                assert sorted(found) == sorted(expected), (version, prefix, delimiter, size)
    assert keys(s3, bucket) == names and keys(s3, bucket, StartAfter=names[4]) == names[5:]
    assert s3.list_objects_v2(Bucket=bucket, MaxKeys=0)["KeyCount"] == 0
    deleted = s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": name} for name in [*names, "missing"]]})
    assert [one["Key"] for one in deleted["Deleted"]] == [*names, "missing"] and keys(s3, bucket) == []


def test_large_file_is_uploaded_copied_and_read_in_parts(s3, bucket):
    data, received = os.urandom(17 * MIB), io.BytesIO()
    s3.upload_fileobj(io.BytesIO(data), bucket, "large", ExtraArgs={"ContentType": "a/b"})
    digests = b"".join(hashlib.md5(data[at : at + 8 * MIB]).digest() for at in range(0, len(data), 8 * MIB))
    got = s3.get_object(Bucket=bucket, Key="large")
    assert (got["ETag"], got["ContentType"]) == (f'"{hashlib.md5(digests).hexdigest()}-3"', "a/b")
    assert got["Body"].read() == data
    s3.copy({"Bucket": bucket, "Key": "large"}, bucket, "large copy")
    s3.download_fileobj(bucket, "large copy", received)
    assert received.getvalue() == data


def test_upload_shows_nothing_until_it_is_complete(s3, bucket):
    at = {"Bucket": bucket, "Key": "parts/k"}
    kinds = {"ChecksumAlgorithm": "CRC32", "ChecksumType": "FULL_OBJECT"}
    ids = [s3.create_multipart_upload(**at, **kinds)["UploadId"] for _ in range(3)]
    upload, parts = at | {"UploadId": ids[0]}, []
    for number, data in [(2, b"replaced"), (1, b"one"), (2, b"two"), (7, b"unused")]:
        tag = s3.upload_part(**upload, PartNumber=number, Body=data)["ETag"]
        parts.append({"PartNumber": number, "ETag": tag, "ChecksumCRC32": crc32(data)})
    one_by_one = {"PaginationConfig": {"PageSize": 1}}
    listed = s3.get_paginator("list_parts").paginate(**upload, **one_by_one).search("Parts[].[PartNumber, Size]")
    assert list(listed) == [[1, 3], [2, 3], [7, 6]]
    uploads = s3.get_paginator("list_multipart_uploads").paginate(Bucket=bucket, Prefix="parts/", **one_by_one)
    assert sorted(uploads.search("Uploads[].UploadId")) == sorted(ids)
    assert s3.list_multipart_uploads(Bucket=bucket, Delimiter="/")["CommonPrefixes"] == [{"Prefix": "parts/"}]

    def complete(parts, **more):
        return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, **more)

    assert refusal(complete, parts=[parts[1], parts[0]]) == "InvalidPart"
    assert refusal(complete, parts=[parts[2], parts[1]]) == "InvalidPartOrder"
    assert refusal(complete, parts=[parts[1] | {"ChecksumCRC32": crc32(b"")}]) == "InvalidPart"
    assert refusal(complete, parts=parts[1:3], ChecksumCRC32=crc32(b"other")) == "BadDigest"
    assert refusal(s3.head_object, **at) == "404"
    done = complete(parts[1:3], ChecksumCRC32=crc32(b"onetwo"), IfNoneMatch="*")
    assert done["ChecksumCRC32"] == crc32(b"onetwo") and content(s3, bucket, "parts/k") == b"onetwo"
    assert complete(parts[1:3])["ETag"] == done["ETag"], "a client repeats a request after it loses the response"
    for other in ids[1:]:
        s3.abort_multipart_upload(**at, UploadId=other)
        assert refusal(s3.upload_part, **at, UploadId=other, PartNumber=1, Body=b"x") == "NoSuchUpload"
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


@pytest.mark.parametrize("version", [None, "s3v4"])
def test_signed_url_allows_one_request_for_a_time(either_port, bucket, version):
    s3, at = either_port.client(signature_version=version), {"Bucket": bucket, "Key": "signed ü+/~k"}
    tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=either_port.authority))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)

    def send(url, method="GET", data=None, headers=()):
        try:
            with opener.open(urllib.request.Request(url, data, dict(headers), method=method)) as response:
                return response.read()
        except urllib.error.HTTPError as error:
            return error.code

    put = s3.generate_presigned_url("put_object", at | {"ContentType": "a/b", "Metadata": {"a": "1"}})
    headers = {"Content-Type": "a/b"} | ({"x-amz-meta-a": "1"} if version else {})
    assert send(put, "PUT", b"data", headers) == b"" and s3.head_object(**at)["Metadata"] == {"a": "1"}
    assert send(put, "PUT", b"", headers | {"x-amz-copy-source": f"{bucket}/other"}) == 403
    get = s3.generate_presigned_url("get_object", at | {"ResponseContentDisposition": "attachment; filename=a b"})
    assert send(get) == b"data"
    assert send(get, "DELETE") == send(get.replace("signed", "signet", 1)) == 403
    assert send(s3.generate_presigned_url("get_object", at, ExpiresIn=-5)) in (400, 403)
    for operation in ("list_objects", "list_objects_v2"):
        assert b"<Key>signed" in send(s3.generate_presigned_url(operation, {"Bucket": bucket, "Prefix": "signed"}))
    assert b"<UploadId>" in send(s3.generate_presigned_url("create_multipart_upload", at), "POST")
    upload = at | {"UploadId": s3.list_multipart_uploads(Bucket=bucket)["Uploads"][0]["UploadId"]}
    part = s3.generate_presigned_url("upload_part", upload | {"PartNumber": 1})
    assert send(part, "PUT", b"part", {"Content-Type": ""}) == b""
    s3.abort_multipart_upload(**upload)


def test_other_operations_are_refused_by_name(s3, bucket):
    at = {"Bucket": bucket, "Key": "kept"}
    s3.put_object(**at, Body=b"kept")
    for name, operation in [
        ("acl", lambda: s3.put_object_acl(**at, ACL="public-read")),
        ("legal-hold", lambda: s3.put_object_legal_hold(**at, LegalHold={"Status": "ON"})),
        ("website", lambda: s3.delete_bucket_website(Bucket=bucket)),
        ("versions", lambda: s3.delete_object(**at, VersionId="3")),
        ("encryption", lambda: s3.put_object(**at, Body=b"other", ServerSideEncryption="AES256")),
    ]:
        with pytest.raises(ClientError, match=f"NotImplemented.*{name}"):
            operation()
    assert content(s3, bucket, "kept") == b"kept"
