"""Scenarios of the catalog, and the safety mechanisms that `--without` disables.

orrery sim run --scenario tables --seeds 1..50
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any
from unittest.mock import patch

from cluster.replica import ReplicaError
from cluster.replica import state as replicated_state
from cluster.spec import AWS_ROOT_ACCESS_KEY
from lab.sim.cluster import SimCluster
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import Patch, ScenarioConfig, liveness_deadline
from net.s3.signature import Credentials
from runtime.sim import SimHost, SimLimits, SwarmOptions, World
from services.tables import errors
from services.tables.catalog import Catalog, MetadataFile
from services.tables.main import TablesService
from services.tables.simulation.workload import GROUPS, TablesWorkload
from services.tables.state import CatalogState, PointerSwap, ReadState, SwapPointers

CLIENTS = ("client-1", "client-2", "client-3", "client-4")
PAUSE_S_MAX = 1.0
STEADY_S = 1.0
FAULTS_S = 10.0
RECOVERY_S_MAX = 120.0
PROPOSE_TIMEOUT_S = 2.0
"""The timeout of a proposal. It is shorter than in production, so that short faults cause unknown outcomes."""
REQUEST_TIMEOUT_S = PROPOSE_TIMEOUT_S + 1
"""The clients' timeout. It exceeds that of a proposal, so that they see the response to an unknown outcome."""
POLL_S = 0.0001
KEY = Credentials(AWS_ROOT_ACCESS_KEY, "simulated secret")


class TablesCluster(SimCluster):
    """Three catalog nodes and an object store."""

    def __init__(self, world: World, clients: tuple[str, ...], objects: int = 1, **settings: Any) -> None:
        section = {f"tables.{name}": value for name, value in settings.items()}
        keys = {"objects": {"objects.root_secret_key": KEY.secret}, "tables": {"aws.root_secret_key": KEY.secret}}
        keys["tables"].update(section)
        super().__init__(world, {"objects": objects, "tables": 3}, clients, keys)

    def addresses(self, service: str = "tables", port: str = "iceberg") -> list[str]:
        return [self.address(host.name, port) for host in self.hosts_of_service(service)]

    def catalogs(self) -> dict[SimHost, TablesService]:
        """Returns the catalog processes that are running."""
        hosts = self.hosts_of_service("tables")
        return {host: self.services[host.name] for host in hosts if host.process and host.name in self.services}

    async def leader(self) -> SimHost | None:
        for host, service in self.catalogs().items():
            if service.replica.leadership.is_self:
                return host
        return None


async def _inject_all_faults(cluster: TablesCluster) -> None:
    await inject_swarm_faults(cluster, for_s=FAULTS_S)


async def _isolate_proposer(cluster: TablesCluster, table: str) -> None:
    """Isolates a follower from the other members after the leader has received its commit to `table`."""
    proposed: asyncio.Future[SimHost] = asyncio.get_running_loop().create_future()

    async def propose(host: SimHost, service: TablesService, command: Any) -> object:
        if isinstance(command, SwapPointers):
            swap = command.swaps[0]
            is_commit_to_table = swap.identifier.name.startswith(table) and swap.expected
            if is_commit_to_table and not service.replica.leadership.is_self and not proposed.done():
                proposed.set_result(host)
        return await Catalog.propose(service.catalog, command)

    catalogs = cluster.catalogs()
    for host, service in catalogs.items():
        vars(service.catalog)["propose"] = partial(propose, host, service)
    follower = await proposed
    others = [host for host in catalogs if host is not follower]
    last_index = max(catalogs[host].replica.status.last_index for host in others)
    while all(catalogs[host].replica.status.last_index <= last_index for host in others):  # noqa: ASYNC110
        await asyncio.sleep(POLL_S)
    for host in others:
        cluster.world.net.cut(follower.name, host.name)
    await asyncio.sleep(REQUEST_TIMEOUT_S)
    cluster.heal()


async def _interrupt_commits(cluster: TablesCluster) -> None:
    for tables in GROUPS.values():
        await _isolate_proposer(cluster, tables[0])
        await asyncio.sleep(STEADY_S)
    (store,) = cluster.hosts_of_service("objects")
    # While the object store is paused, commits with the same base accumulate on different nodes.
    for _ in range(2):
        store.pause()
        await asyncio.sleep(1.5 * STEADY_S)
        store.resume()
        await asyncio.sleep(STEADY_S / 2)
    store.kill()
    await asyncio.sleep(2 * STEADY_S)


