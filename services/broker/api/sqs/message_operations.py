"""The SQS operations that send, receive and delete messages and change their visibility."""

import asyncio
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from cluster.aws.protocols import AwsError
from services.broker.api.sqs import identifiers, inputs, messages
from services.broker.api.sqs.attributes import MESSAGE_BYTES_MAX, VISIBILITY_S_MAX, WAIT_S_MAX, is_fifo
from services.broker.api.sqs.errors import invalid_parameter, invalid_value, missing_parameter, sqs_error
from services.broker.api.sqs.faults import injected_entry_errors
from services.broker.api.sqs.identifiers import authorized_reference
from services.broker.api.sqs.inputs import Call
from services.broker.node import BrokerNode
from services.broker.queues.envelope import message_id
from services.broker.queues.records import LeaseOutcome, LeaseUpdate, QueueRecord
from services.broker.queues.service import QueueService

BATCH_ENTRIES_MAX = 10
IN_FLIGHT_MAX = 120_000
FILTER_NAMES_MAX = 100
"""The maximum number of attribute names and patterns in a ReceiveMessage request."""
_is_attempt_id = re.compile(r"[!-~]{0,128}").fullmatch
_is_entry_id = re.compile(r"[A-Za-z0-9_-]{1,80}").fullmatch

Output = dict[str, Any]
_ReceiptInput = inputs.DeleteMessage | inputs.DeleteEntry
_VISIBILITY_INPUTS = (inputs.ChangeMessageVisibility, inputs.VisibilityEntry)


class ReceivePlan(NamedTuple):
    """A validated ReceiveMessage request."""

    name: str
    messages_max: int
    lease_ms: int
    until_s: float
    """The time of the event loop at which the poll ends."""
    attempt_id: str
    """The ID with which the request can be repeated, or empty."""


