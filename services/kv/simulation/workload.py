"""The clients of a kv simulation: three hosts, each running the processes that `WorkloadMix` specifies."""

import asyncio
import collections
import itertools
from collections.abc import Coroutine, Sequence
from typing import Any

from lab.checkers.history import HistoryRecorder
from lab.sim.histories import HistoryCollection
from runtime import Runtime
from services.kv.simulation.cluster import KvCluster
from services.kv.simulation.leasing import LeaseClient
from services.kv.simulation.lists import ListAppendClient, ListAppendKeys
from services.kv.simulation.locking import LockClient
from services.kv.simulation.member_channels import MemberChannels, SequentialClient
from services.kv.simulation.random_compaction import compact_randomly
from services.kv.simulation.recording import RecordedClient
from services.kv.simulation.registers import PREFIX, KeyGroups, RegisterClient
from services.kv.simulation.watching import WatchClient
from services.kv.simulation.workload_mix import WorkloadMix


class KvWorkload:
    """The clients of a cluster, and their recorded histories."""

    def __init__(self, cluster: KvCluster, histories: HistoryCollection, mix: WorkloadMix | None = None) -> None:
        """Initializes the workload. If `mix` is None, chooses the operation mix at random from the seed."""
        self.cluster = cluster
        self.mix = (
            mix
            if mix is not None
            else WorkloadMix.choose_random(cluster.world.random_stream("mix"), len(cluster.clients))
        )
        self.registers = histories.new_recorder("kv", "kv", "watch")
        self.transactions = histories.new_recorder("lists", "list-append")
        self.mutexes = histories.new_recorder("locks", "lock")
        self.sessions = histories.new_recorder("leases", "lease")
        self.groups = KeyGroups(self.mix)
        self.lists = ListAppendKeys()
        self.leases = itertools.count(1)
        """The counter from which all simulated clients take lease IDs."""
        self.refusals: collections.Counter[str] = collections.Counter()
        """The number of failed calls, by status code."""
        self._stopping = asyncio.Event()
        self._running: list[asyncio.Future[None]] = []

    def start(self) -> None:
        self._running = [
            client.boot(lambda runtime, name=client.name: self._run_host(runtime, name))  # type: ignore[misc]
            for client in self.cluster.clients
        ]

    def stop(self) -> None:
        """Makes each client stop after its current call."""
        self._stopping.set()

    async def wait_until_stopped(self) -> None:
        await asyncio.gather(*self._running)

    async def _run_host(self, runtime: Runtime, host: str) -> None:
        source = self.cluster.world.random_stream("client", host)
        access = MemberChannels(
            runtime, [*self.cluster.names, *self.cluster.spare_members], source, timeout_s=self.mix.timeout_s
        )
        async with asyncio.TaskGroup() as group:
            for number, work in enumerate(self._client_coroutines(host, access)):
                group.create_task(work, name=f"{host}/{number}")
        await access.close()

    def _client_coroutines(self, host: str, access: MemberChannels) -> list[Coroutine[Any, Any, None]]:
        mix = self.mix
        stopping = self._stopping
        refusals = self.refusals
        stream = self.cluster.world.random_stream
        work: list[Coroutine[Any, Any, None]] = []
        for number in range(mix.registers):
            name = f"{host}/{number}"
            process = RecordedClient(name, self.registers, refusals)
            work.append(RegisterClient(process, access, self.groups, mix, stream("registers", name), stopping).run())
        for number in range(mix.watchers):
            name = f"{host}/watch-{number}"
            source = stream("watch", name)
            watcher = WatchClient(name, self.registers, access, PREFIX, source.choice((0, 1)))
            work.append(watcher.run(mix.watch_life_s, source, stopping))
        kinds: Sequence[tuple[str, int, HistoryRecorder, type[SequentialClient[Any]], object]] = (
            ("lists", mix.lists, self.transactions, ListAppendClient, self.lists),
            ("locks", mix.locks, self.mutexes, LockClient, self.leases),
            ("leases", mix.leases, self.sessions, LeaseClient, self.leases),
        )
        for purpose, count, recorder, kind, shared in kinds:
            for name in (f"{host}/{number}" for number in range(count)):
                client = kind(RecordedClient(name, recorder, refusals), access, shared, stream(purpose, name))
                work.append(client.run(mix.pause_s, stopping))
        if mix.compaction_s and host == self.cluster.clients[0].name:
            work.append(compact_randomly(access, self.registers, stream("compaction"), mix.compaction_s, stopping))
        return work
