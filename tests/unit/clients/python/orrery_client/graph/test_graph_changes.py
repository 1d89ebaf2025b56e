"""Tests that changes keep a graph consistent if they race, are interrupted, or lose their responses."""

import asyncio
import itertools
import random
from contextlib import suppress

import networkx as nx
import pytest

from examples.friends.graph import MOVED_KEYS
from examples.friends.graph import Graph as Friends
from orrery_client import Condition, Conflict, Edge, Kv, Node, NodeNotFound, Unavailable, missing, unchanged
from orrery_client.graph import layout
from tests.graph_invariants import check_graph


def intercept(kv, monkeypatch, hook):
    """Returns a client of the graph whose transactions are run by `hook(commit)`."""
    with monkeypatch.context() as patch:
        original = kv.transact
        patch.setattr(kv, "transact", lambda *arguments, **options: hook(lambda: original(*arguments, **options)))
        return kv.graph("g")


async def check(kv):
    return check_graph(await kv.scan("graphs/g/"), "g")


async def test_additions_merge_properties_atomically(kv, graph):
    await graph.create_index("city")
    await graph.add(
        [Node("a", "old", {"city": "x", "n": 1}), Edge("a", "e", "a", {"w": 1}), Node("a", "old", {"m": 2})]
    )
    await graph.add_node("a", "new", city="y", n=None)
    await graph.add_edge("a", "e", "a", v=(1, 2))
    with pytest.raises(NodeNotFound):
        await graph.add([Node("b", ""), Edge("b", "e", "c")])
    with pytest.raises(Conflict):
        await graph.add([Node("b", "")], when=missing("graphs/g/node/a"))
    assert await graph.nodes().to_list() == [Node("a", "new", {"city": "y", "m": 2})]
    assert await graph.edges("a", direction="both") == [Edge("a", "e", "a", {"w": 1, "v": [1, 2]})]
    await check(kv)
    await graph.clear()
    assert [(each.key, each.value) for each in await kv.scan()] == [("graphs/g/meta/indexes", b"")]


@pytest.mark.parametrize(
    ("elements", "message"),
    [
        ([Node((1, 2), "")], "string or an integer"),
        ([Node(True, "")], "string or an integer"),
        ([Node("x" * 1025, "")], "1024 bytes"),
        ([("a", "e", "b")], "a Node or an Edge"),
        ([Node("a", 1)], "must be a string"),
        ([Node("a", "", {"@label": 1})], "reserved"),
        ([Node("a", "", {"p": "x" * 300_000})], "262144 bytes"),
        *(
            ([Node("a", "", {"p": each})], "'p' is not a JSON value")
            for each in (float("nan"), [0.5, float("inf")], b"", {1: 2}, [{3}])
        ),
        ([Node(n, "") for n in range(100)], "use load"),
    ],
)
async def test_an_invalid_change_writes_nothing(kv, graph, elements, message):
    with pytest.raises((TypeError, ValueError), match=message):
        await graph.add([Node("valid", ""), *elements])
    assert await kv.scan() == []


async def test_parallel_edges_need_types(graph):
    with pytest.raises(ValueError, match="parallel edges"):
        await graph.load_networkx(nx.MultiGraph([(1, 2), (2, 1)]))


async def test_an_undirected_graph_keeps_its_paths(graph):
    original = nx.karate_club_graph()
    original.add_edge(5, 5, weight=1)
    await graph.load_networkx(original)
    await graph.load_networkx(original)
    assert await graph.distances(33, weight="weight") == nx.single_source_dijkstra_path_length(original, 33)
    assert (await graph.edge(1, "edge", 0)).properties == original.edges[0, 1]
    for follow in ("out", "in_", "both"):
        neighbors = await getattr(graph.nodes(8), follow)().ids().to_list()
        assert sorted(neighbors) == sorted(original[8])
    for source, target in ((0, 1), (2, 0)):
        await graph.remove_edge(source, "edge", target)
        original.remove_edge(source, target)
    assert nx.utils.edges_equal(nx.DiGraph(await graph.to_networkx()).edges, original.to_directed().edges)


