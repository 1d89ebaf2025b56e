"""A queue scenario. It checks that no message is lost or redelivered after its ack, and that groups stay in order."""

import asyncio
import contextlib

import grpc.aio

from cluster.clients.queue import Message, QueueError, Queues
from cluster.clients.queue import Queue as QueueClient
from cluster.pb.orrery.broker.v1.broker_pb2 import QueueRequest
from lab.sim.cluster import SimCluster
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import InvariantViolation, liveness_deadline
from runtime import Runtime
from runtime.sim import World

BROKERS = 3
SENDERS = ("sender-1", "sender-2")
CONSUMERS = ("consumer-1", "consumer-2", "consumer-3")
NAME = "jobs"
GROUPS = ("", "", "a", "b")
LEASE_S = 4.0
BATCH_MESSAGES = 3
RELEASE_PROBABILITY = 0.1
STEADY_S = 3.0
FAULTS_S = 25.0
CONVERGED_S_MAX = 200.0


class QueueWorkload:
    """The simulated queue senders and consumers, and the invariants that they check."""

    def __init__(self, brokers: list[str], *, group_batches: bool = False) -> None:
        self._group_batches = group_batches or None
        self.stopping = False
        self.finished = False
        self.violation = ""
        """The description of an observed invariant violation, or "". It is raised after all clients finish."""
        self._brokers = brokers
        self._sent_message_groups: dict[int, str] = {}
        """The message group (ordering key) of each message whose send was acknowledged."""
        self._seen: set[int] = set()
        self._acked_lease_tokens: dict[int, int] = {}

    def _new_client(self, runtime: Runtime) -> Queues:
        return Queues(self._brokers, clock=runtime.clock, random=runtime.random, net=runtime.net)

    async def send(self, runtime: Runtime) -> None:
        async with self._new_client(runtime) as queues:
            queue = queues.queue(NAME)
            while not self.stopping:
                group = GROUPS[runtime.random.integer(0, len(GROUPS))]
                with contextlib.suppress(QueueError):
                    await queue.create(deliveries_max=1000, group_batches=self._group_batches)
                    bodies = [b"work", b"work"] if self._group_batches else [b"work"]
                    numbers = await queue.send(*bodies, group=group, once=True)
                    for number in numbers:
                        self._sent_message_groups[number] = group
                pause_s_max = 0.6 if self._group_batches else 0.2
                await asyncio.sleep(runtime.random.random() * pause_s_max)

    async def consume(self, runtime: Runtime) -> None:
        """Processes messages until `finished`, releasing some at random."""
        async with self._new_client(runtime) as queues:
            while not self.finished:
                with contextlib.suppress(QueueError, TimeoutError):
                    async with asyncio.timeout(30):
                        await self._process_messages(queues.queue(NAME), runtime)

    async def _process_messages(self, queue: QueueClient, runtime: Runtime) -> None:
        processed: list[Message] = []
        async with queue.receive(batch=BATCH_MESSAGES, lease_s=LEASE_S) as messages:
            async for message in messages:
                self._check_delivery(message, processed)
                self._seen.add(message.id)
                processed.append(message)
                await asyncio.sleep(runtime.random.random() * 0.3)
                if runtime.random.random() < RELEASE_PROBABILITY:
                    await message.release(delay_s=1)

    def _check_delivery(self, message: Message, processed: list[Message]) -> None:
        """Records the acknowledgments of a consumer's `processed` messages, and checks its next message."""
        for earlier in processed:
            if earlier.is_acknowledged:
                self._acked_lease_tokens[earlier.id] = earlier.token
        acked_token = self._acked_lease_tokens.get(message.id)
        if acked_token is not None and message.token > acked_token:
            self.violation = f"message {message.id} was redelivered after it was acknowledged"
        # The messages of one batch share a lease token.
        recent = processed[-BATCH_MESSAGES:]
        batch = [earlier.id for earlier in recent if earlier.token == message.token and earlier.group == message.group]
        if message.group and batch and batch[-1] > message.id:
            self.violation = f"message {message.id} followed {batch[-1]} in a batch of group {message.group}"

    async def drain_and_verify(self, runtime: Runtime) -> None:
        """Waits until the queue is empty, then checks for lost and reordered messages."""
        async with self._new_client(runtime) as queues:
            while True:
                try:
                    queue = await queues.stub.Describe(QueueRequest(queue=NAME), wait_for_ready=True)
                    remaining = queue.ready + queue.leased + queue.delayed + queue.behind
                    if not remaining:
                        break
                except grpc.aio.AioRpcError as error:
                    if error.code() is not grpc.StatusCode.UNAVAILABLE:  # A quorum may not have formed again yet.
                        raise
                await asyncio.sleep(1)
        self.finished = True
        if lost := self._sent_message_groups.keys() - self._seen:
            self.violation = f"messages {sorted(lost)} were accepted but never delivered"
        for group in set(GROUPS) - {""}:
            order = sorted(
                (lease, number)
                for number, lease in self._acked_lease_tokens.items()
                if self._sent_message_groups.get(number) == group
            )
            numbers = [number for _, number in order]
            if numbers != sorted(numbers):
                self.violation = f"group {group} was processed in the order {numbers}"


async def scenario(world: World, histories: HistoryCollection) -> None:
    """Runs traffic under faults and checks that the queue drains afterwards."""
    settings = {"broker.snapshot_log_bytes": world.random.choice((4 << 10, 64 << 20))}
    cluster = SimCluster(world, {"broker": BROKERS}, (*SENDERS, *CONSUMERS, "auditor"), {"broker": settings})
    work = QueueWorkload([str(cluster.address(name, "grpc")) for name in cluster.nodes])
    cluster.boot_all()
    clients = [world.host(name).boot(work.send) for name in SENDERS]
    clients += [world.host(name).boot(work.consume) for name in CONSUMERS]
    await asyncio.sleep(STEADY_S)
    await inject_swarm_faults(cluster, for_s=FAULTS_S)
    cluster.heal()
    work.stopping = True
    async with liveness_deadline(world, CONVERGED_S_MAX, "the queue is not empty"):
        await world.host("auditor").boot(work.drain_and_verify)
        await asyncio.gather(*clients)
    if work.violation:
        raise InvariantViolation("queue", work.violation)
    cluster.verify_invariants()
