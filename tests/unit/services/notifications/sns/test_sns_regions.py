"""Topics and subscriptions of the same name in two regions."""

import asyncio

import pytest

from cluster.aws.regions import Regions
from tests.unit.services.notifications.sns.harness import Rejected, simulate

WEST_QUEUE = "arn:aws:sqs:eu-west-1:000000000000:jobs"


def test_regions_have_their_own_topics():
    async def test(sns):
        east = await sns.create_topic("news")
        await sns.subscribe_queue(east, "jobs")
        await sns.subscribe(east, "sqs", WEST_QUEUE, RawMessageDelivery="true")
        sns.region = "eu-west-1"
        west = await sns.create_topic("news")
        assert west == east.replace("us-east-1", "eu-west-1")
        subscription = await sns.subscribe(west, "sqs", WEST_QUEUE, RawMessageDelivery="true")
        for action in ("ListTopics", "ListSubscriptions"):
            assert [each.text for each in (await sns.call(action)).iterfind(".//{*}TopicArn")] == [west]
        with pytest.raises(Rejected, match=r"InvalidParameter.*TopicArn.*is in us-east-1"):
            await sns.call("DeleteTopic", TopicArn=east)
        for topic, message, region in (east, "east", "us-east-1"), (west, "west", "eu-west-1"):
            sns.region = region
            await sns.publish(topic, message)
            await sns.drain()
        assert (sns.bodies("jobs"), sns.bodies("eu-west-1:jobs")) == (["east"], ["east", "west"])
        sns.region = "us-east-1"
        await sns.call("DeleteTopic", TopicArn=east)
        sns.region = "eu-west-1"
        await sns.call("GetSubscriptionAttributes", SubscriptionArn=subscription)
        sns.region = "us-east-1"
        with pytest.raises(Rejected, match=r"NotFound.*exists in eu-west-1"):
            await sns.publish(east, "a")

    simulate(test)


def test_a_subscription_of_a_mixed_cluster_keeps_its_queue():
    async def test(sns):
        sns.store.regions = Regions(has_feature=lambda _: asyncio.sleep(0, False))
        topic = await sns.create_topic("news")
        subscription = await sns.subscribe(topic, "sqs", WEST_QUEUE, RawMessageDelivery="true")
        sns.region = "eu-west-1"
        with pytest.raises(Rejected, match="have been upgraded"):
            await sns.create_topic("news")
        sns.store.regions = Regions()
        sns.region = "us-east-1"
        assert await sns.subscribe(topic, "sqs", WEST_QUEUE) == subscription
        await sns.publish(topic, "a")
        await sns.drain()
        assert sns.bodies("jobs") == ["a"]

    simulate(test)


def test_shared_regions_have_one_topic():
    async def test(sns):
        sns.store.regions = Regions(is_shared=True)
        topic = await sns.create_topic("news")
        sns.region = "eu-west-1"
        assert await sns.create_topic("news") == topic
        await sns.publish(topic.replace("us-east-1", "eu-west-1"), "a")

    simulate(test)


def test_regions_have_their_own_platform_applications():
    async def test(sns):
        endpoints = []
        for region in ("us-east-1", "eu-west-1"):
            sns.region = region
            await sns.call("CreatePlatformApplication", {"PlatformCredential": "a"}, Name="shop", Platform="GCM")
            (listed,) = (await sns.call("ListPlatformApplications")).iterfind(".//{*}PlatformApplicationArn")
            assert listed.text == f"arn:aws:sns:{region}:000000000000:app/GCM/shop"
            created = await sns.call("CreatePlatformEndpoint", PlatformApplicationArn=listed.text, Token="t")
            endpoints.append(created.findtext(".//{*}EndpointArn"))
        sns.region = "us-east-1"
        await sns.call("DeletePlatformApplication", PlatformApplicationArn=listed.text.replace(region, "us-east-1"))
        with pytest.raises(Rejected, match="No endpoint found"):
            await sns.call("Publish", TargetArn=endpoints[0], Message="a")
        sns.region = region
        await sns.call("Publish", TargetArn=endpoints[1], Message="a")

    simulate(test)