def test_names_survive_their_keys():
    draw = random.Random(0)
    for _ in range(2000):
        name = "".join(draw.choices(["%", "/", "#", "2", "5", "F", "é", "\0", "-"], k=draw.randrange(6)))
        assert layout.unescape(part := layout.escape(name)) == name
        assert "/" not in part


@pytest.mark.parametrize("commits", [1, 2, 4])
@pytest.mark.parametrize("finish", ["vacuum", "add"])
async def test_the_client_of_a_removal_can_die_at_any_point(kv, graph, monkeypatch, commits, finish):
    async def die(commit):
        await commit()
        if not (left := done.pop()):
            raise SystemError(left)

    await graph.create_index("n")
    await graph.load([Node("hub", "l", {"n": 1}), *(Node(n, "l") for n in range(70))])
    await graph.load(each for n in range(70) for each in (Edge("hub", "e", n), Edge(n, "e", "hub")))
    done = list(range(commits))
    with pytest.raises(SystemError):
        await intercept(kv, monkeypatch, die).remove_node("hub")
    assert await check(kv) == 1
    assert await graph.nodes().both().to_list() == await graph.nodes().has("n", 1).to_list() == []
    assert await graph.edges("hub", direction="in") == []
    assert (await graph.edge(9, "e", "hub"), await graph.breadth_first(9)) == (None, {9: 0})
    assert not (await graph.to_networkx()).edges
    await (graph.vacuum() if finish == "vacuum" else graph.add_node("hub", "l"))
    assert (await check(kv), await kv.scan("graphs/g/out/")) == (0, [])


@pytest.mark.parametrize("removal", ["edge", "end", "node", "clear"])
async def test_a_delayed_copy_of_an_addition_does_not_undo_a_removal(kv, graph, monkeypatch, removal):
    async def keep(commit):
        copies.append(commit)
        await commit()

    copies = []
    await graph.add_node("a", "")
    await intercept(kv, monkeypatch, keep).add([Edge("a", "e", "a") if removal in ("edge", "end") else Node("b", "")])
    match removal:
        case "edge":
            await graph.remove_edge("a", "e", "a")
        case "end":
            await graph.remove_node("a")
            await graph.add_node("a", "")
        case _:
            await (graph.remove_node("b") if removal == "node" else graph.clear())
    with pytest.raises(Conflict):
        await copies[0]()


async def test_the_builder_of_an_index_adds_no_entry_for_a_node_that_has_changed(kv, graph, monkeypatch):
    async def change_before_second_commit(commit):
        if next(commits) == 1:
            await graph.add_node("a", "", n=2)
        await commit()

    commits = itertools.count()
    await graph.add_node("a", "", n=1)
    await intercept(kv, monkeypatch, change_before_second_commit).create_index("n")
    assert (await check(kv), await graph.indexes()) == (0, ["n"])


async def test_load_splits_a_batch_that_keeps_conflicting(kv, graph, monkeypatch):
    async def reject_large(writes, **options):
        if len(writes) > 4:
            raise Conflict("a guard has changed")
        await transact(writes, **options)

    transact = kv.transact
    monkeypatch.setattr(kv, "transact", reject_large)
    await kv.graph("g").load(Node(n, "") for n in range(10))
    assert len(await graph.nodes().to_list()) == 10


async def test_load_applies_the_updates_of_an_element_in_order(graph):
    await graph.load(Node(n, "", {"v": v, f"p{v}": 1, "p0": None}) for v in range(3) for n in range(40))
    assert [each.properties for each in await graph.nodes().to_list()] == [{"v": 2, "p1": 1, "p2": 1}] * 40


