"""Plots the gateway's behavior over time while upstream servers fail.

    python -m bench.gateway_faults [--rate 100]

The real proxy runs in front of three servers on the simulated network. Open-loop clients send at a constant rate while
the servers fail in different ways, first one at a time and then together. Writes the chart to build/gateway_faults.svg
and the results to build/gateway_faults.json. `tests/sim/services/gateway/test_faults.py` asserts on the results.
"""

import argparse
import asyncio
import contextlib
import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from xml.sax.saxutils import escape

from net.resilience import BreakerState
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from tests.unit.services.gateway.simulated import SimDeployment

ROUTES = """
[upstreams.shop]
addresses = ["a:80", "b:80", "c:80"]
breaker = {failure_share = 0.5, calls_min = 20, window_s = 2, open_s = 2, probes = 3}
outliers = {base_ejection_s = 3}
[upstreams.unguarded]
addresses = ["a:80", "b:80", "c:80"]
[[routes]]
path = "/*"
upstream = "shop"
timeout_ms = 1000
retries = {attempt_ms = 250}
[[routes]]
path = "/unguarded"
upstream = "unguarded"
"""
STEP_S = 0.5
FAULT_S = 8.0
RECOVERY_S = 6.0
SERVICE_S = 0.005
"""A server's normal response time."""
UNGUARDED = "all, no breaker"
FAULTS = ("a replies 503", "b takes 2 s", "c resets", "a is gone", "all reply 503", UNGUARDED)


def set_fault(simulation: SimDeployment, fault: str, *, on: bool) -> None:
    """Injects or clears a fault."""
    if fault == "b takes 2 s":
        simulation["b"].delay_s = 2.0 if on else SERVICE_S
    elif fault == "c resets":
        simulation["c"].resets = on
    elif fault == "a is gone" and on:
        # Leave the gateway's connections half-open.
        simulation.world.net.cut("gateway", "a")
        simulation.world.net.make_half_open("gateway", "a")
    elif fault == "a is gone":
        simulation.world.net.heal()
    else:
        affected = ["a"] if fault.startswith("a ") else ["a", "b", "c"]
        for name in affected:
            simulation[name].status = 503 if on else 200


@dataclass
class Sample:
    """Statistics for one half-second interval."""

    at_s: float
    sent: int = 0
    """Requests sent by clients."""
    succeeded: int = 0
    failed: int = 0
    """Requests that got a 5xx response or no response."""
    slowest_s: float = 0.0
    upstream_requests: dict[str, int] = field(default_factory=dict)
    """Requests received by each server."""
    usable: int = 0
    """The number of servers that are eligible for requests."""
    is_open: bool = False
    """Whether the circuit breaker is open or half-open."""


@dataclass
class Phase:
    """The results of one fault and the recovery period after it."""

    fault: str
    sent: int
    failed: int
    load: float
    """Upstream requests per client request."""
    failed_late: int
    """Failures in the second half of the fault, when it should have been mitigated."""
    failed_after: int
    """Failures more than two seconds after the fault ended."""
    usable_min: int
    usable_after: int
    breaker_opened: bool
    breaker_closed: bool
    """Whether the breaker is closed at the end of the recovery period."""


class Clients:
    """Clients that send requests at a constant rate over keep-alive connections."""

    def __init__(self, rate: float) -> None:
        self._rate = rate
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self.path = "/"
        self.sample = Sample(0.0)

    async def run(self, runtime: Runtime) -> None:
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(self._send_request(runtime))
                await asyncio.sleep(1 / self._rate)

    async def _send_request(self, runtime: Runtime) -> None:
        self.sample.sent += 1
        start_s = runtime.clock.monotonic_s()
        status = 0
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            reader, writer = self._idle.pop() if self._idle else await asyncio.open_connection("gateway", 80)
            writer.write(f"GET {self.path} HTTP/1.1\r\nHost: gateway\r\n\r\n".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            await reader.readexactly(int(head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0]))
            self._idle.append((reader, writer))
            status = int(head.split()[1])
        sample = self.sample
        if status == 200:
            sample.succeeded += 1
        else:
            sample.failed += 1
        sample.slowest_s = max(sample.slowest_s, runtime.clock.monotonic_s() - start_s)


def measure(rate: float, seed: int = 1) -> list[Sample]:
    """Injects each fault in sequence, with a fault-free period before each and after the last."""
    samples: list[Sample] = []

    async def scenario(world: World) -> None:
        simulation = SimDeployment(world, ROUTES, "abc")
        for server in simulation.servers.values():
            server.delay_s = SERVICE_S
        await simulation.start()
        clients = Clients(rate)
        world.host("clients").boot(clients.run)

        async def collect_samples(for_s: float) -> None:
            for _ in range(round(for_s / STEP_S)):
                before = Counter({name: len(server.heads) for name, server in simulation.servers.items()})
                clients.sample = sample = Sample(len(samples) * STEP_S)
                samples.append(sample)
                await asyncio.sleep(STEP_S)
                sample.upstream_requests = {
                    name: len(server.heads) - before[name] for name, server in simulation.servers.items()
                }
                upstream = simulation.upstreams["shop" if clients.path == "/" else "unguarded"]
                sample.usable = sum(server.is_usable for server in upstream.servers)
                sample.is_open = upstream.breaker is not None and upstream.breaker.state is not BreakerState.CLOSED

        for fault in FAULTS:
            await collect_samples(RECOVERY_S)
            clients.path = "/unguarded" if fault == UNGUARDED else "/"
            set_fault(simulation, fault, on=True)
            await collect_samples(FAULT_S)
            set_fault(simulation, fault, on=False)
        await collect_samples(RECOVERY_S)

    run(seed, scenario, options=SwarmOptions())
    return samples


