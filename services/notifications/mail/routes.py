"""The parts that the inbox's HTTP APIs share: permissions, query parameters, and JSON documents of whole messages."""

import codecs
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing
from datetime import UTC, datetime, timedelta
from typing import NamedTuple, TypeAlias
from urllib.parse import parse_qsl

import msgspec
from msgspec.structs import replace

from cluster.pipeline import Pipeline
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import ANY_CLIENT, READ, READ_WRITE
from cluster.pipeline.rest import Parameters, RestDispatcher, RouteHandler
from cluster.replica import ReplicaError
from net.http import HttpError, Response
from net.rpc.response_budget import ResponseBudget
from services.notifications.mail.inbox import Inbox
from services.notifications.mail.mime import Mail
from services.notifications.mail.state import Entry, Summary
from services.notifications.permissions import INBOX

CHUNK_BYTES = 64 << 10
READ_COPIES = 3
"""The memory for reading a message, as a multiple of its size."""
SANDBOX_HEADERS = (
    (
        "content-security-policy",
        "sandbox allow-popups allow-popups-to-escape-sandbox; default-src 'none'; img-src data:; font-src data:; "
        "style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-dns-prefetch-control", "off"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
)
_NUMBER_DIGITS_MAX = 18
_EPOCH = datetime.fromtimestamp(0, UTC)

Routes: TypeAlias = list[tuple[str, str, RouteHandler]]
"""The method and path, the operation's name, and the handler of each route."""


class InboxDispatcher(RestDispatcher):
    """An HTTP API of the inbox. Errors are plain text, and browsers show every response in a sandbox."""

    def __init__(self, pipeline: Pipeline) -> None:
        super().__init__(pipeline.protocol("mailpit"), ANY_CLIENT)

    def add_routes(self, routes: Routes) -> None:
        """Adds routes that need `read` on the inbox, and also `write` unless their method is GET."""
        for route, name, handler in routes:
            permission = READ if route.startswith("GET") else READ_WRITE
            self.add(route, name, handler, permission.on(lambda _: None, INBOX))

    async def invoke(self, request: HttpRequest, handler: RouteHandler, parameters: Parameters) -> Response:
        try:
            response: Response = await handler(request, **parameters)
        except ReplicaError as error:
            raise HttpError(503, f"the inbox is unavailable: {error}", (("retry-after", "1"),)) from None
        return replace(response, headers=(*response.headers, *SANDBOX_HEADERS))


class StoredMail(NamedTuple):
    """A parsed message with its records."""

    mail_id: str
    entry: Entry
    summary: Summary
    mail: Mail


Describe: TypeAlias = Callable[[StoredMail], Awaitable[object]]
"""Returns the JSON value of a message. A `memoryview` in it stands for UTF-8 text."""


class MessageReader:
    """Reads whole messages within the memory budget, one at a time."""

    def __init__(self, inbox: Inbox, budget: ResponseBudget) -> None:
        self.inbox = inbox
        self._budget = budget

    async def require(self, request: HttpRequest, mail_id: str) -> Entry:
        """Returns the current entry of a message. Raises HttpError if there is none."""
        state = await self.inbox.shard.read()
        if mail_id not in state.entries:
            raise HttpError(404, "message not found")
        request.add_resource(mail_id)
        return state.entries[mail_id]

    async def each(self, mail_ids: Sequence[str]) -> AsyncGenerator[StoredMail, None]:
        """Yields the messages that still exist. Each holds its reservation until the next step or the close."""
        for mail_id in mail_ids:
            entry = self.inbox.shard.state.entries.get(mail_id)
            if entry is None:
                continue
            summary = self.inbox.shard.state.summary(mail_id)
            async with self._budget.reserve(READ_COPIES * entry.size):
                raw = await self.inbox.content(mail_id)
                if raw is not None:
                    yield StoredMail(mail_id, entry, summary, await Mail.parse(raw, self.inbox.turns))

    async def respond(
        self, request: HttpRequest, mail_id: str, render: Callable[[StoredMail], Awaitable[Response]]
    ) -> Response:
        """Returns a response that is built from one message. Raises HttpError if it does not exist."""
        await self.require(request, mail_id)
        async with aclosing(self.each([mail_id])) as messages:
            async for stored in messages:
                return await render(stored)
        raise HttpError(404, "message not found")

    async def respond_with_source(self, request: HttpRequest, name: str) -> Response:
        async def render(stored: StoredMail) -> Response:
            return Response(200, stored.mail.raw, "message/rfc822")

        return await self.respond(request, name, render)

    async def select(self, mail_ids: Sequence[str], matches: Callable[[StoredMail], Awaitable[bool]]) -> list[str]:
        """Returns the IDs of the messages whose content satisfies a condition."""
        async with aclosing(self.each(mail_ids)) as messages:
            return [stored.mail_id async for stored in messages if await matches(stored)]

    async def encode(
        self, mail_ids: Sequence[str], describe: Describe, prefix: bytes = b"[", suffix: bytes = b"]"
    ) -> AsyncGenerator[bytes, None]:
        """Yields the JSON values of messages, separated by commas, between a prefix and a suffix."""
        chunk = bytearray(prefix)
        separator = b""
        async with aclosing(self.each(mail_ids)) as messages:
            async for stored in messages:
                chunk += separator
                separator = b","
                for piece in _json_pieces(await describe(stored)):
                    chunk += piece
                    await stored.mail.pace(2 + len(piece) // 100)
                    if len(chunk) >= CHUNK_BYTES:
                        yield bytes(chunk)
                        chunk.clear()
        yield bytes(chunk + suffix)


def _json_pieces(value: object) -> Iterator[bytes]:
    """Yields a value's JSON in pieces, because a document can repeat the source of a message several times."""
    if isinstance(value, memoryview):
        decoder = codecs.getincrementaldecoder("utf-8")("replace")
        yield b'"'
        for start in range(0, len(value), CHUNK_BYTES):
            end = start + CHUNK_BYTES
            text = decoder.decode(value[start:end], final=end >= len(value))
            yield msgspec.json.encode(text)[1:-1]
        yield b'"'
    elif isinstance(value, dict):
        yield b"{"
        for index, (name, member) in enumerate(value.items()):
            separator = b"," if index else b""
            yield separator + msgspec.json.encode(name) + b":"
            yield from _json_pieces(member)
        yield b"}"
    elif isinstance(value, list):
        yield b"["
        for index, item in enumerate(value):
            yield b"," if index else b""
            yield from _json_pieces(item)
        yield b"]"
    else:
        yield msgspec.json.encode(value)


def query_of(request: HttpRequest) -> dict[str, str]:
    """Returns the last value of each query parameter."""
    return dict(parse_qsl(request.http.query))


def number_in(query: Mapping[str, str], name: str, default: int) -> int:
    """Returns a numeric query parameter. Raises HttpError."""
    text = query.get(name, str(default))
    if not text.isdecimal() or len(text) > _NUMBER_DIGITS_MAX:
        raise HttpError(400, f"{name} must be a non-negative integer")
    return int(text)


def received_at(summary: Summary) -> datetime:
    """Returns the time at which the inbox received a message."""
    return _EPOCH + timedelta(milliseconds=summary.created_ms)
