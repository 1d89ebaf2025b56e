"""Executes ReceiveMessage, and produces its faults.

While there are rules, a poll that finds a ready message stops before it leases the message, and asks the injector. So
`#NTH` counts only the receives that have a message, and a receive that gets `error` leaves the message untouched.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from weakref import WeakValueDictionary

from msgspec.structs import replace

from cluster.pipeline.faults.http import execute_with_fault
from cluster.pipeline.faults.rule import DUPLICATE, PARTIAL
from cluster.replica import ReplicaError
from cluster.replica.commands import CommandRefused
from net.http import Response
from services.broker.api.sqs import inputs, messages
from services.broker.api.sqs.inputs import Call
from services.broker.api.sqs.message_operations import MessageOperations, Output, ReceivePlan
from services.broker.queues.envelope import decode_envelope, encode_envelope, message_id
from services.broker.queues.records import DeliveredMessage, SendOptions
from services.broker.queues.service import QueueService


class _MessageReady(Exception):
    """A poll has found a ready message, and has not yet asked the injector for a fault."""


class _Turns:
    """The reservations in one queue. A receive's turn lasts from finding ready messages until leasing them."""

    def __init__(self) -> None:
        self.reserved = 0
        """The number of messages that the receives in their turn may lease."""
        self.ended = asyncio.Event()
        """An event that is set and replaced whenever a turn ends."""

    def end(self, count: int) -> None:
        self.reserved -= count
        self.ended.set()
        self.ended = asyncio.Event()


class Receiver:
    """The ReceiveMessage operation. It raises AccessDenied, AwsError, CommandRefused and ReplicaError."""

    def __init__(self, operations: MessageOperations, queues: QueueService) -> None:
        self._operations = operations
        self._queues = queues
        self._turns: WeakValueDictionary[str, _Turns] = WeakValueDictionary()
        """The turns of each queue. A receive waits for the others unless there are enough messages for all, because two
        polls would otherwise be counted for one message.
        """

    async def receive(
        self, call: Call, request: inputs.ReceiveMessage, render: Callable[[Output], Response]
    ) -> Response:
        """Serves a request. `render` encodes the output in the client's protocol."""
        plan = await self._operations.plan_receive(call, request)
        caller = call.caller
        pipeline = call.caller.operation.pipeline

        def before_lease() -> None:
            call.require("read", plan.name)
            if pipeline.fault_injector is not None and caller.fault is None:
                raise _MessageReady

        while True:
            try:
                delivered = await self._poll(plan, plan.messages_max, before_lease)
            except _MessageReady:
                pass
            else:
                return render(await self._to_output(call, request, plan, delivered))
            response = await self._receive_with_rules(call, request, plan, render)
            if response is not None:
                return response

    async def _receive_with_rules(
        self, call: Call, request: inputs.ReceiveMessage, plan: ReceivePlan, render: Callable[[Output], Response]
    ) -> Response | None:
        """Asks the injector, and leases messages. Returns None if the message or the rules are gone by its turn."""

        async def execute() -> Response:
            delivered = await self._take(call, plan)
            return render(await self._to_output(call, request, plan, delivered))

        caller = call.caller
        turns = self._turns.setdefault(plan.name, _Turns())
        while True:
            queue = await self._queues.get_cached_queue(plan.name)
            injector = caller.operation.pipeline.fault_injector
            if not self._queues.has_deliveries(queue, plan.attempt_id) or injector is None:
                return None
            if not turns.reserved or queue.ready_count >= turns.reserved + plan.messages_max:
                break
            await turns.ended.wait()
        with ExitStack() as turn:
            turns.reserved += plan.messages_max
            turn.callback(turns.end, plan.messages_max)
            repeated_count = self._queues.repeatable_count(queue, plan.attempt_id)
            caller.available = repeated_count or min(plan.messages_max, queue.ready_count)
            caller.turn = turn
            return await execute_with_fault(injector, caller, execute)

    def _poll(
        self, plan: ReceivePlan, count: int, before_lease: Callable[[], None]
    ) -> Awaitable[list[DeliveredMessage]]:
        wait_s = max(0.0, plan.until_s - asyncio.get_running_loop().time())
        return self._queues.receive_batched(plan.name, count, plan.lease_ms, wait_s, before_lease, plan.attempt_id)

    async def _take(self, call: Call, plan: ReceivePlan) -> list[DeliveredMessage]:
        """Leases the messages that a poll has found, and produces `partial` and `duplicate`."""
        caller = call.caller
        authorize = partial(call.require, "read", plan.name)
        fault = caller.fault
        count = plan.messages_max
        if fault is not None and fault.kind == PARTIAL:
            count = (caller.available or 0) // 2
        try:
            if not count:
                return []
            delivered = await self._queues.receive_batched(
                plan.name, count, plan.lease_ms, 0.0, authorize, plan.attempt_id
            )
        finally:
            caller.end_turn()
        if not delivered and caller.is_long_poll:  # A consumer at another broker was faster.
            delivered = await self._poll(plan, count, authorize)
        if fault is not None and fault.kind == DUPLICATE:
            has_duplicated = await self._duplicate(plan.name, delivered)
            if not has_duplicated:
                fault.withdraw()
        return delivered

    async def _duplicate(self, name: str, delivered: Sequence[DeliveredMessage]) -> bool:
        """Enqueues copies that keep the messages' IDs. Returns False if it has enqueued none.

        A copy is an ordinary message, so it outlives the deletion of its original, and any broker delivers it. The
        deduplication ID prevents a copy of a copy, so that a consumer can drain the queue under a permanent rule.
        """
        records = []
        options = []
        for delivery, record in delivered:
            if delivery.group is not None:  # The gRPC API guarantees the order of a message group.
                continue
            envelope = decode_envelope(record.key)
            envelope = replace(
                envelope,
                message_id=envelope.message_id or message_id(delivery.queue_id, delivery.number),
                deliveries=envelope.deliveries + delivery.deliveries,
                first_received_ms=envelope.first_received_ms or delivery.first_received_ms,
            )
            records.append(record._replace(key=encode_envelope(envelope)))
            options.append(SendOptions(dedup=f"\0duplicate:{envelope.message_id.hex()}"))
        try:
            queue = await self._queues.get_cached_queue(name)
            last_number = queue.record.last_number
            if not records:
                return False
            numbers = await self._queues.send(name, records, options)
            # A deduplicated copy gets the number of an earlier message.
            return max(numbers) > last_number
        except (CommandRefused, ReplicaError):  # The messages are leased, so the client must still get them.
            return False

    async def _to_output(
        self, call: Call, request: inputs.ReceiveMessage, plan: ReceivePlan, delivered: Sequence[DeliveredMessage]
    ) -> Output:
        if not delivered:
            return {}
        call.caller.has_messages = True
        call.caller.visibility_s = plan.lease_ms / 1000
        record = (await self._queues.get_cached_queue(plan.name)).record
        return {"Messages": [messages.to_output(record, message, request) for message in delivered]}
