"""Chaos traffic for the lock service: clients acquire locks and write to kv with their fencing tokens."""

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from cluster.clients.kv.ranges import prefix_end
from cluster.clients.lock import LockError, Locks
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from lab.sim.scenario_config import poll_until
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from runtime import Runtime
from services.lock.simulation.workload import CALL_S_MAX, DATA, LockWorkload

CLIENTS = 6
LOCKS = 3
TTL_S = 3
PAUSE_S_MAX = 0.1


class LockTraffic(Traffic):
    """Lock traffic in which some clients ignore the loss of a lock, so that kv must reject their writes."""

    service = "lock"
    model = "lock"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self._names = [f"{site.run}-{number}" for number in range(LOCKS)]
        self._work = LockWorkload(history, names=self._names)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._run_client(f"client-{number}", self.site.runtime) for number in range(CLIENTS)]

    async def _run_client(self, name: str, runtime: Runtime) -> None:
        async with AsyncExitStack() as stack:
            members = self.site.addresses["kv"]
            channels = [await stack.enter_async_context(self.site.channel(member)) for member in members]
            locks = await stack.enter_async_context(self._make_lock_client(runtime))
            while not self.stopping.is_set():
                await self._work.run_operation(runtime, name, locks, channels)
                await asyncio.sleep(runtime.random.random() * PAUSE_S_MAX)

    def _make_lock_client(self, runtime: Runtime, process: str = "") -> Locks:
        endpoints = [process] if process else list(self.site.addresses["lock"])
        return Locks(endpoints, clock=runtime.clock, random=runtime.random, net=runtime.net, ttl_s=TTL_S)

    async def audit(self) -> None:
        for process in self.site.addresses["lock"]:
            async with self._make_lock_client(self.site.runtime, process) as locks:
                for name in self._names:
                    await poll_until(partial(self._try_acquire, locks, name, process))

    async def clean_up(self) -> None:
        written = DATA + f"{self.site.run}-".encode()
        request = DeleteRangeRequest(key=written, range_end=prefix_end(written))
        async with self.site.channel(self.site.addresses["kv"][0]) as channel:
            await KVStub(channel).DeleteRange(request, timeout=CALL_S_MAX)

    async def _try_acquire(self, locks: Locks, name: str, who: str) -> bool:
        invocation = self.history.invoke(who, "acquire", name)
        try:
            async with locks.hold(name) as grant:
                self.history.ok(invocation, grant.token)
                return True
        except LockError as error:
            self.history.info(invocation, error=str(error))
            return False


TRAFFIC = LockTraffic
