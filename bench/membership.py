"""Measures the speed and accuracy of failure detection, for comparison with the SWIM and Lifeguard papers.

    python -m bench.membership [--quick] [--only PART]

Runs the production code of `cluster.membership.core`, including its wire format, on the lightweight network of its
`testing` module. Time is virtual, so results are independent of the machine and reproducible from a seed. A tick is 0.1
s and the probe interval 1 s. Writes build/bench-membership/results.json and prints Markdown tables.
"""

import argparse
import dataclasses
import gc
import json
import os
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from cluster.membership.core import EventKind, SwimConfig, SwimExtensions
from cluster.membership.envelope import PLAIN_BYTES
from runtime.sim import SeededRandomness
from tests.unit.cluster.membership.core.testing.cluster import Cluster, NetworkConditions

TICKS_PER_S = 10
HEADERS_BYTES = 28
"""The size of the IPv4 and UDP headers."""
OUT = "build/bench-membership"

SWIM = "SWIM"
PLAIN = "no Lifeguard"
FULL = "Lifeguard"
VARIANTS = {
    SWIM: SwimConfig(mechanisms=SwimExtensions.swim()),
    PLAIN: SwimConfig(mechanisms=SwimExtensions.without_lifeguard()),
    FULL: SwimConfig(),
}

COLUMN_TITLES = {
    "messages_per_node_s": "packets/s",
    "bytes_per_node_s": "bytes/s",
    "busy_bytes_per_node_s": "bytes/s during crashes",
    "suspected_s": "first suspicion, s",
    "failed_s": "first detection, s",
    "disseminated_s": "full dissemination, s",
    "disseminated_s_max": "full dissemination, maximum s",
    "spread_s": "first to last detection, s",
    "undisseminated": "crashes not fully disseminated",
    "false_failures": "false failures",
    "false_suspicions": "false suspicions",
    "false_failures_healthy": "false failures among healthy members",
    "slow_declared_dead": "slow members declared dead",
    "member_list_complete_s": "member list complete, s",
    "join_disseminated_s": "join disseminated, s",
    "bytes_per_join": "cluster traffic per join, bytes",
}


@dataclass(frozen=True)
class MembershipRow:
    experiment: str
    members: int
    variant: str
    conditions: str
    metrics: dict[str, float | None]


def create_cluster(members: int, config: SwimConfig, conditions: NetworkConditions, seed: int) -> Cluster:
    gc.unfreeze()
    gc.collect()
    gc.disable()
    randomness = SeededRandomness(random.Random(f"{seed}/{members}"))
    cluster = Cluster(randomness, conditions, overhead_bytes=PLAIN_BYTES + HEADERS_BYTES)
    for number in range(members):
        cluster.add(f"member-{number}", config)
    cluster.introduce_all()
    gc.freeze()
    gc.enable()
    return cluster


def traffic(cluster: Cluster) -> tuple[int, int, int]:
    nodes = cluster.nodes.values()
    return (
        sum(node.sent for node in nodes),
        sum(node.sent_bytes + node.stream_bytes for node in nodes),
        max(node.sent_bytes + node.stream_bytes for node in nodes),
    )


def measure_traffic(cluster: Cluster, work: Callable[[], object]) -> dict[str, float | None]:
    before = traffic(cluster)
    start = cluster.now
    work()
    after = traffic(cluster)
    seconds = (cluster.now - start) / TICKS_PER_S
    share = len(cluster.nodes) * seconds
    return {
        "messages_per_node_s": round((after[0] - before[0]) / share, 2),
        "bytes_per_node_s": round((after[1] - before[1]) / share, 1),
    }


def false_positives(cluster: Cluster, dead: Iterable[str], slow_members: Iterable[str] = ()) -> tuple[int, int, int]:
    """Counts false failures, those of them that involve no slow member, and false suspicions."""
    dead = set(dead)
    slow_members = set(slow_members)
    false_events = [event for event in cluster.events if event.subject not in dead]
    failed = [event for event in false_events if event.kind is EventKind.FAILED]
    healthy = [event for event in failed if event.listener not in slow_members and event.subject not in slow_members]
    suspected = {(event.subject, event.listener) for event in false_events if event.kind is EventKind.SUSPECT}
    return len(failed), len(healthy), len(suspected)


def measure_crashes(members: int, variant: str, loss: float, seeds: range, crashes: int) -> MembershipRow:
    """Aggregates `measure_crashes_once` over seeds: medians of medians, sums of errors, and maxima of maxima."""
    rows = [measure_crashes_once(members, variant, loss, seed, crashes) for seed in seeds]
    metrics: dict[str, float | None] = {}
    for key in rows[0]:
        values = [value for row in rows if (value := row[key]) is not None]
        if key in ("undisseminated", "false_failures", "false_suspicions"):
            metrics[key] = sum(values)
        else:
            metrics[key] = max(values) if key.endswith("_max") else rounded_median(values)
    metrics["deaths"] = crashes * len(seeds)
    return MembershipRow("deaths", members, variant, f"loss {loss:.0%}", metrics)


