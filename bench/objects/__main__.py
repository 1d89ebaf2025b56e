"""Benchmarks the object store: `python -m bench.objects [--quick] [--load 1000000] [--out DIRECTORY]`.

Also available as `make bench-objects`. wrk sends presigned requests over loopback and shares two cores with the
servers. The systems run sequentially, each with empty storage. Orrery uses six drives (directories on one
disk), tolerates two failures, and syncs every write. SeaweedFS keeps one copy and does not sync. nginx
serves the same bytes from files without checks, as an upper bound.

Reports successful requests per second, MB/s for large objects, and keys per second for a full listing. It also reports
PUT throughput, memory and disk use as the number of small objects grows.
"""

import argparse
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urlsplit

from bench import prerequisites
from bench.objects.signing import presigned
from bench.objects.stores import Nginx, Orrery, SeaweedFs, Store
from bench.procfs import process_stat
from bench.report import Headline, print_table, record_headline
from bench.rpc.plot import render_bars

BUCKET = "/bench"
SIZES = {"1 KiB": 1 << 10, "64 KiB": 64 << 10, "1 MiB": 1 << 20, "64 MiB": 64 << 20}
CLIENTS = (1, 32)
READ_OBJECTS = 16
"""The number of objects that GET requests cycle through."""
WRITTEN_BYTES_MAX = 1 << 30
"""The total size of distinct objects. Further PUTs overwrite them."""
WRITTEN_OBJECTS_MAX = 50_000
SMALL_BYTES = 1024
OBJECTS_PER_STEP = 100_000
LOAD_S_MAX = 1800.0
READY_S_MAX = 60.0

Result = dict[str, float]


class Case(NamedTuple):
    method: str
    size: str
    clients: int

    def __str__(self) -> str:
        return f"{self.method} {self.size}, {self.clients} client{'s' if self.clients > 1 else ''}"


HEADLINE_CASES = [
    Case(method, size, clients)
    for size, clients in (("1 KiB", 32), ("1 KiB", 1), ("1 MiB", 32))
    for method in ("PUT", "GET")
]


def cases(*, quick: bool) -> Iterator[Case]:
    sizes = ("1 KiB", "1 MiB") if quick else SIZES
    for size in sizes:
        for method in ("PUT", "GET"):
            for clients in CLIENTS:
                yield Case(method, size, clients)


class RequestFailed(Exception):
    """A required request failed."""


