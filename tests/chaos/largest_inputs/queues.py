"""The gRPC queues: messages expire or are rejected, and are then dead-lettered, moved and redriven."""

from collections.abc import Iterator

import grpc

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesStub
from tests.chaos.largest_inputs.clients import Clients, Verify, eventually
from tests.chaos.largest_inputs.content import KIB, MIB, Content, assert_same, digest

ENDPOINTS = "ORRERY_BROKER_ENDPOINTS"


def create_queue(clients: Clients, name: str, **settings) -> str:
    clients.grpc(ENDPOINTS, QueuesStub).Create(pb.CreateQueueRequest(queue=name, settings=settings))
    return name


def count_messages(clients: Clients, name: str) -> int:
    """Returns the number of messages in a queue, including its dead letters."""
    queue = clients.http(ENDPOINTS)("GET", f"/v1/broker/queues/{name}")
    return sum(int(queue.get(state, 0)) for state in ("ready", "leased", "delayed", "behind", "dead"))


def drain(clients: Clients, name: str) -> Iterator[pb.Message]:
    """Yields each message of a queue at least once, and acknowledges it."""
    queues = clients.grpc(ENDPOINTS, QueuesStub)
    while count_messages(clients, name):
        messages = queues.Receive(pb.ReceiveRequest(queue=name, count=1000, lease_ms=20_000, wait_ms=60_000)).messages
        assert messages, "a queue has messages that cannot be received"
        yield from messages
        queues.Acknowledge(pb.AcknowledgeRequest(queue=name, receipts=_receipts(messages)))


def _receipts(messages) -> list[pb.Receipt]:
    return [pb.Receipt(id=each.id, lease=each.lease) for each in messages]


def _fingerprint(message: pb.Message | pb.OutgoingMessage) -> tuple[str, ...]:
    return digest(message.body), *(digest(each.name.encode() + each.value) for each in message.headers)


def write(clients: Clients, content: Content) -> Verify:
    queues = clients.grpc(ENDPOINTS, QueuesStub)
    dead, moved, rejecting = (create_queue(clients, content.name(249)) for _ in range(3))
    expiring = create_queue(clients, content.name(249), ttl_ms=1, dead_letter_queue=dead)
    tags = {content.wide(128): content.wide(256) for _ in range(50)}
    queues.Tag(pb.TagQueueRequest(queue=moved, tags=tags))

    def send(queue: str, count: int, body_bytes: int, headers: int, name_bytes: int, value_bytes: int) -> set:
        messages = [
            pb.OutgoingMessage(
                body=content.randbytes(body_bytes),
                headers=[
                    {"name": content.text(name_bytes), "value": content.randbytes(value_bytes)} for _ in range(headers)
                ],
                group=content.wide(256),
                deduplication_id=content.wide(256),
            )
            for _ in range(count)
        ]
        queues.Send(pb.SendRequest(queue=queue, messages=messages))
        return set(map(_fingerprint, messages))

    expired = send(expiring, 8, 0, 1, MIB, 0) | send(expiring, 8, 0, KIB, 24, 1000) | send(expiring, 8, MIB, 0, 0, 0)
    expired |= send(expiring, 1, 0, 100_000, 5, 5)
    rejected = send(rejecting, 1000, 8 * MIB // 1000, 0, 0, 0)

    def reject() -> bool:
        if messages := queues.Receive(pb.ReceiveRequest(queue=rejecting, count=1000)).messages:
            queues.Reject(pb.RejectRequest(queue=rejecting, receipts=_receipts(messages), reason=content.wide(256)))
        return queues.Describe(pb.QueueRequest(queue=rejecting)).dead == len(rejected)

    eventually("the messages are rejected", reject)
    queues.Redrive(pb.RedriveRequest(queue=rejecting))
    eventually("the messages are dead-lettered", lambda: not count_messages(clients, expiring))
    try:
        queues.StartMove(pb.StartMoveRequest(queue=dead, destination=moved))
    except grpc.RpcError:
        if not queues.Describe(pb.QueueRequest(queue=dead)).move_tasks:  # Otherwise the request was repeated.
            raise
    eventually("the messages are moved", lambda: not count_messages(clients, dead))

    def verify() -> None:
        assert_same("tags", dict(queues.Describe(pb.QueueRequest(queue=moved)).tags), tags)
        assert_same("moved messages", set(map(_fingerprint, drain(clients, moved))), expired)
        assert_same("redriven messages", set(map(_fingerprint, drain(clients, rejecting))), rejected)

    return verify
