"""The gRPC service `orrery.broker.v1.Queues`."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

from grpc import StatusCode
from msgspec.structs import asdict, replace

from cluster.aws.regions import from_grpc, plain_name
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesServicer
from cluster.pipeline.grpc_request import caller_of_call
from cluster.replica.commands import CommandRefused
from services.broker.api.grpc import sqs_rules
from services.broker.api.grpc.errors import CallContext, GrpcStatusError, invalid_argument, map_errors_to_status
from services.broker.api.grpc.grants import require_queue_grant, require_source_grants
from services.broker.api.grpc.listing import select_names
from services.broker.api.grpc.message_search import search_messages
from services.broker.api.sqs.attributes import allows_redrive_from, is_fifo
from services.broker.node import BrokerNode
from services.broker.queues import commands
from services.broker.queues.commands import ReceiptHandle
from services.broker.queues.envelope import decode_envelope
from services.broker.queues.queue import PRIORITIES, Queue
from services.broker.queues.records import (
    DeliveredMessage,
    LeaseOutcome,
    LeaseUpdate,
    MoveTask,
    QueueDefinition,
    QueuePolicy,
    QueueSettings,
    SendOptions,
    tags_error,
)
from services.broker.queues.send_defaults import apply_queue_defaults
from services.broker.queues.service import QueueService
from services.broker.topics.names import name_validation_error
from services.broker.wire.records import KafkaRecord

MESSAGES_MAX = 1000
MESSAGE_BYTES_MAX = 1 << 20
"""Maximum bytes of a message body plus its headers."""
SEND_BYTES_MAX = 8 << 20
HEADERS_MAX = 100_000
"""Maximum number of headers in a call. Each send, move and receive processes them without yielding."""
DURATION_MS_MAX = 366 * 86_400_000
"""Maximum duration in milliseconds that a client may specify."""
WAIT_MS_MAX = 60_000
TEXT_CHARACTERS_MAX = 256
"""Maximum length in characters of a message group name, a deduplication ID or a reason text."""
DEAD_LETTER_PAGE_SIZE = 100


class QueueServicer(QueuesServicer):
    """Validates requests and passes them to `QueueService`."""

    def __init__(self, queues: QueueService, node: BrokerNode) -> None:
        self._queues = queues
        self._node = node

    @map_errors_to_status
    async def Create(self, request: pb.CreateQueueRequest, context: CallContext) -> pb.Queue:  # noqa: N802
        if reason := name_validation_error(request.queue):
            raise invalid_argument(reason)
        await self._authorize_dead_letter_queue(context, request.queue, request.settings.dead_letter_queue)
        # Without a dead-letter queue, a limit would remove messages to a place that SQS clients cannot see.
        defaults = QueueSettings() if request.settings.dead_letter_queue else QueueSettings(deliveries_max=0)
        definition = _merge_settings(request.queue, request.settings, QueueDefinition(defaults))
        queue = await self._queues.define(request.queue, definition)
        expected = definition.settings
        if not request.settings.HasField("deliveries_max"):  # Stored queues can have another default.
            expected = replace(expected, deliveries_max=queue.record.settings.deliveries_max)
        if (queue.record.settings, queue.record.policy) != (expected, definition.policy):
            raise CommandRefused("EXISTS", request.queue)
        return self._queue_to_proto(request.queue, queue)

    @map_errors_to_status
    async def Configure(self, request: pb.ConfigureQueueRequest, context: CallContext) -> pb.Queue:  # noqa: N802
        await self._authorize_dead_letter_queue(context, request.queue, request.settings.dead_letter_queue)
        queue = await self._queues.redefine(request.queue, partial(_merge_settings, request.queue, request.settings))
        return self._queue_to_proto(request.queue, queue)

    @map_errors_to_status
    async def Tag(self, request: pb.TagQueueRequest, context: CallContext) -> pb.Queue:  # noqa: N802
        def change(definition: QueueDefinition) -> QueueDefinition:
            merged = definition.tags | dict(sorted(request.tags.items()))
            removed = set(request.remove)
            tags = {name: value for name, value in merged.items() if name not in removed}
            if reason := tags_error(tags):
                raise invalid_argument(reason)
            return replace(definition, tags=tags)

        queue = await self._queues.redefine(request.queue, change)
        return self._queue_to_proto(request.queue, queue)

    @map_errors_to_status
    async def StartMove(self, request: pb.StartMoveRequest, context: CallContext) -> pb.MoveTask:  # noqa: N802
        if request.destination == request.queue:
            raise invalid_argument("the destination must be another queue")
        allowed_sources = None
        if request.destination:
            require_queue_grant(context, "read", request.queue)
            require_queue_grant(context, "write", request.destination)
            await self._queues.get_queue(request.destination)
        else:
            sources = await self._queues.dead_letter_sources(request.queue)
            require_source_grants(context, sources)
            may_write_all_queues = caller_of_call(context).allows("write", None, "queue")
            if not may_write_all_queues:
                allowed_sources = sources
        task = await self._queues.start_move(request.queue, request.destination, request.rate, allowed_sources)
        return _task_to_proto(task)

    @map_errors_to_status
    async def CancelMove(self, request: pb.QueueRequest, context: CallContext) -> pb.MoveTask:  # noqa: N802
        queue = await self._queues.get_queue(request.queue)
        task = queue.record.running_move
        if task is None:
            raise CommandRefused("NO_MOVE", request.queue)
        return _task_to_proto(await self._queues.cancel_move(request.queue, task.id))

    @map_errors_to_status
    async def Delete(self, request: pb.QueueRequest, context: CallContext) -> pb.DeleteQueueResponse:  # noqa: N802
        await self._queues.propose(commands.DeleteQueue(request.queue))
        return pb.DeleteQueueResponse()

    @map_errors_to_status
    async def Describe(self, request: pb.QueueRequest, context: CallContext) -> pb.Queue:  # noqa: N802
        return self._queue_to_proto(request.queue, await self._queues.get_queue(request.queue))

    @map_errors_to_status
    async def List(self, request: pb.ListQueuesRequest, context: CallContext) -> pb.ListQueuesResponse:  # noqa: N802
        queues = await self._queues.list_queues()
        names = select_names(queues, request)
        return pb.ListQueuesResponse(queues=[self._queue_to_proto(name, queues[name]) for name in names])

    @map_errors_to_status
    async def ListMessages(self, request: pb.ListMessagesRequest, context: CallContext) -> pb.ListMessagesResponse:  # noqa: N802
        return await search_messages(self._queues, request, self._node.now_ms())

    @map_errors_to_status
    async def Send(self, request: pb.SendRequest, context: CallContext) -> pb.SendResponse:  # noqa: N802
        reference = from_grpc(request.queue, context)
        if reference != plain_name(reference):
            request.queue = await self._locate(reference)
        if request.sqs_messages:
            return await self._send_sqs_messages(request, context)
        records, options = _parse_outgoing_messages(request.messages, self._node.now_ms())
        queue = await self._queues.get_cached_queue(request.queue)
        attributes = queue.record.attributes
        if request.sqs_rules:
            try:
                records, options = sqs_rules.convert_records(attributes, context, records, options)
            except GrpcStatusError:  # The sender discards a rejected message, so stale settings must not decide.
                queue = await self._queues.get_queue(request.queue)
                attributes = queue.record.attributes
                records, options = sqs_rules.convert_records(attributes, context, records, options)
        if attributes:
            requested_options = options or [_DEFAULT_OPTIONS] * len(records)
            options = [
                apply_queue_defaults(attributes, requested, record.value or b"")
                for requested, record in zip(requested_options, records, strict=True)
            ]
        return pb.SendResponse(ids=await self._queues.send(request.queue, records, options))

    @map_errors_to_status
    async def Receive(self, request: pb.ReceiveRequest, context: CallContext) -> pb.ReceiveResponse:  # noqa: N802
        count = min(request.count, MESSAGES_MAX) or 1
        wait_s = min(request.wait_ms, WAIT_MS_MAX) / 1000
        lease_ms = _validate_duration_ms("lease_ms", request.lease_ms)
        authorize = partial(require_queue_grant, context, "read", request.queue)
        if not request.keep_available:
            messages = await self._queues.receive(
                request.queue,
                count,
                lease_ms=lease_ms,
                wait_s=wait_s,
                acknowledge=request.acknowledge,
                authorize=authorize,
            )
        elif lease_ms or request.acknowledge:
            raise invalid_argument("keep_available cannot be combined with lease_ms or acknowledge")
        else:
            messages = await self._queues.receive_batched(request.queue, count, 0, wait_s, authorize)
        return pb.ReceiveResponse(messages=map(_message_to_proto, messages))

    @map_errors_to_status
    async def Acknowledge(self, request: pb.AcknowledgeRequest, context: CallContext) -> pb.SettleResponse:  # noqa: N802
        receipts = await self._parse_receipts(request.queue, request.receipts)
        return await self._propose_receipt_command(
            commands.AcknowledgeMessages(request.queue, receipts, self._node.now_ms())
        )

    @map_errors_to_status
    async def Release(self, request: pb.ReleaseRequest, context: CallContext) -> pb.SettleResponse:  # noqa: N802
        receipts = await self._parse_receipts(request.queue, request.receipts)
        delay_ms = min(request.delay_ms, DURATION_MS_MAX)
        return await self._propose_receipt_command(
            commands.ReleaseMessages(request.queue, receipts, delay_ms, request.unseen, self._node.now_ms())
        )

    @map_errors_to_status
    async def Reject(self, request: pb.RejectRequest, context: CallContext) -> pb.SettleResponse:  # noqa: N802
        receipts = await self._parse_receipts(request.queue, request.receipts)
        reason = request.reason[:TEXT_CHARACTERS_MAX] or "rejected"
        return await self._propose_receipt_command(
            commands.RejectMessages(request.queue, receipts, reason, self._node.now_ms())
        )

    @map_errors_to_status
    async def Renew(self, request: pb.RenewRequest, context: CallContext) -> pb.SettleResponse:  # noqa: N802
        receipts = await self._parse_receipts(request.queue, request.receipts)
        lease_ms = min(request.lease_ms, DURATION_MS_MAX)
        if request.reacquire:
            queue = await self._queues.get_cached_queue(request.queue)
            lease_ms = lease_ms or queue.record.settings.lease_ms
            updates = [LeaseUpdate(receipt.number, receipt.lease, lease_ms) for receipt in receipts]
            outcomes = await self._queues.update_leases(request.queue, queue.record.id, updates)
            results = zip(receipts, outcomes, strict=True)
            lost_ids = [receipt.number for receipt, outcome in results if outcome != LeaseOutcome.DONE]
            return pb.SettleResponse(lost_ids=lost_ids)
        return await self._propose_receipt_command(
            commands.RenewLeases(request.queue, receipts, lease_ms, self._node.now_ms())
        )

    @map_errors_to_status
    async def ListDead(self, request: pb.ListDeadRequest, context: CallContext) -> pb.ListDeadResponse:  # noqa: N802
        count = min(request.limit or DEAD_LETTER_PAGE_SIZE, MESSAGES_MAX)
        messages = await self._queues.dead_letters(request.queue, request.first_id, count)
        return pb.ListDeadResponse(messages=map(_message_to_proto, messages))

    @map_errors_to_status
    async def Redrive(self, request: pb.RedriveRequest, context: CallContext) -> pb.CountResponse:  # noqa: N802
        return pb.CountResponse(count=await self._queues.redrive(request.queue, request.ids))

    @map_errors_to_status
    async def Purge(self, request: pb.PurgeRequest, context: CallContext) -> pb.CountResponse:  # noqa: N802
        return pb.CountResponse(count=await self._queues.propose(commands.PurgeQueue(request.queue, request.dead)))

    async def _locate(self, reference: str) -> str:
        """Returns the stored name of a queue in a region. Raises GrpcStatusError or CommandRefused if it is missing."""
        stored = await self._queues.locate(reference)
        try:
            await self._queues.get_cached_queue(stored)
        except CommandRefused as error:
            name = plain_name(reference)
            if elsewhere := self._queues.describe_other_regions(reference):
                raise GrpcStatusError(StatusCode.NOT_FOUND, f"queue {name!r} does not exist{elsewhere}") from error
            raise CommandRefused("NOT_FOUND", name) from error
        return stored

    async def _send_sqs_messages(self, request: pb.SendRequest, context: CallContext) -> pb.SendResponse:
        if request.messages:
            raise invalid_argument("messages cannot be combined with sqs_messages")
        if len(request.sqs_messages) > MESSAGES_MAX or request.ByteSize() > SEND_BYTES_MAX:
            raise invalid_argument(f"sqs_messages has at most {MESSAGES_MAX} messages and {SEND_BYTES_MAX} bytes")
        queue = (await self._queues.get_cached_queue(request.queue)).record
        try:
            records, options = await sqs_rules.parse_messages(queue, context, request.sqs_messages, self._node.now_ms())
        except GrpcStatusError:  # As in `Send`.
            queue = (await self._queues.get_queue(request.queue)).record
            records, options = await sqs_rules.parse_messages(queue, context, request.sqs_messages, self._node.now_ms())
        return pb.SendResponse(ids=await self._queues.send(request.queue, records, options))

    async def _authorize_dead_letter_queue(self, context: CallContext, source: str, target: str) -> None:
        """Requires a grant on `target`, and that its RedriveAllowPolicy admits `source`. Raises GrpcStatusError.

        A source may keep the target that it has, because applications declare their queues at each start.
        """
        if not target:
            return
        require_queue_grant(context, "write", target)
        try:
            definition = (await self._queues.get_queue(target)).record.definition
        except CommandRefused:
            return  # The target may be created later.
        if allows_redrive_from(definition, source):
            return
        with suppress(CommandRefused):
            source_queue = await self._queues.get_queue(source)
            if source_queue.record.policy.dead_letter_queue == target:
                return
        raise invalid_argument(f"dead_letter_queue: the RedriveAllowPolicy of {target!r} does not allow this queue")

    async def _parse_receipts(self, name: str, receipts: Sequence[pb.Receipt]) -> list[ReceiptHandle]:
        """Converts receipts. Those of a deleted queue of the same name get the lease 0, so they are reported lost."""
        queue_id = (await self._queues.get_cached_queue(name)).record.id
        if any(receipt.queue_id not in (b"", queue_id) for receipt in receipts):
            queue_id = (await self._queues.get_queue(name)).record.id  # This replica may not have the new queue yet.
        handles = []
        for receipt in receipts:
            is_for_this_queue = receipt.queue_id in (b"", queue_id)
            handles.append(ReceiptHandle(receipt.id, receipt.lease if is_for_this_queue else 0))
        return handles

    async def _propose_receipt_command(
        self,
        command: commands.AcknowledgeMessages
        | commands.ReleaseMessages
        | commands.RejectMessages
        | commands.RenewLeases,
    ) -> pb.SettleResponse:
        done = await self._queues.propose(command)
        lost_ids = [receipt.number for receipt, is_done in zip(command.receipts, done, strict=True) if not is_done]
        return pb.SettleResponse(lost_ids=lost_ids)

    def _queue_to_proto(self, name: str, queue: Queue) -> pb.Queue:
        settings = queue.record.settings
        statistics = queue.statistics(self._node.now_ms())
        return pb.Queue(
            name=name,
            settings=pb.QueueSettings(**asdict(settings), **asdict(queue.record.policy)),  # The field names match.
            tags=queue.record.tags,
            move_tasks=map(_task_to_proto, queue.record.move_tasks),
            created_ms=queue.record.created_ms,
            fifo=is_fifo(queue.record.attributes),
            ready=statistics.ready,
            leased=statistics.leased,
            delayed=statistics.delayed,
            behind=statistics.behind,
            dead=statistics.dead,
            oldest_ms=max(0, self._node.now_ms() - statistics.oldest_ms) if statistics.oldest_ms else 0,
        )


def _validate_duration_ms(name: str, value_ms: int) -> int:
    if value_ms > DURATION_MS_MAX:
        raise invalid_argument(f"{name} is {value_ms}; at most {DURATION_MS_MAX}")
    return value_ms


def _merge_settings(queue: str, requested: pb.QueueSettings, current: QueueDefinition) -> QueueDefinition:
    """Returns the `current` definition, updated with the fields that are set in `requested`. Raises GrpcStatusError."""
    values = {}
    for field, value in requested.ListFields():
        if field.name.endswith("_ms"):
            _validate_duration_ms(field.name, value)
        values[field.name] = value
    for name in ("lease_ms", "dead_ttl_ms"):
        if values.get(name) == 0:
            raise invalid_argument(f"{name} is 0")
    if requested.dead_letter_queue == queue:
        raise invalid_argument("dead_letter_queue must be another queue")
    if requested.dead_letter_queue:
        reason = name_validation_error(plain_name(requested.dead_letter_queue))
        if reason:
            raise invalid_argument(f"dead_letter_queue: {reason}")
    policy_values = {name: value for name, value in values.items() if name in QueuePolicy.__struct_fields__}
    setting_values = {name: value for name, value in values.items() if name not in policy_values}
    settings = replace(current.settings, **setting_values)
    policy = replace(current.policy, **policy_values)
    return replace(current, settings=settings, policy=policy)


def _task_to_proto(task: MoveTask) -> pb.MoveTask:
    return pb.MoveTask(
        destination=task.destination,
        status=task.status,
        started_ms=task.started_ms,
        total=task.total,
        moved=task.moved,
        failure=task.failure,
    )


def _parse_outgoing_messages(
    messages: Sequence[pb.OutgoingMessage], now_ms: int
) -> tuple[list[KafkaRecord], list[SendOptions]]:
    """Converts messages to records and send options (empty if all are defaults). Raises GrpcStatusError."""
    if not 1 <= len(messages) <= MESSAGES_MAX:
        raise invalid_argument(f"{len(messages)} messages; it must be 1 to {MESSAGES_MAX}")
    headers = sum(len(message.headers) for message in messages)
    if headers > HEADERS_MAX:
        raise invalid_argument(f"the messages have {headers} headers; at most {HEADERS_MAX}")
    # Count payload bytes as a client would, without the protobuf encoding.
    sizes = [
        len(message.body) + sum(len(header.name) + len(header.value) for header in message.headers)
        for message in messages
    ]
    if sum(sizes) > SEND_BYTES_MAX:
        raise invalid_argument(f"the messages have {sum(sizes)} bytes; at most {SEND_BYTES_MAX}")
    options = []
    for message, size in zip(messages, sizes, strict=True):
        if size > MESSAGE_BYTES_MAX:
            raise invalid_argument(f"a message of {size} bytes; at most {MESSAGE_BYTES_MAX}")
        if message.priority >= PRIORITIES:
            raise invalid_argument(f"priority is {message.priority}; at most {PRIORITIES - 1}")
        if max(len(message.group), len(message.deduplication_id)) > TEXT_CHARACTERS_MAX:
            raise invalid_argument(f"group and deduplication_id have at most {TEXT_CHARACTERS_MAX} characters")
        options.append(
            SendOptions(
                message.priority,
                _validate_duration_ms("delay_ms", message.delay_ms),
                _validate_duration_ms("ttl_ms", message.ttl_ms),
                message.group or None,
                message.deduplication_id or None,
            )
        )
    records = [
        KafkaRecord(None, message.body, now_ms, [(header.name, header.value) for header in message.headers])
        for message in messages
    ]
    if all(option == _DEFAULT_OPTIONS for option in options):
        return records, []
    return records, options


def _message_to_proto(delivered: DeliveredMessage) -> pb.Message:
    delivery, record = delivered
    envelope = decode_envelope(record.key)
    return pb.Message(
        id=delivery.number,
        lease=delivery.lease,
        body=record.value or b"",
        headers=[pb.Header(name=name, value=value or b"") for name, value in record.headers],
        sent_ms=record.timestamp,
        deliveries=envelope.deliveries + delivery.deliveries,
        deadline_ms=delivery.deadline_ms,
        reason=delivery.reason,
        group=delivery.group or "",
        first_received_ms=envelope.first_received_ms or delivery.first_received_ms,
        source_queue=envelope.source_queue,
        queue_id=delivery.queue_id,
    )


_DEFAULT_OPTIONS = SendOptions()
