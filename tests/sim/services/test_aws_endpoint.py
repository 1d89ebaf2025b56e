"""An AWS port forwards SQS requests while brokers fail, and never repeats one. The scheduler's port is the endpoint."""

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing
from typing import Any

import pytest

from cluster.aws.forwarder import SILENT_S_MAX
from lab.sim.cluster import SimCluster
from net.http import HttpClient, parse_url
from net.http.fetch import FetchLimits, fetch, prepare_request
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run

ENDPOINT = "scheduler-1"
BROKERS = ("broker-1", "broker-2", "broker-3")


class Scenario:
    """A cluster with gossip, and a client that opens a connection for each request and never retries."""

    def __init__(self, world: World) -> None:
        self.world = world
        settings = {
            node: {
                "membership.listen": "0.0.0.0:7946",
                "membership.advertise": f"{world.host(node).address}:7946",
                "membership.seeds": (f"{ENDPOINT}:7946",),
                "requests.record": True,
            }
            for node in (ENDPOINT, *BROKERS)
        }
        self.cluster = SimCluster(world, {"scheduler": 1, "broker": 3}, ["client"], settings)
        self.url = parse_url(f"http://{self.cluster.address(ENDPOINT, 'eventbridge')}/")
        self.runtime: Runtime

    def start(self, *nodes: str) -> None:
        for node in nodes:
            self.on_supervisor(lambda node=node: self.cluster.boot(self.world.host(node)))

    def on_supervisor(self, action: Callable[[], object]) -> None:
        self.actions.put_nowait(action)

    async def run(self, steps: "Callable[[Scenario], Awaitable[None]]") -> None:
        self.actions: asyncio.Queue[Callable[[], object]] = asyncio.Queue()

        async def client(runtime: Runtime) -> None:
            self.runtime = runtime
            await steps(self)

        ended = self.world.host("client").boot(client)
        while not ended.done():
            while not self.actions.empty():
                self.actions.get_nowait()()
            await asyncio.sleep(0.01)
        await ended

    async def sqs(self, operation: str, *headers: tuple[str, str], **fields: Any) -> tuple[int, dict[str, Any]]:
        lines = [("x-amz-target", f"AmazonSQS.{operation}"), *headers]
        request = prepare_request(self.url, "POST", lines, json.dumps(fields).encode())
        reply = await fetch(self.runtime.net, request, within_s=60, limits=FetchLimits())
        return reply.status, json.loads(reply.body)

    async def create_queue(self) -> None:
        await asyncio.sleep(5)
        status, output = await self.sqs("CreateQueue", QueueName="jobs")
        assert status == 200, output

    def logged(self, operation: str) -> list[dict[str, Any]]:
        pages = (service.process.request_log.read(0) for service in self.cluster.services.values())
        entries = (json.loads(bytes(entry)) for page in pages for entry in page.entries)
        return [entry for entry in entries if entry["operation"] == operation]


def simulate(steps: Callable[[Scenario], Awaitable[None]]) -> None:
    run(1, lambda world: Scenario(world).run(steps), options=SwarmOptions())


@pytest.mark.parametrize("fault", ["kill", "pause", "isolate", "cut"])
def test_requests_avoid_a_failed_node_and_are_executed_at_most_once(fault):
    async def steps(scenario: Scenario) -> None:
        world = scenario.world
        loop = asyncio.get_running_loop()
        scenario.start(ENDPOINT, *BROKERS)
        await scenario.create_queue()
        victim = world.host("broker-2")
        results: dict[str, int] = {}
        failed_at_s = [0.0]

        async def send(body: str) -> None:
            began_s = loop.time()
            results[body], output = await scenario.sqs("SendMessage", QueueUrl="jobs", MessageBody=body)
            assert loop.time() - began_s < 15
            if results[body] != 200:
                assert results[body] == 503, output
                failed_at_s.append(began_s)

        async with asyncio.TaskGroup() as group:
            for number in range(150):
                if number == 20:
                    fault_s = loop.time()
                    scenario.on_supervisor(
                        {
                            "kill": victim.kill,
                            "pause": victim.pause,
                            "isolate": lambda: world.net.isolate(victim.name),
                            "cut": lambda: world.net.cut(ENDPOINT, victim.name),
                        }[fault]
                    )
                group.create_task(send(str(number)))
                await asyncio.sleep(0.1)
        assert max(failed_at_s) < fault_s + SILENT_S_MAX
        scenario.on_supervisor(scenario.cluster.heal)
        await asyncio.sleep(10)
        received = Counter[str]()
        poll = {"QueueUrl": "jobs", "MaxNumberOfMessages": 10, "WaitTimeSeconds": 1, "VisibilityTimeout": 600}
        while messages := (await scenario.sqs("ReceiveMessage", **poll))[1].get("Messages"):
            received.update(message["Body"] for message in messages)
        assert set(received.values()) == {1}
        assert received.keys() >= {body for body, status in results.items() if status == 200}

    simulate(steps)


def test_a_service_is_not_enabled_then_added_then_down():
    async def steps(scenario: Scenario) -> None:
        scenario.start(ENDPOINT)
        await asyncio.sleep(5)
        status, error = await scenario.sqs("ListQueues")
        assert (status, error["__type"]) == (400, "ServiceNotEnabled")
        assert "orrery up --services broker" in error["message"]
        scenario.start(*BROKERS)
        await scenario.create_queue()
        for node in BROKERS:
            scenario.on_supervisor(scenario.world.host(node).kill)
        for wait_s in (0.1, 120):  # Before and after gossip has declared the nodes failed.
            await asyncio.sleep(wait_s)
            status, error = await scenario.sqs("ListQueues")
            assert (status, error["__type"]) == (503, "ServiceUnavailable")
        codes = [entry["code"] for entry in scenario.logged("unknown")]
        assert (codes[0], codes[-1]) == ("ServiceNotEnabled", "ServiceUnavailable")

    simulate(steps)


def test_the_owner_logs_the_request_once_with_the_address_of_the_client():
    async def steps(scenario: Scenario) -> None:
        scenario.start(ENDPOINT, *BROKERS)
        await scenario.create_queue()
        client = scenario.world.host("client").address
        body = "x" * 500_000
        assert (await scenario.sqs("SendMessage", ("x-forwarded-for", "10.9.9.9"), QueueUrl="jobs", MessageBody=body))[
            0
        ] == 200
        [entry] = scenario.logged("SendMessage")
        assert (entry["node"] in BROKERS, entry["connection"].rpartition(":")[0]) == (True, client)
        assert (await scenario.sqs("ReceiveMessage", QueueUrl="jobs"))[1]["Messages"][0]["Body"] == body

        async def chunks():
            yield b"Action=GetQueueUrl&"
            yield b"QueueName=jobs"

        with closing(HttpClient(scenario.runtime.net)) as http:
            form = [("content-type", "application/x-www-form-urlencoded")]
            reply = await http.request("POST", scenario.url, form, chunks())
            assert f"http://{scenario.url.authority}/000000000000/jobs".encode() in await reply.stream.read(9999)

        # A request that claims to be forwarded is not forwarded again, and its address is not believed.
        assert (await scenario.sqs("ListQueues", ("x-orrery-forwarded", "any 10.9.9.9:1 0")))[0] == 404
        assert scenario.logged("unknown")[-1]["connection"].rpartition(":")[0] == client

    simulate(steps)
