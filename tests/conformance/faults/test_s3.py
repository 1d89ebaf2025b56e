"""The faults of S3: what botocore sees, with and without its retries, and what the bucket contains afterwards."""

import json
import time
import uuid
from contextlib import closing
from random import Random

import pytest
import urllib3
from botocore.exceptions import ClientError, ReadTimeoutError, ResponseStreamingError

from plugin.errors import OperatorError
from tests.conformance.clusters import wait_for
from tests.conformance.faults.aws_cluster import CLOSED, WAIT_S, AwsCluster, Queue, disable_backoff, failure_of, logged

LARGE = Random(1).randbytes(3 << 20)
both_sizes = pytest.mark.parametrize("body", [b"small body", LARGE], ids=["small", "large"])


@pytest.fixture(scope="module")
def aws(tmp_path_factory):
    with closing(AwsCluster(tmp_path_factory.mktemp("s3"), "objects,broker", "--profile", "small")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def s3(aws):
    return aws.client("s3")


@pytest.fixture(scope="module")
def retrying_client(aws):
    return aws.client("s3", attempts=3)


@pytest.fixture
def retrying(retrying_client, monkeypatch):
    disable_backoff(monkeypatch)
    return retrying_client


@pytest.fixture
def bucket(s3):
    s3.create_bucket(Bucket=(name := uuid.uuid4().hex))
    return name


@pytest.fixture
def versioned(s3, bucket):
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    return bucket


def put(s3, bucket, *names):
    for name in names:
        s3.put_object(Bucket=bucket, Key=name, Body=name.encode())


def keys(s3, bucket):
    """Returns the key of each version."""
    return [each["Key"] for each in s3.list_object_versions(Bucket=bucket).get("Versions", [])]


def read(s3, bucket, key):
    return s3.get_object(Bucket=bucket, Key=key)["Body"].read()


@both_sizes
@pytest.mark.parametrize(
    ("fault", "seen", "is_applied"),
    [
        ("drop-request", CLOSED, False),
        ("drop-response", CLOSED, True),
        ("error", ("SlowDown", 503), False),
        ("error=InternalError", ("InternalError", 500), False),
        ("error=ServiceUnavailable", ("ServiceUnavailable", 503), False),
        ("error=RequestTimeout", ("RequestTimeout", 400), False),
        ("error-after", ("InternalError", 500), True),
    ],
)
def test_a_failed_put_and_its_retry(aws, s3, retrying, versioned, body, fault, seen, is_applied):
    with aws.fault(f"s3:PutObject:{versioned}/once {fault}") as rule:
        assert failure_of(s3.put_object, Bucket=versioned, Key="once", Body=body) == seen
        [entry] = logged(rule, "PutObject")
        assert (rule.hits, entry.fault.partition("=")[0]) == (1, fault.partition("=")[0])
        assert entry.hints.is_applied is is_applied
    assert keys(s3, versioned) == ["once"] * is_applied
    with aws.fault(f"s3:PutObject#1 {fault}"):
        assert retrying.put_object(Bucket=versioned, Key="retried", Body=body)["ResponseMetadata"]["RetryAttempts"] == 1
    assert keys(s3, versioned).count("retried") == 1 + is_applied
    assert read(s3, versioned, "retried") == body


def test_the_retry_of_a_conditional_put_fails_after_a_lost_response(aws, s3, retrying, bucket):
    with aws.fault("s3:PutObject#1 drop-response"):
        seen = failure_of(retrying.put_object, Bucket=bucket, Key="lock", Body=b"mine", IfNoneMatch="*")
    assert (seen, read(s3, bucket, "lock")) == (("PreconditionFailed", 412), b"mine")


@both_sizes
def test_a_delayed_put_lands_after_its_client_has_left_and_after_a_later_put(aws, s3, bucket, body):
    with aws.fault("s3:PutObject#1 delay=1m") as rule:
        with closing(aws.client("s3", read_timeout=0.3)) as impatient, pytest.raises(ReadTimeoutError):
            impatient.put_object(Bucket=bucket, Key="a", Body=body)
        wait_for("the request is held back", lambda: rule.hits == 1, WAIT_S)
        assert keys(s3, bucket) == []
        s3.put_object(Bucket=bucket, Key="a", Body=b"newer")
        assert read(s3, bucket, "a") == b"newer"
    wait_for("the delayed request is applied", lambda: read(s3, bucket, "a") == body, WAIT_S)


def test_a_delayed_put_that_is_rejected_is_logged_as_not_applied(aws, s3, bucket):
    put(s3, bucket, "a")
    with aws.fault("s3:PutObject delay=1ms") as rule:
        assert failure_of(s3.put_object, Bucket=bucket, Key="a", IfNoneMatch="*") == ("PreconditionFailed", 412)
        assert not logged(rule, "PutObject")[0].hints.is_applied


def test_a_delayed_form_upload_succeeds(aws, s3, bucket):
    form = s3.generate_presigned_post(bucket, "a")
    with aws.fault("s3:PostObject delay=100ms") as rule:
        response = urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("a", LARGE)}, timeout=60)
        assert (response.status, rule.hits) == (204, 1)
        assert logged(rule, "PostObject")[0].duration_s > 0.09
    assert read(s3, bucket, "a") == LARGE


