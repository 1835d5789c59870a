"""Lifecycle rules delete what they select, and nothing else."""

import contextlib
import datetime
import email.utils

import botocore

from conftest import Cluster, wait_until
from s3 import FLAGS, Port, keys, refusal, serving
from test_clocks import WrongCluster

PAST = {"Date": "2020-01-01T00:00:00Z"}


def put_rules(s3, bucket, *rules):
    rules = [{"Status": "Enabled"} | rule for rule in rules]
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": rules})


def test_rules_are_checked_stored_and_announced(tmp_path):
    with serving(tmp_path) as port:
        s3 = port.s3
        bucket = port.new_bucket()
        s3.put_object(Bucket=bucket, Key="tmp/a")
        rule = {"ID": "soon", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 2}}
        put_rules(s3, bucket, {"Filter": {}, "Expiration": {"Days": 9}}, rule)
        day = "<Expiration><Days>1</Days></Expiration>"
        for cause, text in [
            ("not prefix", f"<Filter><prefix>a</prefix></Filter>{day}"),
            ("only the elements", f"<Filter>tmp/</Filter>{day}"),
            ("only text", f"<Prefix><Value>a</Value></Prefix>{day}"),
            ("Filter is repeated", f"<Filter/><Filter><Prefix>a</Prefix></Filter>{day}"),
            ("either a Filter or a Prefix", f"<Filter/><Prefix>a</Prefix>{day}"),
            ("not filter", f"<filter><Prefix>a</Prefix></filter>{day}"),
            ("at least 1", "<Filter/>" + day.replace("1", "0")),
            ("whole number", "<Filter/>" + day.replace("1", "-1")),
            ("midnight", "<Filter/><Expiration><Date>2020-01-01T01:00:00Z</Date></Expiration>"),
            ("storage classes", f"<Filter/><Transition/>{day}"),
            ("needs Expiration", "<Filter/>"),
        ]:
            document = f"<LifecycleConfiguration><Rule><Status>Enabled</Status>{text}</Rule></LifecycleConfiguration>"
            assert cause in port.ask("PUT", f"/{bucket}?lifecycle", document).body.decode()
        assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"][1] == rule
        head = s3.head_object(Bucket=bucket, Key="tmp/a")
        _, date, _, rule_id, _ = head["Expiration"].split('"')
        end = email.utils.parsedate_to_datetime(date)
        assert (rule_id, end.time()) == ("soon", datetime.time())
        assert datetime.timedelta(days=2) <= end - head["LastModified"] <= datetime.timedelta(days=3)
        s3.delete_bucket_lifecycle(Bucket=bucket)
        assert refusal(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == "NoSuchLifecycleConfiguration"
        assert "Expiration" not in s3.head_object(Bucket=bucket, Key="tmp/a")


def test_rules_delete_what_they_select_although_a_node_fails():
    with contextlib.closing(Cluster(3, FLAGS)) as cluster:
        first = Port(cluster.nodes[0])
        s3 = Port(cluster.nodes[1], first.key).s3
        bucket = first.new_bucket()
        for number in range(300):
            assert first.ask("PUT", f"/{bucket}/a/{number}").status == 200
        for name, size, tags in [("b", 9, "t=1"), ("c/other", 9, "t=2"), ("c/small", 5, "t=1"), ("c/z", 99_000, "t=1")]:
            s3.put_object(Bucket=bucket, Key=name, Body=bytes(size), Tagging=tags)
        narrow = {"Prefix": "c/", "Tags": [{"Key": "t", "Value": "1"}], "ObjectSizeGreaterThan": 5}
        put_rules(
            first.s3,
            bucket,
            {"Prefix": "a/", "Expiration": PAST},
            {"Filter": {"And": narrow}, "Expiration": PAST},
            {"Filter": {}, "Expiration": PAST, "Status": "Disabled"},
        )
        cluster.nodes[0].kill()
        wait_until("the last selected object expires", lambda: "c/z" not in keys(s3, bucket))
        assert keys(s3, bucket) == ["b", "c/other", "c/small"]


class ClusterWithS3(WrongCluster):
    def join(self, extra=()):
        return super().join((*FLAGS, *extra))


def test_age_counts_by_the_clocks_of_the_majority():
    with contextlib.closing(ClusterWithS3("+0", "+0", "+0")) as cluster:
        port = Port(cluster.nodes[0])
        bucket = port.new_bucket()
        port.s3.put_object(Bucket=bucket, Key="kept")
        # One of the nodes leads the bucket.
        for index in range(3):
            cluster.jump(index, "+9d", 9 * 86_400_000)
            port.s3.put_object(Bucket=bucket, Key=f"marker-{index}")
            marker = {"Prefix": f"marker-{index}", "Expiration": PAST}
            put_rules(port.s3, bucket, {"Filter": {}, "Expiration": {"Days": 1}}, marker)
            wait_until("a scan deletes only the marker", lambda: keys(port.s3, bucket) == ["kept"])
            cluster.jump(index, "+0", 0)

        # A signature would be three days too old.
        s3 = port.client(signature_version=botocore.UNSIGNED)
        for name in ("kept", "other"):
            s3.create_multipart_upload(Bucket=bucket, Key=name)
        abort = {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}}
        put_rules(s3, bucket, {"Prefix": "kept", "Expiration": {"Days": 1}} | abort)
        for node in cluster.nodes:
            cluster.set(node, "+3d")
        wait_until("the object expires", lambda: keys(s3, bucket) == [])
        assert [upload["Key"] for upload in s3.list_multipart_uploads(Bucket=bucket)["Uploads"]] == ["other"]
