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
    request_search,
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


async def _list_queues(context: CallContext, asked: ListNames) -> ListPage[Any]:
    page = await list_by_name(context, "queues", asked, partial(_request, context))
    return replace(page, rows=[each | {"tags": {}, "move_tasks": []} for each in page.rows])


async def _describe(context: CallContext, asked: _Queue) -> Any:
    return await _request(context, asked.queue)


async def _find_messages(context: CallContext, queue: str, **query: object) -> Any:
    return await request_search(
        context, f"{resource_path('queues', queue)}/messages?{urlencode(query, quote_via=quote)}"
    )


async def _list_messages(context: CallContext, asked: _ListMessages) -> ListPage[Any]:
    found = await _find_messages(
        context,
        asked.queue,
        first_id=asked.cursor or 0,
        limit=asked.limit,
        excerpt_bytes=PREVIEW_BYTES,
        contains=b64encode(asked.contains),
        state=asked.state,
    )
    return ListPage(found["messages"], found.get("next_id", ""), found["scanned"])


async def _get_message(context: CallContext, asked: _Message) -> Any:
    found = await _find_messages(context, asked.queue, first_id=asked.id, limit=1, excerpt_bytes=VALUE_BYTES_MAX)
    if not found["messages"] or int(found["messages"][0]["id"]) != int(asked.id):
        raise HttpError(404, f"message {asked.id} is no longer in the queue")
    return found["messages"][0]


def _to_sqs_message(asked: _Send) -> OutgoingMessage:
    """Returns the parameters of SendMessage. An attribute is binary if it cannot be a string. Raises HttpError."""
    from services.broker.api.sqs import messages  # It loads the server's modules, which only Send needs.

    if (body := messages.as_text(asked.body)) is None:
        raise HttpError(400, "the body of an SQS message must be UTF-8 text without control characters")
    attributes = {
        each.name: AttributeValue("Binary", binary_value=each.value)
        if (text := messages.as_text(each.value)) is None
        else AttributeValue("String", text)
        for each in asked.headers
    }
    if len(attributes) < len(asked.headers):
        raise HttpError(400, "the attributes of an SQS message must have different names")
    message = OutgoingMessage(
        message_body=body,
        message_attributes=attributes,
        message_group_id=asked.group or None,
        message_deduplication_id=asked.deduplication_id or None,
        delay_seconds=asked.delay_s,
    )
    try:
        if asked.api == "sqs":  # The broker ignores the parameters that a standard queue does not support.
            messages.validate_for_standard_queue(message)
    except AwsError as error:
        raise HttpError(400, error.message) from None
    return message


def _send_request(asked: _Send) -> dict[str, object]:
    """Returns the body of `Queues.Send`. Raises HttpError."""
    message: dict[str, object] = {"group": asked.group, "deduplication_id": asked.deduplication_id}
    if asked.api != "grpc":
        sqs = _to_sqs_message(asked)
        if asked.api == "sqs_fifo" or asked.delay_s is None:  # `sqs_messages` have no delay.
            attributes = [
                {"name": each.name, "data_type": sqs.message_attributes[each.name].data_type, "value": each.value}
                for each in asked.headers
            ]
            return {"sqs_messages": [message | {"body": sqs.message_body, "attributes": attributes}]}
    delay_ms = 0 if asked.delay_s is None else max(1, 1000 * asked.delay_s)  # 0 selects the queue's default delay.
    message |= {"body": asked.body, "headers": asked.headers, "delay_ms": delay_ms}
    return {"messages": [message], "sqs_rules": asked.api == "sqs"}


async def _send(context: CallContext, asked: _Send) -> Any:
    """Sends a message, and returns its ID."""
    return (await _request(context, asked.queue, "/messages", _send_request(asked)))["ids"][0]


async def _redrive(context: CallContext, asked: _Redrive) -> Any:
    return await _request(context, asked.queue, "/redrive", {"ids": asked.ids})


async def _move_to_sources(context: CallContext, asked: _Queue) -> Any:
    return await _request(context, asked.queue, "/move", {})


async def _purge(context: CallContext, asked: _Purge) -> Any:
    return await _request(context, asked.queue, "/purge", {"dead": asked.dead})


QUEUE_CALLS = {
    "queues": Call(_list_queues, ListNames),
    "queue": Call(_describe, _Queue),
    "messages": Call(_list_messages, _ListMessages),
    "message": Call(_get_message, _Message),
    "send": Call(_send, _Send, changes_data=True),
    "redrive": Call(_redrive, _Redrive, changes_data=True),
    "move": Call(_move_to_sources, _Queue, changes_data=True),
    "purge": Call(_purge, _Purge, changes_data=True),
}
