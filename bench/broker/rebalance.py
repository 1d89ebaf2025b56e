"""Benchmarks rebalances of 20 consumers: `python -m bench.broker.rebalance`, or `make bench-broker-rebalance`.

The consumers are librdkafka's, with the consumer protocol (KIP-848). They learn of a rebalance through heartbeats. For
a group of this size, Orrery has Kafka's default interval of five seconds.
"""

import argparse
import os
import statistics
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

from bench import prerequisites
from bench.broker.__main__ import Brokers, OrreryBrokers, run_load
from bench.broker.kafka import KafkaBrokers
from bench.report import Headline, print_table, record_headline

LOAD = "rebalance rebalance --partitions=60"
ROWS = {"all_join_s": "20 consumers join, s", "one_leaves_s": "one leaves, s", "one_joins_s": "one joins, s"}


def measure(clusters: dict[str, Brokers], rounds: int) -> dict[str, dict[str, float]]:
    """Returns the median of each metric, by system. The systems take turns after one discarded round."""
    for brokers in clusters.values():
        run_load(brokers, LOAD, seconds=0, quiet=True)
    runs: dict[str, list[dict[str, float]]] = {system: [] for system in clusters}
    for _ in range(rounds):
        for system, brokers in clusters.items():
            runs[system].append(run_load(brokers, LOAD, seconds=0))
    medians = {}
    for system, results in runs.items():
        medians[system] = {metric: statistics.median(result[metric] for result in results) for metric in ROWS}
    return medians


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.broker.rebalance", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="the measured rounds (default: %(default)s)")
    options = parser.parse_args()
    prerequisites.require(prerequisites.CLIENTS, prerequisites.JAVA, prerequisites.KAFKA)
    with ExitStack() as stack:
        temporary = tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=os.environ.get("BENCH_DIR"))
        folder = Path(stack.enter_context(temporary))
        kafka = stack.enter_context(closing(KafkaBrokers(folder / "kafka")))
        orrery = stack.enter_context(closing(OrreryBrokers(folder / "orrery")))
        results = measure({"orrery": orrery, "kafka": kafka}, options.rounds)
    rows = [(title, results["orrery"][metric], results["kafka"][metric]) for metric, title in ROWS.items()]
    print_table(("rebalance", "orrery", "kafka"), rows)
    orrery_s = results["orrery"]["all_join_s"]
    kafka_s = results["kafka"]["all_join_s"]
    record_headline(Headline("broker: 20 consumers join", orrery_s, "Kafka", kafka_s, " s", lower_is_better=True))


if __name__ == "__main__":
    main()
