"""An injected fault at the owner of an AWS API reaches the client of another service's port unchanged."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace

from cluster.aws.forwarded_header import DROPPED, FAULT_HEADER, FORWARDED_HEADER, INJECTED, ForwardedHeader, Hop
from cluster.aws.forwarder import RESPONSE_S_MAX
from cluster.membership.config import membership_keys
from cluster.pipeline.faults.messages import NewRule, NodeRule
from net.http import HttpClient, parse_url
from net.http.body import ConnectionDropped, IncompleteBody
from net.http.client_connection import NoResponse
from net.http.fetch import FetchFailed
from services.scheduler.api.faults import SchedulerFaultSupport
from tests.sim.services.test_aws_endpoint import BROKERS, ENDPOINT, Scenario, simulate

WHOLE = b'{"Schedules":[]}'


async def start(scenario: Scenario, fault: str) -> None:
    scenario.start(ENDPOINT, *BROKERS)
    await asyncio.sleep(10)
    add_rule(scenario, f"scheduler:ListSchedules {fault}")


def add_rule(scenario: Scenario, rule: str) -> None:
    for service in scenario.cluster.services.values():
        service.process.faults.injector.add("id", NodeRule(NewRule(rule), ""))


async def list_schedules(scenario: Scenario, *headers: tuple[str, str]) -> tuple[int, str | None, bytes]:
    """Calls a broker's port. Returns the status, FAULT_HEADER and the part of the body that arrives."""
    url = parse_url(f"http://{scenario.cluster.address(BROKERS[0], 'sqs')}/schedules")
    signature = (
        "AWS4-HMAC-SHA256 Credential=a/20260101/us-east-1/scheduler/aws4_request, SignedHeaders=host, Signature=0"
    )
    fields = [("host", url.authority), ("authorization", signature), *headers]
    head = "GET /schedules HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in fields) + "\r\n"
    with closing(HttpClient(scenario.runtime.net)) as http:
        connection = await http.acquire_connection(url)
        reply = await connection.send_request("GET", head.encode())
        body = b""
        with suppress(IncompleteBody):
            while chunk := await reply.stream.read(1000):
                body += chunk
        return reply.status, reply.headers.get(FAULT_HEADER), body


@pytest.mark.parametrize("fault", ["drop-request", "drop-response"])
def test_a_dropped_connection_stays_dropped(fault):
    async def steps(scenario: Scenario) -> None:
        await start(scenario, fault)
        with pytest.raises(NoResponse):
            await list_schedules(scenario)
        assert [entry["fault"] for entry in scenario.logged("ListSchedules")] == [fault]
        assert not scenario.logged("unknown")

    simulate(steps)


def test_a_long_poll_that_is_older_than_the_rule_is_dropped():
    async def steps(scenario: Scenario) -> None:
        scenario.start(ENDPOINT, *BROKERS)
        await scenario.create_queue()
        poll = asyncio.create_task(scenario.sqs("ReceiveMessage", QueueUrl="jobs", WaitTimeSeconds=20))
        await asyncio.sleep(3)
        add_rule(scenario, "sqs:ReceiveMessage#1 drop-response")
        await scenario.sqs("SendMessage", QueueUrl="jobs", MessageBody="a")
        with pytest.raises(FetchFailed):
            await poll

    simulate(steps)


@pytest.mark.parametrize("fault", ["delay", "delay-response"])
def test_a_delay_may_exceed_the_timeout_of_forwarding(fault):
    async def steps(scenario: Scenario) -> None:
        await start(scenario, f"{fault}={RESPONSE_S_MAX + 5:g}s")
        began_s = asyncio.get_running_loop().time()
        assert await list_schedules(scenario) == (200, None, WHOLE)
        assert asyncio.get_running_loop().time() - began_s >= RESPONSE_S_MAX + 5

    simulate(steps)


def test_a_cut_body_stays_cut(monkeypatch):
    """No forwarded API cuts its bodies, so the scheduler's `partial` is replaced."""

    async def cut(body: bytes) -> AsyncIterator[bytes]:
        yield body[:5]
        raise ConnectionDropped

    async def execute_and_cut(self, request, fault, execute):
        response = await execute()
        return replace(response, body=cut(response.body), length=len(response.body))

    async def steps(scenario: Scenario) -> None:
        await start(scenario, "partial")
        assert await list_schedules(scenario) == (200, None, WHOLE[:5])

    monkeypatch.setattr(SchedulerFaultSupport, "execute", execute_and_cut)
    monkeypatch.setattr("services.scheduler.api.eventbridge.shortened_page_length", lambda *_, **__: None)
    simulate(steps)


@pytest.mark.parametrize(
    ("fault", "expected"), [("drop-response", (502, DROPPED)), ("error=InternalServerException", (500, INJECTED))]
)
def test_the_report_passes_a_second_hop(fault, expected):
    async def steps(scenario: Scenario) -> None:
        await start(scenario, fault)
        keys = membership_keys(scenario.cluster.services[ENDPOINT].config.membership)
        forwarded = ForwardedHeader(keys).encode(Hop.ANY_API, "10.9.9.9:1", "/schedules")
        assert (await list_schedules(scenario, (FORWARDED_HEADER, forwarded)))[:2] == expected

    simulate(steps)


def test_an_injected_error_does_not_mark_the_owner_unready():
    async def steps(scenario: Scenario) -> None:
        await start(scenario, "error=InternalServerException")
        ports = scenario.cluster.services[BROKERS[0]].process.ports
        [forwarder] = (port._forwarder for port in ports if hasattr(port, "_forwarder"))
        # The owner then closes the connection, as one does that has lost its quorum.
        assert (await list_schedules(scenario, ("connection", "close")))[:2] == (500, None)
        assert [node.is_ready for _, nodes in forwarder._nodes.values() for node in nodes] == [True]

    simulate(steps)