def measure_crashes_once(members: int, variant: str, loss: float, seed: int, crashes: int) -> dict[str, float | None]:
    """Runs a quiet period, then permanently crashes members one at a time."""
    cluster = create_cluster(members, VARIANTS[variant], NetworkConditions(loss=loss), seed)
    cluster.run(5 * TICKS_PER_S)
    quiet = measure_traffic(cluster, lambda: cluster.run(60 * TICKS_PER_S))
    crash_ticks: dict[str, float] = {}
    traffic_before = traffic(cluster)
    start_tick = cluster.now

    def kill(name: str) -> Callable[[], None]:
        def action() -> None:
            crash_ticks[name] = cluster.now
            cluster.stop(name)

        return action

    # With 1,000 members, crashes overlap to save run time. Smaller clusters space them out.
    gap_s = 2.3 if members >= 1000 else 1.7 * 12
    victims = [f"member-{number * 3 + 1}" for number in range(crashes)]
    for number, name in enumerate(victims):
        cluster.schedule(cluster.now + number * gap_s * TICKS_PER_S, kill(name))
    cluster.run((crashes * gap_s + 2) * TICKS_PER_S)
    cluster.run(120 * TICKS_PER_S, cluster.has_converged)
    seconds = (cluster.now - start_tick) / TICKS_PER_S
    busy = traffic(cluster)
    living = {node.name for node in cluster.running()}
    first_suspected = []
    first_failed = []
    all_failed = []
    spread = []
    missed = 0
    for name, crash_tick in crash_ticks.items():
        events = [item for item in cluster.events if item.subject == name and item.tick >= crash_tick]
        suspected = [item.tick for item in events if item.kind is EventKind.SUSPECT]
        failed = {item.listener: item.tick for item in events if item.kind is EventKind.FAILED}
        known = [failed[listener] for listener in living if listener in failed]
        if len(known) < len(living):
            missed += 1
            continue
        first_suspected.append((min(suspected) - crash_tick) / TICKS_PER_S)
        first_failed.append((min(known) - crash_tick) / TICKS_PER_S)
        all_failed.append((max(known) - crash_tick) / TICKS_PER_S)
        spread.append((max(known) - min(known)) / TICKS_PER_S)
    false_events, _, suspicions = false_positives(cluster, crash_ticks)
    return {
        **quiet,
        "busy_bytes_per_node_s": round((busy[1] - traffic_before[1]) / members / seconds, 1),
        "suspected_s": rounded_median(first_suspected),
        "failed_s": rounded_median(first_failed),
        "disseminated_s": rounded_median(all_failed),
        "disseminated_s_max": round(max(all_failed), 2) if all_failed else None,
        "spread_s": rounded_median(spread),
        "undisseminated": missed,
        "false_failures": false_events,
        "false_suspicions": suspicions,
    }


def rounded_median(values: list[float]) -> float | None:
    return round(statistics.median(values), 2) if values else None


def measure_slow_members(
    members: int, variant: str, config: SwimConfig, slow_count: int, seconds: int, seed: int
) -> MembershipRow:
    """Simulates slow members, which alternately stall for 0.1 to 16 s and run for 0.1 to 2 s."""
    cluster = create_cluster(members, config, NetworkConditions(loss=0.0), seed)
    cluster.run(5 * TICKS_PER_S)
    slow_names = [f"member-{number * 3 + 1}" for number in range(slow_count)]
    rng = random.Random(f"{seed}/slow")
    end = cluster.now + seconds * TICKS_PER_S

    def stall(name: str) -> Callable[[], None]:
        def action() -> None:
            if cluster.now >= end:
                return
            cluster.set_slow(name, True)
            # Log-uniform from 128 ms to 16 s, like the paper's durations.
            cluster.schedule(cluster.now + TICKS_PER_S * 0.128 * 2 ** rng.uniform(0, 7), run(name))

        return action

    def run(name: str) -> Callable[[], None]:
        def action() -> None:
            cluster.set_slow(name, False)
            cluster.schedule(cluster.now + TICKS_PER_S * 0.1 * 2 ** rng.uniform(0, 4.3), stall(name))

        return action

    for name in slow_names:
        cluster.schedule(cluster.now + rng.uniform(0, 20), stall(name))
    busy = measure_traffic(cluster, lambda: cluster.run(seconds * TICKS_PER_S))
    false_events, healthy, _ = false_positives(cluster, (), slow_names)
    slow_failures = len(
        {
            (event.subject, round(event.tick / 50))
            for event in cluster.events
            if event.kind is EventKind.FAILED and event.subject in set(slow_names)
        }
    )
    return MembershipRow(
        "slow",
        members,
        variant,
        f"{slow_count} slow",
        {
            **busy,
            "false_failures": false_events,
            "false_failures_healthy": healthy,
            "slow_declared_dead": slow_failures,
            "seconds": seconds,
        },
    )


