"""The faults of long polls, in virtual time."""

import asyncio

from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import NewRule, NodeRule
from tests.unit.services.broker.api.sqs.test_handler import connected
from tests.unit.services.broker.local_broker import run_simulated


def add_rule(client, rule):
    injector = FaultInjector(client.pipeline, "node", None, None)
    injector.add("1", NodeRule(NewRule(rule, seed=1), ""))
    return injector


def start_polls(client, count):
    request = {"QueueUrl": "/0/jobs", "WaitTimeSeconds": 20, "VisibilityTimeout": 60}
    return [asyncio.create_task(client.call("ReceiveMessage", **request)) for _ in range(count)]


def test_a_poll_that_precedes_the_rule_gets_the_fault_and_another_poll_gets_the_message():
    async def main():
        async with connected() as client:
            began_s = asyncio.get_running_loop().time()
            polls = start_polls(client, 3)
            await asyncio.sleep(5)
            injector = add_rule(client, "sqs:ReceiveMessage#1 error")
            await client.call("SendMessage", QueueUrl="/0/jobs", MessageBody="a")
            results = sorted((status, "Messages" in body) for status, body in await asyncio.gather(*polls))
            assert results == [(200, False), (200, True), (503, False)]
            assert injector.statuses()[0].matches == 2
            assert 20 <= asyncio.get_running_loop().time() - began_s < 21

    run_simulated(main)


def test_a_delayed_or_cancelled_receive_does_not_block_the_queue():
    async def main():
        async with connected() as client:
            add_rule(client, "sqs:ReceiveMessage#1 delay-response=1h")
            await client.call("SendMessage", QueueUrl="/0/jobs", MessageBody="a")
            (delayed,) = start_polls(client, 1)
            await asyncio.sleep(1)
            await client.call("SendMessage", QueueUrl="/0/jobs", MessageBody="b")
            assert (await start_polls(client, 1)[0])[1]["Messages"][0]["Body"] == "b"
            delayed.cancel()
            await client.call("SendMessage", QueueUrl="/0/jobs", MessageBody="c")
            assert (await start_polls(client, 1)[0])[1]["Messages"][0]["Body"] == "c"

    run_simulated(main)


def test_receives_from_a_backlog_share_a_commit_while_rules_exist():
    async def main():
        async with connected() as client:
            injector = add_rule(client, "sqs:ReceiveMessage#100 error")
            for _ in range(20):
                await client.call("SendMessage", QueueUrl="/0/jobs", MessageBody="a")
            commands = []
            propose = client.queues.propose

            async def propose_slowly(command):
                commands.append(command)
                await asyncio.sleep(0.01)
                return await propose(command)

            client.queues.propose = propose_slowly
            results = await asyncio.gather(*start_polls(client, 25))
            assert sum("Messages" in body for _, body in results) == injector.statuses()[0].matches == 20
            assert len(commands) == 1

    run_simulated(main)
