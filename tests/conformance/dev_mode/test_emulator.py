"""The behavior that test suites expect of an emulator."""

import json
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.conformance.clusters import wait_for
from tests.conformance.dev_mode.cluster import ROLE, AwsCluster, error_code, send, session_key

OLD_SIGNATURE = "AWS4-HMAC-SHA256 Credential=x/20200101/local/s3/aws4_request, SignedHeaders=host, Signature=0"


@pytest.fixture(scope="module")
def bucket(dev: AwsCluster) -> str:
    dev.client("s3").create_bucket(Bucket="files")
    dev.client("s3").put_object(Bucket="files", Key="a", Body=b"text")
    return f"{dev.url('s3')}/files"


@pytest.mark.parametrize("key", [("test", "test"), ("orrery", "wrong"), ("ASIAX", "y", "not a token")])
def test_any_credentials_act_as_root(dev: AwsCluster, bucket: str, key: tuple[str, ...]) -> None:
    assert dev.client("s3", key).get_object_acl(Bucket="files", Key="a")["Owner"]["ID"] == "root"
    dev.client("sqs", key).list_queues()
    dev.client("dynamodb", key).list_tables()
    assert dev.client("sts", key).get_caller_identity()["Arn"] == "arn:aws:iam::000000000000:root"


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_every_signature_form_is_accepted_until_it_expires(dev: AwsCluster, bucket: str, version: str) -> None:
    s3 = dev.client("s3", signature_version=version)
    target = {"Bucket": "files", "Key": "a"}
    assert s3.get_object(**target)["Body"].read() == b"text"
    assert send(s3.generate_presigned_url("get_object", target)).text == "text"

    def post(expires_s: int) -> int:
        form = s3.generate_presigned_post("files", "posted", ExpiresIn=expires_s)
        parts = [*form["fields"].items(), ("file", "content")]
        body = "".join(f'--b\r\nContent-Disposition: form-data; name="{k}"\r\n\r\n{v}\r\n' for k, v in parts)
        return send(
            form["url"], "POST", f"{body}--b--\r\n".encode(), content_type="multipart/form-data; boundary=b"
        ).status

    assert (post(60), post(-60)) == (204, 403)


def test_presigned_urls_expire(dev: AwsCluster, bucket: str) -> None:
    def query(hours: int) -> str:
        time = f"{datetime.now(UTC) + timedelta(hours=hours):%Y%m%dT%H%M%SZ}"
        return (
            f"X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=x/{time[:8]}/local/s3/aws4_request&X-Amz-Date={time}"
            "&X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=0"
        )

    assert send(f"{bucket}/a?{query(5)}").status == 200
    assert "has expired" in send(f"{bucket}/a?{query(-1)}").text
    assert "has expired" in send(f"{bucket}/a?AWSAccessKeyId=x&Signature=y&Expires=1").text
    assert "has expired" in send(f"{dev.url('sqs')}/?Action=ListQueues&{query(-1).replace('/s3/', '/sqs/')}").text


