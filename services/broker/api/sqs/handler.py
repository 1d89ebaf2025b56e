"""The SQS API: its operations, and their input and output in the JSON and Query protocols."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

import msgspec

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope, find_query_action, parse_query_request
from cluster.aws.regions import signing_region
from cluster.pipeline import Operation, Pipeline
from cluster.replica import ReplicaError
from cluster.replica.commands import CommandRefused
from net.http import Response
from services.broker.api.grpc.errors import report_corruption
from services.broker.api.sqs import inputs, query
from services.broker.api.sqs.errors import from_refusal, invalid_parameter, quoted, sqs_error, unavailable
from services.broker.api.sqs.faults import SqsFaults
from services.broker.api.sqs.identifiers import name_in_arn, queue_name, url_region
from services.broker.api.sqs.inputs import Call, Input
from services.broker.api.sqs.message_operations import MessageOperations
from services.broker.api.sqs.move_operations import MoveOperations
from services.broker.api.sqs.queue_operations import QueueOperations
from services.broker.api.sqs.receiver import Receiver
from services.broker.api.sqs.request import SqsRequest
from services.broker.node import BrokerNode
from services.broker.queues.service import QueueService
from storage.log import LogCorrupted

_JSON = Envelope(AwsProtocol.JSON, "com.amazonaws.sqs")
_QUERY = Envelope(AwsProtocol.QUERY, "http://queue.amazonaws.com/doc/2012-11-05/")
_ROOT_ONLY = ("CreateQueue", "ListQueues")
"""The Query actions that are not valid at a queue's URL."""

_Run = Callable[[Call, Any], Awaitable[dict[str, Any] | None]]


class _Action(NamedTuple):
    run: _Run | None
    """The operation, or None for ReceiveMessage, which `Receiver` executes."""
    input_type: type[Input]
    decode_json: Callable[[bytes], Input]


def _operation_table(
    messages: MessageOperations, queues: QueueOperations, moves: MoveOperations
) -> dict[str, tuple[_Run | None, type[Input]]]:
    return {
        "SendMessage": (messages.send_message, inputs.SendMessage),
        "SendMessageBatch": (messages.send_message_batch, inputs.SendMessageBatch),
        "ReceiveMessage": (None, inputs.ReceiveMessage),
        "DeleteMessage": (messages.delete_message, inputs.DeleteMessage),
        "DeleteMessageBatch": (messages.delete_message_batch, inputs.DeleteMessageBatch),
        "ChangeMessageVisibility": (messages.change_message_visibility, inputs.ChangeMessageVisibility),
        "ChangeMessageVisibilityBatch": (messages.change_message_visibility_batch, inputs.ChangeMessageVisibilityBatch),
        "CreateQueue": (queues.create_queue, inputs.CreateQueue),
        "DeleteQueue": (queues.delete_queue, inputs.QueueInput),
        "PurgeQueue": (queues.purge_queue, inputs.QueueInput),
        "GetQueueUrl": (queues.get_queue_url, inputs.GetQueueUrl),
        "ListQueues": (queues.list_queues, inputs.ListQueues),
        "ListDeadLetterSourceQueues": (queues.list_dead_letter_source_queues, inputs.ListDeadLetterSourceQueues),
        "GetQueueAttributes": (queues.get_queue_attributes, inputs.GetQueueAttributes),
        "SetQueueAttributes": (queues.set_queue_attributes, inputs.SetQueueAttributes),
        "ListQueueTags": (queues.list_queue_tags, inputs.QueueInput),
        "TagQueue": (queues.tag_queue, inputs.TagQueue),
        "UntagQueue": (queues.untag_queue, inputs.UntagQueue),
        "AddPermission": (queues.add_permission, inputs.AddPermission),
        "RemovePermission": (queues.remove_permission, inputs.RemovePermission),
        "StartMessageMoveTask": (moves.start_message_move_task, inputs.StartMessageMoveTask),
        "ListMessageMoveTasks": (moves.list_message_move_tasks, inputs.ListMessageMoveTasks),
        "CancelMessageMoveTask": (moves.cancel_message_move_task, inputs.CancelMessageMoveTask),
    }


