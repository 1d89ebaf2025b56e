"""A scenario for group batches, dead-letter queues and move tasks.

Every message of `SOURCE` is rejected, so it goes to `DEAD`. Move tasks take it from there to `DESTINATION`. The checker
requires each accepted message to arrive there exactly once, and the messages of each group to arrive in order.
"""

import asyncio
import contextlib

from cluster.clients.queue import QueueError, Queues
from lab.sim.cluster import SimCluster
from lab.sim.faults.schedule import inject_swarm_faults
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import InvariantViolation, liveness_deadline
from runtime import Runtime
from runtime.sim import World
from services.broker.simulation.queues import BROKERS, CONVERGED_S_MAX, LEASE_S, STEADY_S, QueueWorkload

SOURCE = "orders"
DEAD = "orders-dead"
DESTINATION = "orders-retried"
DEAD_MESSAGES_MAX = 5
"""The capacity of the dead-letter queue. It is small so that the queue often rejects a copy."""
FAULTS_S = 15.0


class MoveWorkload:
    """The clients of the three queues, and the checker."""

    def __init__(self, brokers: list[str]) -> None:
        self.stopping = False
        self.finished = False
        self.violation = ""
        self._brokers = brokers
        self._accepted: list[int] = []

    def _new_client(self, runtime: Runtime) -> Queues:
        return Queues(self._brokers, clock=runtime.clock, random=runtime.random, net=runtime.net)

    async def send(self, runtime: Runtime) -> None:
        """Sends numbered messages in one group."""
        async with self._new_client(runtime) as queues:
            number = 0
            are_created = False
            while not self.stopping:
                number += 1
                with contextlib.suppress(QueueError):
                    if not are_created:
                        await queues.queue(DESTINATION).create(group_batches=True)
                        await queues.queue(DEAD).create(
                            messages_max=DEAD_MESSAGES_MAX, deliveries_max=0, group_batches=True
                        )
                        await queues.queue(SOURCE).create(deliveries_max=0, dead_letter_queue=DEAD)
                        are_created = True
                    await queues.queue(SOURCE).send(b"%d" % number, group="g", once=True)
                    self._accepted.append(number)
                await asyncio.sleep(runtime.random.random() * 0.5)

    async def reject(self, runtime: Runtime) -> None:
        async with self._new_client(runtime) as queues:
            while not self.finished:
                with contextlib.suppress(QueueError):
                    async with queues.queue(SOURCE).receive(lease_s=LEASE_S, wait_s=2) as messages:
                        async for message in messages:
                            await message.reject("failed")
                await asyncio.sleep(0.5)

    async def move(self, runtime: Runtime) -> None:
        async with self._new_client(runtime) as queues:
            while not self.finished:
                await asyncio.sleep(runtime.random.random() * 4)
                with contextlib.suppress(QueueError):
                    await queues.queue(DEAD).start_move(DESTINATION)

    async def drain_and_verify(self, runtime: Runtime) -> None:
        """Waits until all messages have left the first two queues, and then checks the destination."""
        async with self._new_client(runtime) as queues:
            for name in (SOURCE, DEAD):
                while True:
                    state = await queues.queue(name).state()
                    remaining = state.ready + state.leased + state.behind + state.dead
                    if not remaining:
                        break
                    await asyncio.sleep(1)
            self.finished = True
            async with queues.queue(DESTINATION).receive(batch=1000, wait_s=1) as messages:
                arrived = [int(message.body) async for message in messages]
        accepted = set(self._accepted)
        lost = accepted.difference(arrived)
        accepted_arrivals = [number for number in arrived if number in accepted]
        if lost:
            self.violation = f"messages {sorted(lost)} were lost between queues"
        elif accepted_arrivals != self._accepted:
            self.violation = f"moved messages were duplicated or reordered: {arrived}"


async def scenario(world: World, histories: HistoryCollection) -> None:
    """Runs group batches and moves under faults, and checks both after the cluster has healed."""
    hosts = ("sender-1", "sender-2", "consumer-1", "consumer-2", "rejecter", "operator", "auditor-1", "auditor-2")
    settings = {"broker.snapshot_log_bytes": world.random.choice((4 << 10, 64 << 20))}
    cluster = SimCluster(world, {"broker": BROKERS}, hosts, {"broker": settings})
    brokers = [str(cluster.address(name, "grpc")) for name in cluster.nodes]
    batches = QueueWorkload(brokers, group_batches=True)
    moves = MoveWorkload(brokers)
    cluster.boot_all()
    programs = (batches.send, moves.send, batches.consume, batches.consume, moves.reject, moves.move)
    clients = [world.host(name).boot(program) for name, program in zip(hosts, programs, strict=False)]
    await asyncio.sleep(STEADY_S)
    await inject_swarm_faults(cluster, for_s=FAULTS_S)
    cluster.heal()
    batches.stopping = moves.stopping = True
    async with liveness_deadline(world, CONVERGED_S_MAX, "the queues are not empty"):
        senders = clients[:2]
        await asyncio.gather(*senders)
        await world.host("auditor-1").boot(batches.drain_and_verify)
        await world.host("auditor-2").boot(moves.drain_and_verify)
        await asyncio.gather(*clients)
    if violation := batches.violation or moves.violation:
        raise InvariantViolation("queue", violation)
    cluster.verify_invariants()