def test_signed_chunks_from_a_skewed_clock_are_decoded(bucket: str) -> None:
    body = b"5;chunk-signature=%b\r\nhello\r\n0;chunk-signature=%b\r\n\r\n" % (b"1" * 64, b"2" * 64)
    signed = {"authorization": OLD_SIGNATURE, "x_amz_date": "20200101T000000Z"}
    chunked = {"x_amz_content_sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "x_amz_decoded_content_length": "5"}
    assert send(f"{bucket}/chunks", "PUT", body, **signed, **chunked).status == 200
    assert send(f"{bucket}/chunks", **signed).text == "hello"
    assert send(f"{bucket}/chunks", "PUT", b"damaged", **signed, x_amz_content_sha256="0" * 64).status == 400


def test_only_s3_treats_unsigned_requests_as_anonymous(dev: AwsCluster, bucket: str) -> None:
    assert send(f"{bucket}/a").status == 403
    assert send(f"{dev.url('sqs')}/?Action=CreateQueue&QueueName=unsigned").status == 200
    assert send(dev.url("dynamodb"), "POST", b"{}", x_amz_target="DynamoDB_20120810.ListTables").status == 200


@pytest.mark.parametrize("api", ["s3", "sqs"])
def test_a_session_keeps_its_role(dev: AwsCluster, api: str) -> None:
    key = session_key(dev.client("sts").assume_role(RoleArn=ROLE, RoleSessionName="ci", Policy="{}"))
    identity = dev.client("sts", key, dev.url(api)).get_caller_identity()
    assert identity["Arn"] == "arn:aws:sts::000000000000:assumed-role/application/ci"


def test_a_queue_can_be_purged_and_created_again_at_once(dev: AwsCluster) -> None:
    sqs = dev.client("sqs")
    for _ in range(2):
        url = sqs.create_queue(QueueName="jobs.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]
        for _ in range(2):
            sqs.send_message(QueueUrl=url, MessageBody="a", MessageGroupId="g", MessageDeduplicationId="same")
            assert len(sqs.receive_message(QueueUrl=url, VisibilityTimeout=0)["Messages"]) == 1
            sqs.purge_queue(QueueUrl=url)
            assert "Messages" not in sqs.receive_message(QueueUrl=url)
        sqs.delete_queue(QueueUrl=url)


@pytest.mark.parametrize("api", ["s3", "sqs", "dynamodb"])
def test_health_checks_list_the_services_of_the_cluster(dev: AwsCluster, api: str) -> None:
    url = f"{dev.url(api)}/_localstack/health"
    apis = {"s3", "iam", "sts", "sqs", "sns", "ses", "dynamodb", "dynamodbstreams"}
    wait_for("the node to know all members", lambda: len(json.loads(send(url).text)["services"]) == len(apis), 30)
    health = send(url)
    assert '"s3": "running"' in health.text
    assert '"s3": "available"' in health.text
    assert json.loads(health.text)["services"].keys() == apis
    assert json.loads(send(f"{dev.url(api)}/_localstack/init").text)["completed"]["READY"] is True
    assert json.loads(send(f"{dev.url(api)}/_localstack/init/ready").text)["completed"] is True
    assert [send(f"{dev.url(api)}/minio/health/{name}", "HEAD").status for name in ("live", "ready")] == [200, 200]


@pytest.mark.parametrize("source", ["publish", "publish_batch", "bucket", "bucket_and_topic"])
def test_a_message_is_in_the_queue_when_the_write_returns(dev: AwsCluster, source: str) -> None:
    s3, sns, sqs = map(dev.client, ("s3", "sns", "sqs"))
    name = source.replace("_", "-")
    queue = sqs.create_queue(QueueName=name)["QueueUrl"]
    queue_arn = f"arn:aws:sqs:us-east-1:000000000000:{name}"
    topic = sns.create_topic(Name=name)["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue_arn)
    events = {"Events": ["s3:ObjectCreated:*"]}
    configuration = {"QueueConfigurations": [{"QueueArn": queue_arn, **events}]}
    if source == "bucket_and_topic":
        configuration = {"TopicConfigurations": [{"TopicArn": topic, **events}]}
    s3.create_bucket(Bucket=name)
    s3.put_bucket_notification_configuration(Bucket=name, NotificationConfiguration=configuration)
    assert "s3:TestEvent" in sqs.receive_message(QueueUrl=queue)["Messages"][0]["Body"]
    for _ in range(10):
        if source == "publish":
            sns.publish(TopicArn=topic, Message="paid")
        elif source == "publish_batch":
            sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=[{"Id": "1", "Message": "paid"}])
        else:
            s3.put_object(Bucket=name, Key="photo", Body=b"data")
        assert len(sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10).get("Messages", [])) == 1


def test_the_request_log_is_on_and_has_messages(dev: AwsCluster) -> None:
    assert error_code(dev.client("s3").list_objects_v2, Bucket="absent") == "NoSuchBucket"
    assert "does not exist" in dev.command("requests", "--errors", "s3:*:absent")


def test_init_is_complete_when_the_seed_commands_have_run(tmp_path: Path) -> None:
    url = "os.environ['AWS_ENDPOINT_URL'] + '/_localstack/init/ready'"
    (tmp_path / "seed.py").write_text(f"import os, urllib.request; urllib.request.urlretrieve({url}, 'seen')")
    (tmp_path / "orrery.toml").write_text(f"dev = true\n[create]\ncommands = ['{sys.executable} seed.py']\n")
    with closing(AwsCluster(tmp_path / ".orrery", "documents")) as cluster:
        assert json.loads((tmp_path / "seen").read_text())["completed"] is False
        assert json.loads(send(f"{cluster.url('dynamodb')}/_localstack/init/ready").text)["completed"] is True


def test_every_node_reads_acknowledged_writes(tmp_path: Path) -> None:
    with closing(AwsCluster(tmp_path, "documents", "--dev", "--profile", "standard")) as cluster:
        nodes = [cluster.client("dynamodb", url=row["endpoints"]["dynamodb"]) for row in cluster.status()]
        nodes[0].create_table(
            TableName="items",
            BillingMode="PAY_PER_REQUEST",
            AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in ("id", "group")],
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            GlobalSecondaryIndexes=[
                {
                    "IndexName": "groups",
                    "KeySchema": [{"AttributeName": "group", "KeyType": "HASH"}],
                    "Projection": {"ProjectionType": "ALL"},
                }
            ],
        )
        query = {"KeyConditionExpression": "#g = :g", "ExpressionAttributeNames": {"#g": "group"}}
        for number in range(60):
            writer = nodes[number % 3]
            reader = nodes[(number + 1) % 3]
            key = {"id": {"S": "a"}}
            item = {"id": {"S": "a"}, "group": {"S": str(number)}}
            if number % 2:
                writer.put_item(TableName="items", Item=item)
            else:
                other = {"Put": {"TableName": "items", "Item": {"id": {"S": f"other-{number}"}}}}
                writer.transact_write_items(TransactItems=[{"Put": {"TableName": "items", "Item": item}}, other])
            if number % 5 == 4:
                read = reader.get_item(TableName="items", Key=key, ReturnConsumedCapacity="TOTAL")
                assert (read["Item"], read["ConsumedCapacity"]["CapacityUnits"]) == (item, 0.5)
            values = {":g": item["group"]}
            found = reader.query(TableName="items", IndexName="groups", ExpressionAttributeValues=values, **query)
            assert found["Items"] == [item]