class SqsHandler(AwsHandler[SqsRequest, Input]):
    """The HTTP handler of the SQS port. Resources are queue names."""

    envelope = _JSON
    request_type = SqsRequest
    request_id_format = "########-####-####-####-%012x"

    def __init__(
        self, pipeline: Pipeline, authenticator: AwsAuthenticator, node: BrokerNode, queues: QueueService, scheme: str
    ) -> None:
        """Creates the handler. `scheme` is `http://` or `https://`."""
        super().__init__(pipeline.protocol("sqs", "SQS"), authenticator, node.random)
        self._scheme = scheme
        self._queues = queues
        self._actions: dict[Operation, _Action] = {}
        self.protocol.fault_support = SqsFaults()
        messages = MessageOperations(node, queues)
        self._receiver = Receiver(messages, queues)
        table = _operation_table(
            messages,
            QueueOperations(node, queues, has_users=self.access is not None),
            MoveOperations(queues),
        )
        for name, (run, input_type) in table.items():
            # ReceiveMessage is a write, because it hides the messages from other consumers.
            operation = self.add_operation(name, name, is_write=not name.startswith(("Get", "List")))
            self._actions[operation] = _Action(run, input_type, msgspec.json.Decoder(input_type).decode)

    def route(self, request: SqsRequest) -> str:
        if target := request.http.headers.get("x-amz-target"):
            return target.rpartition(".")[2]
        request.envelope = _QUERY
        return find_query_action(request.http)

    async def decode(self, request: SqsRequest) -> Input:
        try:
            decoded = self._decode_json(request) if request.envelope is _JSON else self._decode_query(request)
        except msgspec.ValidationError as error:
            raise invalid_parameter(f"{quoted(error)}.") from error
        if self.protocol.pipeline.is_active:
            for name in _queue_names(decoded):
                request.add_resource(name)
        return decoded

    def _decode_json(self, request: SqsRequest) -> Input:
        if (action := self._actions.get(request.operation)) is None:
            raise _invalid_action(self.route(request))
        try:
            return action.decode_json(request.http.body or b"{}")
        except msgspec.ValidationError:
            raise
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise sqs_error("SerializationException", "The request body is not valid JSON.") from error

    def _decode_query(self, request: SqsRequest) -> Input:
        name, parameters = parse_query_request(request.http)
        request.operation = self.operations.get(name, self.unknown)  # The parameter may be encoded or repeated.
        action = self._actions.get(request.operation)
        path = request.http.path.strip("/")
        if action is None or (path and name in _ROOT_ONLY):
            raise _invalid_action(name)
        document = query.to_document(name, parameters)
        if path and "queue_url" in action.input_type.__struct_fields__:
            document.setdefault("QueueUrl", path)
        return msgspec.convert(document, action.input_type, strict=False)

    async def execute(self, request: SqsRequest, decoded: Input) -> Response:
        headers = request.http.headers
        origin = self._scheme + headers.get("host", "localhost")
        region = signing_region(request.http) or url_region(getattr(decoded, "queue_url", ""))
        call = Call(request, origin, headers.get("x-amzn-trace-id", ""), region)
        if (run := self._actions[request.operation].run) is not None:
            return self._render(request, await run(call, decoded))
        assert isinstance(decoded, inputs.ReceiveMessage)
        return await self._receiver.receive(call, decoded, partial(self._render, request))

    @staticmethod
    def _render(request: SqsRequest, output: dict[str, Any] | None) -> Response:
        if request.envelope is _JSON:
            return _JSON.json_response(msgspec.json.encode(output or {}), request.request_id)
        name = request.operation.name
        response = _QUERY.query_response(
            name, None if output is None else query.to_content(name, output), request.request_id
        )
        if output == {} and isinstance(response.body, bytes):
            # SQS writes an empty result as an empty-element tag, and clients without an XML parser search for it.
            body = response.body.replace(f"<{name}Result></{name}Result>".encode(), f"<{name}Result/>".encode())
            return msgspec.structs.replace(response, body=body)
        return response

    def convert_error(self, request: SqsRequest, error: Exception) -> AwsError | None:
        if isinstance(error, CommandRefused):
            elsewhere = self._queues.describe_other_regions(error.message) if error.code == "NOT_FOUND" else ""
            return from_refusal(error, request.envelope.protocol, elsewhere)
        if isinstance(error, ReplicaError):
            return unavailable(str(error))
        if isinstance(error, LogCorrupted):
            return unavailable(report_corruption(error)[1])
        return super().convert_error(request, error)

    def render_error(self, request: SqsRequest, error: Exception) -> Response | None:
        response = super().render_error(request, error)
        if request.code == "MissingAction" and request.envelope is _QUERY:
            return Response(404, b"<UnknownOperationException/>", "text/xml")
        return response


def _queue_names(decoded: Input) -> list[str]:
    """Returns the queue names in an input's URL, name and ARN fields. Each absent field gives an empty string."""
    url = getattr(decoded, "queue_url", "")
    arns = (getattr(decoded, field, "") for field in ("source_arn", "destination_arn"))
    return [url and queue_name(url), getattr(decoded, "queue_name", ""), *map(name_in_arn, arns)]


def _invalid_action(action: str) -> AwsError:
    return sqs_error("InvalidAction", f"The action {quoted(action)} is not valid for this endpoint.")
