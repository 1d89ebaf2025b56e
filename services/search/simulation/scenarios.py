"""Scenarios of the search service.

    orrery sim run --scenario search --seeds 1..50

The clients check every response. After the faults, every node must return all acknowledged writes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

from lab.sim.cluster import SimCluster
from lab.sim.faults.processes import CrashAtFailpoint
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.placement import MOVE_FAULTS, NODES_MAX, MoveSchedule, fast_moves, placement_settings
from lab.sim.scenario_config import GuaranteeViolation, ScenarioConfig, liveness_deadline, poll_until
from runtime import Runtime
from runtime.sim import SimLimits, World
from services.search.catalog.model import Catalog
from services.search.engine.simulated import SimulatedIndexes
from services.search.indexing import feeder
from services.search.indexing.local_shard import DIRECTORY, LocalShard
from services.search.indexing.writers import BEFORE_COMMIT
from services.search.main import FIRST_DOCUMENT_GROUP
from services.search.simulation.safeguards import SAFEGUARDS
from services.search.simulation.workload import SearchClient
from services.search.store import collector
from services.search.store.records import group_of, shard_key

FAULTS_S = 12.0
RUN_S_MAX = 300.0
CLEANUP_S_MAX = 60.0
CATALOG_LAG_S = 2.5
LIMITS = SimLimits(virtual_s_max=600.0)
SHORT_LOGS: dict[str, object] = {"search.snapshot_log_bytes": 1 << 10, "search.snapshot_trailing_entries": 0}
DOCUMENTS = "abcdefgh"
"""The IDs of the documents, one character each."""
DELETION_SHARE = 0.2
REFRESH_SHARE = 0.5
SEARCH_SHARE = 0.7
"""The share of a client's checks that are searches. The others are reads by ID."""
SHRINK_SHARE = 0.3
"""The share of the seeds in which nodes are removed after the faults."""
CLIENT_PAUSE_RANGE_S = (0.0, 0.3)


@contextmanager
def _shorten_intervals(tombstone_retention_s: float = collector.TOMBSTONE_RETENTION_S) -> Iterator[None]:
    """Makes a rebuild take several batches, and runs the periodic tasks more often."""
    with (
        patch.object(feeder, "BATCH_CHANGES_MAX", 2),
        patch.multiple(collector, COLLECT_INTERVAL_S=1.0, TOMBSTONE_RETENTION_S=tombstone_retention_s),
    ):
        yield


async def _run(cluster: SimCluster, *clients: Callable[[Runtime], Coroutine[Any, Any, None]]) -> None:
    cluster.boot_all()
    async with liveness_deadline(cluster.world, RUN_S_MAX, "the clients do not finish"):
        tasks = [host.boot(main) for host, main in zip(cluster.clients, clients, strict=True)]
        await asyncio.gather(*tasks)
    cluster.verify_invariants()


async def _write_at_random(world: World, client: SearchClient) -> str:
    """Writes or deletes a random document, and returns its ID."""
    name = world.random.choice(DOCUMENTS)
    deletes = world.random.random() < DELETION_SHARE
    refresh = world.random.random() < REFRESH_SHARE
    await client.write(name, deletes=deletes, refresh=refresh)
    return name


async def run_with_all_faults(world: World, histories: HistoryCollection) -> None:
    """Runs two clients, each with its own index, under a seed-dependent mix of all faults."""
    cluster = SimCluster(world, {"search": 3}, ("client-1", "client-2"), {"search": SHORT_LOGS})
    started = asyncio.Event()
    healed = asyncio.Event()
    random = world.random

    async def run_client(index: str, runtime: Runtime) -> None:
        client = SearchClient(cluster, runtime, index)
        await client.create(shards=2)
        await client.write_all(DOCUMENTS[:4])
        started.set()
        while not healed.is_set():
            name = await _write_at_random(world, client)
            if random.random() < SEARCH_SHARE:
                await client.search()
            else:
                await client.read(name)
            await asyncio.sleep(random.uniform(*CLIENT_PAUSE_RANGE_S))
        await client.audit()

    async def inject_faults() -> None:
        await started.wait()
        await inject_swarm_faults(cluster, [lambda: CrashAtFailpoint(BEFORE_COMMIT)], for_s=FAULTS_S)
        cluster.heal()
        healed.set()

    await asyncio.gather(inject_faults(), _run(cluster, partial(run_client, "first"), partial(run_client, "second")))


