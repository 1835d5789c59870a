"""The requests of Terraform, mc, Laravel and older libraries, which differ from those of boto3."""

import base64
import email.utils
import hmac
import urllib.parse

import pytest
from botocore.auth import S3SigV4QueryAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from s3 import refusal, serving
from s3_web import FORM_TYPE, form_body, public_policy, require_signatures

MINIMUM_SIZE = "x-amz-transition-default-minimum-object-size"
RULES = (
    "<LifecycleConfiguration><Rule><Status>Enabled</Status><Expiration><Days>7</Days></Expiration></Rule>"
    "</LifecycleConfiguration>"
)


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with serving(tmp_path_factory.mktemp("s3")) as port:
        require_signatures(port)
        yield port


@pytest.fixture
def bucket(port):
    return port.new_bucket()


def version_2(port, method, resource, date=None):
    """The headers of a request with Signature Version 2."""
    date = date or email.utils.formatdate(usegmt=True)
    digest = hmac.digest(port.key.secret.encode(), f"{method}\n\n\n{date}\n{resource}".encode(), "sha1")
    return {"date": date, "authorization": f"AWS {port.key.id}:{base64.b64encode(digest).decode()}"}


def test_lifecycle_returns_the_header_that_terraform_waits_for(port, bucket):
    target = f"/{bucket}?lifecycle"
    for headers in ({MINIMUM_SIZE: "varies_by_storage_class"}, {MINIMUM_SIZE: "all_storage_classes_128K"}, {}):
        expected = headers.get(MINIMUM_SIZE, "all_storage_classes_128K")
        assert port.ask("PUT", target, RULES, headers).headers[MINIMUM_SIZE] == expected
        assert port.ask("GET", target).headers[MINIMUM_SIZE] == expected
    assert port.ask("PUT", target, RULES, {MINIMUM_SIZE: "other"}).code == "InvalidArgument"
    assert port.ask("GET", f"{target}=&withUpdatedAt=true").body == RULES.encode()


def test_rule_without_a_filter_selects_all_objects(port, bucket):
    port.s3.put_object(Bucket=bucket, Key="any")
    assert port.ask("PUT", f"/{bucket}?lifecycle", RULES).status == 200
    assert "expiry-date" in port.s3.head_object(Bucket=bucket, Key="any")["Expiration"]


def test_acl_is_private_and_needs_the_right_to_read(port, bucket):
    s3 = port.s3
    s3.put_object(Bucket=bucket, Key="k", Body=b"v")
    s3.put_bucket_policy(Bucket=bucket, Policy=public_policy(bucket))
    for acl in (s3.get_object_acl(Bucket=bucket, Key="k"), s3.get_bucket_acl(Bucket=bucket)):
        assert acl["Grants"] == [{"Grantee": acl["Owner"] | {"Type": "CanonicalUser"}, "Permission": "FULL_CONTROL"}]
    assert refusal(s3.get_object_acl, Bucket=bucket, Key="absent") == "NoSuchKey"
    assert refusal(s3.get_bucket_acl, Bucket="absent") == "NoSuchBucket"
    stranger = port.client(port.create_key("default", "--bucket", port.new_bucket()))
    assert refusal(stranger.get_object_acl, Bucket=bucket, Key="k") == "AccessDenied"
    assert refusal(stranger.get_bucket_acl, Bucket=bucket) == "AccessDenied"
    assert port.send("GET", f"/{bucket}/k?acl").code == "AccessDenied"


def test_date_may_have_the_form_of_a_mail(port, bucket):
    date = email.utils.formatdate()
    assert date.endswith("-0000")
    assert port.send("GET", f"/{bucket}", headers=version_2(port, "GET", f"/{bucket}", date)).status == 200
    late = version_2(port, "GET", f"/{bucket}", date.replace("-0000", "+0100"))
    assert port.send("GET", f"/{bucket}", headers=late).code == "RequestTimeTooSkewed"


def test_size_in_a_form_may_have_a_fraction(port, bucket):
    def upload(least, most, size):
        form = port.s3.generate_presigned_post(bucket, "k", Conditions=[["content-length-range", least, most]])
        return port.send("POST", f"/{bucket}", form_body(form["fields"], bytes(size)), FORM_TYPE).code

    assert upload(0, 2621440.0, 9) is upload("1.0", "9.0", 9) is None
    assert [upload(1.5, 3.9, size) for size in (1, 2, 3, 4)] == ["EntityTooSmall", None, None, "EntityTooLarge"]
    assert upload(0, -1.0, 0) == upload(0, "inf", 0) == "InvalidPolicyDocument"


@pytest.mark.parametrize("signs_header", [False, True])
def test_header_may_repeat_a_parameter_of_a_signed_url(port, bucket, signs_header):
    fields = {"x-amz-acl": "private", "x-amz-meta-by": "ada"}
    url = f"{port.url}/{bucket}/k?{urllib.parse.urlencode(fields)}"
    request = AWSRequest("PUT", url, fields if signs_header else {})
    S3SigV4QueryAuth(Credentials(*port.key), "s3", "us-east-1").add_auth(request)
    for headers in (fields, {}):
        assert port.send("PUT", request.url, b"v", headers).status == 200
    for headers in ({"x-amz-meta-by": "eve"}, {"x-amz-meta-more": "ada"}):
        assert port.send("PUT", request.url, b"other", fields | headers).status == 403
    stored = port.s3.get_object(Bucket=bucket, Key="k")
    assert (stored["Body"].read(), stored["Metadata"]) == (b"v", {"by": "ada"})
