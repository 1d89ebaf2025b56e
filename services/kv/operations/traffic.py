"""Chaos test traffic for kv, or for any other store that implements the etcd API."""

import asyncio
import random
from collections import Counter
from collections.abc import Coroutine, Sequence
from functools import partial
from typing import Any

from cluster.clients.kv.ranges import prefix_end
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import DeleteRangeRequest
from lab.sim.scenario_config import poll_until
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from services.kv.simulation.member_channels import MemberChannels
from services.kv.simulation.recording import RecordedClient
from services.kv.simulation.registers import KeyGroups, RegisterClient
from services.kv.simulation.workload_mix import WorkloadMix

CLIENTS = 8
MIX = WorkloadMix(
    weights={"put": 4, "get": 4, "delete": 1, "cas": 2, "update": 1, "txn": 1, "get-prefix": 1, "delete-prefix": 1},
    pause_s=0.06,
    groups=4,
    timeout_s=1.0,
)


class KvTraffic(Traffic):
    """The kv workload for `orrery chaos`: reads, writes, compare-and-swap and transactions on a few keys."""

    service = "kv"
    model = "kv"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self._refusals = Counter[str]()
        self._prefix = f"{site.run}/"
        self._groups = KeyGroups(MIX, self._prefix)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self._run_client(f"client-{number}") for number in range(CLIENTS)]

    async def _run_client(self, name: str) -> None:
        access = MemberChannels(
            self.site.runtime, self.site.addresses["kv"], random.Random(name), timeout_s=MIX.timeout_s
        )
        try:
            await self._create_client(name, access).run()
        finally:
            await access.close()

    def _create_client(self, name: str, access: MemberChannels) -> RegisterClient:
        process = RecordedClient(name, self.history, self._refusals)
        return RegisterClient(process, access, self._groups, MIX, random.Random(f"{name} does"), self.stopping)

    async def audit(self) -> None:
        await asyncio.gather(*map(self._audit_member, self.site.addresses["kv"]))

    async def _audit_member(self, member: str) -> None:
        access = MemberChannels(self.site.runtime, [member], random.Random(), timeout_s=MIX.timeout_s)
        client = self._create_client(f"auditor of {member}", access)
        try:
            await poll_until(partial(client.put, self._groups.all[-1]))
            for group in self._groups.all:
                await poll_until(partial(client.read_key_group, group))
        finally:
            await access.close()

    async def clean_up(self) -> None:
        access = MemberChannels(self.site.runtime, self.site.addresses["kv"], random.Random())
        prefix = self._prefix.encode()
        everything = DeleteRangeRequest(key=prefix, range_end=prefix_end(prefix))
        try:
            await access.kv.DeleteRange(everything, timeout=access.timeout_s)
        finally:
            await access.close()


TRAFFIC = KvTraffic
