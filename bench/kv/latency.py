"""Measures single-write latency: `python -m bench.kv.latency [--seconds S]`, or `make bench-kv-latency`.

One client sends sequential 1 KiB puts to the leader of three members on loopback, so no writes are batched. Compares
Orrery's kv with Debian's etcd-server, using the same client on Orrery's gRPC engine. The systems start with empty
storage on one machine, and take short turns.
"""

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack, closing
from dataclasses import asdict, astuple, dataclass
from functools import partial
from itertools import cycle
from pathlib import Path
from typing import TYPE_CHECKING

import grpc.aio
import uvloop

from bench import prerequisites
from bench.kv.__main__ import START_S_MAX, KvCluster
from bench.report import Headline, print_table, record_headline
from bench.turns import time_in_turns
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, StatusRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, MaintenanceStub
from net.rpc.factories import create_channel
from runtime.real import EventLoopNet, SystemRandomness
from tests.conformance.clusters import EtcdCluster

if TYPE_CHECKING:
    from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVAsyncStub

WARM_UP_S = 0.5
KEYS = [b"key-%d" % number for number in range(1000)]
VALUE = b"v" * 1024


@dataclass(frozen=True)
class Result:
    """The results of one system."""

    system: str
    puts_per_s: float
    p50_ms: float
    p90_ms: float
    p99_ms: float


async def wait_for_leader(addresses: list[str]) -> str:
    """Waits for a leader and returns its address."""
    deadline_s = time.monotonic() + START_S_MAX
    while time.monotonic() < deadline_s:
        for address in addresses:
            channel = create_channel(address, net=EventLoopNet(), random=SystemRandomness())
            try:
                status = await MaintenanceStub(channel).Status(StatusRequest(), timeout=5)
                if status.leader == status.header.member_id:
                    return address
            except grpc.aio.AioRpcError:
                pass
            finally:
                await channel.close()
    raise SystemExit("bench-kv-latency: timed out waiting for a leader")


def summarize(system: str, latencies_s: list[float]) -> Result:
    latencies_s = sorted(latencies_s)
    p50, p90, p99 = (round(latencies_s[int(len(latencies_s) * quantile)] * 1e3, 3) for quantile in (0.5, 0.9, 0.99))
    return Result(system, round(len(latencies_s) / sum(latencies_s), 1), p50, p90, p99)


async def measure(addresses: dict[str, list[str]], seconds: float) -> list[Result]:
    """Measures each system, given its members' addresses, for `seconds` in total."""
    keys = cycle(KEYS)

    async def put(kv: "KVAsyncStub") -> None:
        await kv.Put(PutRequest(key=next(keys), value=VALUE))

    async with AsyncExitStack() as stack:
        puts = {}
        for system, members in addresses.items():
            channel = create_channel(await wait_for_leader(members), net=EventLoopNet(), random=SystemRandomness())
            puts[system] = partial(put, KVStub(await stack.enter_async_context(channel)))
        await time_in_turns(puts, WARM_UP_S)
        return [summarize(*each) for each in (await time_in_turns(puts, seconds)).items()]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.kv.latency", description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=5.0, help="the duration per system (default: %(default)s)")
    parser.add_argument("--systems", nargs="+", metavar="NAME", help="the systems to measure (default: all)")
    parser.add_argument("--out", type=Path, default=Path("build/bench-kv"), help="the directory for latency.json")
    options = parser.parse_args()
    systems: dict[str, Callable[[Path], KvCluster | EtcdCluster]] = {
        "orrery": lambda folder: KvCluster(folder, "auto"),
        "orrery on lsm": lambda folder: KvCluster(folder, "lsm"),
        "etcd": EtcdCluster,
    }
    if options.systems:
        systems = {name: systems[name] for name in options.systems}
    if "etcd" in systems:
        prerequisites.require(prerequisites.ETCD)
    with tempfile.TemporaryDirectory(prefix="orrery-bench-") as folder, ExitStack() as stack:
        addresses = {
            system: stack.enter_context(closing(start(Path(folder) / system.replace(" ", "-")))).client_addresses
            for system, start in systems.items()
        }
        results = uvloop.run(measure(addresses, options.seconds))
    options.out.mkdir(parents=True, exist_ok=True)
    (options.out / "latency.json").write_text(json.dumps([asdict(result) for result in results], indent=2) + "\n")
    print_table(("system", "puts/s", "p50, ms", "p90, ms", "p99, ms"), map(astuple, results))
    p50_ms = {result.system: result.p50_ms for result in results}
    if {"orrery", "etcd"} <= p50_ms.keys():
        workload = "kv: single-client write latency, p50"
        record_headline(Headline(workload, p50_ms["orrery"], "etcd", p50_ms["etcd"], " ms", lower_is_better=True))
    return 0


if __name__ == "__main__":
    sys.exit(main())