def measure_join(members: int, variant: str, seed: int) -> MembershipRow:
    """Measures a join through one seed: the time until the new member knows all members, and until all know it."""
    cluster = create_cluster(members, VARIANTS[variant], NetworkConditions(), seed)
    cluster.run(5 * TICKS_PER_S)
    disseminated_s: list[float] = []
    list_complete_s: list[float] = []
    before = traffic(cluster)
    for number in range(3):
        name = f"new-{number}"
        node = cluster.add(name, VARIANTS[variant])
        start = cluster.now
        cluster.join(name, "member-0")
        cluster.run(30 * TICKS_PER_S, lambda node=node, total=members + number + 1: node.swim.live_count == total)
        list_complete_s.append((cluster.now - start) / TICKS_PER_S)
        cluster.run(60 * TICKS_PER_S, cluster.has_converged)
        join_ticks = [item.tick for item in cluster.events if item.subject == name and item.kind is EventKind.JOINED]
        disseminated_s.append((max(join_ticks) - start) / TICKS_PER_S)
    after = traffic(cluster)
    return MembershipRow(
        "join",
        members,
        variant,
        "loss 0%",
        {
            "member_list_complete_s": rounded_median(list_complete_s),
            "join_disseminated_s": rounded_median(disseminated_s),
            "bytes_per_join": round((after[1] - before[1]) / 3),
        },
    )


def lifeguard_table(quick: bool) -> list[MembershipRow]:
    """Reproduces the Lifeguard paper's table of mechanisms: 128 members, alpha 5, beta 6, K 3."""
    off = SwimExtensions.without_lifeguard()
    base = SwimConfig(suspicion_factor=5, suspicion_max_factor=6, mechanisms=off)

    def with_(**changes: bool) -> SwimConfig:
        return dataclasses.replace(base, mechanisms=dataclasses.replace(off, **changes))

    variants = {
        "none (alpha 5)": base,
        "LHA-Probe": with_(health_aware_probes=True),
        "LHA-Suspicion": with_(shrinking_suspicion=True),
        "Buddy": with_(buddy=True),
        "all (alpha 5)": with_(health_aware_probes=True, shrinking_suspicion=True, buddy=True),
        "all (alpha 4, the default)": SwimConfig(),
    }
    seconds = 60 if quick else 200
    rows = []
    for count in (4, 16):
        for name, config in variants.items():
            rows.append(report(lambda n=name, k=config, c=count: measure_slow_members(128, n, k, c, seconds, 5)))
    return [dataclasses.replace(row, experiment="mechanisms") for row in rows]


def report(work: Callable[[], MembershipRow]) -> MembershipRow:
    start = time.perf_counter()
    row = work()
    print(f"{time.perf_counter() - start:6.1f} s  {row}", file=sys.stderr, flush=True)
    return row


def measure(quick: bool, only: str | None) -> list[MembershipRow]:
    rows: list[MembershipRow] = []
    sizes = (10, 100) if quick else (10, 100, 1000)
    if only in (None, "deaths"):
        for members in sizes:
            for loss in (0.0, 0.01, 0.05):
                for variant in VARIANTS:
                    # More crashes would leave the small cluster without a majority of observers.
                    crashes, seeds = {10: (3, range(1, 13)), 100: (20, range(1, 3)), 1000: (10, range(1, 2))}[members]
                    rows.append(
                        report(lambda m=members, v=variant, p=loss, c=crashes, s=seeds: measure_crashes(m, v, p, s, c))
                    )
    if only in (None, "slow"):
        for members in sizes:
            for variant in VARIANTS:
                seconds, count = {10: (600, 1), 100: (300, 4), 1000: (30, 40)}[members]
                rows.append(
                    report(
                        lambda m=members, v=variant, c=count, s=seconds: measure_slow_members(
                            m, v, VARIANTS[v], c, s, 2
                        )
                    )
                )
    if only in (None, "join"):
        for members in sizes:
            rows += [report(lambda m=members, v=variant: measure_join(m, v, 3)) for variant in (SWIM, FULL)]
    if only in (None, "mechanisms"):
        rows += lifeguard_table(quick)
    return rows


def table(rows: list[MembershipRow], experiment: str) -> str:
    selected = [row for row in rows if row.experiment == experiment]
    if not selected:
        return ""
    keys = list(selected[0].metrics)
    lines = [
        f"| members | variant | conditions | {' | '.join(COLUMN_TITLES.get(key, key) for key in keys)} |",
        f"|{'---|' * (3 + len(keys))}",
    ]
    for row in selected:
        metrics = " | ".join("" if row.metrics[key] is None else f"{row.metrics[key]:,}" for key in keys)
        lines.append(f"| {row.members:,} | {row.variant} | {row.conditions} | {metrics} |")
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.membership", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="use only 10 and 100 members, and shorter runs")
    parser.add_argument("--only", choices=("deaths", "slow", "join", "mechanisms"), help="run only this experiment")
    arguments = parser.parse_args()
    rows = measure(arguments.quick, arguments.only)
    os.makedirs(OUT, exist_ok=True)
    with open(f"{OUT}/results.json", "w", encoding="utf-8") as file:
        json.dump([dataclasses.asdict(row) for row in rows], file, indent=1)
    for experiment in ("deaths", "slow", "join", "mechanisms"):
        if text := table(rows, experiment):
            print(f"\n{experiment}\n\n{text}")


if __name__ == "__main__":
    main()
