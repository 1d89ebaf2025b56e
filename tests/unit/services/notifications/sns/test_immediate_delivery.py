"""`dev.immediate_delivery`: Publish waits for the deliveries to queues."""

import asyncio

import pytest

from tests.unit.services.notifications.sns.harness import simulate


async def seconds_to_publish(sns, topic):
    began_s = asyncio.get_running_loop().time()
    await sns.publish(topic, "paid")
    return asyncio.get_running_loop().time() - began_s


def test_publish_waits_for_queues_but_not_for_http_endpoints():
    async def test(sns):
        sns.store.immediate_delivery = True
        topic = await sns.create_topic("orders")
        await sns.subscribe_queue(topic, "jobs")
        await sns.subscribe_queue(topic, "missing")
        await sns.subscribe(topic, "http", "http://shop/hang")
        sns.is_broker_down = True
        asyncio.get_running_loop().call_later(0.5, setattr, sns, "is_broker_down", False)
        assert 0.5 <= await seconds_to_publish(sns, topic) < 4
        assert sns.bodies("jobs") == ["paid"]

    simulate(test)


@pytest.mark.parametrize(("is_enabled", "first_wait_s"), [(True, 5), (False, 0)])
def test_a_full_queue_delays_only_the_first_publications_and_fails_none(is_enabled, first_wait_s):
    async def test(sns):
        sns.store.immediate_delivery = is_enabled
        topic = await sns.create_topic("orders")
        await sns.subscribe_queue(topic, "full")
        assert await seconds_to_publish(sns, topic) == pytest.approx(first_wait_s, abs=0.1)
        await asyncio.sleep(0.1)
        assert await seconds_to_publish(sns, topic) < 0.1
        assert sns.state.pending_deliveries == 2

    simulate(test)
