"""The faults of S3 and EventBridge Scheduler across nodes and forwarding, with TLS and users."""

import json
import uuid
from contextlib import closing
from functools import partial

import pytest
from botocore.exceptions import ClientError, ReadTimeoutError, ResponseStreamingError

from tests.conformance.clusters import orrery_nodes, wait_for
from tests.conformance.faults.aws_cluster import CLOSED, WAIT_S, AwsCluster, Queue, failure_of, schedule
from tests.conformance.faults.rules import REVOCATIONS, add_writer, result_after_change


@pytest.fixture(scope="module")
def aws(tmp_path_factory):
    folder = tmp_path_factory.mktemp("aws")
    with closing(AwsCluster(folder, "objects,broker,scheduler", "--secure", "--users")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def nodes(aws):
    """A client for each node of the object store."""
    return [aws.client("s3", f"https://{node.address('client')}") for node in orrery_nodes(aws.port_base, "objects")]


@pytest.fixture
def bucket(aws):
    aws.client("s3", attempts=10).create_bucket(Bucket=(name := uuid.uuid4().hex))
    return name


def test_nth_counts_across_nodes(aws, nodes, bucket):
    with aws.fault("s3:PutObject#3 drop-response") as rule:
        nodes[2].put_object(Bucket=bucket, Key="1")
        nodes[0].put_object(Bucket=bucket, Key="2")
        assert failure_of(nodes[1].put_object, Bucket=bucket, Key="3", Body=b"x") == CLOSED
        nodes[2].put_object(Bucket=bucket, Key="4")
        assert rule.hits == 1
    assert nodes[0].list_objects_v2(Bucket=bucket)["KeyCount"] == 4


def test_a_chunked_upload_is_delayed_and_its_download_is_cut(aws, nodes, bucket):
    body = bytes(range(256)) * 4096
    with aws.fault("s3:PutObject delay=1m"):
        with closing(aws.client("s3", read_timeout=0.5)) as impatient, pytest.raises(ReadTimeoutError):
            impatient.put_object(Bucket=bucket, Key="a", Body=body)
        assert nodes[0].list_objects_v2(Bucket=bucket)["KeyCount"] == 0
    wait_for("the upload is applied", lambda: nodes[0].list_objects_v2(Bucket=bucket)["KeyCount"] == 1, WAIT_S)
    with aws.fault("s3:GetObject#1 partial"):
        with pytest.raises(ResponseStreamingError):
            nodes[0].get_object(Bucket=bucket, Key="a")["Body"].read()
        assert nodes[0].get_object(Bucket=bucket, Key="a")["Body"].read() == body


def test_an_event_is_duplicated_whichever_node_serves_the_write(aws, nodes, bucket):
    queue = Queue(aws)
    queue.subscribe(nodes[0], bucket, "s3:ObjectCreated:*")
    with aws.fault("s3:PutObject duplicate"):
        for number, node in enumerate(nodes):
            node.put_object(Bucket=bucket, Key=str(number))
    keys = [json.loads(body)["Records"][0]["s3"]["object"]["key"] for body in queue.receive(6)]
    assert sorted(keys) == list("001122")


def test_a_forwarded_request_gets_the_same_fault_once(aws):
    name = uuid.uuid4().hex
    patient = aws.client("scheduler", attempts=10)
    patient.list_schedules()
    with aws.fault("scheduler:CreateSchedule drop-response") as rule:
        assert failure_of(aws.client("scheduler").create_schedule, **schedule(name)) == CLOSED
        assert (rule.hits, [entry.node.partition("-")[0] for entry in rule.entries()]) == (1, ["scheduler"])
    assert patient.get_schedule(Name=name)["Name"] == name


def test_a_denied_request_gets_no_fault(aws, bucket):
    user = json.loads(aws.command("users", "add", "bob", "--json"))
    keys = user["access_key_id"], user["secret_access_key"]
    s3 = aws.client("s3", keys=keys)
    scheduler = aws.client("scheduler", keys=keys)

    def knows_user():
        try:
            return bool(s3.list_buckets() and scheduler.list_schedules())
        except ClientError:
            return False

    wait_for("the key is valid", knows_user, WAIT_S)
    target = {"Bucket": bucket, "Key": "a"}
    with aws.fault("*:* error") as rule:
        assert failure_of(s3.put_object, **target) == failure_of(s3.delete_object, **target) == ("AccessDenied", 403)
        assert failure_of(s3.upload_part, **target, UploadId="a", PartNumber=1) == ("AccessDenied", 403)
        assert failure_of(scheduler.delete_schedule, Name="a") == ("AccessDeniedException", 403)
        assert rule.hits == 0


@pytest.mark.parametrize("revocation", REVOCATIONS, ids=["user", "role"])
@pytest.mark.parametrize(
    "target", ["s3:PutObject", pytest.param("scheduler:DeleteSchedule", marks=pytest.mark.rotating)]
)
def test_a_delayed_request_is_authorized_again(aws, bucket, target, revocation):
    name, user = add_writer(aws.command)
    client = aws.client(target.partition(":")[0], keys=(user["access_key_id"], user["secret_access_key"]))
    if target == "s3:PutObject":
        send = partial(failure_of, client.put_object, Bucket=bucket, Key="late", Body=b"a")
    else:
        send = partial(failure_of, client.delete_schedule, Name="late")
    _, status = result_after_change(aws.folder, target, send, lambda: aws.command("users", *revocation, name))
    assert (status, aws.client("s3").list_objects_v2(Bucket=bucket)["KeyCount"]) == (403, 0)
