"""`Queues.ListMessages`: reads a queue's messages from this broker's replica, without proposing a command."""

import asyncio
import heapq
from collections.abc import Sequence
from itertools import islice

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from runtime.pacing import CooperativeYielder
from services.broker.api.grpc.errors import invalid_argument
from services.broker.api.grpc.listing import SEARCH_S, any_header_contains, excerpt, header_excerpts, response_limits
from services.broker.api.sqs.identifiers import format_uuid
from services.broker.queues.bodies import READ_BYTES
from services.broker.queues.envelope import decode_envelope, message_id
from services.broker.queues.queue import Queue
from services.broker.queues.records import Delivery, MessageRecord, MessageState, QueueRecord
from services.broker.queues.service import QueueService
from services.broker.wire.records import KafkaRecord
from structures.id_set import WORD_BITS, IdSet

SCANNED_MESSAGES_MAX = 20_000
"""The messages that one call examines."""
READ_MESSAGES_MAX = 500
MESSAGE_US = 10
"""The estimated time to examine a message."""
STATES = {state.name.lower(): state for state in MessageState}


async def search_messages(
    queues: QueueService, request: pb.ListMessagesRequest, now_ms: int
) -> pb.ListMessagesResponse:
    """Returns the next matches in send order. Raises GrpcStatusError, CommandRefused and ReplicaError."""
    if request.state and request.state not in STATES:
        raise invalid_argument(f"state must be one of {', '.join(STATES)}")
    queue = await queues.get_queue(request.queue)
    limit, excerpt_bytes = response_limits(request)
    is_search = bool(request.contains or request.state)
    scanned_max = SCANNED_MESSAGES_MAX if is_search else limit
    numbers = _message_numbers(queue, request.first_id, scanned_max + 1)  # The extra number becomes `next_id`.
    loop = asyncio.get_running_loop()
    yielder = CooperativeYielder()
    response = pb.ListMessagesResponse()
    until_s = loop.time() + SEARCH_S
    scanned = 0
    end = min(len(numbers), scanned_max)
    while scanned < end and len(response.messages) < limit and loop.time() < until_s:
        batch = numbers[scanned : min(end, scanned + READ_MESSAGES_MAX)]
        candidates = batch
        if request.state:
            candidates = [number for number in batch if _state(queue, number, now_ms) is STATES[request.state]]
        bodies = await _read_first_bodies(queues, request.queue, queue.record, candidates)
        has_read_all = len(bodies) == len(candidates)
        last_scanned = batch[-1] if has_read_all else candidates[len(bodies) - 1]
        for number, body in zip(candidates, bodies, strict=False):
            if body is None or not _contains(queue.record, number, body, request.contains):
                continue
            state = _state(queue, number, now_ms)
            if state is not None:  # The message may have been deleted during the read.
                response.messages.append(_convert(queue, number, state, body, excerpt_bytes))
            if len(response.messages) == limit:
                last_scanned = number
                break
        scanned += batch.index(last_scanned) + 1
        await yielder.record_work(MESSAGE_US * len(batch))
    without_record = [message for message in response.messages if message.id not in queue.record.messages]
    await _add_groups(queue.record, without_record)
    response.scanned = scanned
    if scanned < len(numbers):
        response.next_id = numbers[scanned]
    return response


def _message_numbers(queue: Queue, first: int, count: int) -> list[int]:
    """Returns the first message numbers from `first` on. A number is the offset of its body, unless that was copied."""
    copies = queue.record.copies
    first_word = first // WORD_BITS
    offsets = IdSet({index: word for index, word in queue.live.words.items() if index >= first_word})
    copied_offsets = set(copies.values())
    uncopied_numbers = (offset for offset in offsets if offset >= first and offset not in copied_offsets)
    copied_numbers = sorted(number for number in copies if number >= first)
    numbers = heapq.merge(uncopied_numbers, copied_numbers)
    return list(islice(numbers, count))


def _state(queue: Queue, number: int, now_ms: int) -> MessageState | None:
    """Returns the state under which `Queue.statistics` counts a message, or None if it has been deleted."""
    if (message := queue.record.messages.get(number)) is not None:
        is_delayed = message.state is MessageState.BEHIND and message.deadline_ms > now_ms
        return MessageState.DELAYED if is_delayed else message.state
    offset = queue.record.copies.get(number, number)
    if offset not in queue.live:
        return None
    return MessageState.BEHIND if queue.plain_priority(number) is None else MessageState.READY


async def _read_first_bodies(
    queues: QueueService, name: str, queue: QueueRecord, numbers: Sequence[int]
) -> list[KafkaRecord | None]:
    """Returns the records of the first messages, at least one, with None for those that have been deleted."""
    deliveries: list[Delivery] = []
    for number in numbers:
        offset = queue.copies.get(number, number)
        if deliveries and offset < deliveries[-1].offset:
            break  # Bodies are read in the order of their offsets.
        deliveries.append(Delivery(number, offset, 0, 0, 0, queue_id=queue.id))
    records = await queues.read_bodies(name, deliveries, READ_BYTES)
    if records:  # The read may have stopped at its size limit.
        last_offset = max(records)
        deliveries = [delivery for delivery in deliveries if delivery.offset <= last_offset]
    return [records.get(delivery.offset) for delivery in deliveries]


def _contains(queue: QueueRecord, number: int, record: KafkaRecord, part: bytes) -> bool:
    return (
        part in (record.value or b"")
        or any_header_contains(record.headers, part)
        or part in _sqs_message_id(queue, number, record).encode()
    )


def _sqs_message_id(queue: QueueRecord, number: int, record: KafkaRecord) -> str:
    return format_uuid(decode_envelope(record.key).message_id or message_id(queue.id, number))


def _convert(
    queue: Queue, number: int, state: MessageState, record: KafkaRecord, excerpt_bytes: int
) -> pb.StoredMessage:
    envelope = decode_envelope(record.key)
    message = queue.record.messages.get(number) or MessageRecord(0, priority=queue.plain_priority(number) or 0)
    return pb.StoredMessage(
        id=number,
        sqs_message_id=_sqs_message_id(queue.record, number, record),
        state=state.name.lower(),
        body=excerpt(record.value or b"", excerpt_bytes),
        headers=header_excerpts(record.headers, excerpt_bytes, envelope.data_types),
        header_count=len(record.headers),
        sent_ms=record.timestamp,
        deliveries=envelope.deliveries + message.deliveries,
        first_received_ms=envelope.first_received_ms or message.first_received_ms,
        deadline_ms=message.deadline_ms,
        priority=message.priority,
        group=envelope.group or message.group or "",
        reason=message.reason,
        source_queue=envelope.source_queue,
        deduplication_id=envelope.dedup,
        sender=envelope.sender,
        trace_header=envelope.trace_header,
    )


async def _add_groups(queue: QueueRecord, messages: Sequence[pb.StoredMessage]) -> None:
    """Sets the groups of blocked messages without a `MessageRecord`. The queue names only a group's last message."""
    unknown = [message for message in messages if message.state == "behind" and not message.group]
    groups = {last: group for group, last in queue.groups.items()} if unknown else {}
    yielder = CooperativeYielder()
    for message in reversed(unknown):
        number: int | None = message.id
        while number is not None and number not in groups:
            number = queue.followers.get(number)
            if yielder.should_yield(1):
                await asyncio.sleep(0)
        message.group = "" if number is None else groups[number]
        groups[message.id] = message.group  # The search for an earlier message of the group can stop here.
