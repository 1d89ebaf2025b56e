"""Cache test traffic: counters, a queue, a set, a lock and list transactions, from clients that use any node.

Some clients use cluster mode, with separate keys. With `cache.lend_at=1`, all nodes serve them.
"""

import random
from collections.abc import Coroutine, Sequence
from contextlib import closing
from functools import partial
from typing import Any

from lab.sim.scenario_config import poll_until
from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from services.cache.operations.login import with_password
from services.cache.protocol.client import Client, NoReply, Reply
from services.cache.simulation.cluster_client import ClusterClient
from services.cache.simulation.workload import CacheWorkload, run_client

CLIENTS = 6
"""The number of chaos test clients in each of the two modes, standalone and cluster."""


class CacheTraffic(Traffic):
    """Runs the workload, then checks that no acknowledged write is lost and that all replicas agree."""

    service = "cache"
    model = "list-append"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(with_password(site), history)
        self._nodes = site.addresses["cache"]
        self._cluster_nodes = site.addresses["cache.cluster"]
        source = random.Random(site.runtime.random.integer(0, 1 << 32))
        self._workloads = [CacheWorkload(history, source, f"{site.run}-{mode}-") for mode in ("plain", "cluster")]

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        runtime = self.site.runtime
        plain, cluster = self._workloads
        return [
            *(run_client(runtime, plain, self._nodes, f"client-{number}", self.stopping) for number in range(CLIENTS)),
            *(
                run_client(
                    runtime, cluster, self._cluster_nodes, f"cluster-{number}", self.stopping, ClusterClient.connect
                )
                for number in range(CLIENTS)
            ),
        ]

    async def audit(self) -> None:
        for node in self._nodes:
            await poll_until(partial(self._audit_node, node))
        await poll_until(self._are_replicas_equal)

    async def _audit_node(self, node: str) -> bool:
        try:
            with closing(await Client.connect(self.site.runtime, node)) as client:
                for workload in self._workloads:
                    await workload.audit(client)
        except (OSError, NoReply):
            return False
        return True

    async def _are_replicas_equal(self) -> bool:
        reads = [argv for workload in self._workloads for argv in workload.read_commands()]
        copies: list[list[Reply]] = []
        try:
            for node in self._cluster_nodes:
                with closing(await Client.connect(self.site.runtime, node)) as client:
                    copies.append(await client.execute_all(("READONLY",), *reads))
        except (OSError, NoReply):
            return False
        return all(copy == copies[0] for copy in copies)

    async def clean_up(self) -> None:
        with closing(await Client.connect(self.site.runtime, self._nodes[0])) as client:
            await client.execute(("UNLINK", *(key for workload in self._workloads for key in workload.all_keys())))


TRAFFIC = CacheTraffic