async def run_replica_recovery(world: World, histories: HistoryCollection) -> None:
    """Searches a node directly after it has missed writes, lost its index directory, and missed purged deletions."""
    cluster = SimCluster(world, {"search": 3}, ("client",), {"search": SHORT_LOGS})
    victim, other = world.random.sample(cluster.members, 2)

    async def has_purged(sequence: int) -> bool:
        headers = cluster.services[other.name].feeder.headers()
        return any(header.purged > sequence for header in headers.values())

    async def has_local_index(key: bytes) -> bool:
        return not cluster.services[victim.name].feeder.lag(key)

    async def search_after(client: SearchClient, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        await client.search_completely(victim.name)

    async def run_client(runtime: Runtime) -> None:
        client = SearchClient(cluster, runtime, "books")
        await client.create(shards=1)
        await client.write_all(DOCUMENTS)
        await client.check_version_conflict("a")
        await client.audit()

        # The victim misses writes until the others have dropped them from their logs, so it needs a snapshot.
        (key,) = cluster.services[other.name].feeder.headers()
        group = FIRST_DOCUMENT_GROUP + group_of(key)
        victim_core = cluster.services[victim.name].host.raft.groups[group].core
        first_missed = victim_core.last_index + 1
        victim.crash()
        others = [cluster.services[host.name] for host in cluster.members if host is not victim]
        while any(service.host.raft.groups[group].core.first_index <= first_missed for service in others):
            await client.write_all(DOCUMENTS, node=other.name)
        cluster.boot(victim)
        read_on_victim = partial(client.read, "h", victim.name)
        await asyncio.gather(client.search_completely(victim.name), poll_until(read_on_victim))

        # The victim loses its index. The refreshed versions no longer exist, so the first batch of the rebuild
        # already passes the last refresh.
        await client.write_all(DOCUMENTS, refresh=False)
        victim.kill()
        await SimulatedIndexes(victim.disk).remove(LocalShard(key).directory)
        cluster.boot(victim)
        await asyncio.gather(*(search_after(client, number * 0.02) for number in range(10)))
        await client.audit()
        await poll_until(partial(has_local_index, key))

        # The victim misses deletions until their tombstones are purged.
        victim.crash()
        sequence = cluster.services[other.name].feeder.headers()[key].sequence
        await client.write_all("abc", deletes=True, node=other.name)
        await poll_until(partial(has_purged, sequence))
        cluster.boot(victim)
        await client.audit()

    await _run(cluster, run_client)


async def _add_fields_concurrently(cluster: SimCluster, client: SearchClient) -> None:
    """Adds one field through each node at the same time, and checks that none is lost."""

    async def add_field(node: str) -> None:
        await client.call_until_answered("PUT", "/_mapping", {"properties": {node: {"type": "long"}}}, node)

    await asyncio.gather(*map(add_field, cluster.nodes))
    _, body = await client.call_until_answered("GET", "/_mapping")
    fields = body[client.index]["mappings"]["properties"]
    if missing := set(cluster.nodes) - fields.keys():
        raise GuaranteeViolation(f"the acknowledged fields {sorted(missing)} are not in the mapping")


async def _write_while_catalogs_lag(cluster: SimCluster, old: SearchClient, new: SearchClient) -> None:
    """Adds a field and an index while the local reads of the catalog return an earlier version on every node."""

    async def read(original: Callable[[], Awaitable[Catalog]], stale: Catalog, *, fresh: bool = True) -> Catalog:
        return await original() if fresh else stale

    with ExitStack() as stack:
        for service in cluster.services.values():
            stale_catalog = await service.catalog.read(fresh=False)
            lagging = partial(read, service.catalog.read, stale_catalog)
            stack.enter_context(patch.object(service.catalog, "read", lagging))
        await old.write_all("aa")
        await new.create(shards=1)
        await new.write_all("ab")
        await asyncio.sleep(CATALOG_LAG_S)
    await old.audit()
    await new.audit()


async def _search_unavailable_shard(cluster: SimCluster, client: SearchClient) -> None:
    """Puts a file in the place of one shard's index directory on every node, and removes it later."""
    await client.create(shards=2)
    _, body = await client.call_until_answered("GET", "/_settings")
    index_id = int(body[client.index]["settings"]["index"]["uuid"], 16)
    path = LocalShard(shard_key(index_id, 1)).directory
    for host in cluster.members:
        host.disk.put_file(path, b"")
    await client.write_all(DOCUMENTS)
    shards = await poll_until(client.search)
    failed_shards = [failure["shard"] for failure in shards.get("failures", [])]
    if 1 not in failed_shards:
        raise GuaranteeViolation(f"a search does not report the unavailable shard: {shards}")
    status, _ = await client.call("GET", "/_search?allow_partial_search_results=false&timeout=1s")
    if status == 200:
        raise GuaranteeViolation("a search returned partial results to a client that does not accept them")
    last, *others = cluster.members
    for host in others:
        await host.disk.remove(path)
    await client.search_completely(last.name)  # The other members search the shard for this node.
    await last.disk.remove(path)
    await client.audit()


async def run_catalog_changes(world: World, histories: HistoryCollection) -> None:
    """Changes a mapping concurrently, writes while the catalogs lag, and searches an unavailable shard."""
    cluster = SimCluster(world, {"search": 3}, ("client",))

    async def run_client(runtime: Runtime) -> None:
        old = SearchClient(cluster, runtime, "old")
        new = SearchClient(cluster, runtime, "new")
        damaged = SearchClient(cluster, runtime, "damaged")
        await old.create(shards=1)
        await old.write_all("a")
        await old.audit()
        await _add_fields_concurrently(cluster, old)
        await _write_while_catalogs_lag(cluster, old, new)
        await _search_unavailable_shard(cluster, damaged)

    await _run(cluster, run_client)


class MovingCluster(SimCluster):
    """Search nodes in three zones, whose replicas move."""

    def __init__(self, world: World, nodes: int, clients: tuple[str, ...]) -> None:
        super().__init__(world, {"search": nodes}, clients, {"search": SHORT_LOGS, **placement_settings("search")})
        self.moves = MoveSchedule(self, "search")

    def on_open(self, service: Any) -> None:
        self.moves.watch(service)

    async def has_only_needed_data(self) -> bool:
        """Returns whether each node has the indexes of its shards only, and no records of deleted indexes."""
        for host in self.members:
            if (service := self.services.get(host.name)) is None:
                return False
            keys = [*service.feeder.headers()]
            if await collector.Collector(service.catalog, service.groups).unknown_shards(keys, fresh=False):
                return False
            nonempty_directories = set()
            for name in await host.disk.list(DIRECTORY):
                directory = f"{DIRECTORY}/{name}"
                if await host.disk.list(directory):
                    nonempty_directories.add(directory)
            if nonempty_directories != {LocalShard(key).directory for key in keys}:
                return False
        return True


@contextmanager
def _shorten_intervals_of_moves() -> Iterator[None]:
    with _shorten_intervals(tombstone_retention_s=1.0), fast_moves():
        yield


async def run_moves(world: World, histories: HistoryCollection) -> None:
    """Moves replicas during all other faults, the loss of a disk and the loss of a zone."""
    random = world.random
    started = asyncio.Event()
    healed = asyncio.Event()
    cluster = MovingCluster(world, random.choice((3, NODES_MAX)), ("client-1", "client-2"))
    moves = cluster.moves

    async def write_and_search(runtime: Runtime) -> None:
        client = SearchClient(cluster, runtime, "books")
        await client.create(shards=4)
        await client.write_all(DOCUMENTS)
        started.set()
        while not healed.is_set():
            name = await _write_at_random(world, client)
            check = random.choice((client.search, client.search, client.scroll, partial(client.read, name)))
            await check()
            await asyncio.sleep(random.uniform(*CLIENT_PAUSE_RANGE_S))
        await client.audit()

    async def replace_indexes(runtime: Runtime) -> None:
        number = 0
        while not healed.is_set():
            number += 1
            client = SearchClient(cluster, runtime, f"logs-{number}")
            await client.create(shards=2)
            await client.write_all(DOCUMENTS[:3])
            await client.scroll()
            await client.call_until_answered("DELETE", "")

    async def inject_faults() -> None:
        await started.wait()
        async with liveness_deadline(world, RUN_S_MAX, "the members have not changed"):
            await moves.grow()
            faults = [lambda: CrashAtFailpoint(BEFORE_COMMIT), *MOVE_FAULTS]
            await asyncio.gather(
                inject_swarm_faults(cluster, faults, for_s=FAULTS_S),
                moves.drain_at_random(FAULTS_S),
                moves.lose_disk(random.uniform(0, FAULTS_S)),
                moves.lose_zone(random.uniform(0, FAULTS_S), random.uniform(0, FAULTS_S / 2)),
            )
            cluster.heal()
            if random.random() < SHRINK_SHARE:
                await moves.shrink()
            await moves.settle()
        healed.set()

    await asyncio.gather(inject_faults(), _run(cluster, write_and_search, replace_indexes))
    async with liveness_deadline(world, CLEANUP_S_MAX, "a node lacks an index, or keeps one that it does not need"):
        await poll_until(cluster.has_only_needed_data)


SETTINGS = {
    "search": ScenarioConfig(run_with_all_faults, LIMITS, SAFEGUARDS, always=_shorten_intervals),
    "search-replicas": ScenarioConfig(
        run_replica_recovery, LIMITS, SAFEGUARDS, always=partial(_shorten_intervals, tombstone_retention_s=1.0)
    ),
    "search-catalog": ScenarioConfig(run_catalog_changes, LIMITS, SAFEGUARDS, always=_shorten_intervals),
    "search-moves": ScenarioConfig(run_moves, LIMITS, SAFEGUARDS, always=_shorten_intervals_of_moves),
}
"""The configuration of each simulation scenario, by scenario name."""
