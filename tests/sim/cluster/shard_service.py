"""A small service on range shards, and a simulated cluster that checks it. Each key holds an append-only list."""

import asyncio
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from cluster.replica import Command, Query, ReplicaError, Steps
from cluster.replica.range_shards import RangeShards
from cluster.replica.range_state import RangeState, Split
from cluster.replica.shards import Shard
from cluster.replica.split_policy import SplitPolicy
from cluster.service import Process
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.service.sharded import ShardedService
from cluster.spec import PortSpec, ServiceSpec
from lab.sim.cluster import SimCluster
from runtime.sim import SimHost, World
from runtime.tasks import TaskScope
from storage.lsm.options import LsmOptions
from storage.merge_operators import AppendOperator

KEYS = [bytes([letter]) for letter in b"abcdefghijklmnop"]
MANUAL = SplitPolicy(shards_max=0)
WAIT_S = 90


class Lists(RangeState):
    partitioned_prefixes = (b"v",)
    routing_key_bytes = 1
    merge_operator = AppendOperator()

    def on_split(self, split: Split, *, is_child: bool) -> None:
        if is_child:
            self.put(b"parent", b"%d" % self.descriptor.parent)


class Append(Command[Lists, int], tag="Append"):
    """Appends a value, and returns the log index."""

    key: bytes
    value: int

    def apply(self, state: Lists) -> int:
        state.merge(b"v" + self.key, b"%d " % self.value)
        return state.sequence


class Read(Query[Lists, list[int]]):
    key: bytes

    def answer(self, state: Lists) -> Steps[list[int]]:
        yield
        return [*map(int, (state.get(b"v" + self.key) or b"").split())]


class ListsSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    listen: str
    advertise: str


class ListsConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    lists: ListsSection

    @property
    def endpoints(self) -> Mapping[str, str]:
        return {"lists": self.lists.advertise}


class ListsService(ShardedService[ListsConfig]):
    name = "lists"
    policy = MANUAL

    def __init__(self, process: Process, config: ListsConfig) -> None:
        super().__init__(process, config, LsmOptions(memtable_bytes_max=16 << 10))
        self.leader_tasks: set[int] = set()

    async def open(self) -> None:
        await super().open()
        self.lists = await self.replicate_ranges(1, "lists", Lists, policy=self.policy)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        scope.spawn(self.lists.run(), name="lists")
        scope.spawn(self.lists.run_on_leaders(self._lead), name="leader tasks")

    async def _lead(self, shard: Shard[Lists]) -> None:
        self.leader_tasks.add(shard.group)
        try:
            await asyncio.Event().wait()
        finally:
            self.leader_tasks.remove(shard.group)


SPEC = ServiceSpec(
    name="lists",
    service=f"{__name__}:ListsService",
    config=f"{__name__}:ListsConfig",
    processes=3,
    first_port=900,
    standard_port=7000,
    endpoints={"lists": ""},
    more_ports={"peer": PortSpec("lists.peer_listen", 1, 7001, is_inner=True)},
    has_members=True,
)


class Violation(Exception):
    """The service broke one of its guarantees."""


