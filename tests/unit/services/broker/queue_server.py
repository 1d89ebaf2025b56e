"""The queue gRPC service on a real port, backed by a broker without consensus."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

from cluster.clients.queue import Queue, Queues
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import add_QueuesServicer_to_server
from net.rpc.factories import create_server, listen
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from runtime.tasks import TaskScope
from services.broker.api.grpc.queues import QueueServicer
from services.broker.node import BrokerNode
from services.broker.queues.service import QueueService
from tests.unit.free_ports import free_port
from tests.unit.services.broker.local_broker import LocalBroker


@dataclass
class QueueServer:
    """The address and clients of the running service."""

    address: str
    queues: Queues
    jobs: Queue
    node: BrokerNode
    service: QueueService

    async def describe(self) -> pb.Queue:
        return await self.queues.stub.Describe(pb.QueueRequest(queue="jobs"))


@asynccontextmanager
async def serving_queues() -> AsyncIterator[QueueServer]:
    """Starts the service and creates the queue `jobs`."""
    address = f"127.0.0.1:{free_port()}"
    net = EventLoopNet()
    async with LocalBroker.running() as broker, TaskScope("queues") as scope:
        service = QueueService(broker.node)
        scope.spawn(service.run(), name="queues")
        server = create_server(net=net)
        add_QueuesServicer_to_server(QueueServicer(service, broker.node), server)
        await listen(server, address)
        await server.start()
        async with Queues([address], clock=SystemClock(), random=SystemRandomness(), net=net) as queues:
            jobs = queues.queue("jobs")
            await jobs.create()
            yield QueueServer(address, queues, jobs, broker.node, service)
        await server.stop(0)
        scope.cancel()
