"""The chaos workload of the catalog: clients append snapshots to single tables and in transactions."""

from collections.abc import Coroutine, Sequence
from typing import Any

from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from services.tables.simulation.workload import TablesWorkload

CLIENTS = ("client-1", "client-2", "client-3")
PAUSE_S_MAX = 0.3
REQUEST_TIMEOUT_S = 3.0


class TablesTraffic(Traffic):
    """Checks that table pointers are linearizable, that commits are atomic, and that each pointer's file exists."""

    service = "tables"
    model = "cas-register"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self.workload = TablesWorkload(
            lambda: site.addresses["tables.iceberg"], history, site.run, PAUSE_S_MAX, REQUEST_TIMEOUT_S
        )

    async def prepare(self) -> None:
        await self.workload.prepare(self.site.http_runtime)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self.workload.run_client(name, self.site.http_runtime) for name in CLIENTS]

    def stop(self) -> None:
        self.workload.stopping = True

    async def audit(self) -> None:
        credentials = self.site.root_key
        await self.workload.audit(self.site.http_runtime, self.site.addresses["objects"], credentials)

    async def clean_up(self) -> None:
        await self.workload.clean_up(self.site.http_runtime)


TRAFFIC = TablesTraffic
