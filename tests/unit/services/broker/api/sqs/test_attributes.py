"""The regions, defaults and message counts that SQS reports."""

import asyncio
import json

from msgspec.structs import replace

from cluster.aws.regions import Regions
from tests.unit.services.broker.api.sqs.test_handler import connected
from tests.unit.services.broker.local_broker import run_simulated


def arn(region, name):
    return f"arn:aws:sqs:{region}:000000000000:{name}"


def redrive(target, count=1):
    return {"RedrivePolicy": json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": count})}


async def attributes(client, name):
    return (await client.call("GetQueueAttributes", QueueUrl=name, AttributeNames=["All"]))[1]["Attributes"]


def test_with_shared_regions_a_queue_has_the_region_of_its_creation_wherever_it_is_named():
    async def main():
        async with connected() as client:
            client.queues.regions = Regions(is_shared=True)
            source = arn("eu-west-1", "source")
            dead = arn("eu-west-2", "dead")
            await client.call("CreateQueue", "eu-west-2", QueueName="dead")
            await client.call("CreateQueue", "eu-west-1", QueueName="source", Attributes=redrive(dead))
            assert (await client.call("CreateQueue", "us-west-2", QueueName="source"))[0] == 200
            await client.call("AddPermission", QueueUrl="source", Label="a", AWSAccountIds=["1"], Actions=["*"])
            found = await attributes(client, "source")
            assert (found["QueueArn"], json.loads(found["Policy"])["Statement"][0]["Resource"]) == (source, source)

            await client.call("SendMessage", QueueUrl="source", MessageBody="a")
            await client.call("ReceiveMessage", QueueUrl="source", VisibilityTimeout=0)
            _, received = await client.call(
                "ReceiveMessage", QueueUrl="dead", WaitTimeSeconds=5, AttributeNames=["All"]
            )
            assert received["Messages"][0]["Attributes"]["DeadLetterQueueSourceArn"] == source

            elsewhere = {"SourceArn": arn("ap-south-1", "dead")}
            await client.call("StartMessageMoveTask", **elsewhere, DestinationArn=arn("ap-south-1", "source"))
            (task,) = (await client.call("ListMessageMoveTasks", **elsewhere))[1]["Results"]
            assert (task["SourceArn"], task["DestinationArn"]) == (dead, source)
            await client.call("DeleteQueue", QueueUrl="source")
            (task,) = (await client.call("ListMessageMoveTasks", **elsewhere))[1]["Results"]
            assert task["DestinationArn"] == arn("eu-west-2", "source")

    run_simulated(main)


def test_an_application_declares_its_queues_of_release_0_4_again():
    async def main():
        async with connected() as client:
            client.queues.regions = Regions(is_shared=True)
            old = arn("us-east-1", "jobs")
            new = arn("eu-west-1", "jobs")
            await client.call("CreateQueue", QueueName="q", Attributes=redrive(old))
            assert (await client.queues.get_queue("q")).record.attributes == {}  # The form that release 0.4 stores.
            for count, status in (1, 200), (2, 400):
                declared = await client.call("CreateQueue", "eu-west-1", QueueName="q", Attributes=redrive(new, count))
                assert declared[0] == status
            assert (await attributes(client, "q"))["QueueArn"] == arn("us-east-1", "q")

    run_simulated(main)


def test_a_redrive_policy_keeps_its_arn_until_the_target_changes():
    async def main():
        async with connected() as client:
            target = "arn:aws:sqs:eu-west-1:123456789012:jobs"
            await client.call("CreateQueue", QueueName="q", Attributes=redrive(target, "3"))
            found = await attributes(client, "q")
            assert json.loads(found["RedrivePolicy"]) == {"deadLetterTargetArn": target, "maxReceiveCount": 3}
            assert "DeadLetterTargetArn" not in found
            await client.queues.redefine(
                "q", lambda old: replace(old, policy=replace(old.policy, dead_letter_queue="b"))
            )
            assert arn("us-east-1", "b") in (await attributes(client, "q"))["RedrivePolicy"]
            await client.call("SetQueueAttributes", QueueUrl="q", Attributes={"RedrivePolicy": ""})
            assert (await client.queues.get_queue("q")).record.attributes == {}

    run_simulated(main)


def test_a_kms_key_replaces_the_default_encryption():
    async def main():
        async with connected() as client:
            for key, expected in ("alias/aws/sqs", ("false", "300")), ("", ("true", None)):
                await client.call("SetQueueAttributes", QueueUrl="jobs", Attributes={"KmsMasterKeyId": key})
                found = await attributes(client, "jobs")
                assert (found["SqsManagedSseEnabled"], found.get("KmsDataKeyReusePeriodSeconds")) == expected

    run_simulated(main)


def test_delayed_messages_of_a_group_count_as_delayed():
    async def counts(client):
        found = await attributes(client, "q.fifo")
        return found["ApproximateNumberOfMessages"], found["ApproximateNumberOfMessagesDelayed"]

    async def main():
        async with connected() as client:
            settings = {"FifoQueue": "true", "ContentBasedDeduplication": "true", "DelaySeconds": "10"}
            await client.call("CreateQueue", QueueName="q.fifo", Attributes=settings)
            for body in "abc":
                await client.call("SendMessage", QueueUrl="q.fifo", MessageBody=body, MessageGroupId="g")
                await asyncio.sleep(3)
            assert await counts(client) == ("0", "3")
            await asyncio.sleep(5)
            assert await counts(client) == ("2", "1")
            await asyncio.sleep(3)
            assert await counts(client) == ("3", "0")

    run_simulated(main)


def test_a_deeply_nested_policy_is_rejected():
    async def main():
        async with connected() as client:
            for depth, status in ((400, 400), (399, 200)):
                policy = f'{{"Id": {"[" * depth}{"]" * depth}}}'
                assert (await client.call("CreateQueue", QueueName="q", Attributes={"Policy": policy}))[0] == status

    run_simulated(main)
