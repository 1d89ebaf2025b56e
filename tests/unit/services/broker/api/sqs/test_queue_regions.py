"""Queues of the same name in two regions."""

import asyncio
from functools import partial

from tests.unit.services.broker.api.sqs.test_attributes import arn, redrive
from tests.unit.services.broker.api.sqs.test_handler import connected
from tests.unit.services.broker.local_broker import run_simulated

REGIONS = ("us-east-1", "eu-west-1")


def test_regions_have_their_own_queues_and_dead_letters():
    async def use(client, region):
        call = partial(client.call, region=region)
        await call("CreateQueue", QueueName="dead")
        policy = redrive(arn(region, "dead"))
        for _ in range(2):
            _, created = await call("CreateQueue", QueueName="q", Attributes=policy)
            assert created["QueueUrl"].endswith("/000000000000/q")
        await call("SetQueueAttributes", QueueUrl="q", Attributes=policy)
        await call("SendMessage", QueueUrl="q", MessageBody=region)
        await call("ReceiveMessage", QueueUrl="q", VisibilityTimeout=0)
        _, received = await call("ReceiveMessage", QueueUrl="dead", WaitTimeSeconds=5, AttributeNames=["All"])
        (message,) = received["Messages"]
        assert (message["Body"], message["Attributes"]["DeadLetterQueueSourceArn"]) == (region, arn(region, "q"))
        _, found = await call("GetQueueAttributes", QueueUrl="q", AttributeNames=["QueueArn", "RedrivePolicy"])
        assert found["Attributes"]["QueueArn"] == arn(region, "q")
        assert arn(region, "dead") in found["Attributes"]["RedrivePolicy"]
        _, listed = await call("ListQueues")
        assert [url.rpartition("/")[2] for url in listed["QueueUrls"]] == ["dead", "jobs", "q"]

    async def main():
        async with connected() as client:
            client.caller.grants = {(action, name) for action in ("read", "write", "admin") for name in ("q", "dead")}
            client.caller.grants.add(("read", "jobs"))  # The gRPC API has created it, so all regions have it.
            await asyncio.gather(*(use(client, region) for region in REGIONS))
            _, error = await client.call(
                "SetQueueAttributes", QueueUrl="q", Attributes=redrive(arn("eu-west-1", "dead"))
            )
            assert "same region" in error["message"]
            await client.call("DeleteQueue", QueueUrl="q")
            _, error = await client.call("DeleteQueue", QueueUrl="q")
            assert "exists in eu-west-1, not in us-east-1" in error["message"]
            assert (await client.call("GetQueueUrl", "eu-west-1", QueueName="q"))[0] == 200

    run_simulated(main)


def test_dead_letters_do_not_reach_the_queue_of_another_region():
    async def main():
        async with connected() as client:
            client.caller.grants = {(action, name) for action in ("read", "write", "admin") for name in ("q", "dead")}
            await client.call("CreateQueue", QueueName="dead")
            await client.call("CreateQueue", QueueName="q", Attributes=redrive(arn("us-east-1", "dead")))
            await client.call("DeleteQueue", QueueUrl="dead")
            await client.call("CreateQueue", "eu-west-1", QueueName="dead")
            await client.call("SendMessage", QueueUrl="q", MessageBody="east")
            await client.call("ReceiveMessage", QueueUrl="q", VisibilityTimeout=0)
            _, west = await client.call("ReceiveMessage", "eu-west-1", QueueUrl="dead", WaitTimeSeconds=5)
            assert not west.get("Messages")
            _, east = await client.call("ReceiveMessage", QueueUrl="q", WaitTimeSeconds=5)
            assert [message["Body"] for message in east["Messages"]] == ["east"]

    run_simulated(main)


def test_an_unsigned_request_reaches_the_queue_of_its_url():
    paths = {"us-east-1": "/000000000000/q", "eu-west-1": "/queue/eu-west-1/000000000000/q"}

    async def main():
        async with connected() as client:
            for region, path in paths.items():
                call = partial(client.call, region=region)
                url = f"http://sqs{path}"
                for action in ("CreateQueue", "GetQueueUrl"):
                    assert await call(action, QueueName="q") == (200, {"QueueUrl": url})
                assert await call("ListQueues", QueueNamePrefix="q") == (200, {"QueueUrls": [url]})
                await client.query("SendMessage", {"MessageBody": region}, path)
                _, received = await call("ReceiveMessage", QueueUrl=url)
                assert [message["Body"] for message in received["Messages"]] == [region]

    run_simulated(main)
