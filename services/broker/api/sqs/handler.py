"""Authenticates an SQS request, decodes it from either protocol, and passes it to its operation."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import count
from typing import Any, NamedTuple, get_type_hints

import msgspec

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.protocols import (
    AwsError,
    AwsProtocol,
    error_response,
    json_response,
    parse_query_request,
    query_response,
)
from cluster.aws.sts import is_sts_request
from cluster.replica import ReplicaError
from cluster.replica.commands import CommandRefused
from net.http import Request, Response
from services.broker.api.grpc.errors import report_corruption
from services.broker.api.sqs import query
from services.broker.api.sqs.errors import from_refusal, invalid_parameter, quoted, sqs_error, unavailable
from services.broker.api.sqs.identifiers import format_uuid
from services.broker.api.sqs.inputs import Call, Input
from services.broker.api.sqs.message_operations import MessageOperations
from services.broker.api.sqs.metrics import UNKNOWN_OPERATION, SqsMetrics
from services.broker.api.sqs.move_operations import MoveOperations
from services.broker.api.sqs.queue_operations import QueueOperations
from services.broker.node import BrokerNode
from services.broker.queues.service import QueueService
from storage.log import LogCorrupted

XML_NAMESPACE = "http://queue.amazonaws.com/doc/2012-11-05/"
JSON_NAMESPACE = "com.amazonaws.sqs"
_ROOT_ONLY = ("CreateQueue", "ListQueues")
"""The Query actions that are not valid at a queue's URL."""


class _Operation(NamedTuple):
    run: Callable[[Call, Any], Awaitable[dict[str, Any] | None]]
    input_type: type[Input]
    decode_json: Callable[[bytes], Input]


class SqsHandler:
    """The HTTP handler of the SQS port. Each public method of the operation classes is one operation."""

    def __init__(
        self, node: BrokerNode, queues: QueueService, authenticator: AwsAuthenticator, scheme: str, metrics: SqsMetrics
    ) -> None:
        """Creates the handler. `scheme` is `http://` or `https://`."""
        self._authenticator = authenticator
        self._scheme = scheme
        self.metrics = metrics
        self._request_id_prefix, self._request_numbers = node.random.bytes(8), count()
        self.operations: dict[str, _Operation] = {}
        for group in (
            MessageOperations(node, queues),
            QueueOperations(node, queues, has_users=authenticator.has_users),
            MoveOperations(queues),
        ):
            for name in vars(type(group)):
                if not name.startswith("_"):
                    method = getattr(group, name)
                    kind = get_type_hints(method)["request"]
                    operation = _Operation(method, kind, msgspec.json.Decoder(kind).decode)
                    self.operations[name.title().replace("_", "")] = operation

    async def __call__(self, request: Request) -> Response:
        request_id = format_uuid(self._request_id_prefix + next(self._request_numbers).to_bytes(8))
        if is_sts_request(request):
            return self._authenticator.serve_sts(request, request_id)
        target = request.headers.get("x-amz-target")
        protocol, namespace = (AwsProtocol.JSON, JSON_NAMESPACE) if target else (AwsProtocol.QUERY, XML_NAMESPACE)
        clock = asyncio.get_running_loop().time
        action, started_s = (target or "").rpartition(".")[2], clock()
        try:
            call = Call(
                self._authenticator.authenticate(request),
                self._scheme + request.headers.get("host", "localhost"),
                request.headers.get("x-amzn-trace-id", ""),
            )
            if target:
                return await self._serve_json(call, action, request.body, request_id)
            action, parameters = parse_query_request(request)
            return await self._serve_query(call, action, parameters, request.path.strip("/"), request_id)
        except AwsError as error:
            failure = error
        except CommandRefused as refusal:
            failure = from_refusal(refusal, protocol)
        except ReplicaError as error:
            failure = unavailable(str(error))
        except LogCorrupted as damage:
            failure = unavailable(report_corruption(damage)[1])
        finally:
            label = action if action in self.operations else UNKNOWN_OPERATION
            self.metrics.durations[label].add(clock() - started_s)
        self.metrics.errors[label, failure.code] += 1
        if failure.code == "MissingAction":
            return Response(404, b"<UnknownOperationException/>", "text/xml")
        return error_response(failure, protocol, request_id, namespace)

    async def _serve_json(self, call: Call, action: str, body: bytes, request_id: str) -> Response:
        operation = self.operations.get(action)
        if operation is None:
            raise _invalid_action(action)
        try:
            decoded = operation.decode_json(body or b"{}")
        except msgspec.ValidationError as error:
            raise invalid_parameter(f"{quoted(error)}.") from error
        except (msgspec.DecodeError, ValueError, RecursionError) as error:
            raise sqs_error("SerializationException", "The request body is not valid JSON.") from error
        return json_response(await operation.run(call, decoded) or {}, request_id)

    async def _serve_query(
        self, call: Call, action: str, parameters: dict[str, str], path: str, request_id: str
    ) -> Response:
        operation = self.operations.get(action)
        if operation is None or (path and action in _ROOT_ONLY):
            raise _invalid_action(action)
        document = query.to_document(action, parameters)
        if path and "queue_url" in operation.input_type.__struct_fields__:
            document.setdefault("QueueUrl", path)
        try:
            decoded = msgspec.convert(document, operation.input_type, strict=False)
        except msgspec.ValidationError as error:
            raise invalid_parameter(f"{quoted(error)}.") from error
        output = await operation.run(call, decoded)
        content = None if output is None else query.to_content(action, output)
        response = query_response(action, content, request_id, XML_NAMESPACE)
        if output == {} and isinstance(response.body, bytes):
            # SQS writes an empty result as an empty-element tag, and clients without an XML parser search for it.
            body = response.body.replace(f"<{action}Result></{action}Result>".encode(), f"<{action}Result/>".encode())
            return msgspec.structs.replace(response, body=body)
        return response


def _invalid_action(action: str) -> AwsError:
    return sqs_error("InvalidAction", f"The action {quoted(action)} is not valid for this endpoint.")
