"""The chaos workload of the telemetry service: clients write and query spans, logs and metrics."""

from collections.abc import Coroutine, Sequence
from typing import Any

from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from services.telemetry.simulation.client import KINDS
from services.telemetry.simulation.workload import TelemetryWorkload

CLIENTS = ("client-1", "client-2")
PAUSE_S_MAX = 0.2


class TelemetryTraffic(Traffic):
    """Checks that no acknowledged record is lost, changed or duplicated. The records remain until retention."""

    service = "telemetry"
    model = "register"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self.workload = TelemetryWorkload(lambda: site.addresses["telemetry"], history, site.run, PAUSE_S_MAX)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self.workload.run_client(name, kind, self.site.http_runtime) for name in CLIENTS for kind in KINDS]

    def stop(self) -> None:
        self.workload.stopping = True

    async def audit(self) -> None:
        await self.workload.audit(self.site.http_runtime)


TRAFFIC = TelemetryTraffic
