"""Scripted interleavings, each of which depends on a safety mechanism that random faults rarely exercise.

The scripts assert nothing. They add operations to the history, and the checkers of all scenarios examine the result.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Literal

from cluster.replica import ProposalTimeout, ReplicaError
from cluster.replica.range_shards import RangeShards
from lab.sim.cluster import SimCluster
from services.documents.simulation.client import RequestFailed, TableClient
from services.documents.simulation.workload import AccountsWorkload
from services.documents.state.maintenance import ApplyIndexChanges
from services.documents.state.queries import ReadItem
from services.documents.state.shard import ItemShard
from services.documents.state.writes import Decide, Finish, WriteBatch

POLL_INTERVAL_S = 0.05
SETTLE_S = 0.3
ELECTION_S = 2.0
RECOVERY_S = 4.5

Effect = Literal["delay", "apply late", "lose result", "drop all"]
"""The effect of a gate. The first three apply to one request, and last until the gate opens."""


@dataclass(slots=True)
class Gate:
    """A fault for the next shard request of one type."""

    kind: type
    effect: Effect
    key: bytes = b""
    """The highest routing key of the intercepted request. It is empty until a request arrives."""
    is_open: bool = False


async def _wait_until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110 - the condition belongs to another simulated process
        await asyncio.sleep(POLL_INTERVAL_S)


class Gates:
    """Intercepts the shard requests of all nodes."""

    def __init__(self) -> None:
        self.last_keys: dict[type, bytes] = {}
        """The highest routing key of the latest request of each type."""
        self._closed: dict[type, Gate] = {}
        self._late_requests: list[asyncio.Task[None]] = []

    @contextmanager
    def closed(self, kind: type, effect: Effect) -> Iterator[Gate]:
        """Applies `effect` to requests of type `kind`, and opens the gate at the end of the block."""
        gate = self._closed[kind] = Gate(kind, effect)
        try:
            yield gate
        finally:
            gate.is_open = True
            del self._closed[kind]

    def install(self, shards: RangeShards[ItemShard]) -> None:
        """Replaces `propose` and `query` of one node's shards with wrappers that apply the gates."""
        vars(shards).update(propose=self._wrap(shards.propose), query=self._wrap(shards.query))

    def _wrap(self, send: Callable[..., Awaitable[Any]]) -> Callable[..., Awaitable[Any]]:
        async def send_late(gate: Gate, keys: object, request: object) -> None:
            await _wait_until(lambda: gate.is_open)
            with suppress(ReplicaError):
                await send(keys, request)

        async def intercept(keys: bytes | Collection[bytes], request: object, **options: bool) -> Any:
            key = keys if isinstance(keys, bytes) else max(keys)
            self.last_keys[type(request)] = key
            gate = self._closed.get(type(request))
            if gate is None:
                return await send(keys, request, **options)
            is_used_up = bool(gate.key) and gate.effect != "drop all"
            if is_used_up:
                return await send(keys, request, **options)
            gate.key = key
            if gate.effect == "delay":
                await _wait_until(lambda: gate.is_open)
                return await send(keys, request, **options)
            if gate.effect == "apply late":
                self._late_requests.append(asyncio.create_task(send_late(gate, keys, request)))
            elif gate.effect == "lose result":
                await send(keys, request)
                await _wait_until(lambda: gate.is_open)
            raise ProposalTimeout("the outcome is unknown")

        return intercept


@dataclass(frozen=True, slots=True)
class Script:
    """The actions that are available to a race."""

    cluster: SimCluster
    gates: Gates
    workload: AccountsWorkload
    client: TableClient

    async def append(self, account: str) -> None:
        with suppress(RequestFailed):
            await self.workload.append("appender", self.client, account)

    async def transfer(self, source: str, target: str) -> dict[str, Any]:
        return await self.workload.transfer("transferrer", self.client, source, target, {})

    async def read(self, *accounts: str) -> None:
        with suppress(RequestFailed):
            await self.workload.read("reader", self.client, [*accounts])

    async def split(self, key: bytes) -> None:
        """Makes `key` the lowest key of a shard on all nodes."""

        async def try_split(shards: RangeShards[ItemShard]) -> None:
            shards.try_split(key)

        for host in self.cluster.members:
            shards = self.cluster.services[host.name].store.shards
            while all(shard.state.descriptor.low != key for shard in shards.shards):
                for member in self.cluster.members:
                    member.spawn(try_split(self.cluster.services[member.name].store.shards), name="split")
                await asyncio.sleep(SETTLE_S)


