"""The application API for queues."""

from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import TYPE_CHECKING

from cluster.clients.openable import OpenableClient
from cluster.clients.queue.calls import call_with_retries
from cluster.clients.queue.messages import Messages
from cluster.discovery.channel import balanced_channel
from cluster.discovery.source import EndpointSource, as_endpoint_source
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesStub
from net.resilience.balancers import RoundRobin
from runtime import Clock, Net, Randomness

if TYPE_CHECKING:
    from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesAsyncStub

BATCH = 10
DEAD_LETTER_PAGE_SIZE = 100


@dataclass(frozen=True, slots=True)
class QueueState:
    """The message counts of a queue."""

    ready: int
    """The number of messages that can be delivered now."""
    leased: int
    delayed: int
    """The number of messages whose delivery delay has not elapsed."""
    behind: int
    """The number of messages that wait for an earlier message of their message group."""
    dead: int
    oldest_s: float
    """Waiting time of the oldest ready message, in seconds."""


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that was rejected, expired, or delivered too often."""

    id: int
    body: bytes
    headers: Mapping[str, bytes]
    deliveries: int
    reason: str


@dataclass(frozen=True, slots=True)
class PeekedMessage:
    """A message that was read without a lease."""

    id: int
    body: bytes
    headers: Mapping[str, bytes]
    deliveries: int


@dataclass(frozen=True, slots=True)
class MoveTask:
    """The progress of a task that moves messages to another queue."""

    destination: str
    status: str
    """RUNNING, COMPLETED, CANCELLED or FAILED."""
    total: int
    moved: int
    failure: str


class Queues(OpenableClient):
    """All queues of a cluster, for `async with Queues(...) as queues:`."""

    def __init__(
        self, endpoints: Sequence[str] | EndpointSource, *, clock: Clock, random: Randomness, net: Net
    ) -> None:
        """Initializes the client. `endpoints` is the brokers' gRPC `host:port` addresses, or an endpoint source."""
        self._source = as_endpoint_source(endpoints)
        self._clock = clock
        self._random = random
        self._net = net

    def open(self) -> None:
        """Starts the client, as `async with` does."""
        self._channel = balanced_channel(
            self._source, RoundRobin(self._random), net=self._net, random=self._random, clock=self._clock
        )
        self.stub: QueuesAsyncStub = QueuesStub(self._channel)
        """The generated gRPC stub, for the RPCs that this class does not wrap."""

    async def close(self) -> None:
        await self._channel.close()

    def queue(self, name: str) -> "Queue":
        """Returns a handle for a queue without sending a request."""
        return Queue(name, self.stub, self._random)


