"""The workload with which `orrery chaos` checks a backup of the broker."""

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from typing import Any

from cluster.clients.queue import QueueError
from plugin.chaos.restore_check import BROKERS, RestoreCheck
from plugin.chaos.traffic import ClusterAccess
from services.broker.operations.traffic import SEGMENT_BYTES
from services.broker.simulation.workload import BrokerWorkload

PAIRS = 6
"""The number of queues that have a dead-letter queue. Most pairs span two shards, in either order."""
DEAD_LETTERS_MAX = 20
KAFKA_CLIENTS = ("producer-1", "worker-1")


class BrokerRestoreCheck(RestoreCheck):
    """Sends messages that circulate between queues, by dead-lettering and by move tasks, and are never deleted.

    Kafka clients meanwhile run transactions that commit offsets. Each must be restored completely or not at all.
    """

    def __init__(self, site: ClusterAccess) -> None:
        super().__init__(site)
        self._pairs = [(f"{self.name}-{number}", f"{self.name}-{number}-dead") for number in range(PAIRS)]
        self._queues = [name for pair in self._pairs for name in pair]
        self._brokers = list(site.addresses["broker"])
        self._kafka = BrokerWorkload(self._brokers, SEGMENT_BYTES, self.histories.new_recorder("log", "log"), self.name)

    async def prepare(self) -> None:
        await self._kafka.create_topic(self.site.runtime)
        async with self.queues() as queues:
            for source, dead in self._pairs:
                await queues.queue(dead).create(deliveries_max=0)
                await queues.queue(source).create(deliveries_max=1, dead_letter_queue=dead)

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        kafka = [self._kafka.clients()[name](self.site.runtime) for name in KAFKA_CLIENTS]
        return [*super().clients(), *kafka, *(self._circulate(*pair) for pair in self._pairs)]

    def stop(self) -> None:
        self.stopping = self._kafka.stopping = True

    async def write(self, number: int) -> None:
        async with self.queues() as queues:
            await queues.queue(self._pairs[number % PAIRS][0]).send(b"%d" % number)

    async def _circulate(self, source: str, dead: str) -> None:
        """Alternately dead-letters a queue's messages, by delivering them, and moves them back."""
        async with self.queues() as queues:
            while not self.stopping:
                with suppress(QueueError):  # The previous move task may still be running.
                    await queues.queue(source).peek(DEAD_LETTERS_MAX)
                    await asyncio.sleep(self.pause_s)
                    await queues.queue(dead).start_move()
                await asyncio.sleep(self.pause_s)

    async def find_problem(self) -> str:
        if problem := self.missing_writes({int(body) for body in await self.drain(*self._queues)}):
            return problem
        self._brokers[:] = self.site.addresses["broker"]
        await self._kafka.read_and_verify_all(self.site.runtime)
        return ""

    async def clean_up(self) -> None:
        async with self.queues() as queues:
            for name in self._queues:
                await queues.queue(name).delete()
        await self.request(BROKERS, "DELETE", f"/v1/broker/topics/{self.name}")


RESTORE_CHECK = BrokerRestoreCheck