async def run_scenario(
    plan: Callable[[TablesCluster], Awaitable[None]], objects: int, world: World, histories: HistoryCollection
) -> None:
    """Commits snapshots under the faults of `plan`, and then audits the tables and their files."""
    cluster = TablesCluster(
        world,
        (*CLIENTS, "auditor"),
        objects,
        snapshot_log_bytes=world.random.choice((2 << 10, 64 << 20)),
        snapshot_trailing_entries=world.random.choice((0, 5000)),
    )
    recorder = histories.new_recorder("tables", "cas-register")
    workload = TablesWorkload(cluster.addresses, recorder, "simulated", PAUSE_S_MAX, REQUEST_TIMEOUT_S)
    cluster.boot_all()
    async with liveness_deadline(world, RECOVERY_S_MAX, "the catalog does not create tables"):
        await world.host("auditor").boot(workload.prepare)
    clients = [world.host(name).boot(partial(workload.run_client, name)) for name in CLIENTS]
    await asyncio.sleep(STEADY_S)
    faults = asyncio.ensure_future(plan(cluster))
    # A client ends early only if it has found a violation.
    ended, _ = await asyncio.wait([faults, *clients], return_when=asyncio.FIRST_COMPLETED)
    for task in ended:
        task.result()
    workload.stopping = True
    cluster.heal()
    async with liveness_deadline(world, RECOVERY_S_MAX, "the catalog does not accept requests"):
        await asyncio.gather(*clients)
        audit = partial(workload.audit, objects=cluster.addresses("objects", "client"), credentials=KEY)
        await world.host("auditor").boot(audit)
    cluster.verify_invariants()


_check = PointerSwap.check
_write_and_swap = Catalog._write_and_swap


def _check_only_creation(swap: PointerSwap, state: CatalogState) -> None:
    if not swap.expected:
        _check(swap, state)


async def _read_local_state(catalog: Catalog) -> CatalogState:
    return await catalog._state.query(ReadState(), fresh=False)


async def _report_timeout_as_conflict(catalog: Catalog, command: Any) -> object:
    try:
        return await catalog._state.propose(command)
    except ReplicaError as error:
        raise errors.CatalogError(errors.COMMIT_FAILED, str(error)) from error


async def _swap_and_write(catalog: Catalog, command: SwapPointers, files: list[MetadataFile]) -> None:
    await catalog.propose(command)
    for file in files:
        await catalog.files.write(file.location, file.content)


async def _swap_one_by_one(catalog: Catalog, command: SwapPointers, files: list[MetadataFile]) -> None:
    for swap, file in zip(command.swaps, files, strict=True):
        await _write_and_swap(catalog, SwapPointers(command.request_key, [swap]), [file])


def _forget_successes(state: CatalogState, request_key: bytes, outcome: Any) -> None:
    if outcome is not None:
        state.outcomes[request_key] = outcome


SAFEGUARDS: Mapping[str, Patch] = {
    "compare_pointer": lambda: patch.object(PointerSwap, "check", _check_only_creation),
    "catalog_read_barrier": lambda: patch.object(Catalog, "read", _read_local_state),
    "commit_state_unknown": lambda: patch.object(Catalog, "propose", _report_timeout_as_conflict),
    "file_before_pointer": lambda: patch.object(Catalog, "_write_and_swap", _swap_and_write),
    "atomic_table_swap": lambda: patch.object(Catalog, "_write_and_swap", _swap_one_by_one),
    "stored_commit_outcome": lambda: patch.object(CatalogState, "record_outcome", _forget_successes),
}
"""The patch that disables each safeguard. The patches inject these bugs:

- `compare_pointer`: A commit replaces a table's pointer without comparing it.
- `catalog_read_barrier`: A table is loaded from the local replica without a read barrier.
- `commit_state_unknown`: A commit whose outcome is unknown gets status 409.
- `file_before_pointer`: A commit swaps the pointer before it writes the metadata file.
- `atomic_table_swap`: A transaction swaps its pointers one at a time.
- `stored_commit_outcome`: The idempotency key of a successful commit is not stored.
"""

LIMITS = SimLimits(virtual_s_max=1200.0)
_SHORT_TIMEOUT: Patch = partial(patch.object, replicated_state, "PROPOSE_TIMEOUT_S", PROPOSE_TIMEOUT_S)
SETTINGS = {
    "tables": ScenarioConfig(partial(run_scenario, _inject_all_faults, 3), LIMITS, SAFEGUARDS, always=_SHORT_TIMEOUT),
    "tables-outcomes": ScenarioConfig(
        partial(run_scenario, _interrupt_commits, 1), LIMITS, SAFEGUARDS, SwarmOptions(), _SHORT_TIMEOUT
    ),
}
"""The configuration of each simulation scenario, by scenario name."""