class StoreDriver:
    """The benchmark driver for one system."""

    def __init__(self, store: Store, folder: Path) -> None:
        self._store = store
        self._targets = folder / "targets"

    def _signed(self, method: str, names: Iterator[str] | list[str], query: str = "") -> Iterator[str]:
        paths = (f"{BUCKET}{name and f'/{name}'}" for name in names)
        return presigned(method, self._store.urls[0], paths, self._store.credentials, query)

    def request(self, method: str, name: str, body: bytes = b"", query: str = "", server: int = 0) -> bytes:
        # Send the signed Host header, whichever process receives the request.
        connection = http.client.HTTPConnection(urlsplit(self._store.urls[server]).netloc, timeout=60)
        (target,) = self._signed(method, [name], query)
        connection.request(method, target, body, {"Host": urlsplit(self._store.urls[0]).netloc})
        response = connection.getresponse()
        content = response.read()
        connection.close()
        if response.status >= 300:
            raise RequestFailed(f"{method} {name} failed with status {response.status}: {content[:500]!r}")
        return content

    def prepare(self) -> None:
        """Creates the bucket, and waits until the store accepts writes."""
        deadline_s = time.monotonic() + READY_S_MAX
        for name in ("", "ready"):
            while True:
                try:
                    self.request("PUT", name, name.encode())
                    break
                except RequestFailed:
                    if time.monotonic() > deadline_s:
                        raise
                    time.sleep(0.2)

    def store_for_reading(self, size: str) -> None:
        for number in range(READ_OBJECTS):
            self.request("PUT", f"read/{size.replace(' ', '')}/{number}", os.urandom(SIZES[size]))

    def run(self, case: Case, seconds: float, prefix: str = "written") -> Result:
        """Runs one workload. PUT requests write keys that start with `prefix`."""
        size = SIZES[case.size]
        folder = case.size.replace(" ", "")
        if case.method == "GET":
            names = [f"read/{folder}/{number}" for number in range(READ_OBJECTS)]
        else:
            count = min(WRITTEN_OBJECTS_MAX, WRITTEN_BYTES_MAX // size)
            names = [f"{prefix}/{folder}/{case.clients}/{number}" for number in range(count)]
        summary = self.wrk(case.method, names, size if case.method == "PUT" else 0, case.clients, seconds)
        # Large objects may be in flight when the time is up, so count the bytes received.
        bytes_per_s = summary["bytes"] / summary["seconds"] if case.method == "GET" else summary["per_s"] * size
        return {**summary, "mb_per_s": bytes_per_s / 1e6}

    def wrk(self, method: str, names: list[str], body_bytes: int, clients: int, seconds: float = 0.0) -> Result:
        """Runs wrk. Without `seconds`, requests each name once."""
        self._targets.write_text("\n".join(self._signed(method, names)) + "\n")
        threads = min(clients, 3)
        environment = {
            "METHOD": method,
            "TARGETS": str(self._targets),
            "BODY_BYTES": str(body_bytes),
            "THREADS": str(threads),
            "ADDRESSES": " ".join(urlsplit(url).netloc for url in self._store.urls),
            **({} if seconds else {"ONCE": "1"}),
        }
        command = ["wrk", f"-t{threads}", f"-c{clients}", f"-d{seconds or LOAD_S_MAX:.0f}s", "--timeout=60s"]
        script = ["-s", str(Path(__file__).with_name("load.lua")), self._store.urls[0]]
        last = ""
        finished = 0
        os.sync()  # Otherwise this workload would pay for the writeback of the previous one.
        with subprocess.Popen(
            [*command, *script], stdout=subprocess.PIPE, text=True, env={**os.environ, **environment}
        ) as process:
            assert process.stdout is not None
            for last in process.stdout:
                if last == "finished\n":
                    finished += 1
                if finished == threads:
                    finished = 0
                    process.send_signal(signal.SIGINT)
        summary: Result = json.loads(last)
        return {**summary, "per_s": (summary["requests"] - summary["failed"]) / summary["seconds"]}

    def load(self, first: int, count: int) -> Result:
        """Stores small objects, and returns the throughput and the total memory and disk use."""
        names = [f"small/{number:09}" for number in range(first, first + count)]
        summary = self.wrk("PUT", names, SMALL_BYTES, 32)
        rss_mb = sum(process_stat(pid).rss_mib for pid in self._store.pids)
        disk = int(
            subprocess.run(
                ["du", "-s", "--block-size=1M", str(self._store.folder)], capture_output=True, text=True, check=True
            ).stdout.split()[0]
        )
        return {"per_s": summary["per_s"], "failed": summary["failed"], "rss_mb": rss_mb, "disk_mb": disk}

    def list_all(self) -> Result:
        """Lists all keys with the prefix `small/`, 1,000 per request."""
        keys = 0
        token = ""
        start_s = time.monotonic()
        while True:
            query = f"{token and f'continuation-token={token}&'}list-type=2&max-keys=1000&prefix=small%2F"
            page = self.request("GET", "", query=query).decode()
            keys += page.count("<Key>")
            next_token = re.search("<NextContinuationToken>(.*?)<", page)
            if next_token is None:
                return {"keys": keys, "per_s": keys / (time.monotonic() - start_s)}
            token = quote(next_token[1], safe="")


def measure(store: Store, folder: Path, options: argparse.Namespace) -> dict[str, Result]:
    driver = StoreDriver(store, folder)
    results = {}

    def record(name: str, result: Result) -> None:
        results[name] = result
        text = ", ".join(f"{metric} {value:,.1f}" for metric, value in result.items())
        print(f"  {name}: {text}", file=sys.stderr, flush=True)

    is_file_server = isinstance(store, Nginx)
    if not is_file_server:
        driver.prepare()
    selected = [case for case in cases(quick=options.quick) if case.method == "GET" or not is_file_server]
    for size in dict.fromkeys(case.size for case in selected):
        driver.store_for_reading(size)
    for case in selected:
        record(str(case), driver.run(case, options.seconds))
    if not is_file_server:
        step = min(OBJECTS_PER_STEP, options.load)
        for stored in range(step, options.load + 1, step):
            record(f"PUT small objects up to {stored:,}", driver.load(stored - step, step))
        record(f"list {options.load:,} objects, keys", driver.list_all())
    return results


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.objects", description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, help="the duration per workload (default: 5; 3 when quick)")
    parser.add_argument("--quick", action="store_true", help="run only the main workloads")
    parser.add_argument(
        "--load", type=int, help="the number of small objects to store and list (default: 100,000; 10,000 when quick)"
    )
    parser.add_argument(
        "--systems", nargs="+", choices=["orrery", "seaweedfs", "nginx"], default=["orrery", "seaweedfs", "nginx"]
    )
    parser.add_argument(
        "--out", type=Path, default=Path("build/bench-objects"), help="the directory for results.json and plot.svg"
    )
    options = parser.parse_args()
    options.seconds = options.seconds or (3.0 if options.quick else 5.0)
    options.load = options.load or (10_000 if options.quick else 100_000)
    peers = {"seaweedfs": prerequisites.SEAWEEDFS, "nginx": prerequisites.NGINX}
    prerequisites.require(prerequisites.WRK, *(peers[system] for system in options.systems if system in peers))
    store_classes: dict[str, Callable[[Path], Store]] = {"orrery": Orrery, "seaweedfs": SeaweedFs, "nginx": Nginx}
    results = {}
    for system in options.systems:
        print(system, file=sys.stderr, flush=True)
        with tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=os.environ.get("BENCH_DIR")) as name:
            with ExitStack() as stack:
                store = store_classes[system](Path(name) / system)
                stack.callback(store.close)
                results[system] = measure(store, Path(name), options)
    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / "results.json").write_text(json.dumps(results, indent=2) + "\n")
    rows = list(dict.fromkeys(name for each in results.values() for name in each))
    values = [(row, system, each[row]["per_s"]) for row in rows for system, each in results.items() if row in each]
    (options.out / "plot.svg").write_text(render_bars("per second", values))
    print_table(
        ("workload, per second", *results),
        [(row, *(each.get(row, {}).get("per_s") for each in results.values())) for row in rows],
    )
    for system, each in results.items():
        for row, result in each.items():
            if result.get("failed"):
                print(f"{system}, {row}: {result['failed']:,.0f} requests failed and are not counted.\n")
    if {"orrery", "seaweedfs"} <= results.keys():
        for case in HEADLINE_CASES:
            rate, peer_rate = (results[system][str(case)]["per_s"] for system in ("orrery", "seaweedfs"))
            peer_name = "SeaweedFS, one unsynced copy" if case.method == "PUT" else "SeaweedFS"
            workload = f"objects: {case.method} {case.size}{', one client' if case.clients == 1 else ''}"
            record_headline(Headline(workload, rate, peer_name, peer_rate))
    return 0


if __name__ == "__main__":
    sys.exit(main())
