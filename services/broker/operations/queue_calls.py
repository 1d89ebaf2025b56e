"""The console's calls for queues and their messages."""

from base64 import b64encode
from functools import partial
from typing import Annotated, Any, Literal
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct
from msgspec.structs import replace

from cluster.aws.protocols import AwsError
from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, PREVIEW_BYTES, VALUE_BYTES_MAX, Call, CallContext, ListPage, SearchBytes
from services.broker.api.sqs.inputs import AttributeValue, OutgoingMessage
from services.broker.operations.call_parameters import (
    Header,
    Limit,
    ListNames,
    Name,
    Number,
    OptionalNumber,
    list_by_name,
    resource_path,
)


class _Queue(Struct):
    queue: Name


class _ListMessages(_Queue):
    contains: SearchBytes = b""
    state: str = ""
    cursor: OptionalNumber = ""
    limit: Limit = PAGE_ROWS


class _Message(_Queue):
    id: Number


class _Send(_Queue):
    body: bytes
    headers: list[Header] = []
    api: Literal["sqs", "sqs_fifo", "grpc"] = "sqs"
    """The API whose rules apply to the message."""
    group: str = ""
    deduplication_id: str = ""
    delay_s: Annotated[int, Meta(ge=0)] | None = None
    """None selects the queue's default delay."""


class _Redrive(_Queue):
    ids: list[Number] = []
    """The dead letters to return to the queue. Empty selects all."""


class _Purge(_Queue):
    dead: bool = False


async def _request(context: CallContext, queue: str, suffix: str = "", body: object = None) -> Any:
    return await context.api.request(resource_path("queues", queue) + suffix, body)


async def _list_queues(context: CallContext, params: ListNames) -> ListPage[Any]:
    page = await list_by_name(context, "queues", params, partial(_request, context))
    return replace(page, rows=[row | {"tags": {}, "move_tasks": []} for row in page.rows])


async def _describe(context: CallContext, params: _Queue) -> Any:
    return await _request(context, params.queue)


async def _find_messages(context: CallContext, queue: str, **query: object) -> Any:
    return await context.api.request(f"{resource_path('queues', queue)}/messages?{urlencode(query, quote_via=quote)}")


async def _list_messages(context: CallContext, params: _ListMessages) -> ListPage[Any]:
    response = await _find_messages(
        context,
        params.queue,
        first_id=params.cursor or 0,
        limit=params.limit,
        excerpt_bytes=PREVIEW_BYTES,
        contains=b64encode(params.contains),
        state=params.state,
    )
    return ListPage(response["messages"], response.get("next_id", ""), response["scanned"])


async def _get_message(context: CallContext, params: _Message) -> Any:
    response = await _find_messages(context, params.queue, first_id=params.id, limit=1, excerpt_bytes=VALUE_BYTES_MAX)
    if not response["messages"] or int(response["messages"][0]["id"]) != int(params.id):
        raise HttpError(404, f"message {params.id} is no longer in the queue")
    return response["messages"][0]


def _to_sqs_message(params: _Send) -> OutgoingMessage:
    """Returns the parameters of SendMessage. An attribute is binary if it cannot be a string. Raises HttpError."""
    from services.broker.api.sqs import messages  # It loads the server's modules, which only Send needs.

    if (body := messages.as_text(params.body)) is None:
        raise HttpError(400, "the body of an SQS message must be UTF-8 text without control characters")
    attributes = {}
    for header in params.headers:
        text = messages.as_text(header.value)
        if text is None:
            attributes[header.name] = AttributeValue("Binary", binary_value=header.value)
        else:
            attributes[header.name] = AttributeValue("String", text)
    if len(attributes) < len(params.headers):
        raise HttpError(400, "the attributes of an SQS message must have different names")
    message = OutgoingMessage(
        message_body=body,
        message_attributes=attributes,
        message_group_id=params.group or None,
        message_deduplication_id=params.deduplication_id or None,
        delay_seconds=params.delay_s,
    )
    try:
        if params.api == "sqs":  # The broker ignores the parameters that a standard queue does not support.
            messages.validate_for_standard_queue(message)
    except AwsError as error:
        raise HttpError(400, error.message) from None
    return message


def _send_request(params: _Send) -> dict[str, object]:
    """Returns the body of `Queues.Send`. Raises HttpError."""
    message: dict[str, object] = {"group": params.group, "deduplication_id": params.deduplication_id}
    if params.api != "grpc":
        sqs = _to_sqs_message(params)
        if params.api == "sqs_fifo" or params.delay_s is None:  # `sqs_messages` have no delay.
            attributes = [
                {"name": header.name, "data_type": sqs.message_attributes[header.name].data_type, "value": header.value}
                for header in params.headers
            ]
            return {"sqs_messages": [message | {"body": sqs.message_body, "attributes": attributes}]}
    delay_ms = 0 if params.delay_s is None else max(1, 1000 * params.delay_s)  # 0 selects the queue's default delay.
    message |= {"body": params.body, "headers": params.headers, "delay_ms": delay_ms}
    return {"messages": [message], "sqs_rules": params.api == "sqs"}


async def _send(context: CallContext, params: _Send) -> Any:
    """Sends a message, and returns its ID."""
    response = await _request(context, params.queue, "/messages", _send_request(params))
    return response["ids"][0]


async def _redrive(context: CallContext, params: _Redrive) -> Any:
    return await _request(context, params.queue, "/redrive", {"ids": params.ids})


async def _move_to_sources(context: CallContext, params: _Queue) -> Any:
    return await _request(context, params.queue, "/move", {})


async def _purge(context: CallContext, params: _Purge) -> Any:
    return await _request(context, params.queue, "/purge", {"dead": params.dead})


QUEUE_CALLS = {
    "queues": Call(_list_queues, ListNames, for_readers=True),
    "queue": Call(_describe, _Queue),
    "messages": Call(_list_messages, _ListMessages),
    "message": Call(_get_message, _Message),
    "send": Call(_send, _Send, changes_data=True),
    "redrive": Call(_redrive, _Redrive, changes_data=True),
    "move": Call(_move_to_sources, _Queue, changes_data=True),
    "purge": Call(_purge, _Purge, changes_data=True),
}