@pytest.mark.slow
async def test_the_longest_names_can_be_indexed_and_removed(kv):
    graph = kv.graph(long := "/" * 1024)
    names = [f"{n:/>1024}" for n in range(60)]
    await graph.load([Node(each, long, {long: long}) for each in [long, *names]])
    await graph.load(Edge(long, long, each) for each in names)
    await graph.create_index(long)
    await graph.remove_node(long)
    assert len(await graph.nodes().has(long, long).to_list()) == 60
    assert not [each for each in await kv.scan() if "/out/" in each.key]


async def test_a_lost_response_is_resolved_or_reported(kv, graph, monkeypatch):
    async def lose(commit):
        await commit()
        await meanwhile()
        raise Unavailable("lost", definite=False)

    lossy = intercept(kv, monkeypatch, lose)
    meanwhile = graph.indexes
    await lossy.add_node("a", "", n=1)
    meanwhile = lambda: graph.add_node("a", "", n=3)  # noqa: E731
    with pytest.raises(Unavailable) as raised:
        await lossy.add_node("a", "", n=2)
    assert not raised.value.definite
    assert await graph.nodes().values("n").to_list() == [3]
    meanwhile = graph.indexes
    await lossy.clear()
    assert await graph.node("a") is None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
async def test_every_revision_of_concurrent_changes_is_consistent(kv, monkeypatch, seed):
    async def delay_and_check(commit):
        await asyncio.sleep(draw.random() / 200)
        await commit()
        await check(kv)

    async def change():
        for _ in range(25):
            a, b = draw.choices("abc", k=2)
            changes = [
                lambda a=a, b=b: graph.add_node(a, b, n=draw.randrange(3)),
                lambda a=a, b=b: graph.add_edge(a, "e", b, n=draw.randrange(3)),
                lambda a=a, b=b: graph.remove_edge(a, "e", b),
                lambda a=a: graph.remove_node(a),
                lambda: graph.create_index("n"),
                lambda: graph.drop_index("n"),
            ]
            with suppress(NodeNotFound):
                await draw.choices(changes, [4, 3, 1, 1, 1, 1])[0]()

    draw = random.Random(seed)
    graph = intercept(kv, monkeypatch, delay_and_check)
    await asyncio.gather(*(change() for _ in range(4)))
    assert await check(kv) == 0


async def test_a_step_of_the_friends_migration_fits_in_one_change(kv, graph):
    old = await kv.put("old", "")
    elements = [each for n in range(MOVED_KEYS) for each in (Node(n, ""), Node(~n, ""), Edge(n, "", ~n))]
    await graph.add(elements, when=Condition(unchanged(old).compares * MOVED_KEYS))
    assert len(await graph.nodes().out().to_list()) == MOVED_KEYS


async def test_the_blocking_client_reads_elements_in_the_calling_thread(node):
    def run():
        with Kv(node.address) as kv:
            graph = kv.graph("g")
            graph.add_node(1, "", pair=(1, 2))
            graph.load(Edge(each.id, "e", each.id) for n in [1] if (each := graph.node(n)))
            assert graph.nodes().has("pair", (1, 2)).out().ids().to_list() == [1]

    await asyncio.to_thread(run)


async def test_the_friends_example_opens_the_data_of_release_0_4(node):
    def run():
        with Kv(node.address) as kv:
            for one, other in [("ann", "bob"), ("bob", "é%"), ("ann", "x" * 2000), ("ann", "\udcff")]:
                kv.put(f"friends/{one}/{other}", "")
                kv.put(f"friends/{other}/{one}", "")
            stale = [kv.scan("friends/")]
            friends = Friends(kv)
            assert (friends.friends("bob"), friends.friends_of_friends("ann")) == (["ann", "é%"], {"é%": 1})
            assert friends.shortest_path("é%", "ann") == ["é%", "bob", "ann"]
            friends.remove_friendship("bob", "ann")
            # A second worker read the old keys before the first one moved them.
            kv.scan = lambda *arguments, **options: stale.pop() if stale else Kv.scan(kv, *arguments, **options)
            assert (Friends(kv).friends("ann"), len(kv.scan("friends/"))) == ([], 4)

    await asyncio.to_thread(run)
