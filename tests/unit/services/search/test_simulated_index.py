"""The simulated full-text index."""

from runtime import Runtime
from runtime.sim.swarm import SwarmOptions
from runtime.sim.world import World
from services.search.engine.interface import Entry
from services.search.engine.query import All, Term
from services.search.main import create_indexes


def test_reopened_index_has_only_committed_changes() -> None:
    seen = []

    async def main(runtime: Runtime) -> None:
        indexes = create_indexes(runtime.disk)
        index = await indexes.open("search/0")
        await index.write(lambda: [("a", [Entry({"t:body": ["Red fox"]}, b"a")]), ("b", [Entry({}, b"b")])])
        await index.commit(2)
        await index.write(lambda: [("a", [])])
        snapshot = (await indexes.open("search/0")).snapshot
        seen.append((snapshot.watermark, snapshot.count(All()), snapshot.count(Term("t:body", "red"))))
        await indexes.remove("search/0")
        snapshot = (await indexes.open("search/0")).snapshot
        seen.append((snapshot.watermark, snapshot.count(All()), snapshot.count(Term("t:body", "red"))))

    async def scenario(world: World) -> None:
        await world.host("node").boot(main)

    World(1, options=SwarmOptions()).run_scenario(scenario)
    assert seen == [(2, 2, 1), (0, 0, 0)]
