"""Compares one gateway process as a reverse proxy with single-worker nginx and haproxy and an aiohttp proxy.

    python -m bench.gateway [--seconds 1] [--rounds 9]

wrk loads each proxy in turn with 64 connections. The upstream is another nginx that responds from memory. Other load on
the machine affects throughput and, to a lesser degree, CPU time per request. Runs are therefore short, and the
proxies alternate in every round.

h2load then measures p99 latency at 2,000 requests per second.
"""

import argparse
import contextlib
import hmac
import json
import os
import re
import statistics
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from bench import prerequisites
from bench.procfs import precise_cpu_seconds
from bench.report import Headline, format_ratio, print_table, record_headline
from tests.conformance.clusters import ORRERY
from tests.unit.free_ports import free_port

SECRET = b"0123456789abcdef" * 2
ROOT = Path(__file__).resolve().parents[1]
LATENCY_CONNECTIONS = 16
LATENCY_RATE_PER_S = 125
"""Latency test parameters: connections, and requests per second per connection."""
NGINX = """worker_processes 1; daemon off; master_process off; pid {folder}/{name}.pid; error_log {folder}/{name}.log;
events {{ worker_connections 4096; }}
http {{ access_log off; keepalive_requests 1000000000; client_body_temp_path {folder}; proxy_temp_path {folder};
  fastcgi_temp_path {folder}; uwsgi_temp_path {folder}; scgi_temp_path {folder};
  {body} }}
"""
ORIGIN = 'server {{ listen 127.0.0.1:{port}; location / {{ return 200 "hello, world\\n"; }} }}'
PROXY = """upstream u {{ server 127.0.0.1:{origin}; keepalive 128; keepalive_requests 1000000000; }}
  server {{ listen 127.0.0.1:{port};
    location / {{ proxy_pass http://u; proxy_http_version 1.1; proxy_set_header Connection ""; }} }}"""
HAPROXY = """global
  nbthread 1
defaults
  mode http
  timeout client 60s
  timeout server 60s
  timeout connect 5s
  http-reuse always
frontend f
  bind 127.0.0.1:{port}
  default_backend b
backend b
  server s 127.0.0.1:{origin}
"""
ROUTES = """[upstreams.origin]
addresses = ["127.0.0.1:{origin}"]
[[routes]]
path = "/*"
upstream = "origin"
"""
AUTHENTICATED_ROUTES = (
    ROUTES
    + """auth = {{issuers = ["i"], scopes = ["read"], headers = {{x-user = "sub"}}}}
rate_limits = [{{quota = 1000000, by = "principal"}}]
[issuers.i]
issuer = "i"
audiences = ["a"]
keys = "{keys}"
algorithms = ["HS256"]
"""
)
"""Routes with JWT authentication and a rate limit shared by all processes. Metrics are always enabled."""
UNIQUE_REQUESTS_SCRIPT = """local n = 0
request = function()
  n = n + 1
  return wrk.format("GET", "/items/" .. n .. "?page=" .. n % 10, {["X-Request-Id"] = tostring(n)})
end
"""
"""A wrk script that gives every request a unique path and header value."""
HEADLINES = {
    "gateway: HTTP/1.1 requests": "gateway",
    "gateway: all requests different": "gateway, unique URLs and headers",
    "gateway: with token, rate limit and metrics": "gateway, JWT and rate limit",
}
"""The summary rows and their proxies. The peer of each is nginx as a plain proxy with identical requests."""


@dataclass
class Proxy:
    """A proxy under test."""

    name: str
    port: int
    pid: int
    script: str = ""
    token: str = ""
    samples: list[tuple[float, ...]] = field(default_factory=list)
    """Requests per second and CPU microseconds per request, for each round."""


@contextlib.contextmanager
def run_server(port: int, path: str, *command: str, **variables: str) -> Iterator[int]:
    """Runs a server for the duration of the block. Yields its PID once it responds at `path`."""
    process = subprocess.Popen(
        command, env={**os.environ, **variables}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, cwd=ROOT
    )
    try:
        for _ in range(300):
            try:
                urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=5).close()
                break
            except urllib.error.HTTPError:
                break
            except OSError:
                time.sleep(0.1)
        else:
            raise SystemExit(f"{command[0]} did not start")
        yield process.pid
    finally:
        process.terminate()
        process.wait()


def run_nginx(folder: Path, name: str, body: str, port: int) -> contextlib.AbstractContextManager[int]:
    file = folder / f"{name}.conf"
    file.write_text(NGINX.format(folder=folder, name=name, body=body))
    return run_server(port, "/", "nginx", "-c", str(file))


def run_gateway(
    folder: Path, name: str, routes: str, port: int, orrery: Path = ORRERY
) -> contextlib.AbstractContextManager[int]:
    file = folder / f"{name}.toml"
    file.write_text(routes)
    return run_server(
        port,
        "/",
        *(str(orrery), "serve", "gateway"),
        ORRERY_GATEWAY__LISTEN=f"127.0.0.1:{port}",
        ORRERY_GATEWAY__ROUTES_FILE=str(file),
        ORRERY_ADMIN__LISTEN=f"127.0.0.1:{free_port()}",
    )


