"""Measures how much an enabled tracer slows down unsampled requests: `python -m bench.tracing [--seconds 4]`.

A child process runs the gateway's proxy and a gRPC server. The parent is the client and the proxy's upstream, so the
child's CPU time is only the server-side cost. Short rounds alternate between an enabled and a disabled tracer on the
same connections, so that changes in the machine's speed affect both rounds of a pair alike.
"""

import argparse
import asyncio
import contextlib
import math
import multiprocessing
import os
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from multiprocessing.connection import Connection
from typing import Any, NamedTuple, TypeAlias

import uvloop

from bench.report import print_table
from bench.rpc.servers import HOST, AsyncServicer
from cluster.discovery import Endpoint, HostNameSource
from cluster.pb.orrery.rpctest.v1 import rpctest_pb2 as pb
from cluster.pb.orrery.rpctest.v1 import rpctest_pb2_grpc as stubs
from net.http import HttpLimits
from net.rpc.grpc import Channel, Server
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc_series import GrpcSeries
from net.tracing import Tracer
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.gateway.auth.providers import AuthProviders
from services.gateway.chain import ChainContext
from services.gateway.proxy.request_ids import RequestIds
from services.gateway.proxy.request_spans import RequestSampler
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.reloading import RouteReloader
from services.gateway.route_files import UpstreamFiles
from services.gateway.routing.route import UpstreamSpec

ROUND_REQUESTS = 20
WARM_UP_ROUNDS = 20
PAIRS_MIN = 10
SAMPLED_FLAGS = "01"
UNSAMPLED_FLAGS = "00"
ROUTES = '[upstreams.origin]\naddresses = ["{address}"]\n[[routes]]\npath = "/*"\nupstream = "origin"\n'
BODY = b"hello, world\n"

Send: TypeAlias = Callable[[str], Awaitable[None]]
"""Sends one request with the given `traceparent`, or without the header if it is empty, and checks the response."""


class RoundReport(NamedTuple):
    """The server's CPU time, tracer state and number of recorded spans since its previous report."""

    cpu_s: float
    was_enabled: bool
    spans: int


async def start_proxy(tracer: Tracer, upstream_address: str) -> Proxy:
    """Starts a proxy with one route, request IDs and the default sample ratio of 0."""
    net = EventLoopNet()
    clock = SystemClock()
    random = SystemRandomness()
    proxy = Proxy(net, clock, f"{HOST}:0", HttpLimits())
    proxy.request_ids = RequestIds(clock, random)
    proxy.sampler = RequestSampler(tracer, 0.0)

    async def read_routes() -> str:
        return ROUTES.format(address=upstream_address)

    def create_upstream(name: str, spec: UpstreamSpec, files: UpstreamFiles) -> Upstream:
        return Upstream(name, spec, HostNameSource([Endpoint(upstream_address, 1)]), net, random)

    context = ChainContext(clock, random, AuthProviders(net, clock))
    await RouteReloader(proxy, "routes", read_routes, create_upstream, context).open()
    await proxy.start()
    return proxy


async def serve(control: Connection, upstream_address: str) -> None:
    """Runs both servers. Each boolean on `control` requests a RoundReport and sets the tracer's next state."""
    tracer = Tracer(SystemClock(), SystemRandomness())
    proxy = await start_proxy(tracer, upstream_address)
    server = Server(EventLoopNet(), metrics=CallMetrics(GrpcSeries(), tracer.clock), tracer=tracer)
    servicer: Any = AsyncServicer()
    stubs.add_TestServiceServicer_to_server(servicer, server)
    control.send((int(proxy.address.rpartition(":")[2]), await server.listen(HOST, 0)))
    readable = asyncio.Event()
    start_s = 0.0
    asyncio.get_running_loop().add_reader(control.fileno(), readable.set)
    with contextlib.suppress(EOFError):
        while await readable.wait():
            report = RoundReport(time.process_time() - start_s, tracer.is_enabled, len(tracer.finished))
            readable.clear()
            if control.poll():
                tracer.is_enabled = control.recv()
                tracer.finished.clear()
                control.send(tuple(report))
                start_s = time.process_time()


def run_servers(control: Connection, upstream_address: str) -> None:
    uvloop.run(serve(control, upstream_address))


async def serve_upstream(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(BODY), BODY))


async def send_http(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, traceparent: str) -> None:
    header = f"traceparent: {traceparent}\r\n" if traceparent else ""
    writer.write(f"GET / HTTP/1.1\r\nHost: localhost\r\n{header}\r\n".encode())
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 "), f"the gateway responded with {head!r}"
    await reader.readexactly(len(BODY))


