"""Compares traversals, patterns and searches with NetworkX on random graphs, and tests the limits of queries."""

import random
from collections import Counter

import networkx as nx
import pytest
from networkx.algorithms.isomorphism import DiGraphMatcher

from orrery_client import Edge, Node, NodeNotFound, QueryTooLarge
from orrery_client.graph import reader, traversal

IDS = [0, 1, -7, 2**70, "0", "#1", "", "a", "a/b", "a%2Fb", "ab", "é", "\0", " "]
TYPES = ["x", "x/y", ""]
DIRECTIONS = ("out", "in", "both")


@pytest.fixture(params=range(4))
async def case(request, graph, monkeypatch):
    draw = random.Random(request.param)
    expected = nx.MultiDiGraph()
    if request.param % 2:  # Small graphs then need pages and several batches.
        monkeypatch.setattr(reader, "FIRST_RECORDS", 1)
        monkeypatch.setattr(traversal, "BATCH_PATHS", 7)
    for each in IDS:
        expected.add_node(each, **{"@label": draw.choice("pq"), "n": draw.choice([0, 1, 1.0, True, 2.5, "1", [1]])})
    for _ in range(draw.randrange(15, 50)):
        expected.add_edge(draw.choice(IDS), draw.choice(IDS), draw.choice(TYPES), w=draw.randrange(9))
    await graph.load_networkx(expected)
    if request.param % 3:
        await graph.create_index("n")
    await graph.remove_node(removed := draw.choice(IDS))
    expected.remove_node(removed)
    return draw, expected


def view(expected, direction, types):
    """Returns the graph of the steps that a query can take."""
    steps = nx.MultiDiGraph()
    steps.add_nodes_from(expected)
    edges = [each for each in expected.edges(keys=True, data=True) if not types or each[2] in types]
    steps.add_edges_from((u, v, None, data) for u, v, _, data in edges if direction != "in")
    steps.add_edges_from((v, u, None, data) for u, v, _, data in edges if direction != "out")
    return steps


async def paths_of(query):
    return Counter(tuple(each.id for each in path) for path in await query.path().to_list())


async def test_export_returns_what_was_imported(graph, case):
    assert nx.utils.graphs_equal(await graph.to_networkx(), case[1])


@pytest.mark.slow
async def test_traversals(graph, case):
    draw, expected = case
    for _ in range(20):
        ids = draw.sample(IDS, draw.randrange(3))
        query = graph.nodes(*ids)
        paths = [(each,) for each in ids or IDS if each in expected]
        for _ in range(draw.randrange(1, 5)):
            match draw.choice([*DIRECTIONS, "has", "has", "label", "simple", "heavy"]):
                case "has":
                    query = query.has("n", value := draw.choice([0, 1, 2.5, "1", [1]]))
                    paths = [each for each in paths if expected.nodes[each[-1]]["n"] == value]
                case "label":
                    query = query.has_label("p", "absent")
                    paths = [each for each in paths if expected.nodes[each[-1]]["@label"] == "p"]
                case "simple":
                    query = query.simple_path()
                    paths = [each for each in paths if len(set(each)) == len(each)]
                case "heavy":
                    query = query.out(w=lambda w: w > 3)
                    paths = [(*each, v) for each in paths for _, v, w in expected.edges(each[-1], "w") if w > 3]
                case direction:
                    types = draw.sample(TYPES, draw.randrange(3))
                    query = getattr(query, direction.replace("in", "in_"))(*types)
                    steps = view(expected, direction, types)
                    paths = [(*each, v) for each in paths for _, v in steps.edges(each[-1])]
        assert await paths_of(query) == Counter(paths)
        assert Counter(await query.dedup().ids().to_list()) == Counter({each[-1] for each in paths})
        assert await query.ids().limit(3).to_list() == (await query.ids().to_list())[:3]


async def test_repeat(graph, case):
    draw, expected = case
    source, target = draw.sample(list(expected), 2)
    start = graph.nodes(source)
    steps = view(expected, "out", ())
    simple = start.repeat(lambda t: t.out().simple_path(), until=lambda node: node.id == target)
    assert await paths_of(simple) == Counter(map(tuple, nx.all_simple_paths(steps, source, target)))
    twice = await paths_of(start.out().out())
    assert await paths_of(start.repeat(lambda t: t.out(), times=2)) == twice
    assert await paths_of(start.repeat(lambda t: t.out(), times=2, emit=True)) == twice + await paths_of(start.out())
    reached = await paths_of(start.repeat(lambda t: t.out().dedup(), emit=True))
    depths = {path[-1]: len(path) - 1 for path in reached} | {source: 0}
    assert depths == nx.single_source_shortest_path_length(steps, source)


async def test_patterns(graph, case):
    draw, expected = case
    data = nx.DiGraph()
    data.add_nodes_from(expected.nodes(data=True))
    data.add_edges_from((u, v, {"types": {None, *expected[u][v]}}) for u, v in expected.edges())
    for _ in range(15):
        pattern = nx.DiGraph()
        for _ in range(draw.randrange(1, 5)):
            ends = [draw.choice(list(pattern) or "a"), draw.choice("abcd")]
            pattern.add_edge(*draw.sample(ends, 2), type=draw.choice([None, None, *TYPES]))
        edges = [(u, kind, v) for u, v, kind in pattern.edges(data="type")]
        draw.shuffle(edges)
        constrained = draw.choice(list(pattern))
        matcher = DiGraphMatcher(data, pattern, edge_match=lambda own, wanted: wanted["type"] in own["types"])
        rows = ({name: node for node, name in each.items()} for each in matcher.subgraph_monomorphisms_iter())
        wanted = Counter(frozenset(row.items()) for row in rows if data.nodes[row[constrained]]["@label"] == "p")
        found = await graph.nodes().match(*edges, **{constrained: lambda node: node.label == "p"}).to_list()
        assert Counter(frozenset((name, node.id) for name, node in row.items()) for row in found) == wanted


