"""Measures the cost of picking an endpoint and the overhead of a balanced channel.

    python -m bench.discovery [--quick]

Picks: CPU time per pick among 100 endpoints, best of several rounds. Calls: sequential unary calls over loopback,
alternating between plain and balanced channels, with the server in the same process. The result is the difference in
CPU time per call, so the server's share cancels out. Ring: load imbalance, and the share of keys that move to a new
node. Prints Markdown tables.
"""

import argparse
import statistics
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import grpc
import grpc.aio
import uvloop

from bench.report import print_table
from cluster.discovery import BalancedOptions, StaticSource
from cluster.discovery.channel import balanced_channel
from net.resilience import Balancer, BalancerTarget, LeastRequest, RingHash, RoundRobin
from net.rpc import create_channel, create_server, listen
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from structures.hash_ring import HashRing, ring_hash

ENDPOINTS = 100
ROUNDS = 7


def best_us(work: Callable[[], None], iterations: int) -> float:
    rounds = []
    for _ in range(ROUNDS):
        start_ns = time.process_time_ns()
        for _ in range(iterations):
            work()
        rounds.append((time.process_time_ns() - start_ns) / iterations / 1e3)
    return min(rounds)


def measure_picks(iterations: int) -> list[tuple[str, float, float]]:
    random = SystemRandomness()
    cases: list[tuple[str, Balancer[BalancerTarget], bool, bytes | None]] = [
        ("round robin", RoundRobin(random), False, None),
        ("round robin, weights 1 to 10", RoundRobin(random), True, None),
        ("least request of two", LeastRequest(random), False, None),
        ("least request of two, weights 1 to 10", LeastRequest(random), True, None),
        ("ring hash", RingHash(random), False, b"customer-4711"),
        ("ring hash, bounded load", RingHash(random, 1.25), False, b"customer-4711"),
        ("ring hash, weights 1 to 10", RingHash(random), True, b"customer-4711"),
    ]
    rows = []
    for name, balancer, is_weighted, key in cases:
        targets = [BalancerTarget(f"10.0.0.{n}:80", 1 + n % 10 if is_weighted else 1) for n in range(ENDPOINTS)]
        for number, target in enumerate(targets):
            target.in_flight = number % 3
        balancer.update(targets, targets)
        pick = balancer.pick
        excluded = ()
        pick_us = best_us(lambda pick=pick, key=key, excluded=excluded: pick(key, excluded, 100), iterations)
        start_ns = time.process_time_ns()
        balancer.update(targets, targets[1:])
        rows.append((name, pick_us, (time.process_time_ns() - start_ns) / 1e3))
    return rows


class Echo(grpc.GenericRpcHandler):
    async def echo(self, request: bytes, context: Any) -> bytes:
        return request

    def service(self, details: grpc.HandlerCallDetails) -> "grpc.RpcMethodHandler[Any, Any] | None":
        return grpc.unary_unary_rpc_method_handler(self.echo)  # type: ignore[arg-type]


async def measure_calls(iterations: int) -> list[tuple[str, float]]:
    net = EventLoopNet()
    random = SystemRandomness()
    servers = []
    addresses = []
    for _ in range(3):
        server = create_server(net=net)
        server.add_generic_rpc_handlers([Echo()])
        addresses.append(f"127.0.0.1:{await listen(server, '127.0.0.1:0')}")
        await server.start()
        servers.append(server)
    # The baseline also rotates over three channels, because switching connections has its own cost.
    plain = [create_channel(address, net=net, random=random) for address in addresses]
    channels: dict[str, Any] = {}
    for name, balancer in (
        ("round robin", RoundRobin(random)),
        ("least request of two", LeastRequest(random)),
        ("ring hash", RingHash(random)),
    ):
        channels[name] = balanced_channel(
            StaticSource(addresses), balancer, BalancedOptions(name="echo"), net=net, random=random, clock=SystemClock()
        )
    methods: dict[str, list[Callable[..., Awaitable[bytes]]]] = {"plain": []}
    for channel in plain:
        await channel.channel_ready()
        plain_method: Any = channel.unary_unary("/t/echo")
        methods["plain"].append(plain_method)
    for name, channel in channels.items():
        await channel.channel_ready()
        methods[name] = [channel.unary_unary("/t/echo")] * len(plain)
    for method in [method for each in methods.values() for method in each * 50]:
        await method(b"x")
    rounds: dict[str, list[float]] = {name: [] for name in methods}
    for _ in range(ROUNDS * 3):
        for name, each in methods.items():
            start_ns = time.process_time_ns()
            for _ in range(iterations // len(each)):
                for method in each:
                    await method(b"x")
            rounds[name].append((time.process_time_ns() - start_ns) / (iterations // len(each) * len(each)) / 1e3)
    base = rounds["plain"]
    rows = [("plain channels, client and server together, median", statistics.median(base))]
    for name in channels:
        added = sorted(balanced_us - plain_us for balanced_us, plain_us in zip(rounds[name], base, strict=True))
        rows.append((f"overhead of {name}, median of {len(added)} rounds", statistics.median(added)))
        rows.append((f"overhead of {name}, difference of the best rounds", min(rounds[name]) - min(base)))
    for channel in [*plain, *channels.values()]:
        await channel.close()
    for server in servers:
        await server.stop(None)
    return rows


def measure_ring(keys: int) -> list[tuple[str, float, float, float]]:
    rows = []
    hashes = [ring_hash(b"key-%d" % number) for number in range(keys)]
    for nodes in (3, 10, 100):
        hash_ring = HashRing({f"node-{number}": 160 for number in range(nodes)})
        before = [hash_ring.lookup(value) for value in hashes]
        loads = Counter(before)
        start_ns = time.process_time_ns()
        hash_ring.set_node("node-new", 160)
        elapsed_ms = (time.process_time_ns() - start_ns) / 1e6
        moved = sum(hash_ring.lookup(value) != old for value, old in zip(hashes, before, strict=True))
        rows.append((str(nodes), max(loads.values()) * nodes / keys, moved * (nodes + 1) / keys, elapsed_ms))
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true")
    quick = parser.parse_args().quick
    print_table(
        (f"balancer, {ENDPOINTS} endpoints", "pick, µs", "endpoint update, µs"),
        measure_picks(2_000 if quick else 50_000),
    )
    print_table(("unary call", "CPU time, µs"), uvloop.run(measure_calls(200 if quick else 2_000)))
    print_table(
        ("nodes, 160 points each", "maximum / mean load", "keys moved to a new node / ideal", "time to add a node, ms"),
        measure_ring(10_000 if quick else 200_000),
    )


if __name__ == "__main__":
    main()
