"""Compares the DNS throughput of one registry process with dnsmasq, which is written in C.

    python -m bench.registry_dns [--seconds 5] [--instances 5]

Requires Debian's dnsperf and dnsmasq-base. The server and dnsperf are pinned to separate cores.
Both servers have the same services: Orrery from a catalog that changes ten times per second, dnsmasq from its
configuration. The result is responses per server CPU second, which other load on the machine barely affects. Prints a
table and writes build/bench-registry-dns/results.json.
"""

import argparse
import asyncio
import json
import os
import re
import socket
import subprocess
import sys
import time
from pathlib import Path

import uvloop

from bench import prerequisites
from bench.procfs import cpu_seconds
from bench.report import Headline, format_ratio, print_table, record_headline
from cluster.pipeline import Pipeline
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.registry.catalogue import MemoryCatalogue
from services.registry.dns import DnsSection, DnsServer
from services.registry.domain import Instance, RegistryNode
from services.registry.records import Key, KeyKind, RecordUpdate
from tests.unit.free_ports import free_port

OUT = Path("build/bench-registry-dns")
WORKLOADS: dict[str, tuple[list[str], list[str]]] = {
    "A": (["web.service.consul A"], []),
    "A, EDNS": (["web.service.consul A"], ["-e"]),
    "SRV, EDNS": (["web.service.consul SRV"], ["-e"]),
    "NXDOMAIN": ([f"nope-{number}.service.consul A" for number in range(10_000)], []),
    "A and AAAA, 1,000 services": (
        [f"s{number}.service.consul {kind}" for number in range(1000) for kind in ("A", "AAAA")],
        [],
    ),
    "A over TCP": (["web.service.consul A"], ["-m", "tcp"]),
}
CHANGES_PER_S = 10
DNSPERF_STATISTICS = r"(Queries completed|Queries per second|Queries lost):\s+([\d.]+)"


def instances(count: int) -> list[Instance]:
    web = [Instance("n1", f"web-{number}", "web", f"10.0.1.{number}", 8000 + number) for number in range(count)]
    return web + [Instance("n1", f"s{number}", f"s{number}", "10.0.2.1", 80) for number in range(1000)]


async def serve(port: int, count: int) -> None:
    clock = SystemClock()
    catalogue = MemoryCatalogue(clock, stale_s=1e9)
    updates = [RecordUpdate(Key(KeyKind.NODE, "n1"), RegistryNode("n1", "10.0.0.1"), 2)]
    for instance in instances(count):
        updates.append(RecordUpdate(Key(KeyKind.INSTANCE, "n1", instance.id), instance, 2 + len(updates)))
    revision = updates[-1].revision
    catalogue.reset(updates, revision)
    server = DnsServer(
        Pipeline(clock),
        EventLoopNet(),
        clock,
        SystemRandomness(),
        catalogue,
        DnsSection(listen=(f"127.0.0.1:{port}",), domains=("consul",)),
    )
    await server.start()
    while True:
        await asyncio.sleep(1 / CHANGES_PER_S)
        revision += 1
        changed = Instance("n1", "s0", "s0", f"10.0.3.{revision % 250}", 80)
        catalogue.apply([RecordUpdate(Key(KeyKind.INSTANCE, "n1", "s0"), changed, revision)], revision)


def dnsmasq_command(port: int, count: int) -> list[str]:
    records = []
    for instance in instances(count):
        records.append(f"--host-record={instance.service}.service.consul,{instance.address},5")
        records.append(f"--srv-host={instance.service}.service.consul,{instance.id}.addr.consul,{instance.port},1,1")
        records.append(f"--host-record={instance.id}.addr.consul,{instance.address},5")
    OUT.mkdir(parents=True, exist_ok=True)
    config = OUT / "dnsmasq.conf"
    config.write_text("\n".join(record.removeprefix("--") for record in records) + "\nlocal=/consul/\n")
    return ["dnsmasq", "--no-daemon", f"--conf-file={config}", "--no-resolv", "--no-hosts", "--user=", "--pid-file",
            "--listen-address=127.0.0.1", "--bind-interfaces", f"--port={port}"]  # fmt: skip


def pin_to_core(core: int, command: list[str]) -> list[str]:
    return ["taskset", "-c", str(core), *command] if (os.cpu_count() or 1) > 1 else command


def measure(name: str, command: list[str], port: int, seconds: float) -> dict[str, dict[str, float]]:
    process = subprocess.Popen(pin_to_core(0, command), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    results: dict[str, dict[str, float]] = {}
    try:
        for _ in range(200):
            try:
                socket.create_connection(("127.0.0.1", port), timeout=1).close()
                break
            except OSError:
                if process.poll() is not None:
                    raise SystemExit(f"{name} did not start") from None
                time.sleep(0.05)
        for workload, (queries, flags) in WORKLOADS.items():
            if name == "dnsmasq" and "tcp" in flags:
                continue  # dnsmasq closes a TCP connection after some queries, which dnsperf cannot handle.
            path = OUT / "questions.txt"
            path.write_text("\n".join(queries) + "\n")
            before_s = cpu_seconds(process.pid)
            output = subprocess.run(
                pin_to_core(1, ["dnsperf", "-s", "127.0.0.1", "-p", str(port), "-d", str(path), "-l", str(seconds),
                           "-c", "8", "-q", "100", *flags]),
                capture_output=True, text=True, check=True,
            ).stdout  # fmt: skip
            used_s = cpu_seconds(process.pid) - before_s
            statistics = {key: float(value) for key, value in re.findall(DNSPERF_STATISTICS, output)}
            rate = statistics["Queries per second"]
            lost = statistics["Queries lost"]
            per_cpu_s = statistics["Queries completed"] / max(used_s, 0.01)
            results[workload] = {"per_cpu_s": per_cpu_s, "per_s": rate, "lost": lost}
            print(
                f"{name:8} {workload:28} {rate:10,.0f}/s  {per_cpu_s:10,.0f} per CPU second  lost {lost:.0f}",
                file=sys.stderr,
            )
    finally:
        process.terminate()
        process.wait()
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--instances", type=int, default=5)
    parser.add_argument("--serve", type=int, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.serve:
        uvloop.run(serve(arguments.serve, arguments.instances))
        return
    prerequisites.require(prerequisites.DNSPERF, prerequisites.DNSMASQ)
    OUT.mkdir(parents=True, exist_ok=True)
    port = free_port()
    orrery_command = [
        sys.executable,
        "-m",
        "bench.registry_dns",
        "--serve",
        str(port),
        "--instances",
        str(arguments.instances),
    ]
    results = {"orrery": measure("orrery", orrery_command, port, arguments.seconds)}
    port = free_port()
    results["dnsmasq"] = measure("dnsmasq", dnsmasq_command(port, arguments.instances), port, arguments.seconds)
    (OUT / "results.json").write_text(json.dumps(results, indent=1))
    rows = []
    for workload in WORKLOADS:
        rate, peer_rate = (each.get(workload, {}).get("per_cpu_s") for each in results.values())
        rows.append((workload, rate, peer_rate, format_ratio(rate / peer_rate) if rate and peer_rate else None))
    print_table(("queries", "orrery", "dnsmasq", "ratio"), rows)
    rate, peer_rate = (each["A"]["per_cpu_s"] for each in results.values())
    record_headline(Headline("registry: DNS A queries", rate, "dnsmasq", peer_rate, "/CPU s"))


if __name__ == "__main__":
    main()