class MessageOperations:
    """The message operations. Each raises AccessDenied, AwsError, CommandRefused and ReplicaError."""

    def __init__(self, node: BrokerNode, queues: QueueService) -> None:
        self._node = node
        self._queues = queues

    async def _find(self, call: Call, url: str, action: str) -> tuple[str, QueueRecord]:
        name = await self._queues.locate(authorized_reference(call, url, action))
        queue = await self._queues.get_cached_queue(name)
        return name, queue.record

    async def send_message(self, call: Call, request: inputs.SendMessage) -> Output:
        name, queue = await self._find(call, request.queue_url, "write")
        size = messages.message_size(request)
        prepared = messages.prepare(call.caller.user, call.trace_header, queue, request, size, self._node.now_ms())
        queue, (number,) = await self._queues.send_batched(name, [(prepared.record, prepared.options)], size)
        return _send_output(queue, prepared, number)

    async def send_message_batch(self, call: Call, request: inputs.SendMessageBatch) -> Output:
        name, queue = await self._find(call, request.queue_url, "write")
        _validate_entry_ids([entry.id for entry in request.entries])
        sizes = [messages.message_size(entry) for entry in request.entries]
        if sum(sizes) > MESSAGE_BYTES_MAX:
            message = (
                f"Batch requests cannot be longer than {MESSAGE_BYTES_MAX} bytes. You have sent {sum(sizes)} bytes."
            )
            raise sqs_error("BatchRequestTooLong", message)
        if is_fifo(queue.attributes):
            try:
                for entry in request.entries:
                    messages.require_fifo_parameters(queue.attributes, entry)
            except AwsError as error:
                raise invalid_parameter(error.message) from error
        prepared: dict[str, messages.PreparedMessage] = {}
        errors = injected_entry_errors(call.caller, [entry.id for entry in request.entries])
        now_ms = self._node.now_ms()
        for entry, size in zip(request.entries, sizes, strict=True):
            try:
                prepared_entry = messages.prepare(call.caller.user, call.trace_header, queue, entry, size, now_ms)
                if entry.id not in errors:
                    prepared[entry.id] = prepared_entry
            except AwsError as error:
                errors[entry.id] = error
        results = await self._send(name, list(prepared.values()), sum(sizes)) if prepared else []
        successful = [{"Id": entry_id, **result} for entry_id, result in zip(prepared, results, strict=True)]
        return _batch_output(call, successful, errors)

    async def _send(self, name: str, prepared: Sequence[messages.PreparedMessage], size: int) -> list[Output]:
        records = [(message.record, message.options) for message in prepared]
        queue, numbers = await self._queues.send_batched(name, records, size)
        return [_send_output(queue, message, number) for message, number in zip(prepared, numbers, strict=True)]

    async def plan_receive(self, call: Call, request: inputs.ReceiveMessage) -> ReceivePlan:
        """Validates a request, which `Receiver` then executes."""
        name = await self._queues.locate(authorized_reference(call, request.queue_url, "read"))
        queue = await self._queues.get_cached_queue(name)
        count = request.max_number_of_messages
        wait_s = request.wait_time_seconds
        visibility_s = request.visibility_timeout
        if not 1 <= count <= BATCH_ENTRIES_MAX:
            raise invalid_value(
                "MaxNumberOfMessages", count, f"Must be between 1 and {BATCH_ENTRIES_MAX}, if provided."
            )
        if wait_s is None:
            wait_s = int(queue.record.attributes.get("ReceiveMessageWaitTimeSeconds", 0))
        elif not 0 <= wait_s <= WAIT_S_MAX:
            raise invalid_value("WaitTimeSeconds", wait_s, f"Must be >= 0 and <= {WAIT_S_MAX}, if provided.")
        filters = (request.attribute_names, request.message_system_attribute_names, request.message_attribute_names)
        if sum(map(len, filters)) > FILTER_NAMES_MAX:
            raise invalid_parameter(f"A request has at most {FILTER_NAMES_MAX} attribute names.")
        if queue.leased_count >= IN_FLIGHT_MAX:
            raise sqs_error("OverLimit", f"The queue has {IN_FLIGHT_MAX} messages in flight. Delete some of them.", 403)
        lease_ms = queue.record.settings.lease_ms if visibility_s is None else _visibility_ms(visibility_s)
        attempt_id = request.receive_request_attempt_id if is_fifo(queue.record.attributes) else ""
        if not _is_attempt_id(attempt_id):
            reason = "It has at most 128 alphanumeric and punctuation characters."
            raise invalid_value("ReceiveRequestAttemptId", attempt_id, reason)
        if attempt_id and not await self._queues.supports_attempts():
            attempt_id = ""
        call.caller.is_long_poll = wait_s > 0
        return ReceivePlan(name, count, lease_ms, asyncio.get_running_loop().time() + wait_s, attempt_id)

    async def delete_message(self, call: Call, request: inputs.DeleteMessage) -> None:
        await self._update_one(call, request)

    async def change_message_visibility(self, call: Call, request: inputs.ChangeMessageVisibility) -> None:
        await self._update_one(call, request)
        call.caller.visibility_s = request.visibility_timeout or 0

    async def delete_message_batch(self, call: Call, request: inputs.DeleteMessageBatch) -> Output:
        return await self._update_batch(call, request.queue_url, request.entries)

    async def change_message_visibility_batch(self, call: Call, request: inputs.ChangeMessageVisibilityBatch) -> Output:
        return await self._update_batch(call, request.queue_url, request.entries)

    async def _update_one(self, call: Call, request: inputs.DeleteMessage) -> None:
        entry_id = ""  # A single request is a batch with one unnamed entry.
        errors = await self._update_leases(call, request.queue_url, {entry_id: request})
        if errors:
            raise errors[entry_id]

    async def _update_batch(self, call: Call, url: str, entries: Sequence[inputs.DeleteEntry]) -> Output:
        _validate_entry_ids([entry.id for entry in entries])
        errors = injected_entry_errors(call.caller, [entry.id for entry in entries])
        remaining: dict[str, _ReceiptInput] = {entry.id: entry for entry in entries if entry.id not in errors}
        errors |= await self._update_leases(call, url, remaining)
        successful = [{"Id": entry.id} for entry in entries if entry.id not in errors]
        return _batch_output(call, successful, errors)

    async def _update_leases(self, call: Call, url: str, entries: dict[str, _ReceiptInput]) -> dict[str, AwsError]:
        """Deletes messages or changes their visibility. Returns the errors of the entries that failed, by entry ID."""
        name, queue = await self._find(call, url, "read")
        updates, errors = _parse_updates(entries, queue.id)
        if errors:
            # This replica may still have an earlier queue of the same name.
            queue = (await self._queues.get_queue(name)).record
            updates, errors = _parse_updates(entries, queue.id)
        outcomes = await self._queues.update_leases(name, queue.id, list(updates.values())) if updates else []
        for (key, update), outcome in zip(updates.items(), outcomes, strict=True):
            handle = entries[key].receipt_handle
            is_visibility_change = update.lease_ms is not None
            if is_visibility_change and outcome is not LeaseOutcome.DONE:
                reason = "Message does not exist or is not available for visibility timeout change"
                if isinstance(entries[key], inputs.DeleteEntry):  # AWS uses another code in a batch.
                    errors[key] = sqs_error("ReceiptHandleIsInvalid", reason)
                else:
                    errors[key] = invalid_value("ReceiptHandle", handle, f"{reason}.")
            elif outcome is LeaseOutcome.EXPIRED and is_fifo(queue.attributes):
                errors[key] = invalid_value("ReceiptHandle", handle, "The receipt handle has expired.")
        return errors


