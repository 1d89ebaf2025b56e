"""The workload of `tasks_program` on Orrery's queues: `queue_program ROLE ENDPOINTS FOLDER`."""

import asyncio
import sys
from collections import Counter

from cluster.clients.queue import Queues
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.programs.traffic import Traffic

TASKS = "tasks"
DONE = "tasks.done"
PER_SECOND = 30
POISON_EVERY = 29
LONG_EVERY = 97
LONG_S = 4.0
ATTEMPTS_MAX = 3
POLL_INTERVAL_S = 0.5
CONSUMERS = 8
"""Number of consumers per process."""
LEASE_S = 3.0
"""Lease duration. It is shorter than the long tasks, which therefore need renewal."""


def open_queues(endpoints: str) -> Queues:
    return Queues(endpoints.split(","), clock=SystemClock(), random=SystemRandomness(), net=EventLoopNet())


async def work(endpoints: str) -> None:
    async with open_queues(endpoints) as queues, asyncio.TaskGroup() as group:
        for _ in range(CONSUMERS):
            group.create_task(consume(queues))


async def consume(queues: Queues) -> None:
    async with queues.queue(TASKS).receive(lease_s=LEASE_S) as messages:
        async for message in messages:
            number = int(message.body)
            if number % POISON_EVERY == 0:
                await message.release()
                continue
            if number % LONG_EVERY == 0:
                await asyncio.sleep(LONG_S)
            await queues.queue(DONE).send(message.body, once=True)


def traffic(endpoints: str) -> None:
    tasks = Traffic(PER_SECOND)
    found = Counter[str]()
    dead: set[int] = set()

    async def create() -> None:
        async with open_queues(endpoints) as queues:
            await queues.queue(TASKS).create(deliveries_max=ATTEMPTS_MAX)
            await queues.queue(DONE).create()

    async def feed() -> None:
        numbers = tasks.numbers()
        async with open_queues(endpoints) as queues, asyncio.TaskGroup() as group:
            while (number := await asyncio.to_thread(next, numbers, None)) is not None:
                group.create_task(queues.queue(TASKS).send(str(number).encode(), once=True))

    async def read() -> None:
        async with open_queues(endpoints) as queues:
            async with asyncio.TaskGroup() as group:
                reading = [group.create_task(read_done(queues)) for _ in range(CONSUMERS)]
                while not tasks.is_over.is_set():
                    await asyncio.sleep(POLL_INTERVAL_S)
                    await read_dead(queues)
                for reader in reading:
                    reader.cancel()

    async def read_done(queues: Queues) -> None:
        async with queues.queue(DONE).receive(lease_s=LEASE_S) as messages:
            async for message in messages:
                found["again"] += not tasks.mark_done(int(message.body))

    async def read_dead(queues: Queues) -> None:
        """Records the dead letters, but redrives valid tasks that reached the delivery limit.

        An expired lease counts as a delivery, and leases expire whenever the brokers are too slow to renew them.
        """
        exhausted = []
        async for letter in queues.queue(TASKS).dead_letters():
            number = int(letter.body)
            if number % POISON_EVERY and letter.deliveries == ATTEMPTS_MAX:
                exhausted.append(letter.id)
            else:
                dead.add(number)
                tasks.mark_done(number)
        if exhausted:
            found["redriven"] += await queues.queue(TASKS).redrive(*exhausted)

    def find_anomalies() -> dict[str, object]:
        print(
            f"{found['again']} of {tasks.written} were done again, {found['redriven']} were redriven", file=sys.stderr
        )
        wrong = dead ^ set(range(0, tasks.written, POISON_EVERY))
        return {"dead letters": sorted(wrong)} if wrong else {}

    asyncio.run(create())
    tasks.run(lambda: asyncio.run(feed()), lambda: asyncio.run(read()), find_anomalies)


if __name__ == "__main__":
    if sys.argv[1] == "work":
        asyncio.run(work(sys.argv[2]))
    else:
        traffic(sys.argv[2])