def test_a_late_response_follows_the_write(aws, s3, bucket):
    with aws.fault("s3:PutObject delay-response=1m"):
        with closing(aws.client("s3", read_timeout=0.2)) as impatient, pytest.raises(ReadTimeoutError):
            put(impatient, bucket, "a")
        wait_for("the request is applied", lambda: keys(s3, bucket) == ["a"], WAIT_S)
    with aws.fault("s3:GetObject delay-response=200ms"):
        began_s = time.monotonic()
        assert read(s3, bucket, "a") == b"a"
        assert time.monotonic() - began_s > 0.19


@pytest.mark.parametrize(
    ("fault", "code", "is_applied"),
    [("error=SlowDown-200", "SlowDown", False), ("error-after=InternalError-200", "InternalError", True)],
)
def test_a_copy_and_a_completion_can_fail_with_status_200(aws, s3, retrying, bucket, fault, code, is_applied):
    put(s3, bucket, "source")
    upload = {"Bucket": bucket, "Key": "parts"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}]}
    copy = {"Bucket": bucket, "Key": "copy", "CopySource": f"{bucket}/source"}
    with aws.fault(f"s3:Co* {fault}") as rule:
        # botocore reports status 500 for such a response.
        assert failure_of(s3.complete_multipart_upload, **upload, MultipartUpload=parts)[0] == code
        url = s3.generate_presigned_url("copy_object", copy)
        response = urllib3.request(
            "PUT", url, headers={"x-amz-copy-source": copy["CopySource"]}, retries=False, timeout=60
        )
        assert (response.status, f"<Error><Code>{code}</Code>" in response.data.decode()) == (200, True)
        [entry] = logged(rule, "CopyObject")
        assert (entry.outcome, entry.status, entry.code, entry.hints.is_applied) == ("failed", 200, code, is_applied)
    assert keys(s3, bucket) == (["copy", "parts", "source"] if is_applied else ["source"])
    with aws.fault(f"s3:CompleteMultipartUpload#1 {fault}"):
        assert retrying.complete_multipart_upload(**upload, MultipartUpload=parts)["ResponseMetadata"]["RetryAttempts"]
    assert read(s3, bucket, "parts") == b"x"


@pytest.mark.parametrize(
    ("operation", "field", "lengths"),
    [
        ("list_objects", "Contents", [2, 1, 1, 1]),
        ("list_objects_v2", "Contents", [2, 1, 1, 1]),
        ("list_object_versions", "Versions", [3, 1, 1, 1]),
    ],
)
def test_short_pages_together_contain_every_key(aws, s3, versioned, operation, field, lengths):
    put(s3, versioned, "a", "b", "c", "c", "d", "e")
    whole = getattr(s3, operation)(Bucket=versioned)[field]
    with aws.fault("s3:ListObject* partial") as rule:
        pages = [page[field] for page in s3.get_paginator(operation).paginate(Bucket=versioned)]
        assert rule.hits == len(pages) - 1
    assert [len(page) for page in pages] == lengths
    assert [each for page in pages for each in page] == whole


@pytest.mark.parametrize("parameters", [{}, {"Prefix": "dir/"}, {"Delimiter": "/"}, {"StartAfter": "b"}])
def test_the_first_page_can_be_empty(aws, s3, bucket, parameters):
    put(s3, bucket, "dir/a", *(["a"] if "StartAfter" in parameters else []))
    with aws.fault("s3:ListObjectsV2 partial") as rule:
        pages = s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, **parameters)
        assert [(page["KeyCount"], page["IsTruncated"]) for page in pages] == [(0, True), (1, False)]
        assert not s3.list_objects_v2(Bucket=bucket, Prefix="none")["IsTruncated"]
        assert rule.hits == 1