def summarize(samples: Sequence[Sample]) -> list[Phase]:
    """Summarizes the samples of each fault."""
    phases = []
    for number, fault in enumerate(FAULTS):
        begin = round((RECOVERY_S + number * (RECOVERY_S + FAULT_S)) / STEP_S)
        end = begin + round(FAULT_S / STEP_S)
        during = samples[begin:end]
        after = samples[end : end + round(RECOVERY_S / STEP_S)]
        sent = sum(sample.sent for sample in during)
        phases.append(
            Phase(
                fault,
                sent,
                failed=sum(sample.failed for sample in during),
                load=round(sum(sum(sample.upstream_requests.values()) for sample in during) / sent, 3),
                failed_late=sum(sample.failed for sample in during[len(during) // 2 :]),
                failed_after=sum(sample.failed for sample in after[round(2 / STEP_S) :]),
                usable_min=min(sample.usable for sample in during),
                usable_after=after[-1].usable,
                breaker_opened=any(sample.is_open for sample in during),
                breaker_closed=not after[-1].is_open,
            )
        )
    return phases


WIDTH = 1000
LEFT = 150
PANEL = 110
GAP = 34
COLORS = ("#2f6fb0", "#4a9a5b", "#c98b2b", "#b03a3a")


def render_chart(samples: Sequence[Sample]) -> str:
    """Renders stacked SVG panels on a shared time axis, with the fault periods shaded."""
    panels: list[tuple[str, dict[str, list[float]]]] = [
        (
            "requests/s",
            {
                "sent": [sample.sent / STEP_S for sample in samples],
                "succeeded": [sample.succeeded / STEP_S for sample in samples],
                "upstream": [sum(sample.upstream_requests.values()) / STEP_S for sample in samples],
                "failed": [sample.failed / STEP_S for sample in samples],
            },
        ),
        (
            "requests/s by server",
            {name: [sample.upstream_requests[name] / STEP_S for sample in samples] for name in "abc"},
        ),
        ("latency, ms", {"maximum": [sample.slowest_s * 1000 for sample in samples]}),
        (
            "state",
            {
                "servers in use": [float(sample.usable) for sample in samples],
                "breaker open": [float(sample.is_open) for sample in samples],
            },
        ),
    ]
    step = (WIDTH - LEFT - 10) / len(samples)
    height = 40 + len(panels) * (PANEL + GAP)
    parts = []
    for number, fault in enumerate(FAULTS):
        x = LEFT + step * (RECOVERY_S + number * (RECOVERY_S + FAULT_S)) / STEP_S
        width = step * FAULT_S / STEP_S
        parts.append(f'<rect x="{x:.0f}" y="30" width="{width:.0f}" height="{height - 50}" fill="#f3e3e3"/>')
        parts.append(f'<text x="{x:.0f}" y="24">{escape(fault)}</text>')
    for number, (title, lines) in enumerate(panels):
        bottom = 40 + number * (PANEL + GAP) + PANEL
        largest = max(1.0, *(max(values) for values in lines.values()))
        parts.append(f'<text x="5" y="{bottom - PANEL + 12}" font-weight="bold">{escape(title)}</text>')
        parts.append(f'<text x="{LEFT - 6}" y="{bottom - PANEL + 12}" text-anchor="end">{largest:,.0f}</text>')
        parts.append(f'<path d="M{LEFT} {bottom}H{WIDTH - 10}" stroke="#999"/>')
        for series_index, (name, values) in enumerate(lines.items()):
            points = " ".join(
                f"{LEFT + step * (index + 0.5):.1f},{bottom - PANEL * value / largest:.1f}"
                for index, value in enumerate(values)
            )
            color = COLORS[series_index]
            parts.append(f'<polyline points="{points}" fill="none" stroke="{color}" stroke-width="1.5"/>')
            parts.append(
                f'<text x="5" y="{bottom - PANEL + 30 + 16 * series_index}" fill="{color}">{escape(name)}</text>'
            )
    size = f'width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="12"'
    return f'<svg xmlns="http://www.w3.org/2000/svg" {size}>{"".join(parts)}</svg>\n'


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=float, default=100.0, help="requests per second")
    samples = measure(parser.parse_args().rate)
    phases = summarize(samples)
    folder = Path("build")
    folder.mkdir(exist_ok=True)
    (folder / "gateway_faults.svg").write_text(render_chart(samples))
    (folder / "gateway_faults.json").write_text(json.dumps([asdict(phase) for phase in phases], indent=2))
    for phase in phases:
        print(
            f"{phase.fault:26} {phase.failed:4} of {phase.sent} failed, {phase.failed_late:4} in the second half, "
            f"{phase.failed_after:3} after recovery; {phase.load:.2f} upstream requests per request"
        )


if __name__ == "__main__":
    main()
