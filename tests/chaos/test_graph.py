"""Concurrent writers of a property graph continue through kills of kv's leader, and every revision is consistent."""

import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from threading import Event

import pytest

from orrery_client import Edge, Kv, Node, NodeNotFound, Unavailable
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason, wait_for
from tests.graph_invariants import check_graph

WRITERS = 4
KILLS = 2
ROUNDS = 10


@pytest.mark.timeout(240)
def test_a_graph_stays_consistent_through_kills_of_the_leader(tmp_path):
    def write(writer):
        """Changes shared hubs, and returns the acknowledged edges between its own nodes, which nobody removes."""
        draw = random.Random(writer)
        acknowledged = set()
        while not is_over.is_set():
            rounds[writer] += 1
            own = f"{writer}-{rounds[writer]}"
            hub = draw.randrange(3)
            with suppress(Unavailable, NodeNotFound):
                graph.add([Node(own, "leaf", {"n": hub}), Edge(own, "in", "root")])
                acknowledged.add(own)
                graph.add_edge("root", "temporary", own)
                graph.remove_edge("root", "temporary", own)
                removed.add(own)
                graph.add([Node(hub, "hub", {"n": draw.randrange(3)}), Edge(hub, "to", own), Edge(own, "to", hub)])
                graph.add_edge(hub, "to", draw.randrange(3), n=writer)
                if draw.random() < 0.1:
                    graph.remove_node(hub)
                elif draw.random() < 0.1:
                    draw.choice([graph.create_index, graph.drop_index])("n")
        return acknowledged

    def read():
        while not is_over.is_set():
            with suppress(Unavailable):
                check_graph(kv.scan("graphs/g/"), "g")
                view = graph.snapshot()
                assert len(view.nodes().out("to").to_list()) == len(view.nodes().in_("to").to_list())
                indexed, scanned = (view.nodes().has("n", each).ids().to_list() for each in (1, lambda n: n == 1))
                assert set(indexed) == set(scanned)

    def wait_for_writes():
        goal = sum(rounds) + WRITERS * ROUNDS
        wait_for("the writers make progress", lambda: sum(rounds) >= goal or any(each.done() for each in tasks), 60)

    if reason := orrery_skip_reason():
        pytest.skip(reason)
    is_over = Event()
    rounds = [0] * WRITERS
    removed = set()
    with closing(OrreryCluster(tmp_path)) as cluster, Kv(",".join(cluster.client_addresses)) as kv:
        (graph := kv.graph("g")).add_node("root", "root")
        with ThreadPoolExecutor(WRITERS + 1) as pool:
            tasks = [*(pool.submit(write, each) for each in range(WRITERS)), pool.submit(read)]
            try:
                for _ in range(KILLS):
                    wait_for_writes()
                    cluster.kill(leader := cluster.wait_for_role("kv")["node"])
                    wait_for_writes()
                    cluster.start(leader)
            finally:
                is_over.set()
        acknowledged = set().union(*(each.result() or () for each in tasks))
        assert len(acknowledged) > KILLS * WRITERS * ROUNDS
        assert acknowledged <= set(graph.nodes("root").in_().ids().to_list())
        assert removed.isdisjoint(graph.nodes("root").out().ids().to_list())
        graph.vacuum()
        assert check_graph(kv.scan("graphs/g/"), "g") == 0
