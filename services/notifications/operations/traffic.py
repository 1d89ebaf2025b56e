"""The chaos workload of the notifications service: publishers, mail senders and subscribers of every kind."""

from collections.abc import Coroutine, Sequence
from dataclasses import replace
from typing import Any

from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from runtime.real import EventLoopNet
from services.notifications.simulation.client import Client
from services.notifications.simulation.workload import NotificationsWorkload

PAUSE_S_MAX = 0.3


class NotificationsTraffic(Traffic):
    """Checks that every acknowledged message reaches each matching subscription, and that mail is intact."""

    service = "notifications"
    model = "register"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self._client = Client(site.http_runtime, site.runtime.net, site.addresses, site.root_key)
        self._workload = NotificationsWorkload(history, f"{site.run}-sns", PAUSE_S_MAX)

    async def prepare(self) -> None:
        await self._workload.start_endpoints(replace(self.site.runtime, net=EventLoopNet()), "127.0.0.1:0")
        await self._workload.prepare(self._client)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        return [work(self._client) for work in self._workload.workers]

    def stop(self) -> None:
        self._workload.stopping = True

    async def audit(self) -> None:
        await self._workload.audit(self._client)

    async def clean_up(self) -> None:
        await self._workload.clean_up(self._client)


TRAFFIC = NotificationsTraffic
