"""Compares three search nodes with one OpenSearch node: `make bench-search`."""

import argparse
import os
import sys
import time
from pathlib import Path
from statistics import median

from bench import prerequisites as needs
from bench.report import Headline, format_ratio, print_table, record_headline
from bench.search import cranfield
from bench.search.load import (
    INDEXING,
    PROPERTIES,
    QUERY_WORKLOADS,
    SCAN_PROPERTIES,
    SCAN_WORKLOADS,
    Documents,
    Rates,
    generate_documents,
    generate_scan_documents,
    index_documents,
    measure_queries,
)
from bench.search.servers import Server, opensearch, orrery

SUMMARY_WORKLOADS = (INDEXING, "term queries", "phrase queries", "terms aggregations", "fuzzy queries", *SCAN_WORKLOADS)
WARM_UP_DOCUMENTS = 10_000
IDLE_MEMORY = "idle memory, no index (MiB)"
LOADED_MEMORY = "idle memory after the workloads (MiB)"
NDCG = "nDCG@10"
COMPILER_BEFORE = "JIT time before the measurement (s)"
COMPILER_AFTER = "JIT time after the measurement (s)"
SCAN_METHOD = (
    "The last four workloads each repeat one request on an unchanged index, after the memory measurement.\n"
    "Caches are warm: Orrery has its columns in memory. OpenSearch's request cache is off, and Orrery has none."
)


def warm_up(server: Server, documents: Documents, queries: int, rounds: int) -> None:
    """Repeats all workloads on a smaller index. The rates on standard error show whether they have converged.

    A JIT compiler counts calls, so a fixed duration would leave it less warm on a slower machine.
    """
    documents = documents[:WARM_UP_DOCUMENTS]
    for number in range(1, rounds + 1):
        name = f"warm-up-{number}"
        index_documents(server, name, PROPERTIES, documents)
        measure_queries([server], name, documents, queries, 1)
        server.request("DELETE", f"/{name}")


def measure_scans(ours: Server, peer: Server, arguments: argparse.Namespace) -> list[Rates]:
    """Returns both systems' rates of the searches that match a whole index, with warm caches."""
    documents = generate_scan_documents(arguments.scan_documents)
    queries = arguments.scan_queries
    for server in (ours, peer):
        index_documents(server, "scanned", SCAN_PROPERTIES, documents)
    measure_queries([peer], "scanned", documents, queries, arguments.warm_up_rounds, SCAN_WORKLOADS)
    measure_queries([ours], "scanned", documents, 1, 1, SCAN_WORKLOADS)  # This reads the columns.
    return measure_queries([ours, peer], "scanned", documents, queries, arguments.rounds, SCAN_WORKLOADS)


def measure(ours: Server, peer: Server, documents: Documents, arguments: argparse.Namespace) -> list[Rates]:
    """Returns the rates, the memory use and, if the collection is available, the ranking quality of both systems."""
    results: dict[Server, Rates] = {server: {IDLE_MEMORY: server.memory_mib()} for server in (ours, peer)}
    warm_up(peer, documents, 2 * arguments.queries, arguments.warm_up_rounds)
    for server, own in results.items():
        if arguments.cranfield:
            own[NDCG] = cranfield.ndcg(server, Path(arguments.cranfield))
        own[COMPILER_BEFORE] = server.compiler_s()
        own[INDEXING] = index_documents(server, "measured", PROPERTIES, documents)
    rates = measure_queries([*results], "measured", documents, arguments.queries, arguments.rounds)
    time.sleep(arguments.idle_seconds)
    for (server, own), own_rates in zip(results.items(), rates, strict=True):
        own.update(own_rates | {LOADED_MEMORY: server.memory_mib()})
    loads = {server: [own[INDEXING]] for server, own in results.items()}
    for number in range(1, arguments.loads):
        for server, own_loads in loads.items():
            own_loads.append(index_documents(server, f"measured-{number}", PROPERTIES, documents))
    print(f"{INDEXING}:", *([*map(round, each)] for each in loads.values()), file=sys.stderr)
    for own, own_rates in zip(results.values(), measure_scans(ours, peer, arguments), strict=True):
        own.update(own_rates)
    return [
        own | {INDEXING: median(loads[server]), COMPILER_AFTER: server.compiler_s()} for server, own in results.items()
    ]


def report(ours: dict[str, float], peer: dict[str, float]) -> None:
    """Prints each measure, and records the summary rows."""
    rows: list[tuple[object, ...]] = []
    for name in (INDEXING, *QUERY_WORKLOADS, *SCAN_WORKLOADS):
        ratio = ours[name] / peer[name]
        rows.append((f"{name} (per CPU second)", ours[name], peer[name], format_ratio(ratio)))
        if name in SUMMARY_WORKLOADS:
            workload = f"search: {name}"
            if name == INDEXING:
                workload += ", busiest node"
            elif name in SCAN_WORKLOADS:
                workload += ", warm caches"
            record_headline(Headline(workload, ours[name], "OpenSearch", peer[name], "/CPU s"))
    for name in (IDLE_MEMORY, LOADED_MEMORY):
        ratio = ours[name] / peer[name]
        rows.append((name, ours[name], peer[name], format_ratio(ratio)))
    record_headline(Headline("search: idle memory", ours[IDLE_MEMORY], "OpenSearch", peer[IDLE_MEMORY], " MiB", True))
    if NDCG in ours:
        rows.append((f"{NDCG} on Cranfield", f"{ours[NDCG]:.4f}", f"{peer[NDCG]:.4f}", None))
    print_table(("measure", "Orrery", "OpenSearch", "ratio"), rows)
    before_s = peer[COMPILER_BEFORE]
    after_s = peer[COMPILER_AFTER]
    print(
        f"JIT compilation took {before_s:.0f} CPU seconds before and {after_s - before_s:.0f} during the measurement."
    )
    print(SCAN_METHOD)
    print(cranfield.CREDIT if NDCG in ours else f"{NDCG} was not measured, because `CRANFIELD` was not set.")


def main() -> None:
    """Runs the benchmark on temporary servers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--cranfield",
        default=os.environ.get("CRANFIELD"),
        help=f"a checkout of {cranfield.REPOSITORY} (default: $CRANFIELD)",
    )
    parser.add_argument("--documents", type=int, default=50_000)
    parser.add_argument("--queries", type=int, default=1000, help="queries per workload and round")
    parser.add_argument("--scan-documents", type=int, default=100_000, help="matches of each sort or large aggregation")
    parser.add_argument("--scan-queries", type=int, default=30, help="such searches per workload and round")
    parser.add_argument("--rounds", type=int, default=5, help="rounds per query workload")
    parser.add_argument("--loads", type=int, default=3, help="repetitions of the indexing workload")
    parser.add_argument("--warm-up-rounds", type=int, default=6, help="repetitions of OpenSearch's warm-up")
    parser.add_argument("--idle-seconds", type=float, default=5.0, help="pause before the last memory measurement")
    arguments = parser.parse_args()
    needs.require(needs.OPENSEARCH)
    if arguments.cranfield and not Path(arguments.cranfield, cranfield.DOCUMENTS_FILE).is_file():
        parser.error(f"{arguments.cranfield} is not a checkout of {cranfield.REPOSITORY}")
    documents = generate_documents(arguments.documents)
    with orrery() as ours, opensearch() as peer:
        report(*measure(ours, peer, documents, arguments))


if __name__ == "__main__":
    main()
