"""The broker's chaos workload: producers, transactions, consumers and a group on one topic, and SQS clients."""

from collections.abc import Coroutine, Sequence
from contextlib import closing, suppress
from typing import Any

from plugin.chaos.traffic import ClusterAccess, OperationHistoryFile, Traffic
from services.broker.operations.group_traffic import GroupWorkload
from services.broker.operations.sqs_traffic import ADDRESSES, SqsWorkload
from services.broker.simulation.client import SimClient
from services.broker.simulation.workload import BrokerWorkload
from services.broker.wire.client import NoResponseError
from services.broker.wire.messages.cluster import DeleteTopicsRequest

SEGMENT_BYTES = 1 << 20


class BrokerTraffic(Traffic):
    """The chaos test workload for the broker. Its final audit reads each partition from the beginning."""

    service = "broker"
    model = "log"

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        super().__init__(site, history)
        self._workload = BrokerWorkload(list(site.addresses["broker"]), SEGMENT_BYTES, history, site.run)
        # The workload does not delete its group.
        self._group = GroupWorkload(site) if site.is_temporary else None
        self._sqs = SqsWorkload(site) if site.addresses.get(ADDRESSES) else None

    async def prepare(self) -> None:
        await self._workload.create_topic(self.site.runtime)
        if self._sqs:
            await self._sqs.create_queues()

    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        clients = [work(self.site.runtime) for work in self._workload.clients().values()]
        if self._group:
            clients += self._group.clients()
        if self._sqs:
            clients += self._sqs.clients()
        return clients

    def stop(self) -> None:
        self._workload.stopping = True
        if self._group:
            self._group.stopping = True
        if self._sqs:
            self._sqs.stopping = True

    async def audit(self) -> None:
        await self._workload.read_and_verify_all(self.site.runtime)
        if self._group:
            await self._group.audit()
        if self._sqs:
            await self._sqs.audit()

    async def clean_up(self) -> None:
        if self._sqs:
            await self._sqs.clean_up()
        request = DeleteTopicsRequest([DeleteTopicsRequest.Topic(self.site.run)], timeout_ms=5000)
        with closing(SimClient(self.site.runtime.net, self.site.addresses["broker"], self.site.run)) as client:
            with suppress(NoResponseError):
                await client.call(request)


TRAFFIC = BrokerTraffic
