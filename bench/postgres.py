"""Compares pgbench through the cluster's address, through PgBouncer and directly: `make bench-postgres`."""

import argparse
import itertools
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from bench import prerequisites
from bench.report import Headline, format_number, print_table, record_headline
from orrery.testing import Cluster
from services.postgres.server.installation import find_installation
from tests.conformance.clusters import ORRERY, accepts_connections
from tests.unit.free_ports import free_port

CLIENTS = 8
START_S_MAX = 20.0
SELECT_ONLY = ("--select-only", "--no-vacuum")
WORKLOADS = {
    "select-only, simple": (*SELECT_ONLY, "--protocol=simple"),
    "select-only, prepared": (*SELECT_ONLY, "--protocol=prepared"),
    "TPC-B, simple": ("--protocol=simple",),
    "TPC-B, prepared": ("--protocol=prepared",),
}
LOGGED_WORKLOAD = "select-only, prepared"


def run_client(cluster: Cluster, program: str, *arguments: str) -> str:
    """Runs one of PostgreSQL's programs with the cluster's variables, and returns its output."""
    command = [find_installation().program(program), *arguments]
    done = subprocess.run(command, env=cluster.client_environment(), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"{program} failed: {done.stderr}")
    return done.stdout.strip()


def server_parameter(cluster: Cluster, name: str) -> str:
    return run_client(cluster, "psql", "--no-psqlrc", "--tuples-only", f"--command=SHOW {name}").strip('"')


@contextmanager
def pgbouncer(cluster: Cluster, socket_dir: str, server_port: int) -> Iterator[int]:
    """Runs PgBouncer as the server's user, which has access to the socket, and yields its port."""
    port = free_port()
    owner = Path(socket_dir).stat()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        os.chown(folder, owner.st_uid, -1)
        (folder / "users.txt").write_text(f'"{cluster.env["PGUSER"]}" "{cluster.env["PGPASSWORD"]}"\n')
        (folder / "pgbouncer.ini").write_text(
            f"[databases]\n* = host={socket_dir} port={server_port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\npool_mode = session\n"
            "auth_type = scram-sha-256\nauth_file = users.txt\nlog_connections = 0\nlog_disconnections = 0\n"
        )
        user = owner.st_uid if os.geteuid() == 0 else None
        with subprocess.Popen(["pgbouncer", "--quiet", "pgbouncer.ini"], cwd=folder, user=user) as process:
            try:
                deadline = time.monotonic() + START_S_MAX
                while not accepts_connections(f"127.0.0.1:{port}"):
                    if process.poll() is not None or time.monotonic() > deadline:
                        raise SystemExit("PgBouncer did not start")
                    time.sleep(0.05)
                yield port
            finally:
                process.kill()


def transactions_per_s(cluster: Cluster, port: int, options: Sequence[str], seconds: int) -> float:
    load = (f"--client={CLIENTS}", "--jobs=1", f"--time={seconds}")
    output = run_client(cluster, "pgbench", "--host=127.0.0.1", f"--port={port}", *load, *options)
    if (rate := re.search(r"^tps = ([\d.]+)", output, re.MULTILINE)) is None:
        raise SystemExit(f"pgbench completed no transaction in {seconds} s; is the machine idle?\n{output}")
    return float(rate[1])


def measure(
    cluster: Cluster, ports: Mapping[str, int], options: Sequence[str], seconds: int, rounds: int
) -> dict[str, list[float]]:
    """Returns the rate of each route in each round, after a warm-up. The rounds cycle through all orders."""
    transactions_per_s(cluster, ports["direct"], options, 1)
    rates: dict[str, list[float]] = {route: [] for route in ports}
    for order in itertools.islice(itertools.cycle(itertools.permutations(ports)), rounds):
        for route in order:
            rates[route].append(transactions_per_s(cluster, ports[route], options, seconds))
    return rates


def median_and_range(values: Sequence[float], format_value: Callable[[float], str] = format_number) -> str:
    return f"{format_value(statistics.median(values))} ({format_value(min(values))} to {format_value(max(values))})"


def report(results: Mapping[str, Mapping[str, Sequence[float]]]) -> None:
    rows = []
    for workload, rates in results.items():
        ratios = [ours / theirs for ours, theirs in zip(rates["orrery"], rates["PgBouncer"], strict=True)]
        rows.append((workload, *map(median_and_range, rates.values()), median_and_range(ratios, "{:.2f}".format)))
        if workload in WORKLOADS:
            ours = statistics.median(rates["orrery"])
            theirs = statistics.median(rates["PgBouncer"])
            record_headline(Headline(f"postgres: {workload}", ours, "PgBouncer", theirs))
    print_table(("transactions per second", "orrery", "PgBouncer", "direct", "ratio to PgBouncer"), rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=2, help="the duration of one pgbench run")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--scale", type=int, default=10, help="pgbench's scale factor")
    arguments = parser.parse_args()
    prerequisites.require(prerequisites.POSTGRES, prerequisites.PGBOUNCER)
    results = {}
    with Cluster(["postgres"], profile="small") as cluster:
        run_client(cluster, "pgbench", "--initialize", "--init-steps=dtGvp", f"--scale={arguments.scale}")
        server_port = int(server_parameter(cluster, "port"))
        with pgbouncer(cluster, server_parameter(cluster, "unix_socket_directories"), server_port) as pgbouncer_port:
            ports = {"orrery": int(cluster.env["PGPORT"]), "PgBouncer": pgbouncer_port, "direct": server_port}
            for workload, options in WORKLOADS.items():
                print(f"measuring {workload}", file=sys.stderr)
                results[workload] = measure(cluster, ports, options, arguments.seconds, arguments.rounds)
            record = [str(ORRERY), "requests", "--record", "1h", "--data-dir", cluster.data_dir]
            subprocess.run(record, stdout=sys.stderr, check=True)
            logged = measure(cluster, ports, WORKLOADS[LOGGED_WORKLOAD], arguments.seconds, arguments.rounds)
            results[f"{LOGGED_WORKLOAD}, with the request log"] = logged
    report(results)


if __name__ == "__main__":
    main()