@pytest.mark.parametrize("direction", DIRECTIONS)
async def test_searches(graph, case, direction):
    draw, expected = case
    options = {"direction": direction, "types": draw.sample(TYPES, draw.choice([0, 2]))}
    steps = view(expected, **options)
    source = draw.choice(list(expected))
    depths = await graph.breadth_first(source, **options)
    assert depths == nx.single_source_shortest_path_length(steps, source)
    assert list(depths.values()) == sorted(depths.values())
    assert await graph.breadth_first(source, depth_max=1, **options) == {k: v for k, v in depths.items() if v <= 1}
    order = await graph.depth_first(source, **options)
    by_order = lambda nodes: sorted(nodes, key=order.index)  # noqa: E731
    assert order == list(nx.dfs_preorder_nodes(steps, source, sort_neighbors=by_order))
    for cost_max in (5, 1000):
        costs = await graph.distances(source, weight="w", cost_max=cost_max, **options)
        assert costs == nx.single_source_dijkstra_path_length(steps, source, cost_max, "w")
    for target in draw.sample(list(expected), 4):
        rest = nx.shortest_path_length(steps, target=target, weight="w")
        estimates = {each: draw.random() * rest.get(each, 99) for each in steps}  # Admissible, but not consistent.
        for weight, heuristic in [(None, None), ("w", None), ("w", lambda node, _, own=estimates: own[node.id])]:
            path = await graph.shortest_path(source, target, weight=weight, heuristic=heuristic, **options)
            assert (path is not None) == (target in depths)
            if path is not None:
                assert (path.nodes[0], path.nodes[-1]) == (source, target)
                assert nx.is_path(steps, path.nodes)
                own = nx.path_weight(steps, path.nodes, "w") if weight else len(path.nodes) - 1
                assert path.cost == own == nx.shortest_path_length(steps, source, target, weight)


async def load_star(graph, leaves, **properties):
    await graph.load([Node("hub", "hub"), *(Node(n, "leaf", {"n": n, **properties}) for n in range(leaves))])
    await graph.load(Edge("hub", "has", n, properties) for n in range(leaves))


async def test_a_query_has_a_limit_that_an_index_or_the_step_limit_avoids(kv, graph):
    await load_star(graph, 400)
    small = kv.graph("g", items_max=300)
    endless = small.nodes(1).repeat(lambda t: t.in_().limit(1).out().limit(1), until=lambda _: False)
    for query in (small.nodes("hub").out(), small.nodes().has("n", 7), endless):
        with pytest.raises(QueryTooLarge, match="more than 300 nodes, edges and paths"):
            await query.to_list()
    with pytest.raises(QueryTooLarge):
        await small.breadth_first("hub")
    await graph.create_index("n")
    assert await small.nodes().has_label("leaf").has("n", 7).in_().to_list() == [Node("hub", "hub")]
    assert await small.nodes().has_label("hub").ids().to_list() == ["hub"]
    assert await small.nodes("hub").out().values("n").limit(2).to_list() == [0, 1]
    assert len(await small.to_networkx()) == 401


async def test_a_level_is_read_in_batches_at_one_revision(kv, graph, monkeypatch):
    async def ranges(requests):
        sizes.append(len(requests))
        responses = await original(requests)
        await kv.delete("graphs/g/", prefix=True)
        return responses

    await load_star(graph, 70)
    snapshot = await graph.snapshot()
    original = kv._client.ranges
    sizes = []
    monkeypatch.setattr(kv._client, "ranges", ranges)
    assert await graph.nodes("hub").out().in_().ids().to_list() == ["hub"] * 70
    assert sizes == [1, 1, 1, reader.FIRST_RECORDS, 70 - reader.FIRST_RECORDS]
    assert (await graph.node(5), await snapshot.edge("hub", "has", 5)) == (None, Edge("hub", "has", 5))


@pytest.mark.slow
async def test_a_level_can_exceed_the_size_of_a_response(kv, graph):
    await load_star(graph, 40, text="x" * 250_000)
    assert len(await graph.nodes("hub").out(text=bool).values("text").to_list()) == 40
    small = kv.graph("g", items_max=100)
    assert len(await small.nodes("hub").out().ids().to_list()) == 40


async def test_a_heuristic_may_return_nan(graph):
    await load_star(graph, 1)
    assert (await graph.shortest_path("hub", 0, heuristic=lambda *_: float("nan"))).nodes == ["hub", 0]


async def test_invalid_queries_name_their_cause(graph):
    await graph.add([Node("a", ""), Edge("a", "e", "a", {"w": -1})])
    for message, build in {
        "only limit can follow": lambda t: t.path().out(),
        "that follow edges": lambda t: t.repeat(lambda own: own, times=1),
        "repeat needs": lambda t: t.repeat(lambda own: own.out()),
        "not connected": lambda t: t.match(("a", None, "b"), ("c", None, "d")),
        "no variable 'c'": lambda t: t.match(("a", None, "b"), c=bool),
        "one or more edges": lambda t: t.match(),
    }.items():
        with pytest.raises(ValueError, match=message):
            build(graph.nodes())
    with pytest.raises(ValueError, match="negative"):
        await graph.distances("a", weight="w")
    with pytest.raises(TypeError, match="must be a string"):
        await graph.distances("a", weight=len)
    with pytest.raises(TypeError, match="async function"):
        await graph.nodes().filter(graph.node).to_list()
    with pytest.raises(NodeNotFound, match="'b'"):
        await graph.shortest_path("a", "b")
