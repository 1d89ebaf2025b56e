"""The resources of release 0.6 stay in their regions, through a rolling upgrade and a restore."""

from contextlib import closing

import botocore.session
import pytest
from botocore.exceptions import ClientError

from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from tests.conformance.backup.commands import SMALL, environment, orrery
from tests.conformance.clusters import ORRERY, OrreryCluster, free_block, port_offsets

SERVICES = "broker,documents,notifications,scheduler"
EAST = "us-east-1"
WEST = "eu-west-1"

pytestmark = pytest.mark.timeout(400)


def connect(env, region, api, url=""):
    session = botocore.session.Session()
    session.set_credentials(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"])
    return session.create_client(api, region, endpoint_url=url or env[f"AWS_ENDPOINT_URL_{api.upper()}"])


def create_table(dynamodb, name):
    dynamodb.create_table(
        TableName=name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )


def create(env, region, name):
    """Creates a table, and a schedule that publishes to a topic with a queue. Their data is the region."""
    sqs, sns, dynamodb, scheduler = (connect(env, region, api) for api in ("sqs", "sns", "dynamodb", "scheduler"))
    sqs.create_queue(QueueName=name)
    topic = sns.create_topic(Name=name)["TopicArn"]
    queue = topic.replace(":sns:", ":sqs:")
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue, Attributes={"RawMessageDelivery": "true"})
    create_table(dynamodb, name)
    dynamodb.put_item(TableName=name, Item={"id": {"S": region}})
    scheduler.create_schedule(
        Name=name,
        ScheduleExpression="at(2100-01-01T00:00:00)",
        FlexibleTimeWindow={"Mode": "OFF"},
        Target={"Arn": topic, "RoleArn": "arn:aws:iam::000000000000:role/scheduler", "Input": region},
    )


def check(folder, region, name, stored_name):
    env = environment(folder)
    sqs, dynamodb, scheduler = (connect(env, region, api) for api in ("sqs", "dynamodb", "scheduler"))
    assert dynamodb.scan(TableName=name)["Items"] == [{"id": {"S": region}}]
    assert f":{region}:" in scheduler.get_schedule(Name=name)["Arn"]
    orrery("scheduler", "run", stored_name, "--data-dir", folder)
    (message,) = sqs.receive_message(QueueUrl=name, WaitTimeSeconds=20)["Messages"]
    assert message["Body"] == region
    sqs.delete_message(QueueUrl=name, ReceiptHandle=message["ReceiptHandle"])


@pytest.mark.rotating
def test_a_backup_with_two_regions_opens_whole(tmp_path, release):
    folder = tmp_path / "cluster"
    restored = tmp_path / "restored"
    with closing(OrreryCluster(folder, services=SERVICES, options=SMALL, orrery=release.orrery)) as cluster:
        env = environment(folder, release.orrery)
        create(env, EAST, "east")
        create(env, WEST, "west")
        cluster.command("backup", str(tmp_path / "repository"))
        cluster.command("down")
        cluster.orrery = ORRERY
        cluster.command("up", "--detach")
        with pytest.raises(ClientError, match=f"exists in {WEST}"):
            connect(env, EAST, "dynamodb").delete_table(TableName="west")
        create(env, WEST, "east")
        cluster.kill_processes(next(iter(cluster.pids())))  # One process runs all nodes.
        cluster.command("up", "--detach")
        check(folder, WEST, "east", f"{WEST}:east")
        check(folder, EAST, "east", "east")
        check(folder, WEST, "west", "west")

    base = free_block(port_offsets(SERVICES))
    orrery("restore", tmp_path / "repository", "--data-dir", restored, "--port-base", base)
    try:
        orrery("up", "--detach", "--data-dir", restored)
        check(restored, EAST, "east", "east")
        check(restored, WEST, "west", "west")
    finally:
        orrery("down", "--data-dir", restored)


def test_a_second_region_gets_a_name_after_the_last_older_member(tmp_path, release):
    with closing(OrreryCluster(tmp_path, services="documents", orrery=release.orrery)) as cluster:
        env = environment(tmp_path, release.orrery)
        nodes = cluster_nodes(ClusterDirectory(str(tmp_path)).require_state())
        first, *others = (node for node in nodes if node.service.name == "documents")

        def upgrade(node):
            cluster.orrery = ORRERY
            cluster.command("stop", node.name)
            cluster.command("start", node.name, "--wait", "60")

        east, west = (connect(env, region, "dynamodb", str(first.endpoints["dynamodb"])) for region in (EAST, WEST))
        upgrade(first)
        create_table(east, "orders")
        with pytest.raises(ClientError, match="have been upgraded"):
            create_table(west, "orders")
        for node in others:
            upgrade(node)
        create_table(west, "orders")
        east.delete_table(TableName="orders")
        assert connect(env, WEST, "dynamodb", str(others[-1].endpoints["dynamodb"])).list_tables()["TableNames"] == [
            "orders"
        ]