def _parse_updates(
    entries: dict[str, _ReceiptInput], queue_id: bytes
) -> tuple[dict[str, LeaseUpdate], dict[str, AwsError]]:
    updates = {}
    errors = {}
    for key, entry in entries.items():
        try:
            number, lease = identifiers.parse_receipt_handle(entry.receipt_handle, queue_id)
            lease_ms = None  # Deletes the message.
            if isinstance(entry, _VISIBILITY_INPUTS):
                lease_ms = _visibility_ms(entry.visibility_timeout)
            updates[key] = LeaseUpdate(number, lease, lease_ms, allow_superseded=True)
        except AwsError as error:
            errors[key] = error
    return updates, errors


def _visibility_ms(seconds: int | None) -> int:
    if seconds is None:
        raise missing_parameter("VisibilityTimeout")
    if not 0 <= seconds <= VISIBILITY_S_MAX:
        raise invalid_value("VisibilityTimeout", seconds, f"Must be between 0 and {VISIBILITY_S_MAX}.")
    return seconds * 1000


def _validate_entry_ids(ids: Sequence[str]) -> None:
    if not ids:
        raise sqs_error("EmptyBatchRequest", "There should be at least one entry in the request.")
    if len(ids) > BATCH_ENTRIES_MAX:
        message = f"Maximum number of entries per request are {BATCH_ENTRIES_MAX}. You have sent {len(ids)}."
        raise sqs_error("TooManyEntriesInBatchRequest", message)
    if not all(map(_is_entry_id, ids)):
        raise sqs_error(
            "InvalidBatchEntryId",
            "A batch entry id can only contain alphanumeric characters, hyphens and underscores. It can be at most 80 "
            "letters long.",
        )
    if len(set(ids)) < len(ids):
        raise sqs_error("BatchEntryIdsNotDistinct", "Two or more batch entries in the request have the same Id.")


def _send_output(queue: QueueRecord, message: messages.PreparedMessage, number: int) -> Output:
    output = {"MessageId": identifiers.format_uuid(message_id(queue.id, number)), **message.digests}
    if is_fifo(queue.attributes):
        output["SequenceNumber"] = identifiers.sequence_number(number)
    return output


def _batch_output(call: Call, successful: list[Output], errors: dict[str, AwsError]) -> Output:
    if errors:
        first = next(iter(errors.values()))
        call.caller.set_error(first.code, first.message)
    failed = [
        {"Id": key, "SenderFault": error.status < 500, "Code": error.query_code, "Message": error.message}
        for key, error in errors.items()
    ]
    output: Output = {}
    if successful:
        output["Successful"] = successful
    if failed:
        output["Failed"] = failed
    return output