def start_proxies(folder: Path, origin: int, stack: contextlib.ExitStack) -> list[Proxy]:
    """Starts all proxies. The first is nginx."""
    proxies: list[Proxy] = []

    def add(name: str, server: contextlib.AbstractContextManager[int], port: int) -> None:
        proxies.append(Proxy(name, port, stack.enter_context(server)))

    port = free_port()
    add("nginx", run_nginx(folder, "proxy", PROXY.format(port=port, origin=origin), port), port)
    port = free_port()
    file = folder / "haproxy.cfg"
    file.write_text(HAPROXY.format(port=port, origin=origin))
    add("haproxy", run_server(port, "/", "haproxy", "-db", "-f", str(file)), port)
    port = free_port()
    python = ROOT / prerequisites.CLIENTS.location
    add("aiohttp", run_server(port, "/", str(python), "-m", "bench.gateway_aiohttp", str(port), str(origin)), port)
    port = free_port()
    add("gateway", run_gateway(folder, "gateway", ROUTES.format(origin=origin), port), port)
    script = folder / "varied.lua"
    script.write_text(UNIQUE_REQUESTS_SCRIPT)
    proxies.append(Proxy("gateway, unique URLs and headers", port, proxies[-1].pid, str(script)))
    port = free_port()
    keys = folder / "keys.json"
    keys.write_text(json.dumps({"keys": [{"kty": "oct", "kid": "1", "alg": "HS256", "k": base64url(SECRET)}]}))
    add(
        "gateway, JWT and rate limit",
        run_gateway(folder, "guarded", AUTHENTICATED_ROUTES.format(origin=origin, keys=keys), port),
        port,
    )
    proxies[-1].token = create_token()
    return proxies


def base64url(data: bytes) -> str:
    return urlsafe_b64encode(data).rstrip(b"=").decode()


def create_token() -> str:
    """Returns a JWT that is valid for one hour."""
    claims = {"iss": "i", "aud": "a", "sub": "wrk", "scope": "read", "exp": int(time.time()) + 3600}
    text = ".".join(base64url(json.dumps(part).encode()) for part in ({"alg": "HS256", "kid": "1"}, claims))
    return f"{text}.{base64url(hmac.digest(SECRET, text.encode(), 'sha256'))}"


def run_wrk(port: int, seconds: int, path: str, *pids: int, script: str = "", token: str = "") -> tuple[float, ...]:
    """Runs wrk. Returns requests per second, then each process's CPU microseconds per request."""
    before = [precise_cpu_seconds(pid) for pid in pids]
    options = []
    if script:
        options += ["-s", script]
    if token:
        options += ["-H", f"Authorization: Bearer {token}"]
    command = ["wrk", "-t1", "-c64", f"-d{seconds}", *options, f"http://127.0.0.1:{port}{path}"]
    output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    if "Non-2xx" in output or "Socket errors" in output:
        raise SystemExit(output)
    requests = int(re.findall(r"(\d+) requests in", output)[0])
    costs = [(precise_cpu_seconds(pid) - before_s) / requests * 1e6 for pid, before_s in zip(pids, before, strict=True)]
    return float(re.findall(r"Requests/sec:\s+([\d.]+)", output)[0]), *costs


def latencies_ms(proxy: Proxy, folder: Path, seconds: int) -> tuple[float, float]:
    """Returns the median and p99 latency at a constant request rate."""
    log = folder / "latencies"
    log.unlink(missing_ok=True)
    command = [
        "h2load",
        "--h1",
        f"-c{LATENCY_CONNECTIONS}",
        f"--rps={LATENCY_RATE_PER_S}",
        f"-D{seconds}",
        f"--log-file={log}",
    ]
    subprocess.run([*command, f"http://127.0.0.1:{proxy.port}/"], capture_output=True, check=True)
    latencies_us = sorted(int(line.split()[2]) for line in log.read_text().splitlines())
    return latencies_us[len(latencies_us) // 2] / 1000, latencies_us[len(latencies_us) * 99 // 100] / 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--latency-seconds", type=int, default=3)
    options = parser.parse_args()
    prerequisites.require(
        prerequisites.NGINX, prerequisites.HAPROXY, prerequisites.WRK, prerequisites.H2LOAD, prerequisites.CLIENTS
    )
    with tempfile.TemporaryDirectory() as name, contextlib.ExitStack() as stack:
        folder = Path(name)
        origin = free_port()
        stack.enter_context(run_nginx(folder, "origin", ORIGIN.format(port=origin), origin))
        measured = start_proxies(folder, origin, stack)
        for _ in range(options.rounds):
            for proxy in measured:
                proxy.samples.append(
                    run_wrk(proxy.port, options.seconds, "/", proxy.pid, script=proxy.script, token=proxy.token)
                )
        rows = []
        rates = {}
        for proxy in measured:
            rate, cpu_us = (statistics.median(each) for each in zip(*proxy.samples, strict=True))
            rates[proxy.name] = rate
            is_variant = proxy.script or proxy.token
            latencies = (None, None) if is_variant else latencies_ms(proxy, folder, options.latency_seconds)
            rows.append((proxy.name, rate, format_ratio(rate / rates["nginx"]), cpu_us, *latencies))
    print_table(("proxy", "requests/s", "ratio to nginx", "CPU per request, µs", "p50, ms", "p99, ms"), rows)
    for workload, proxy_name in HEADLINES.items():
        record_headline(Headline(workload, rates[proxy_name], "nginx", rates["nginx"]))


if __name__ == "__main__":
    main()
