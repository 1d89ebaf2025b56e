"""The consumer side of a queue: leases messages, renews the leases, and acknowledges or releases the messages."""

import asyncio
import contextlib
import logging
from collections import deque
from typing import TYPE_CHECKING, Self

from cluster.clients.queue.calls import QueueError, call_with_retries
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb

if TYPE_CHECKING:
    from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesAsyncStub

WAIT_S = 20.0
"""The duration in seconds of one long poll for messages."""
RENEWALS_PER_LEASE = 3
_log = logging.getLogger(__name__)


class Message:
    """A message that was delivered from a queue to this consumer."""

    def __init__(self, messages: "Messages", message: pb.Message) -> None:
        self.id = message.id
        self.token = message.lease
        """A fencing token that increases with each delivery, so that downstream systems can reject stale writes."""
        self.body = message.body
        self.headers = {header.name: header.value for header in message.headers}
        self.deliveries = message.deliveries
        """Number of deliveries, including this one."""
        self.group = message.group
        self.first_received_s = message.first_received_ms / 1000
        """The Unix time of the first delivery."""
        self.source_queue = message.source_queue
        """The queue that dead-lettered the message into this queue, or an empty string."""
        self.is_lost = False
        """Whether the lease has expired, so that another consumer may also be processing the message."""
        self.is_acknowledged = False
        """Whether the brokers have confirmed the acknowledgement. The message is then never redelivered."""
        self._queue_id = message.queue_id
        self._messages = messages

    @property
    def receipt(self) -> pb.Receipt:
        """The receipt that identifies this delivery to the brokers."""
        return pb.Receipt(id=self.id, lease=self.token, queue_id=self._queue_id)

    async def release(self, delay_s: float = 0.0) -> None:
        """Returns the message to the queue, for redelivery after `delay_s`."""
        await self._messages.release(self, delay_s=delay_s)

    async def reject(self, reason: str) -> None:
        await self._messages.reject(self, reason)