class ListsCluster(SimCluster):
    """Three members, each with clients that run inside its process and record a history."""

    def __init__(self, world: World, pause_s: float = 0.3) -> None:
        super().__init__(world, {"lists": 3}, settings={"lists": {"lists.snapshot_trailing_entries": 0}})
        self.pause_s = pause_s
        self.is_stopping = False
        self.errors: list[ReplicaError] = []
        self.acknowledged: dict[bytes, dict[int, int]] = {key: {} for key in KEYS}
        """The log index of each acknowledged value, by key."""
        self._rejected: set[int] = set()
        self._observed: dict[bytes, set[int]] = {key: set() for key in KEYS}
        self._values = 0
        self._operations: list[tuple[bytes, set[int], int | list[int]]] = []
        """The key, the values that were acknowledged or read before the start, and the value written or list read."""

    def boot(self, member: SimHost) -> None:
        super().boot(member)
        for _ in range(2):
            member.spawn(self._run_client(member.name), name="client")

    def shards_on(self, host: SimHost) -> RangeShards[Lists]:
        shards: RangeShards[Lists] = self.services[host.name].lists
        return shards

    def running(self) -> list[SimHost]:
        return [host for host in self.members if host.process is not None and host.name in self.services]

    async def _run_client(self, name: str) -> None:
        random = self.world.random
        while not self.is_stopping:
            await asyncio.sleep(random.uniform(0, self.pause_s))
            if name in self.services and not self.is_stopping:
                await self.request(self.services[name].lists, random.choice(KEYS), is_write=random.random() < 0.5)

    async def request(self, shards: RangeShards[Lists], key: bytes, *, is_write: bool) -> None:
        before = set(self._observed[key])
        self._values = value = self._values + 1
        try:
            if is_write:
                self._operations.append((key, before, value))
                self.acknowledged[key][value] = await shards.propose(key, Append(key, value))
                self._observed[key].add(value)
            else:
                found = await shards.query(key, Read(key))
                self._operations.append((key, before, found))
                self._observed[key].update(found)
        except ReplicaError as error:
            self.errors.append(error)
            if error.definite:
                self._rejected.add(value)

    async def until(self, condition: Callable[[], object], what: str) -> None:
        for _ in range(WAIT_S * 20):
            if condition():
                return
            await asyncio.sleep(0.05)
        raise Violation(f"timed out waiting for {what}")

    async def call(self, host: SimHost, function: Callable[[], Any]) -> Any:
        """Calls a function in the process of `host`. Returns None if the process is paused or ends."""

        async def run() -> Any:
            return function()

        done, _ = await asyncio.wait([host.spawn(run(), name="call")], timeout=0.1)
        return next((task.result() for task in done if not task.cancelled()), None)

    async def try_split(self, key: bytes) -> None:
        for host in self.running():
            if host in self.running():
                await self.call(host, lambda host=host: self.shards_on(host).try_split(key))

    def has_split(self, host: SimHost, key: bytes) -> bool:
        return any(shard.state.descriptor.low == key for shard in self.shards_on(host).shards)

    async def split(self, key: bytes) -> None:
        """Splits at `key`, and returns once some member has applied the split."""
        for _ in range(WAIT_S * 5):
            if any(self.has_split(host, key) for host in self.running()):
                return
            await self.try_split(key)
            await asyncio.sleep(0.2)
        raise Violation("timed out waiting for a split")

    async def compact_logs(self) -> None:
        for host in self.running():
            await self.call(host, self.services[host.name].host.raft.take_snapshots)

    def is_settled(self) -> bool:
        """Returns whether all members have the same shards, and are voters with a leader in each of them."""
        if len(self.running()) < len(self.members):
            return False
        services = [self.services[host.name] for host in self.members]
        voters = {service.identity.member.id for service in services}
        layouts = [[shard.state.descriptor for shard in service.lists.shards] for service in services]
        return all(layout == layouts[0] for layout in layouts) and all(
            all(check.ok for check in service.checks())
            and not service.has_unopened_groups()
            and all(shard.replica.leadership.leader for shard in service.lists.shards)
            and all(shard.replica.configuration.voters == voters for shard in service.lists.shards)
            for service in services
        )

    async def settle(self) -> None:
        await self.until(self.is_settled, "all members to serve all shards")

    async def read_all(self, host: SimHost) -> dict[bytes, list[int]]:
        async def read() -> dict[bytes, list[int]]:
            for _ in range(5):
                with suppress(ReplicaError):
                    return {key: await self.shards_on(host).query(key, Read(key)) for key in KEYS}
            raise Violation(f"{host.name} serves no reads")

        return await host.spawn(read(), name="audit")

    async def audit(self) -> None:
        """Stops the clients, and checks the history and the stored records. Raises Violation."""
        self.is_stopping = True
        self.heal()
        await self.settle()
        await asyncio.sleep(1)
        final = await self.read_all(self.members[0])
        self._check_history(final)
        for host in self.members:
            if any(found[: len(final[key])] != final[key] for key, found in (await self.read_all(host)).items()):
                raise Violation(f"{host.name} has diverged")
            for shard in self.shards_on(host).shards:
                descriptor = shard.state.descriptor
                if not all(descriptor.contains(key[1:]) for key, _ in shard.state.scan(b"v", b"w")):
                    raise Violation("a shard has records outside its range")
                if int(shard.state.get(b"parent") or 0) != descriptor.parent:
                    raise Violation("a shard has the wrong lineage")
        if self.broken or self.corrupted:
            raise Violation(f"a member failed: {self.broken} {self.corrupted}")

    def _check_history(self, final: Mapping[bytes, list[int]]) -> None:
        """Checks linearizability. The final list of a key is the order of its writes, so no search is needed."""
        for key, values in final.items():
            if len(set(values)) < len(values):
                raise Violation("a command was applied twice")
            if not self._observed[key] <= set(values):
                raise Violation("an acknowledged write is lost")
            if self._rejected & set(values):
                raise Violation("a rejected write was applied")
            indexes = [self.acknowledged[key][value] for value in values if value in self.acknowledged[key]]
            if indexes != sorted(set(indexes)):
                raise Violation("the log indexes of a key do not increase")
        for key, before, result in self._operations:
            values = final[key]
            if isinstance(result, list):
                if result != values[: len(result)] or not before <= set(result):
                    raise Violation("a read is stale")
            elif result in values and not before <= set(values[: values.index(result)]):
                raise Violation("a write precedes one that had completed earlier")
