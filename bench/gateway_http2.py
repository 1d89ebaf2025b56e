"""Compares the cost of HTTP/2 requests and gRPC calls in a gateway process and in nginx.

    python -m bench.gateway_http2 [--requests 30000] [--rounds 3]

h2load loads each in turn with 8 connections of 16 streams. The upstreams are an nginx that serves HTTP/1.1 from memory
and the gRPC server of `bench.rpc`. The relevant result is CPU time per request, because throughput is also limited by
h2load, the upstreams and other load on the machine.
"""

import argparse
import contextlib
import re
import statistics
import subprocess
import tempfile
from pathlib import Path

from bench import prerequisites
from bench.gateway import ORIGIN, run_gateway, run_nginx
from bench.procfs import cpu_seconds
from bench.report import print_table
from bench.rpc.__main__ import SERVICE, UNARY, run_server
from tests.unit.free_ports import free_port

NGINX_PROXY = """upstream u {{ server 127.0.0.1:{origin}; keepalive 128; keepalive_requests 1000000000; }}
  upstream g {{ server 127.0.0.1:{calls}; keepalive 128; keepalive_requests 1000000000; }}
  server {{ listen 127.0.0.1:{port} http2;
    location / {{ proxy_pass http://u; proxy_http_version 1.1; proxy_set_header Connection ""; }}
    location {service} {{ grpc_pass grpc://g; }} }}
  server {{ listen 127.0.0.1:{ready}; location / {{ return 204; }} }}"""
ROUTES = """[upstreams.origin]
addresses = ["127.0.0.1:{origin}"]
[upstreams.calls]
addresses = ["127.0.0.1:{calls}"]
protocol = "h2"
[[routes]]
path = "/*"
upstream = "origin"
[[routes]]
path = "{service}*"
upstream = "calls"
"""


def run_h2load(port: int, pid: int, requests: int, path: str, *options: str) -> tuple[float, float]:
    """Runs h2load. Returns requests per second and CPU microseconds per request."""
    before = cpu_seconds(pid)
    command = ["h2load", f"-n{requests}", "-c8", "-m16", *options, f"http://127.0.0.1:{port}{path}"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if f"status codes: {requests} 2xx" not in output:
        raise SystemExit(output)
    return float(re.findall(r"([\d.]+) req/s", output)[0]), (cpu_seconds(pid) - before) / requests * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=30_000)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    prerequisites.require(prerequisites.NGINX, prerequisites.H2LOAD)
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder = Path(name)
        origin = free_port()
        nginx_port = free_port()
        gateway_port = free_port()
        ready = free_port()
        stack.enter_context(run_nginx(folder, "origin", ORIGIN.format(port=origin), origin))
        _, calls = stack.enter_context(run_server("orrery"))
        variables = {"origin": origin, "calls": calls, "service": SERVICE}
        body = NGINX_PROXY.format(port=nginx_port, ready=ready, **variables)
        servers = {
            "nginx": (nginx_port, stack.enter_context(run_nginx(folder, "proxy", body, ready))),
            "gateway": (
                gateway_port,
                stack.enter_context(run_gateway(folder, "gateway", ROUTES.format(**variables), gateway_port)),
            ),
        }
        message = folder / "message"
        message.write_bytes(UNARY)
        call = (f"{SERVICE}UnaryCall", "-d", str(message), "-H", "content-type: application/grpc", "-H", "te: trailers")
        rows = []
        for case, (path, *h2load_options) in {"HTTP/2 to HTTP/1.1": ("/",), "gRPC": call}.items():
            for server, (port, pid) in servers.items():
                samples = [
                    run_h2load(port, pid, options.requests, path, *h2load_options) for _ in range(options.rounds)
                ]
                rate, cost = (statistics.median(each) for each in zip(*samples, strict=True))
                rows.append((case, server, rate, cost))
    print_table(("workload", "proxy", "requests/s", "CPU per request, µs"), rows, text_columns=2)


if __name__ == "__main__":
    main()
