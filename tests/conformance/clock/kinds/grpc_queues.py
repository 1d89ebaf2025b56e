"""The kinds of expiry in the gRPC API of queues."""

from typing import Any

import grpc

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesStub
from tests.conformance.clock.apis import TIMEOUT_S, Apis
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, HOUR, Ages

HOUR_MS = HOUR * 1000


class _Queue:
    """A queue whose calls each use a new channel, because an interruption closes the connection."""

    def __init__(self, apis: Apis, name: str, settings: pb.QueueSettings) -> None:
        self._address = apis.env["ORRERY_BROKER_ENDPOINTS"]
        self._name = name
        self._call("Create", pb.CreateQueueRequest(queue=name, settings=settings))

    def send(self, message: pb.OutgoingMessage) -> None:
        self._call("Send", pb.SendRequest(queue=self._name, messages=[message]))

    def receive(self) -> list[bytes]:
        response = self._call("Receive", pb.ReceiveRequest(queue=self._name, count=10))
        return [message.body for message in response.messages]

    def describe(self) -> Any:
        return self._call("Describe", pb.QueueRequest(queue=self._name))

    def _call(self, method: str, request: object) -> Any:
        with grpc.insecure_channel(self._address) as channel:
            return getattr(QueuesStub(channel), method)(request, timeout=TIMEOUT_S)


def visibility_timeout(apis: Apis, name: str) -> Ages:
    queue = _Queue(apis, name, pb.QueueSettings(lease_ms=HOUR_MS))
    queue.send(pb.OutgoingMessage(body=b"a"))
    assert queue.receive() == [b"a"]
    yield BEFORE_AN_HOUR
    assert queue.receive() == []
    yield AFTER_AN_HOUR
    assert queue.receive() == [b"a"]


def delay(apis: Apis, name: str) -> Ages:
    queue = _Queue(apis, name, pb.QueueSettings())
    queue.send(pb.OutgoingMessage(body=b"a", delay_ms=HOUR_MS))
    yield BEFORE_AN_HOUR
    assert queue.receive() == []
    yield AFTER_AN_HOUR
    assert queue.receive() == [b"a"]


def retention(apis: Apis, name: str) -> Ages:
    queue = _Queue(apis, name, pb.QueueSettings(ttl_ms=HOUR_MS, dead_ttl_ms=HOUR_MS))
    queue.send(pb.OutgoingMessage(body=b"a"))
    yield BEFORE_AN_HOUR
    assert queue.describe().ready == 1
    yield AFTER_AN_HOUR
    assert queue.receive() == []
    yield AFTER_AN_HOUR + BEFORE_AN_HOUR
    assert queue.describe().dead == 1
    yield 2 * AFTER_AN_HOUR
    assert queue.describe().dead == 0


def deduplication(apis: Apis, name: str) -> Ages:
    queue = _Queue(apis, name, pb.QueueSettings(dedup_ms=HOUR_MS))
    message = pb.OutgoingMessage(body=b"a", deduplication_id="once")
    queue.send(message)
    yield BEFORE_AN_HOUR
    queue.send(message)
    assert queue.describe().ready == 1
    yield AFTER_AN_HOUR
    queue.send(message)
    assert queue.describe().ready == 2


def dead_letter_queue(apis: Apis, name: str) -> Ages:
    dead = _Queue(apis, f"{name}-dead", pb.QueueSettings())
    queue = _Queue(apis, name, pb.QueueSettings(lease_ms=HOUR_MS, deliveries_max=1, dead_letter_queue=f"{name}-dead"))
    queue.send(pb.OutgoingMessage(body=b"a"))
    assert queue.receive() == [b"a"]
    yield BEFORE_AN_HOUR
    assert dead.receive() == []
    yield AFTER_AN_HOUR
    assert dead.receive() == [b"a"]
