"""Tests the queue gRPC service and its client against a broker without consensus."""

import asyncio
from collections.abc import AsyncIterator

import grpc.aio
import pytest
from grpc import StatusCode

from cluster.clients.queue import QueueRefused
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from services.broker.api.grpc.queues import HEADERS_MAX, MESSAGE_BYTES_MAX
from tests.unit.services.broker.queue_server import QueueServer, serving_queues
from tests.waiting import until


@pytest.fixture
async def served() -> AsyncIterator[QueueServer]:
    async with serving_queues() as served:
        yield served


async def test_consumer_receives_and_acknowledges_all_messages(served: QueueServer) -> None:
    await served.jobs.send(b"1", b"2", headers={"kind": b"x"}, once=True)
    bodies = []
    async with served.jobs.receive(batch=1) as messages:
        async for message in messages:
            bodies.append(message.body)
            assert message.headers == ({"kind": b"x"} if len(bodies) < 3 else {})
            if len(bodies) == 1:
                # The consumer is already waiting when this message arrives.
                asyncio.get_running_loop().call_later(0.1, asyncio.ensure_future, served.jobs.send(b"3"))
            if len(bodies) == 3:
                break
    assert bodies == [b"1", b"2", b"3"]
    now = await served.describe()
    assert (now.ready, now.leased, now.dead) == (0, 0, 0)


async def test_deliveries_are_limited_by_default_only_with_a_dead_letter_queue(served: QueueServer) -> None:
    async def create(name: str, settings: pb.QueueSettings) -> int:
        queue = await served.queues.stub.Create(pb.CreateQueueRequest(queue=name, settings=settings))
        return queue.settings.deliveries_max

    assert await create("plain", pb.QueueSettings()) == 0
    assert await create("source", pb.QueueSettings(dead_letter_queue="plain")) == 10
    assert await create("limited", pb.QueueSettings(deliveries_max=10)) == 10
    assert await create("limited", pb.QueueSettings()) == 10


async def test_message_of_maximum_size_is_accepted(served: QueueServer) -> None:
    await served.jobs.send(bytes(MESSAGE_BYTES_MAX))
    async with served.jobs.receive() as messages:
        assert len((await anext(messages)).body) == MESSAGE_BYTES_MAX


async def test_failed_messages_are_redelivered_and_rejected_ones_dead_lettered(served: QueueServer) -> None:
    await served.jobs.send(b"a", b"b", b"c", b"d")

    async def work() -> None:
        async with served.jobs.receive() as messages:
            async for message in messages:
                if message.body == b"b":
                    await message.reject("not mine")
                elif message.body == b"c":
                    raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await work()
    now = await served.describe()
    assert (now.ready, now.leased, now.dead) == (2, 0, 1)
    async with served.jobs.receive() as messages:
        assert [((await anext(messages)).deliveries) for _ in range(2)] == [2, 1]
    dead = await served.queues.stub.ListDead(pb.ListDeadRequest(queue="jobs"))
    assert [(message.body, message.reason) for message in dead.messages] == [(b"b", "not mine")]
    assert (await served.queues.stub.Redrive(pb.RedriveRequest(queue="jobs"))).count == 1
    assert (await served.queues.stub.Purge(pb.PurgeRequest(queue="jobs"))).count == 1


async def test_acknowledgement_does_not_block_next_message(served: QueueServer) -> None:
    await served.jobs.send(*(str(number).encode() for number in range(10)))
    async with served.jobs.receive(batch=9) as messages:
        batch = [await anext(messages) for _ in range(9)]
        assert not batch[-2].is_acknowledged
        await anext(messages)
        assert all(message.is_acknowledged for message in batch)
        assert (await served.describe()).leased == 1
    now = await served.describe()
    assert (now.ready, now.leased) == (0, 0)


async def test_failed_acknowledgement_raises(served: QueueServer) -> None:
    await served.jobs.send(b"1", b"2", b"3")

    async def work() -> None:
        async with served.jobs.receive(batch=2) as messages:
            await anext(messages)
            await served.queues.stub.Delete(pb.QueueRequest(queue="jobs"))
            await anext(messages)
            await anext(messages)

    with pytest.raises(QueueRefused, match="there is no queue"):
        await work()


async def test_lease_is_renewed_during_processing(served: QueueServer) -> None:
    await served.jobs.send(b"long")
    async with served.jobs.receive(lease_s=0.3) as messages:
        message = await anext(messages)
        other = await served.queues.stub.Receive(pb.ReceiveRequest(queue="jobs", wait_ms=900))
        assert not other.messages
    assert not message.is_lost
    assert not (await served.describe()).ready


