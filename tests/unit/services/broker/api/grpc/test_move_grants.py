"""A move task that is started through gRPC stays within the grants of its creator."""

import asyncio

import pytest
from grpc import StatusCode

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.users.records import Grant
from services.broker.api.grpc.queues import QueueServicer
from services.broker.queues.records import MoveStatus, QueueDefinition, QueuePolicy, QueueSettings
from services.broker.wire.records import KafkaRecord
from tests.unit.services.broker.api.grpc.test_grants import CallAborted, context_of
from tests.unit.services.broker.queues.test_service import with_queues

SETTINGS = QueueSettings(deliveries_max=1)
WITH_DEAD_LETTER_QUEUE = QueueDefinition(SETTINGS, QueuePolicy(dead_letter_queue="dead"))
WRITE_ALL = Grant("broker", ("write",), kind="queue")


def grant(action, queue):
    return Grant("broker", (action,), kind="queue").for_name(queue.encode())


async def start_move(broker, queues, grants, destination=""):
    """Starts a move from the queue `dead` as a user with `grants`, and returns the task when it has ended."""
    request = pb.StartMoveRequest(queue="dead", destination=destination)
    await QueueServicer(queues, broker.node).StartMove(request, context_of(*grants))
    await asyncio.sleep(10)
    return (await queues.get_queue("dead")).record.move_tasks[0]


async def create_dead_letter(queues):
    """Creates the queue `dead`, with one message that the queue `source` has dead-lettered."""
    await queues.define("dead", QueueDefinition(QueueSettings()))
    await queues.define("source", WITH_DEAD_LETTER_QUEUE)
    await queues.send("source", [KafkaRecord(None, b"x", 1)], [])
    await queues.receive("source", 1, lease_ms=1000)
    await asyncio.sleep(10)
    assert await message_counts(queues, "source", "dead") == [0, 1]


async def message_counts(queues, *names):
    return [len((await queues.get_queue(name)).live) for name in names]


@pytest.mark.parametrize(
    ("destination", "required"),
    [("target", [("read", "dead"), ("write", "target")]), ("", [("write", "source"), ("write", "target")])],
)
def test_move_requires_each_grant(destination, required):
    async def test(broker, queues):
        await create_dead_letter(queues)
        await queues.define("target", WITH_DEAD_LETTER_QUEUE)
        for action, queue in required:
            others = [grant(*each) for each in required if each != (action, queue)]
            with pytest.raises(CallAborted) as aborted:
                await start_move(broker, queues, others, destination)
            target = f"queue {queue!r}" if destination else "every source queue"
            message = f"a {action} grant on {target} is required"
            assert aborted.value.args == (StatusCode.PERMISSION_DENIED, message)
        assert not (await queues.get_queue("dead")).record.move_tasks
        task = await start_move(broker, queues, [grant(*each) for each in required], destination)
        assert task.status is MoveStatus.COMPLETED
        assert await message_counts(queues, "dead", destination or "source") == [0, 1]

    with_queues(test)


@pytest.mark.parametrize("has_other_source", [False, True])
def test_only_a_writer_of_all_queues_returns_messages_to_a_former_source(has_other_source):
    async def test(broker, queues):
        await create_dead_letter(queues)
        await queues.redefine("source", lambda _: QueueDefinition(SETTINGS))
        if has_other_source:
            await queues.define("other", WITH_DEAD_LETTER_QUEUE)
        task = await start_move(broker, queues, [grant("write", "other")])
        assert (task.status, task.failure) == (MoveStatus.FAILED, "AccessDenied")
        assert await message_counts(queues, "source", "dead") == [0, 1]
        assert (await start_move(broker, queues, [WRITE_ALL])).status is MoveStatus.COMPLETED
        assert await message_counts(queues, "source", "dead") == [1, 0]

    with_queues(test)
