"""The gateway's spans, and the `traceparent` header that each attempt sends upstream."""

import random
import re

import pytest

from net.tracing import FinishedSpan, SpanKind, Tracer
from runtime.sim.clocks import SeededRandomness
from services.gateway.proxy.request_spans import RequestSampler
from tests.unit.services.gateway.simulated import SimDeployment, run_scenario

TRACE = "4bf92f3577b34da6a3ce929d0e0e4736"
CALLER = "00f067aa0ba902b7"
SAMPLED = f"00-{TRACE}-{CALLER}-01"
ROUTES = """
[upstreams.app]
addresses = ["a:80", "b:80"]
[[routes]]
path = "/*"
upstream = "app"
"""


def enable_tracing(deployment: SimDeployment, ratio: float = 0.0) -> Tracer:
    assert deployment.proxy is not None
    tracer = Tracer(deployment.proxy.clock, SeededRandomness(random.Random(1)))
    tracer.is_enabled = True
    deployment.proxy.sampler = RequestSampler(tracer, ratio)
    deployment.proxy.starts_traces = ratio > 0
    return tracer


def received(deployment: SimDeployment, names: str = "ab") -> list[str]:
    """Returns the `traceparent` values that the servers have received."""
    heads = b"".join(head for name in names for head in deployment[name].heads).decode()
    return re.findall(r"(?i)\ntraceparent: (\S+)", heads)


def attempts(tracer: Tracer) -> list[FinishedSpan]:
    return [span for span in tracer.finished if span.kind is SpanKind.CLIENT]


@pytest.mark.parametrize(("fault", "error"), [("status", "503"), ("resets", "closed")])
def test_each_attempt_is_the_parent_of_its_upstream_request(fault: str, error: str) -> None:
    async def scenario(deployment: SimDeployment) -> None:
        tracer = enable_tracing(deployment)
        setattr(deployment["a"], fault, 503)
        while not deployment["a"].heads:
            tracer.finished.clear()
            assert (await deployment.request("/private?x=1", headers={"TraceParent": SAMPLED})).status == 200
        first, second, server = tracer.finished
        assert (server.name, server.parent_id, server.error) == ("GET /*", CALLER, "")
        assert (first.parent_id, first.error, first.attributes["server.address"]) == (server.span_id, error, "a:80")
        assert (second.parent_id, second.error) == (server.span_id, "")
        assert second.attributes["orrery.gateway.attempt"] == 2
        assert received(deployment, "a") == [f"00-{TRACE}-{first.span_id}-01"]
        assert received(deployment, "b")[-1] == f"00-{TRACE}-{second.span_id}-01"
        assert "private" not in repr(tracer.finished)

    run_scenario(ROUTES, "ab", scenario)


def test_a_hedged_request_has_an_attempt_per_copy() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        for _ in range(100):
            await deployment.request()
        tracer = enable_tracing(deployment)
        deployment["a"].delay_s = 30
        while not received(deployment, "a"):
            tracer.finished.clear()
            await deployment.request(headers={"traceparent": SAMPLED})
        loser, winner = attempts(tracer)
        assert (loser.error, winner.error, winner.attributes["http.response.status_code"]) == ("cancelled", "", 200)
        assert received(deployment, "a") == [f"00-{TRACE}-{loser.span_id}-01"]
        assert received(deployment, "b")[-1] == f"00-{TRACE}-{winner.span_id}-01"

    run_scenario(ROUTES + "hedge_share = 0.05\n", "ab", scenario)


def test_unsampled_requests_and_exports_pass_unchanged() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        tracer = enable_tracing(deployment, ratio=1.0)
        unsampled = f"00-{TRACE}-{CALLER}-00"
        await deployment.request(headers={"traceparent": unsampled})
        await deployment.request("/v1/traces", "POST", b"{}", {"traceparent": SAMPLED})
        assert not tracer.finished
        assert sorted(received(deployment)) == [unsampled, SAMPLED]

    run_scenario(ROUTES, "ab", scenario)


def test_a_signed_traceparent_is_not_rewritten() -> None:
    async def scenario(deployment: SimDeployment) -> None:
        tracer = enable_tracing(deployment)
        authorization = "AWS4-HMAC-SHA256 Credential=x, SignedHeaders=host;traceparent, Signature=0"
        await deployment.request(headers={"traceparent": SAMPLED, "authorization": authorization})
        assert (len(tracer.finished), received(deployment)) == (2, [SAMPLED])

    run_scenario(ROUTES, "ab", scenario)


@pytest.mark.parametrize("headers", [{}, {"traceparent": "malformed"}])
def test_the_ratio_starts_new_traces(headers: dict[str, str]) -> None:
    async def scenario(deployment: SimDeployment) -> None:
        tracer = enable_tracing(deployment, ratio=0.25)
        for _ in range(40):
            await deployment.request(headers=headers)
        roots = [span for span in tracer.finished if not span.parent_id]
        assert 9 <= len({span.trace_id for span in roots}) == len(roots) <= 11
        expected = {f"00-{span.trace_id}-{span.span_id}-01" for span in attempts(tracer)}
        assert set(received(deployment)) - {"malformed"} == expected

    run_scenario(ROUTES, "ab", scenario)
