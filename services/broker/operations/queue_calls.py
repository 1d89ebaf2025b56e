"""The console's calls for queues and their messages."""

from base64 import b64encode
from functools import partial
from typing import Annotated, Any
from urllib.parse import quote, urlencode

from msgspec import Meta, Struct
from msgspec.structs import replace

from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, PREVIEW_BYTES, VALUE_BYTES_MAX, Call, CallContext, ListPage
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
    contains: bytes = b""
    state: str = ""
    cursor: OptionalNumber = ""
    limit: Limit = PAGE_ROWS


class _Message(_Queue):
    id: Number


class _Send(_Queue):
    body: bytes
    headers: list[Header] = []
    is_fifo: bool = False
    group: str = ""
    deduplication_id: str = ""
    delay_ms: Annotated[int, Meta(ge=0)] = 0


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


def _is_text(data: bytes) -> bool:
    return data.decode(errors="replace").encode() == data


async def _send(context: CallContext, asked: _Send) -> Any:
    """Sends a message, and returns its ID. A FIFO queue validates it as SendMessage does."""
    message: dict[str, object] = {"group": asked.group, "deduplication_id": asked.deduplication_id}
    request: dict[str, object]
    if not asked.is_fifo:
        message |= {"body": asked.body, "headers": asked.headers, "delay_ms": asked.delay_ms}
        # The rules of SQS add the sender and apply the queue's size limit, but they ignore the group.
        request = {"messages": [message], "sqs_rules": not asked.group}
    elif _is_text(asked.body):
        attributes = [
            {"name": each.name, "data_type": "String" if _is_text(each.value) else "Binary", "value": each.value}
            for each in asked.headers
        ]
        request = {"sqs_messages": [message | {"body": asked.body.decode(), "attributes": attributes}]}
    else:
        raise HttpError(400, "the body of a message in a FIFO queue must be UTF-8 text")
    return (await _request(context, asked.queue, "/messages", request))["ids"][0]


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