@pytest.mark.parametrize(("pattern", "failed", "deleted"), [("*", "bc", "a"), ("a", "a", "bc")])
def test_the_failed_entries_of_a_deletion_are_not_deleted(aws, s3, retrying, bucket, pattern, failed, deleted):
    put(s3, bucket, "a", "b", "c")
    with aws.fault(f"s3:DeleteObjects:{bucket}/{pattern} partial") as rule:
        result = retrying.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": key} for key in "abc"]})
        assert (rule.hits, logged(rule, "DeleteObjects")[0].outcome) == (1, "partial")
    assert result["Deleted"] == [{"Key": key} for key in deleted]
    assert [(each["Key"], each["Code"]) for each in result["Errors"]] == [(key, "InternalError") for key in failed]
    assert keys(s3, bucket) == list(failed)


@both_sizes
def test_a_body_is_cut_halfway(aws, s3, retrying, bucket, body):
    s3.put_object(Bucket=bucket, Key="a", Body=body)
    s3.put_object(Bucket=bucket, Key="empty", Body=b"")
    url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": "a"})
    with aws.fault("s3:GetObject partial") as rule:
        with pytest.raises(ResponseStreamingError):
            read(retrying, bucket, "a")
        for headers, sent in (({}, body), ({"range": "bytes=2-5"}, body[2:6])):
            with urllib3.PoolManager() as pool:
                response = pool.request(
                    "GET", url, headers=headers, enforce_content_length=False, preload_content=False
                )
                assert int(response.headers["content-length"]) == len(sent)
                assert b"".join(response.stream()) == sent[: len(sent) // 2]
        assert read(s3, bucket, "empty") == b""
        assert failure_of(s3.get_object, Bucket=bucket, Key="missing") == ("NoSuchKey", 404)
        assert rule.hits == 3
    assert read(s3, bucket, "a") == body


def test_the_events_of_a_write_are_delivered_twice(aws, s3, bucket):
    queue = Queue(aws)
    with aws.fault("s3:*#1 duplicate") as rule:
        put(s3, bucket, "unobserved")
        queue.subscribe(s3, bucket, "s3:ObjectCreated:Put", "s3:ObjectRemoved:*")
        s3.delete_object(Bucket=bucket, Key="missing")
        s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/unobserved")
        put(s3, bucket, "twice", "once")
        assert rule.hits == 1
    with aws.fault("s3:DeleteObjects duplicate"):
        s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "copy"}]})
    bodies = queue.receive(5)
    records = [json.loads(body)["Records"][0] for body in bodies]
    assert sorted((each["s3"]["object"]["key"], each["eventName"]) for each in records) == [
        *[("copy", "ObjectRemoved:Delete")] * 2,
        ("once", "ObjectCreated:Put"),
        *[("twice", "ObjectCreated:Put")] * 2,
    ]
    assert len(set(bodies)) == 3


def test_the_hints(aws, s3, bucket):
    reads = {"drop-response", "error", "delay-response"}
    writes = reads | {"drop-request", "error-after", "delay"}
    with aws.fault(None) as rule:

        def hints(call, **arguments):
            count = len(rule.entries())
            try:
                call(Bucket=bucket, **arguments)
            except ClientError as error:
                print(error)
            [entry] = rule.entries()[count:]
            return set(entry.hints.worthwhile_kinds), entry.hints.is_idempotent

        assert hints(s3.list_objects_v2) == (reads, True)
        assert hints(s3.put_object, Key="a", Body=b"") == (writes, True)
        assert hints(s3.put_object, Key="a", IfNoneMatch="*") == (reads | {"delay"}, True)
        assert hints(s3.get_object, Key="a") == hints(s3.get_object, Key="b") == (reads, True)
        assert hints(s3.list_objects_v2) == (reads | {"partial"}, True)
        assert hints(s3.list_objects_v2, MaxKeys=1) == hints(s3.list_objects) == (reads, True)
        assert hints(s3.create_multipart_upload, Key="a") == (writes, False)
        s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
        Queue(aws).subscribe(s3, bucket, "s3:ObjectCreated:*")
        assert hints(s3.put_object, Key="a", Body=b"x") == (writes | {"duplicate"}, False)
        assert hints(s3.get_object, Key="a") == (reads | {"partial"}, True)
        assert hints(s3.delete_object, Key="a") == (writes, False)
        assert hints(s3.delete_objects, Delete={"Objects": [{"Key": "a", "VersionId": "null"}]}) == (
            writes | {"partial"},
            True,
        )


@pytest.mark.parametrize(
    "rule",
    [
        "s3:HeadObject partial",
        "s3:GetObject stale",
        "s3:GetObject error=RequestTimeout",
        "s3:PutObject error=SlowDown-200",
    ],
)
def test_a_fault_that_s3_cannot_show_is_rejected(aws, rule):
    with pytest.raises(OperatorError, match="no matching operation"), aws.fault(rule):
        pass
