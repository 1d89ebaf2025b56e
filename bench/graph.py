"""Measures a two-hop query on a small and on a large property graph: `make bench-graph`."""

import argparse
import random
import statistics
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from bench.report import print_table
from orrery_client import Edge, Graph, Kv, Node
from tests.conformance.clusters import OrreryCluster

DEGREE = 10
QUERIES = 500


def load(graph: Graph, nodes: int) -> float:
    """Gives each node `DEGREE` edges to random nodes, and returns the edges per second."""
    draw = random.Random(0)
    started_s = time.perf_counter()
    graph.load(Node(each, "person", {"name": f"person {each}"}) for each in range(nodes))
    graph.load(Edge(each, "knows", other) for each in range(nodes) for other in draw.sample(range(nodes), DEGREE))
    return nodes * DEGREE / (time.perf_counter() - started_s)


def time_query_ms(graph: Graph, start: int) -> float:
    started_s = time.perf_counter()
    if len(graph.nodes(start).out("knows").out("knows").to_list()) != DEGREE**2:
        raise SystemExit("the query has returned a wrong result")
    return 1000 * (time.perf_counter() - started_s)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--edges", type=int, nargs="+", default=[20_000, 200_000], help="the sizes of the graphs")
    sizes = [each // DEGREE for each in parser.parse_args().edges]
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="orrery-bench-")))
        graphs = []
        for number in range(len(sizes)):
            cluster = stack.enter_context(closing(OrreryCluster(folder / str(number))))
            graphs.append(stack.enter_context(Kv(",".join(cluster.client_addresses))).graph("people"))
        rates = [*map(load, graphs, sizes)]
        draw = random.Random(1)
        turns = [[*map(time_query_ms, graphs, map(draw.randrange, sizes))] for _ in range(QUERIES)]
    times = [statistics.quantiles(each, n=10) for each in zip(*turns, strict=True)]
    print_table(
        ("Edges", "Loaded edges/s", "Two hops, p50 (ms)", "p90 (ms)", "p50 as a ratio to the first"),
        [
            (nodes * DEGREE, rate, own[4], own[8], f"{own[4] / times[0][4]:.2f}")
            for nodes, rate, own in zip(sizes, rates, times, strict=True)
        ],
        text_columns=0,
    )


if __name__ == "__main__":
    main()