async def test_expired_lease_redelivers_message(served: QueueServer) -> None:
    await served.jobs.send(b"x")
    receive = pb.ReceiveRequest(queue="jobs", lease_ms=50, wait_ms=10_000)
    (first,) = (await served.queues.stub.Receive(receive)).messages
    (second,) = (await served.queues.stub.Receive(receive)).messages
    assert second.id == first.id
    assert second.lease > first.lease

    async def acknowledge(message: pb.Message) -> list[int]:
        receipts = [pb.Receipt(id=message.id, lease=message.lease)]
        answer = await served.queues.stub.Acknowledge(pb.AcknowledgeRequest(queue="jobs", receipts=receipts))
        return list(answer.lost_ids)

    assert await acknowledge(first) == [first.id]
    assert await acknowledge(second) == []


async def test_configure_changes_only_given_settings(served: QueueServer) -> None:
    stub = served.queues.stub
    changed = await stub.Configure(pb.ConfigureQueueRequest(queue="jobs", settings=pb.QueueSettings(ttl_ms=500)))
    assert (changed.settings.ttl_ms, changed.settings.lease_ms) == (500, 30_000)
    await served.jobs.send(b"x")

    async def is_dead() -> bool:
        return (await served.describe()).dead == 1

    await until(is_dead)
    await served.queues.queue("other").create()
    assert [queue.name for queue in (await stub.List(pb.ListQueuesRequest())).queues] == ["jobs", "other"]
    await stub.Delete(pb.QueueRequest(queue="jobs"))
    with pytest.raises(QueueRefused, match="there is no queue 'jobs'"):
        await served.jobs.send(b"x")


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        ("Create", pb.CreateQueueRequest(queue="a/b")),
        ("Create", pb.CreateQueueRequest(queue="a", settings=pb.QueueSettings(lease_ms=0))),
        ("Create", pb.CreateQueueRequest(queue="a", settings=pb.QueueSettings(ttl_ms=1 << 63))),
        ("Send", pb.SendRequest(queue="jobs")),
        ("Send", pb.SendRequest(queue="jobs", messages=[pb.OutgoingMessage(priority=10)])),
        ("Send", pb.SendRequest(queue="jobs", messages=[pb.OutgoingMessage(delay_ms=1 << 63)])),
        ("Send", pb.SendRequest(queue="jobs", messages=[pb.OutgoingMessage(body=bytes(MESSAGE_BYTES_MAX + 1))])),
        ("Send", pb.SendRequest(queue="jobs", messages=[pb.OutgoingMessage(group="g" * 300)])),
        ("Send", pb.SendRequest(queue="jobs", messages=[{"headers": [pb.Header()] * (HEADERS_MAX // 2 + 1)}] * 2)),
        ("Receive", pb.ReceiveRequest(queue="jobs", lease_ms=1 << 63)),
    ],
)
async def test_bad_requests_are_refused(served: QueueServer, method: str, request_: object) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as refused:
        await getattr(served.queues.stub, method)(request_)
    assert refused.value.code() is StatusCode.INVALID_ARGUMENT


async def test_dead_letter_queue_tags_and_move_task(served: QueueServer) -> None:
    source = served.queues.queue("source")
    await source.create(deliveries_max=0, group_batches=True, dead_letter_queue="jobs")
    await source.tag({"a": "1", "b": "2"})
    await source.tag(remove=["a"])
    assert await source.tags() == {"b": "2"}
    await source.send(b"x", group="g")
    async with source.receive(lease_s=3600) as messages:
        await (await anext(messages)).reject("failed")
    request = pb.ReceiveRequest(queue="jobs", wait_ms=60_000, keep_available=True)
    (letter,) = (await served.queues.stub.Receive(request)).messages
    assert (letter.source_queue, letter.group, letter.deliveries) == ("source", "g", 2)
    await served.jobs.start_move()
    async with source.receive(lease_s=3600) as messages:
        assert (await anext(messages)).body == b"x"
    assert [task.total for task in await served.jobs.move_tasks()] == [1]


@pytest.mark.parametrize("method", ["Acknowledge", "Release", "Reject", "Renew", "reacquire"])
async def test_receipt_of_a_deleted_queue_is_lost(served: QueueServer, method: str) -> None:
    stub = served.queues.stub
    await served.jobs.send(b"old")
    async with served.jobs.receive() as messages:
        old = await anext(messages)
        await stub.Delete(pb.QueueRequest(queue="jobs"))
        await served.jobs.create()
        await served.jobs.send(b"new")
        (new,) = (await stub.Receive(pb.ReceiveRequest(queue="jobs"))).messages
        assert (new.id, new.lease) == (old.id, old.token)
        name, options = ("Renew", {"reacquire": True}) if method == "reacquire" else (method, {})
        request = getattr(pb, f"{name}Request")(queue="jobs", receipts=[old.receipt], **options)
        assert list((await getattr(stub, name)(request)).lost_ids) == [old.id]
    assert (old.is_lost, (await served.describe()).leased) == (True, 1)
    receipts = [pb.Receipt(id=new.id, lease=new.lease, queue_id=new.queue_id)]
    assert not (await stub.Acknowledge(pb.AcknowledgeRequest(queue="jobs", receipts=receipts))).lost_ids
