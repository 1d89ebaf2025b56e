"""The chaos workload of the scheduler: clients create schedules, and a webhook checks their runs."""

from collections.abc import Coroutine, Sequence
from dataclasses import replace
from typing import Any

from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from runtime.real import EventLoopNet
from services.scheduler.simulation.workload import SchedulerWorkload

CLIENTS = ("client-1", "client-2")
PAUSE_S_MAX = 0.3


class SchedulerTraffic(Traffic):
    """Checks that every due run is delivered at least once, under its stable ID and never early."""

    service = "scheduler"
    model = "register"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self.workload = SchedulerWorkload(
            lambda: site.addresses["scheduler"], history, site.run, site.runtime.clock.wall_s, PAUSE_S_MAX
        )

    async def prepare(self) -> None:
        await self.workload.start_webhook(replace(self.site.runtime, net=EventLoopNet()), "127.0.0.1:0")

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [self.workload.run_client(name, self.site.http_runtime) for name in CLIENTS]

    def stop(self) -> None:
        self.workload.stopping = True

    async def audit(self) -> None:
        await self.workload.audit(self.site.http_runtime)

    async def clean_up(self) -> None:
        await self.workload.clean_up(self.site.http_runtime)


TRAFFIC = SchedulerTraffic
