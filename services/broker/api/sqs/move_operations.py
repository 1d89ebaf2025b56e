"""The SQS operations that start, list and cancel message move tasks."""

from base64 import b64decode, b64encode
from typing import Any

import msgspec

from cluster.aws.regions import plain_name
from cluster.replica.commands import CommandRefused
from services.broker.api.sqs import inputs
from services.broker.api.sqs.attributes import is_fifo
from services.broker.api.sqs.errors import NON_EXISTENT_QUEUE, invalid_parameter, invalid_value, sqs_error
from services.broker.api.sqs.identifiers import format_uuid, name_in_arn, queue_arn, reference_in_arn
from services.broker.api.sqs.inputs import Call
from services.broker.queues.commands import MOVE_TASKS_MAX
from services.broker.queues.mover import NO_DESTINATION
from services.broker.queues.records import MoveStatus, MoveTask, QueueRecord
from services.broker.queues.service import QueueService

RATE_MAX = 500

Output = dict[str, Any]


class _TaskHandle(msgspec.Struct, rename="camel", forbid_unknown_fields=True):
    task_id: str
    source_arn: str


class MoveOperations:
    """The move task operations. Each raises AccessDenied, AwsError, CommandRefused and ReplicaError."""

    def __init__(self, queues: QueueService) -> None:
        self._queues = queues

    async def _find(self, call: Call, parameter: str, arn: str, action: str) -> tuple[str, QueueRecord]:
        if not name_in_arn(arn):
            raise invalid_value(parameter, arn, "It must be the ARN of a queue.")
        reference = reference_in_arn(arn)
        call.require(action, reference)
        name = await self._queues.locate(reference, is_fresh=True)
        try:
            return name, (await self._queues.get_queue(name)).record
        except CommandRefused as error:
            elsewhere = self._queues.describe_other_regions(reference)
            message = f"The resource that you specified for the {parameter} parameter doesn't exist{elsewhere}."
            raise sqs_error("ResourceNotFoundException", message, 404) from error

    async def start_message_move_task(self, call: Call, request: inputs.StartMessageMoveTask) -> Output:
        name, source = await self._find(call, "SourceArn", request.source_arn, "admin")
        rate = request.max_number_of_messages_per_second
        destination = ""
        if rate is not None and not 1 <= rate <= RATE_MAX:
            raise invalid_value("MaxNumberOfMessagesPerSecond", rate, f"Must be between 1 and {RATE_MAX}.")
        origins = await self._queues.dead_letter_sources(name)
        if not origins:
            raise invalid_parameter("Source queue must be configured as a Dead Letter Queue.")
        allowed_sources = None
        if request.destination_arn:
            call.require("read", name)
            destination, target = await self._find(call, "DestinationArn", request.destination_arn, "write")
            if destination == name or is_fifo(target.attributes) != is_fifo(source.attributes):
                raise invalid_parameter("The destination must be another queue of the same type as the source.")
        else:
            for origin in origins:
                call.require("write", origin)
            may_write_all_queues = call.allows("write", "")
            allowed_sources = None if may_write_all_queues else origins
        task = await self._queues.start_move(name, destination, rate or 0, allowed_sources)
        return {"TaskHandle": _task_handle(queue_arn(name, source.attributes), task)}

    async def list_message_move_tasks(self, call: Call, request: inputs.ListMessageMoveTasks) -> Output:
        name, source = await self._find(call, "SourceArn", request.source_arn, "read")
        if not 1 <= request.max_results <= MOVE_TASKS_MAX:
            raise invalid_value("MaxResults", request.max_results, f"Must be between 1 and {MOVE_TASKS_MAX}.")
        arn = queue_arn(name, source.attributes)
        results = []
        for task in source.move_tasks[: request.max_results]:
            destination_arn = await self._destination_arn(task, source)
            results.append(_describe(arn, destination_arn, task))
        return {"Results": results}

    async def _destination_arn(self, task: MoveTask, source: QueueRecord) -> str:
        """Returns an empty string for a task without a destination. A deleted destination has the source's region."""
        if not (name := task.destination):
            return ""
        try:
            destination = await self._queues.get_queue(name)
        except CommandRefused:
            arn_prefix, _, _ = queue_arn("", source.attributes).rpartition(":")
            return f"{arn_prefix}:{plain_name(name)}"
        return queue_arn(name, destination.record.attributes)

    async def cancel_message_move_task(self, call: Call, request: inputs.CancelMessageMoveTask) -> Output:
        try:
            handle = msgspec.json.decode(b64decode(request.task_handle), type=_TaskHandle)
            task_id = bytes.fromhex(handle.task_id.replace("-", ""))
        except (ValueError, msgspec.DecodeError) as error:
            raise invalid_parameter("Value for parameter TaskHandle is invalid.") from error
        name, _ = await self._find(call, "SourceArn", handle.source_arn, "admin")
        task = await self._queues.cancel_move(name, task_id)
        return {"ApproximateNumberOfMessagesMoved": task.moved}


def _task_handle(source_arn: str, task: MoveTask) -> str:
    return b64encode(msgspec.json.encode(_TaskHandle(format_uuid(task.id), source_arn))).decode()


def _describe(source_arn: str, destination_arn: str, task: MoveTask) -> Output:
    optional = {
        "TaskHandle": _task_handle(source_arn, task) if task.status is MoveStatus.RUNNING else "",
        "DestinationArn": destination_arn,
        "MaxNumberOfMessagesPerSecond": task.rate,
        "FailureReason": NON_EXISTENT_QUEUE if task.failure == NO_DESTINATION else task.failure,
    }
    return {
        "Status": task.status.value,
        "SourceArn": source_arn,
        "ApproximateNumberOfMessagesMoved": task.moved,
        "ApproximateNumberOfMessagesToMove": task.total,
        "StartedTimestamp": task.started_ms,
        **{name: value for name, value in optional.items() if value},
    }
