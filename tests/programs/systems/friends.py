"""Social graph workload: friendships change, edges are always symmetric, and returned paths are shortest paths."""

import random
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Event

from orrery_client import Kv, Unavailable
from tests.graph_invariants import check_graph
from tests.programs.systems.workers import Workers

PEOPLE = [f"person-{number}" for number in range(24)]
BOTS = 4
PATH_QUERIES = 40


def play(workers: Workers, is_over: Event) -> str:
    def change_friendships(bot: int) -> dict[frozenset[str], bool]:
        """Changes friendships. Each bot owns a disjoint set of pairs, so it knows their final state."""
        draw = random.Random(bot)
        friends: dict[frozenset[str], bool] = {}
        while not is_over.is_set():
            one, other = draw.sample(range(len(PEOPLE)), 2)
            if (one + other) % BOTS != bot:
                continue
            are_friends = draw.random() < 0.6
            path = f"/people/{PEOPLE[one]}/friends/{PEOPLE[other]}"
            assert workers("PUT" if are_friends else "DELETE", path) is not None
            friends[frozenset((PEOPLE[one], PEOPLE[other]))] = are_friends
        return friends

    def check_symmetry() -> None:
        """Checks symmetry continuously, because another worker would soon repair a half-finished update."""
        with Kv(workers.environment["ETCDCTL_ENDPOINTS"]) as kv:
            while not is_over.wait(0.05):
                with suppress(Unavailable):
                    _graph(kv)

    with ThreadPoolExecutor(BOTS + 1) as pool:
        watching = pool.submit(check_symmetry)
        pairs = {
            pair
            for found in pool.map(change_friendships, range(BOTS))
            for pair, are_friends in found.items()
            if are_friends
        }
    watching.result()
    with Kv(workers.environment["ETCDCTL_ENDPOINTS"]) as kv:
        graph = _graph(kv)
    assert pairs == {frozenset((one, other)) for one, found in graph.items() for other in found}
    draw = random.Random(0)
    for _ in range(PATH_QUERIES):
        one, other = draw.sample(PEOPLE, 2)
        way = workers("GET", f"/paths/{one}/{other}")
        assert len(way or ()) == _distance(graph, one, other), (one, other, way)
        assert all(second in graph[first] for first, second in zip(way or (), (way or ())[1:], strict=False))
        common = Counter(person for friend in graph[one] for person in graph[friend] - graph[one] - {one})
        assert workers("GET", f"/people/{one}/second") == common
    return f"{len(pairs)} friendships"


def _graph(kv: Kv) -> dict[str, set[str]]:
    """Reads a snapshot of the graph, and asserts that each edge is stored under both of its nodes."""
    check_graph(records := kv.scan("graphs/friends/"), "friends")
    graph = defaultdict(set)
    for _, _, kind, *parts in (record.key.split("/") for record in records):
        if kind in ("out", "in"):
            graph[parts[0]].add(parts[2])
    return graph


def _distance(graph: dict[str, set[str]], one: str, other: str) -> int:
    """Returns the number of people on a shortest path, or 0 if there is none."""
    met = {one}
    edge = {one}
    steps = 1
    while edge and other not in met:
        edge = {friend for person in edge for friend in graph[person]} - met
        met |= edge
        steps += 1
    return steps if other in met else 0
