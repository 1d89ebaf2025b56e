"""The S3 workload for `orrery chaos`."""

import asyncio
import logging
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from typing import Any

from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from runtime.real import EventLoopNet
from services.objects.simulation.audit import delete_everything
from services.objects.simulation.client import S3RejectedError
from services.objects.simulation.events import EventWorkload
from services.objects.simulation.workload import ObjectsWorkload

_log = logging.getLogger(__name__)

CLIENTS = 8
PAUSE_S_MAX = 0.3
WITHIN_S = (1.0, 2.0)
"""The client timeouts in seconds. They are short so that a hung node does not soon block all clients."""


class ObjectsTraffic(Traffic):
    """Puts, gets, deletes and lists objects, with conditions and multipart uploads. Every byte read is verified.

    Another client changes a bucket with notifications, whose events must all reach a webhook.
    """

    service = "objects"
    model = "kv"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self._work = work = ObjectsWorkload(lambda: list(site.addresses["objects"]), history)
        work.buckets = (site.run,)
        work.credentials = site.root_key
        work.pause_s_max = PAUSE_S_MAX
        work.within_s = WITHIN_S
        self._events_bucket = f"{site.run}-events"
        self._events = EventWorkload(lambda: work.nodes, self._events_bucket, work.credentials)

    async def prepare(self) -> None:
        await self._work.create_buckets(self.site.runtime)
        webhook = await self._events.start_webhook(replace(self.site.runtime, net=EventLoopNet()), "127.0.0.1:0")
        try:
            await self._events.configure(webhook, self.site.runtime)
        except S3RejectedError as error:  # The members cannot reach this host.
            _log.warning("bucket events are not checked: %s", error)
            self._events.stopping = True

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        clients = [self._work.run(f"client-{number}", self.site.runtime) for number in range(CLIENTS)]
        return [*clients, self._events.run(self.site.runtime)]

    def stop(self) -> None:
        self._work.stopping = self._events.stopping = True

    async def audit(self) -> None:
        await asyncio.gather(*(self._work.verify_node(node, self.site.runtime) for node in self._work.nodes))
        await self._events.audit(self.site.runtime)

    async def clean_up(self) -> None:
        await self._events.close(self.site.runtime)
        buckets = (*self._work.buckets, self._events_bucket)
        await delete_everything(self._work.nodes, buckets, self.site.runtime, self._work.credentials)


TRAFFIC = ObjectsTraffic
