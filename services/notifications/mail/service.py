"""Assembles the mail side of the notifications process: the inbox, its ports, its metrics and its background jobs."""

import asyncio
from collections.abc import Iterator
from typing import Any

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.jobs import spawn_job
from cluster.service.sharded import ShardedService
from runtime.memory import release_free_memory
from runtime.tasks import TaskScope
from runtime.timers import aligned_delay_s
from services.notifications.mail.config import MailSection
from services.notifications.mail.inbox import Inbox
from services.notifications.mail.state import EVICTED, InboxState

IDLE_CHECK_INTERVAL_S = 5.0


class MailService(Collector):
    """The inbox of one process. The owner calls `open` and `start_tasks` from its own methods of the same names."""

    inbox: Inbox
    """Available after `open`."""

    def __init__(self, owner: ShardedService[Any], config: MailSection, smtp_listen: str, mail_listen: str) -> None:
        self._owner = owner
        self._config = config
        self._smtp_listen = smtp_listen
        self._mail_listen = mail_listen

    async def open(self, group: int) -> None:
        """Opens the inbox in a Raft group, and adds the ports to the process."""
        owner, process = self._owner, self._owner.process
        self._shards = await owner.replicate_shards(group, "inbox", InboxState)
        clock, random = process.runtime.clock, process.runtime.random
        self.inbox = Inbox(self._shards.shards[0], self._config, clock, random, lambda: owner.full_disks.reject_reason)
        process.metrics.register(self)

    def start_tasks(self, scope: TaskScope) -> None:
        scope.spawn(self._shards.run_on_leaders(lambda _: self.inbox.clean_up(), "inbox cleanup"), name="inbox cleanup")
        scope.spawn(self._owner.space_reclaimer.run(self._shards, lambda shard: shard.state.size), name="inbox space")
        spawn_job(scope, "inbox memory release", self._release_idle_memory)

    async def _release_idle_memory(self) -> None:
        released = self.inbox.shard.state.index
        while True:
            before = self.inbox.shard.state.index
            await asyncio.sleep(aligned_delay_s(IDLE_CHECK_INTERVAL_S))
            if released != before == self.inbox.shard.state.index:
                released = before
                await self._shards.release_idle_memory()
                release_free_memory()

    def collect(self) -> Iterator[Metric]:
        state = self.inbox.shard.state
        yield GaugeMetricFamily("orrery_inbox_messages", "Number of messages in the inbox.", len(state.entries))
        yield GaugeMetricFamily("orrery_inbox_bytes", "Total size of the messages in the inbox.", state.size)
        yield CounterMetricFamily("orrery_inbox_evicted", "Messages that retention has deleted.", state.count(EVICTED))