Race = Callable[[Script], Awaitable[None]]


async def _split_before_a_write_is_retried(script: Script) -> None:
    with script.gates.closed(WriteBatch, "lose result") as gate:
        append = asyncio.ensure_future(script.append("retried"))
        await _wait_until(lambda: gate.key)
        await asyncio.sleep(SETTLE_S)
        await script.split(gate.key)
    await append


async def _split_before_a_transaction_finishes(script: Script) -> None:
    with script.gates.closed(Finish, "drop all") as gate:
        request = await script.transfer("source", "target")
        await _wait_until(lambda: gate.key)
        for key in (script.gates.last_keys[Decide], gate.key):
            await script.split(key)
        await script.read("source", "target")
    await script.append("source")
    await script.append("target")
    await script.client.call("TransactWriteItems", request)


async def _split_before_a_late_index_delivery(script: Script) -> None:
    await asyncio.sleep(2 * SETTLE_S)
    with script.gates.closed(ApplyIndexChanges, "apply late") as gate:
        await script.append("late")
        await _wait_until(lambda: gate.key)
        await script.append("late")
        await asyncio.sleep(2 * SETTLE_S)
        await script.split(gate.key)
    await asyncio.sleep(SETTLE_S)


async def _split_during_an_index_delivery(script: Script) -> None:
    with script.gates.closed(ApplyIndexChanges, "delay") as gate:
        await script.append("moved")
        await _wait_until(lambda: gate.key)
        await script.split(script.gates.last_keys[WriteBatch])
        await script.append("moved")
        await asyncio.sleep(2 * SETTLE_S)


async def _transfer_during_a_transactional_read(script: Script) -> None:
    with script.gates.closed(ReadItem, "delay"):
        read = asyncio.ensure_future(script.read("first", "second"))
        await asyncio.sleep(SETTLE_S)
        await script.transfer("first", "second")
    await read


async def _read_from_a_partitioned_node(script: Script) -> None:
    client = script.client
    net = script.cluster.world.net
    addresses = client.addresses()
    isolated, *others = script.cluster.nodes
    net.partition([isolated], others)
    await asyncio.sleep(ELECTION_S)
    client.addresses = lambda: addresses[1:]
    await script.append("unseen")
    client.addresses = lambda: addresses[:1]
    read = asyncio.ensure_future(script.read("unseen"))
    await asyncio.sleep(SETTLE_S)
    client.addresses = lambda: addresses
    net.heal()
    await read


async def _delay_a_commit_until_its_abort_is_deleted(script: Script) -> None:
    with script.gates.closed(Decide, "delay"):
        transfer = asyncio.ensure_future(script.transfer("slow-source", "slow-target"))
        await asyncio.sleep(RECOVERY_S)
    await transfer


async def _keep_locks_beyond_the_retention_of_decisions(script: Script) -> None:
    with script.gates.closed(Finish, "drop all"):
        await script.transfer("locked-source", "locked-target")
        await asyncio.sleep(4 * SETTLE_S)


RACES: tuple[Race, ...] = (
    _split_before_a_write_is_retried,
    _split_before_a_transaction_finishes,
    _split_before_a_late_index_delivery,
    _split_during_an_index_delivery,
    _transfer_during_a_transactional_read,
    _read_from_a_partitioned_node,
)
CLEANUP_RACES: tuple[Race, ...] = (
    _keep_locks_beyond_the_retention_of_decisions,
    _delay_a_commit_until_its_abort_is_deleted,
)
"""The races that need a short retention of decisions."""