class Queue:
    """A client for one message queue. All methods raise QueueError."""

    def __init__(self, name: str, stub: "QueuesAsyncStub", random: Randomness) -> None:
        self.name = name
        self._stub = stub
        self._random = random

    async def create(
        self,
        *,
        lease_s: float | None = None,
        deliveries_max: int | None = None,
        ttl_s: float | None = None,
        dead_ttl_s: float | None = None,
        messages_max: int | None = None,
        group_batches: bool | None = None,
        drop_expired: bool | None = None,
        dead_letter_queue: str | None = None,
    ) -> None:
        """Creates the queue if it does not exist. Raises QueueRefused if it exists with different settings.

        `lease_s`: default lease duration (30 s). `deliveries_max`: deliveries after which a message is dead-lettered
        (10 with a `dead_letter_queue`, otherwise unlimited). `ttl_s`: waiting time after which a message is
        dead-lettered (unlimited). `dead_ttl_s`: retention of dead letters (14 days). `messages_max`: queue length above
        which sends are rejected (unlimited).

        A `deliveries_max` of 0 removes the limit. With `group_batches`, a consumer can lease several messages of a
        group at once. With `drop_expired`, expired messages are deleted. `dead_letter_queue` names a queue to which
        dead letters are moved.
        """
        settings = pb.QueueSettings(
            lease_ms=_seconds_to_ms(lease_s),
            deliveries_max=deliveries_max,
            ttl_ms=_seconds_to_ms(ttl_s),
            dead_ttl_ms=_seconds_to_ms(dead_ttl_s),
            messages_max=messages_max,
            group_batches=group_batches,
            drop_expired=drop_expired,
            dead_letter_queue=dead_letter_queue,
        )
        await call_with_retries(self._stub.Create, pb.CreateQueueRequest(queue=self.name, settings=settings))

    async def send(
        self,
        *bodies: bytes,
        headers: Mapping[str, bytes] | None = None,
        priority: int = 0,
        delay_s: float = 0.0,
        ttl_s: float = 0.0,
        group: str = "",
        once: bool = False,
        deduplicate: bool = False,
    ) -> list[int]:
        """Sends messages atomically, and returns their IDs once they are durable.

        Messages with the same `group` are delivered in order, to one consumer at a time. With `once`, the client
        retries if there is no response, and the brokers deduplicate the messages for a limited time. With
        `deduplicate`, they also drop a message whose body was recently sent with this option. `once` alone assigns
        unique deduplication IDs, which override a queue's content-based deduplication.
        """
        messages = [
            pb.OutgoingMessage(
                body=body,
                headers=[pb.Header(name=name, value=value) for name, value in (headers or {}).items()],
                priority=priority,
                delay_ms=int(delay_s * 1000),
                ttl_ms=int(ttl_s * 1000),
                group=group,
                deduplication_id=self._deduplication_id(body, once=once, by_content=deduplicate),
            )
            for body in bodies
        ]
        request = pb.SendRequest(queue=self.name, messages=messages)
        response = await call_with_retries(self._stub.Send, request, repeat=once or deduplicate)
        return list(response.ids)

    def _deduplication_id(self, body: bytes, *, once: bool, by_content: bool) -> str:
        if by_content:
            return sha256(body).hexdigest()
        return self._random.bytes(12).hex() if once else ""

    async def peek(self, count: int = BATCH) -> list[PeekedMessage]:
        """Returns up to `count` ready messages, which remain available. It counts as a delivery of each."""
        request = pb.ReceiveRequest(queue=self.name, count=count, keep_available=True)
        response = await call_with_retries(self._stub.Receive, request)
        peeked = []
        for message in response.messages:
            headers = {header.name: header.value for header in message.headers}
            peeked.append(PeekedMessage(message.id, message.body, headers, message.deliveries))
        return peeked

    def receive(self, *, batch: int = BATCH, lease_s: float = 30.0, wait_s: float | None = None) -> Messages:
        """Receives messages until none arrives for `wait_s`, or indefinitely. Up to `batch` messages are leased at a
        time and buffered locally.

        If this process stops renewing the leases, the messages are redelivered after `lease_s`.
        """
        return Messages(self.name, self._stub, batch, lease_s, wait_s)

    async def state(self) -> QueueState:
        response = await call_with_retries(self._stub.Describe, pb.QueueRequest(queue=self.name))
        return QueueState(
            response.ready, response.leased, response.delayed, response.behind, response.dead, response.oldest_ms / 1000
        )

    async def dead_letters(self) -> AsyncIterator[DeadLetter]:
        """Yields all dead letters, oldest first."""
        first_id = 0
        while True:
            request = pb.ListDeadRequest(queue=self.name, first_id=first_id, limit=DEAD_LETTER_PAGE_SIZE)
            response = await call_with_retries(self._stub.ListDead, request)
            letters = response.messages
            for letter in letters:
                headers = {header.name: header.value for header in letter.headers}
                yield DeadLetter(letter.id, letter.body, headers, letter.deliveries, letter.reason)
            if not letters:
                return
            first_id = letters[-1].id + 1

    async def redrive(self, *ids: int) -> int:
        """Requeues the given dead letters, or all of them if no ID is given. Returns the count."""
        response = await call_with_retries(self._stub.Redrive, pb.RedriveRequest(queue=self.name, ids=ids))
        return response.count

    async def start_move(self, destination: str = "", *, rate: int = 0) -> None:
        """Starts moving the messages to `destination`, or else back to the queues that dead-lettered them.

        `rate` limits the messages per second. Raises QueueRefused if the queue already has a running move task.
        """
        request = pb.StartMoveRequest(queue=self.name, destination=destination, rate=rate)
        await call_with_retries(self._stub.StartMove, request, repeat=False)

    async def cancel_move(self) -> None:
        """Cancels the running move task. Raises QueueRefused if there is none."""
        await call_with_retries(self._stub.CancelMove, pb.QueueRequest(queue=self.name), repeat=False)

    async def move_tasks(self) -> list[MoveTask]:
        """Returns the last ten move tasks, newest first."""
        response = await call_with_retries(self._stub.Describe, pb.QueueRequest(queue=self.name))
        tasks = response.move_tasks
        return [MoveTask(task.destination, task.status, task.total, task.moved, task.failure) for task in tasks]

    async def tags(self) -> dict[str, str]:
        """Returns the queue's tags."""
        response = await call_with_retries(self._stub.Describe, pb.QueueRequest(queue=self.name))
        return dict(response.tags)

    async def tag(self, tags: Mapping[str, str] | None = None, *, remove: Sequence[str] = ()) -> None:
        """Adds or replaces `tags`, and removes the tags named in `remove`."""
        await call_with_retries(self._stub.Tag, pb.TagQueueRequest(queue=self.name, tags=tags, remove=remove))

    async def purge(self, *, dead: bool = False) -> int:
        """Deletes all messages except dead letters or, with `dead`, only the dead letters. Returns the count."""
        response = await call_with_retries(self._stub.Purge, pb.PurgeRequest(queue=self.name, dead=dead))
        return response.count

    async def delete(self) -> None:
        """Deletes the queue with all its messages."""
        await call_with_retries(self._stub.Delete, pb.QueueRequest(queue=self.name), repeat=False)


def _seconds_to_ms(seconds: float | None) -> int | None:
    return None if seconds is None else int(seconds * 1000)