class Messages:
    """An async iterator over received messages that renews their leases and acknowledges them."""

    def __init__(self, queue: str, stub: "QueuesAsyncStub", batch: int, lease_s: float, wait_s: float | None) -> None:
        self._queue = queue
        self._stub = stub
        self._batch = batch
        self._lease_s = lease_s
        self._wait_s = wait_s
        self._current: Message | None = None
        """The message that the consumer is processing, until it is acknowledged, released or rejected."""
        self._buffered: deque[Message] = deque()
        """Leased messages that the consumer has not seen yet."""
        self._unacknowledged: list[Message] = []
        """Messages that are processed but not yet acknowledged; at most one batch."""
        self._acknowledging: asyncio.Task[None] | None = None
        """The task that sends `_unacknowledged`, or None. A failed task is kept, so that its error is raised."""

    async def __aenter__(self) -> Self:
        self._renewing = asyncio.create_task(self._renew_leases_loop(), name="queue-renewal")
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            if error is None:
                self._acknowledge_current()
            elif self._current is not None:
                await self.release(self._current)
            await self._wait_for_acknowledgements()
            if self._buffered:
                await self._release(self._buffered, unseen=True)
        except QueueError as failure:
            if error is None:
                raise
            # The leases expire on their own. Do not mask the exception that ended the block.
            _log.warning("failed to return messages to the queue", extra={"queue": self._queue, "why": str(failure)})
        finally:
            for task in (self._renewing, self._acknowledging):
                if task is not None and task.cancel():
                    with contextlib.suppress(asyncio.CancelledError):
                        await task

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Message:
        """Acknowledges the previous message and returns the next one. Raises QueueError, or StopAsyncIteration if none
        arrives in time.
        """
        self._acknowledge_current()
        if not self._buffered:
            await self._wait_for_acknowledgements()
        left_s = self._wait_s
        while not self._buffered:
            wait_s = WAIT_S if left_s is None else min(left_s, WAIT_S)
            request = pb.ReceiveRequest(
                queue=self._queue, count=self._batch, lease_ms=int(self._lease_s * 1000), wait_ms=int(wait_s * 1000)
            )
            response = await call_with_retries(self._stub.Receive, request, wait_s=wait_s)
            self._buffered += [Message(self, message) for message in response.messages]
            if left_s is not None and not self._buffered:
                left_s -= wait_s
                if left_s <= 0:
                    raise StopAsyncIteration
        self._current = self._buffered.popleft()
        return self._current

    async def release(self, message: Message, *, delay_s: float = 0.0) -> None:
        self._clear_current_message(message)
        if later := self._take_buffered_group(message.group):
            await self._release(later, unseen=True)
        await self._release([message], delay_s=delay_s)

    async def reject(self, message: Message, reason: str) -> None:
        self._clear_current_message(message)
        await call_with_retries(
            self._stub.Reject, pb.RejectRequest(queue=self._queue, receipts=[message.receipt], reason=reason)
        )

    def _acknowledge_current(self) -> None:
        """Acknowledges the current message in the background, so that the next one is not delayed."""
        if self._current is not None:
            self._unacknowledged.append(self._current)
            self._current = None
            if self._acknowledging is None:
                self._acknowledging = asyncio.create_task(self._send_acknowledgements(), name="queue-acknowledgement")

    async def _send_acknowledgements(self) -> None:
        """Acknowledges processed messages, batching those that complete while a call is in flight."""
        while self._unacknowledged:
            done = self._unacknowledged.copy()
            request = pb.AcknowledgeRequest(queue=self._queue, receipts=[message.receipt for message in done])
            response = await call_with_retries(self._stub.Acknowledge, request)
            lost = set(response.lost_ids)
            del self._unacknowledged[: len(done)]
            for message in done:
                message.is_lost = message.id in lost
                message.is_acknowledged = not message.is_lost
        self._acknowledging = None

    async def _wait_for_acknowledgements(self) -> None:
        """Waits until all processed messages are acknowledged. Raises QueueError."""
        task = self._acknowledging
        if task is not None:
            await asyncio.wait({task})
            task.result()

    def _take_buffered_group(self, group: str) -> list[Message]:
        """Removes and returns the buffered messages of a group, which must not overtake a released or lost message."""
        if not group:
            return []
        taken = [message for message in self._buffered if message.group == group]
        if taken:
            self._buffered = deque(message for message in self._buffered if message.group != group)
        return taken

    def _clear_current_message(self, message: Message) -> None:
        if self._current is message:
            self._current = None

    async def _release(
        self, messages: "deque[Message] | list[Message]", *, delay_s: float = 0.0, unseen: bool = False
    ) -> None:
        receipts = [message.receipt for message in messages]
        delay_ms = int(delay_s * 1000)
        await call_with_retries(
            self._stub.Release,
            pb.ReleaseRequest(queue=self._queue, receipts=receipts, delay_ms=delay_ms, unseen=unseen),
        )

    async def _renew_leases_loop(self) -> None:
        while True:
            await asyncio.sleep(self._lease_s / RENEWALS_PER_LEASE)
            leased = (self._current, *self._buffered, *self._unacknowledged)
            held = {message.id: message for message in leased if message is not None}
            if not held:
                continue
            request = pb.RenewRequest(
                queue=self._queue,
                receipts=[message.receipt for message in held.values()],
                lease_ms=int(self._lease_s * 1000),
            )
            try:
                response = await call_with_retries(self._stub.Renew, request, repeat=False)
            except QueueError:
                continue
            for message_id in response.lost_ids:
                message = held[message_id]
                message.is_lost = not message.is_acknowledged  # It may have been acknowledged meanwhile.
                if message.is_lost:
                    self._take_buffered_group(message.group)
            self._buffered = deque(message for message in self._buffered if not message.is_lost)