async def send_grpc(stub: Any, traceparent: str) -> None:
    request = pb.SimpleRequest(payload=pb.Payload(body=BODY))
    response = await stub.UnaryCall(request, metadata=(("traceparent", traceparent),) if traceparent else None)
    assert response.payload.body == BODY, "the gRPC server did not echo the payload"


async def run_round(control: Connection, send: Send, flags: str, *, is_enabled: bool) -> RoundReport:
    """Sends sequential requests. Each has a unique `traceparent` with `flags`, or none if `flags` is empty."""
    values = [flags and f"00-{os.urandom(16).hex()}-{os.urandom(8).hex()}-{flags}" for _ in range(ROUND_REQUESTS)]
    control.send(is_enabled)
    control.recv()
    for value in values:
        await send(value)
    control.send(is_enabled)
    report = RoundReport(*control.recv())
    assert report.was_enabled == is_enabled, "the tracer did not have the requested state"
    should_record = is_enabled and flags == SAMPLED_FLAGS
    assert bool(report.spans) == should_record, f"{report.spans} spans with flags {flags!r} and {is_enabled=}"
    return report


def median_confidence_interval(values: Sequence[float]) -> tuple[float, float]:
    """Returns a distribution-free 95% confidence interval of the median, from the order statistics of `values`."""
    ordered = sorted(values)
    rank = max(math.floor(len(ordered) / 2 - 0.98 * math.sqrt(len(ordered))), 1)
    return ordered[rank - 1], ordered[-rank]


async def measure(control: Connection, send: Send, flags: str, duration_s: float) -> tuple[object, ...]:
    """Runs pairs of rounds for `duration_s` seconds, and returns the numeric cells of a table row."""
    # Sampled requests prove that the switch controls the tracer that this server uses.
    for is_enabled in (False, True):
        await run_round(control, send, SAMPLED_FLAGS, is_enabled=is_enabled)
    for _ in range(WARM_UP_ROUNDS):
        await run_round(control, send, flags, is_enabled=False)
    disabled_us: list[float] = []
    enabled_us: list[float] = []
    random = SystemRandomness()
    deadline_s = time.monotonic() + duration_s
    while len(enabled_us) < PAIRS_MIN or time.monotonic() < deadline_s:
        # A random order prevents periodic work, such as garbage collection, from always falling on the same state.
        for is_enabled in random.sample((False, True), 2):
            report = await run_round(control, send, flags, is_enabled=is_enabled)
            samples_us = enabled_us if is_enabled else disabled_us
            samples_us.append(report.cpu_s * 1e6 / ROUND_REQUESTS)
    differences = [enabled / disabled - 1 for disabled, enabled in zip(disabled_us, enabled_us, strict=True)]
    low, high = median_confidence_interval(differences)
    medians = statistics.median(disabled_us), statistics.median(enabled_us)
    return len(differences), *medians, f"{statistics.median(differences):+.2%}", f"{low:+.2%} to {high:+.2%}"


async def run_cases(control: Connection, duration_s: float) -> None:
    http_port, grpc_port = control.recv()
    reader, writer = await asyncio.open_connection(HOST, http_port)
    channel = Channel(f"{HOST}:{grpc_port}", EventLoopNet(), SystemRandomness())
    senders: dict[str, Send] = {
        "gateway, HTTP/1.1": partial(send_http, reader, writer),
        "unary gRPC": partial(send_grpc, stubs.TestServiceStub(channel)),
    }
    rows = [
        (name, label, *await measure(control, send, flags, duration_s))
        for name, send in senders.items()
        for label, flags in (("none", ""), ("not sampled", UNSAMPLED_FLAGS))
    ]
    writer.close()
    await channel.close()
    header = ("request", "`traceparent`", "pairs", "disabled, CPU µs", "enabled, CPU µs", "difference", "95% interval")
    print_table(header, rows, text_columns=2)


async def main(duration_s: float) -> None:
    # The child inherits the affinity. A shared core avoids the variable cost of waking an idle core.
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    async with await asyncio.start_server(serve_upstream, HOST, 0) as upstream:
        context = multiprocessing.get_context("spawn")
        control, child_control = context.Pipe()
        address = f"{HOST}:{upstream.sockets[0].getsockname()[1]}"
        child = context.Process(target=run_servers, args=(child_control, address))
        child.start()
        child_control.close()
        try:
            await run_cases(control, duration_s)
        finally:
            child.terminate()
            child.join()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m bench.tracing", description=__doc__)
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of each of the four cases")
    uvloop.run(main(parser.parse_args().seconds))
