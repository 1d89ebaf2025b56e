"""Compares the cost of a JSON call through the gateway with the same call through grpc.aio.

    python -m bench.json_api [--seconds 3] [--rounds 3]

The same servicer handles `GET /v1/broker/queues/jobs` in both setups. Orrery's port also records call metrics. The
baseline is a grpc.aio server behind a proxy that uses Orrery's HTTP server, a grpc.aio client and json_format. All
processes use uvloop, on which grpc.aio takes a seventh less time than on the default asyncio loop.

wrk uses 64 connections. Other load on the machine affects throughput and, to a lesser degree, CPU time per request.
"""

import argparse
import asyncio
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path
from typing import Any

import grpc.aio
from google.protobuf import json_format

from bench import prerequisites
from bench.gateway import ROUTES, run_server, run_wrk
from bench.report import print_table
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesServicer, QueuesStub, add_QueuesServicer_to_server
from cluster.pipeline import Pipeline
from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.service.port import GrpcPort
from net.http import HttpServer, Request, Response
from net.rpc.response_budget import ResponseBudget
from runtime.process import run_process
from runtime.real import EventLoopNet, SystemClock
from tests.unit.free_ports import free_port

PATH = "/v1/broker/queues/jobs"
QUEUE = pb.Queue(name="jobs", created_ms=1_700_000_000_000, ready=12, leased=3, settings=pb.QueueSettings(lease_ms=1))


class Servicer(QueuesServicer):
    async def Describe(self, request: pb.QueueRequest, context: Any) -> pb.Queue:
        assert request.queue == "jobs"
        return QUEUE


async def service(port: int) -> None:
    grpc_port = GrpcPort(
        EventLoopNet(),
        SystemClock(),
        GrpcInterceptor(Pipeline(SystemClock()), SystemClock()),
        ResponseBudget(),
        f"127.0.0.1:{port}",
        [pb.DESCRIPTOR],
        json_path="/v1/",
    )
    add_QueuesServicer_to_server(Servicer(), grpc_port.server)  # type: ignore[abstract]
    await grpc_port.start()
    await asyncio.Event().wait()


async def grpc_aio(port: int) -> None:
    server = grpc.aio.server()
    add_QueuesServicer_to_server(Servicer(), server)  # type: ignore[abstract]
    server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    await asyncio.Event().wait()


async def proxy(port: int, upstream: int) -> None:
    stub = QueuesStub(grpc.aio.insecure_channel(f"127.0.0.1:{upstream}"))

    async def handle(request: Request) -> Response:
        queue = await stub.Describe(pb.QueueRequest(queue=request.path.rpartition("/")[2]), wait_for_ready=True)
        document = json_format.MessageToDict(
            queue, preserving_proto_field_name=True, always_print_fields_with_no_presence=True
        )
        return Response(200, json.dumps(document).encode(), "application/json")

    await HttpServer(EventLoopNet(), SystemClock(), f"127.0.0.1:{port}", handle).start()
    await asyncio.Event().wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--serve", nargs="+", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        name, *ports = options.serve
        serve = {"service": service, "grpc_aio": grpc_aio, "proxy": proxy}[name]
        sys.exit(run_process(lambda stop: serve(*map(int, ports)), 0.1))  # Same setup as every Orrery process.
    prerequisites.require(prerequisites.WRK)
    serve_command = (sys.executable, "-m", "bench.json_api", "--serve")
    service_port, gateway_port, admin_port, grpc_aio_port, proxy_port = (free_port() for _ in range(5))
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        routes = Path(folder) / "routes.toml"
        routes.write_text(ROUTES.format(origin=service_port))
        command = (str(Path(sys.executable).parent / "orrery"), "serve", "gateway")
        variables = {
            "ORRERY_GATEWAY__LISTEN": f"127.0.0.1:{gateway_port}",
            "ORRERY_GATEWAY__ROUTES_FILE": str(routes),
            "ORRERY_ADMIN__LISTEN": f"127.0.0.1:{admin_port}",
        }
        server = stack.enter_context(subprocess.Popen([*serve_command, "grpc_aio", str(grpc_aio_port)]))
        stack.callback(server.kill)
        pids = {
            "service": stack.enter_context(
                run_server(service_port, PATH, *serve_command, "service", str(service_port))
            ),
            "gateway": stack.enter_context(run_server(gateway_port, PATH, *command, **variables)),
            "proxy": stack.enter_context(
                run_server(proxy_port, PATH, *serve_command, "proxy", str(proxy_port), str(grpc_aio_port))
            ),
        }
        responses = [
            urllib.request.urlopen(f"http://127.0.0.1:{port}{PATH}").read() for port in (gateway_port, proxy_port)
        ]
        assert json.loads(responses[0]) == json.loads(responses[1]), responses
        rows = []
        for _ in range(options.rounds):
            rows.append(run_wrk(gateway_port, options.seconds, PATH, pids["gateway"], pids["service"]))
            rows.append(run_wrk(proxy_port, options.seconds, PATH, pids["proxy"], server.pid))
    medians = [
        (name, *(statistics.median(column) for column in zip(*samples, strict=True)))
        for name, samples in (("gateway", rows[::2]), ("grpc.aio", rows[1::2]))
    ]
    print_table(("setup", "requests/s", "proxy CPU per request, µs", "service CPU per request, µs"), medians)


if __name__ == "__main__":
    main()
