"""Mailpit's HTTP API for sending, listing, searching, reading and deleting mail."""

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import Annotated, TypeVar

import msgspec
from msgspec.structs import replace

from cluster.pipeline import Pipeline
from cluster.pipeline.core import HEALTH
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import PUBLIC, WRITE
from cluster.pipeline.rest import RouteHandler
from cluster.version import VERSION
from net.http import HttpError, HttpLimits, Request, Response, json_response
from net.rpc.response_budget import ResponseBudget
from runtime.decode_errors import DECODE_ERRORS
from runtime.pacing import CooperativeYielder
from services.notifications.mail import content, mime
from services.notifications.mail.inbox import Inbox
from services.notifications.mail.inbox_page import inbox_page
from services.notifications.mail.maildev import MailDevRoutes
from services.notifications.mail.mailhog import MailHogRoutes
from services.notifications.mail.routes import (
    READ_COPIES,
    InboxDispatcher,
    MessageReader,
    number_in,
    query_of,
    received_at,
)
from services.notifications.mail.search import Term, parse_query
from services.notifications.mail.state import Address
from services.notifications.permissions import INBOX

LIMITS = HttpLimits(body_bytes_max=4 << 20, buffered_bytes_max=32 << 20)
JSON_ITEMS_MAX = 50_000
PAGE_MESSAGES = 50
LIST_CHUNK_BYTES = 64 << 10
_USER_CHARACTERS_MAX = 256
_ERROR_CHARACTERS_MAX = 500

T = TypeVar("T")
_Fields = Annotated[dict[str, msgspec.Raw], msgspec.Meta(max_length=100)]
_MAILDEV_3_PATHS = ("/api/email", "/api/healthz")
_API_PATHS = ("/api/", "/email", "/healthz")
"""The prefixes of the paths that can end with a slash. A page's path cannot, because its links are relative."""
_OK = Response(200, b"ok")


class _Selection(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a request that changes messages. Without IDs or a search, it selects all."""

    ids: list[str] | None = None
    search: str | None = None
    read: bool = False


class _ReservationTooSmall(Exception):
    """A page repeats its inline images, and needs a larger memory reservation."""

    def __init__(self, needed_bytes: int) -> None:
        super().__init__(needed_bytes)
        self.needed_bytes = needed_bytes


class MailpitApi(InboxDispatcher):
    """The routes of the mail port: those of Mailpit, and those of MailHog and MailDev."""

    def __init__(
        self,
        pipeline: Pipeline,
        inbox: Inbox,
        budget: ResponseBudget,
        is_ready: Callable[[], bool],
        statistics: Callable[[], Mapping[str, int]],
        *,
        lists_as_mailhog: bool = False,
    ) -> None:
        super().__init__(pipeline)
        self._inbox = inbox
        self._budget = budget
        self._is_ready = is_ready
        self._statistics = statistics
        self._lists_as_mailhog = lists_as_mailhog
        reader = MessageReader(inbox, budget)
        self._mailhog = MailHogRoutes(reader)
        maildev = MailDevRoutes(reader, partial(self._read, view="html", marks_as_read=False))
        routes: list[tuple[str, str, RouteHandler]] = [
            ("GET /api/v1/messages", "GetMessages", self._list_all),
            ("PUT /api/v1/messages", "SetReadStatus", self._set_read),
            ("DELETE /api/v1/messages", "DeleteMessages", self._delete),
            ("GET /api/v1/search", "Search", partial(self._list, is_search=True)),
            ("DELETE /api/v1/search", "DeleteSearch", self._delete_found),
            ("GET /api/v1/message/{name}", "GetMessage", partial(self._read, view="message")),
            ("GET /api/v1/message/{name}/headers", "GetHeaders", partial(self._read, view="headers")),
            ("GET /api/v1/message/{name}/raw", "DownloadRaw", partial(self._read, view="raw")),
            ("GET /api/v1/message/{name}/part/{part_id}", "DownloadAttachment", partial(self._read, view="part")),
            ("GET /view/{name}", "ViewMessage", self._view),
            ("GET /inbox", "ViewInbox", lambda _: inbox_page(inbox)),
            ("GET /api/v1/tags", "GetAllTags", self._list_tags),
            ("GET /api/v1/info", "AppInfo", self._info),
            ("GET /api/v1/webui", "WebUIConfiguration", _web_ui),
            ("GET /api/v1/chaos", "GetChaos", _chaos),
            ("PUT /api/v1/chaos", "SetChaos", _chaos),
        ]
        self.add_routes(routes + self._mailhog.routes + maildev.routes)
        self.add("POST /api/v1/send", "SendMessage", self._send, WRITE.on(lambda _: None, INBOX))
        self.add("GET /", "Mailpit/index", _index, PUBLIC, protocol=pipeline.protocol(HEALTH))
        for name in ("livez", "readyz"):
            self.add(f"GET /{name}", f"Mailpit/{name}", self._health, PUBLIC, protocol=pipeline.protocol(HEALTH))
        self.add("GET /healthz", "MailDev/healthz", _maildev_health, PUBLIC, protocol=pipeline.protocol(HEALTH))

    def path_of(self, http: Request) -> str:
        path = super().path_of(http)
        if path.startswith(_API_PATHS):
            path = path.removesuffix("/")
        if path.startswith(_MAILDEV_3_PATHS):
            return path.removeprefix("/api")
        return path

    async def _health(self, request: HttpRequest) -> Response:
        is_healthy = request.http.path == "/livez" or self._is_ready()
        return Response(200 if is_healthy else 503)

    async def _tags(self) -> Counter[str]:
        await CooperativeYielder(self._inbox.turns).wait_for_turn()
        return Counter(chain.from_iterable(entry.tags for entry in self._inbox.shard.state.entries.values()))

    def _count_unread(self, mail_ids: Iterable[str]) -> int:
        entries = self._inbox.shard.state.entries
        return sum(1 for mail_id in mail_ids if mail_id in entries and not entries[mail_id].is_read)

    async def _list_tags(self, _: HttpRequest) -> Response:
        await self._inbox.shard.read()
        return json_response(sorted(await self._tags(), key=str.lower))

    async def _info(self, _: HttpRequest) -> Response:
        state = await self._inbox.shard.read()
        versions = {"Version": f"orrery-{VERSION}", "LatestVersion": "disabled", "Database": "inbox"}
        counts = {
            "DatabaseSize": state.size,
            "Messages": len(state.entries),
            "Unread": self._count_unread(state.entries),
        }
        tags = await self._tags()
        return json_response({**versions, **counts, "Tags": dict(tags), "RuntimeStats": self._statistics()})

    def _summary(self, mail_id: str) -> dict[str, object]:
        """Returns Mailpit's `MessageSummary` of a message that exists."""
        state = self._inbox.shard.state
        entry = state.entries[mail_id]
        summary = state.summary(mail_id)
        return {
            "ID": mail_id,
            "MessageID": summary.message_id,
            "Read": entry.is_read,
            "From": next(iter(summary.addresses["from"]), Address("", "")),
            "To": summary.addresses["to"],
            "Cc": summary.addresses["cc"],
            "Bcc": summary.addresses["bcc"],
            "ReplyTo": summary.addresses["reply-to"],
            "Subject": summary.subject,
            "Created": received_at(summary),
            "Username": summary.user,
            "Tags": entry.tags,
            "Size": entry.size,
            "Attachments": summary.attachments,
            "Snippet": summary.snippet,
        }

    async def _list_all(self, request: HttpRequest) -> Response:
        if self._lists_as_mailhog and not request.http.query:  # Orrery's own tools always send a limit.
            return await self._mailhog.list_as_array()
        return await self._list(request, is_search=False)

    async def _list(self, request: HttpRequest, *, is_search: bool) -> Response:
        query = query_of(request)
        start = number_in(query, "start", 0)
        limit = number_in(query, "limit", PAGE_MESSAGES)
        terms = _terms(query, query.get("query", "")) if is_search else []
        if before := query.get("before"):
            terms += _terms(query, f'before:"{before}"')
        matches = await self._inbox.search(terms)
        tags = sorted(await self._tags(), key=str.lower)
        entries = self._inbox.shard.state.entries
        counted = matches if is_search else entries
        head = {
            "total": len(entries),
            "unread": self._count_unread(entries),
            "messages_count": len(counted),
            "messages_unread": self._count_unread(counted),
            "start": start,
            "tags": tags,
        }
        page = matches[start : start + limit] if limit else matches[start:]
        # Leave the object open. `_list_chunks` appends the messages and closes it.
        chunk = bytearray(msgspec.json.encode(head).removesuffix(b"}") + b',"messages":[')
        return Response(200, self._list_chunks(chunk, page), "application/json")

    async def _list_chunks(self, chunk: bytearray, mail_ids: Sequence[str]) -> AsyncIterator[bytes]:
        """Yields a list as JSON after its start in `chunk`, so that its memory does not depend on its length."""
        count = 0
        yielder = CooperativeYielder(self._inbox.turns)
        for mail_id in mail_ids:
            if mail_id in self._inbox.shard.state.entries:
                encoded = msgspec.json.encode(self._summary(mail_id))
                if count:
                    chunk += b","
                chunk += encoded
                count += 1
                await yielder.record_work(100 + len(encoded) // 20)
            if len(chunk) >= LIST_CHUNK_BYTES:
                full = bytes(chunk)
                chunk.clear()
                yield full
        yield bytes(chunk + b'],"count":%d}' % count)

    async def _select(self, request: HttpRequest, selection: _Selection) -> Sequence[str]:
        if selection.ids and selection.search:
            raise HttpError(400, "specify either IDs or a search query, not both")
        if selection.ids:
            return selection.ids
        return await self._search(query_of(request), selection.search)

    async def _search(self, query: Mapping[str, str], search: str | None) -> Sequence[str]:
        """Returns the IDs of the messages that match a search, or of all messages without one."""
        terms = _terms(query, search) if search else []
        return await self._inbox.search(terms)

    async def _send(self, request: HttpRequest) -> Response:
        from cluster.users.authenticator import parse_basic
        from services.notifications.mail.send import Message, send  # Imported lazily, to keep an idle node small.

        basic = parse_basic(request.http.headers.get("authorization", ""))
        user = request.user
        if not user and basic:  # Without users, any name is accepted, as in SMTP.
            name, _ = basic
            user = name[:_USER_CHARACTERS_MAX]
        try:
            message = _decode(request.http.body, Message)
            mail_id = await send(self._inbox, message, user)
            return json_response({"ID": mail_id})
        except (ValueError, *DECODE_ERRORS) as error:
            # The error may name the field of SES to which `send` has translated an attachment's `Content`.
            reason = str(error)[:_ERROR_CHARACTERS_MAX].replace("RawContent", "Content")
            return replace(json_response({"Error": reason}), status=400)

    async def _set_read(self, request: HttpRequest) -> Response:
        selection = _decode_selection(request.http.body)
        mail_ids = await self._select(request, selection)
        await self._inbox.set_read(mail_ids, is_read=selection.read)
        return _OK

    async def _delete(self, request: HttpRequest) -> Response:
        selection = _decode_selection(request.http.body.strip() or b"{}")
        await self._inbox.delete(await self._select(request, selection))
        return _OK

    async def _delete_found(self, request: HttpRequest) -> Response:
        query = query_of(request)
        terms = _terms(query, query.get("query", ""))
        await self._inbox.delete(await self._inbox.search(terms))
        return _OK

    def _view(self, request: HttpRequest, name: str) -> Awaitable[Response]:
        name, _, view = name.partition(".")
        if view not in ("html", "txt", ""):
            raise HttpError(404, "expected /view/ID, /view/ID.html or /view/ID.txt")
        return self._read(request, name, view=view)

    async def _read(
        self, request: HttpRequest, name: str, part_id: str = "", *, view: str, marks_as_read: bool = True
    ) -> Response:
        """Responds with one view of a message. An empty `view` is the HTML if there is any, and otherwise the text."""
        query = query_of(request)
        mail_id = name
        if name == "latest":
            matches = await self._search(query, query.get("query"))
            mail_id = matches[0] if matches else ""
        else:
            await self._inbox.shard.read()
        if (entry := self._inbox.shard.state.entries.get(mail_id)) is None:
            raise HttpError(404, "message not found")
        request.add_resource(mail_id)
        shows_body = view in ("message", "html", "txt", "")
        is_peek = query.get("peek") in ("1", "true")
        if marks_as_read and shows_body and not is_peek and not entry.is_read:
            await self._inbox.mark_viewed(mail_id)

        async def respond(image_bytes: int) -> Response:
            async with self._budget.reserve(READ_COPIES * entry.size + image_bytes):
                raw = await self._inbox.content(mail_id)
                if raw is None:
                    raise HttpError(404, "message not found")
                if view != "raw":
                    return await self._render(mail_id, raw, view, part_id, image_bytes)
                download = (("content-disposition", f'attachment; filename="{mail_id}.eml"'),)
                return Response(200, raw, headers=download if query.get("dl") == "1" else ())

        try:
            return await respond(0)
        except _ReservationTooSmall as error:
            needed_bytes = error.needed_bytes
        return await respond(needed_bytes)  # Nested reservations could deadlock.

    async def _render(self, mail_id: str, raw: bytes, view: str, part_id: str, image_bytes: int) -> Response:
        fields = self._summary(mail_id)
        sender = self._inbox.shard.state.summary(mail_id).sender
        if view == "headers":
            await CooperativeYielder(self._inbox.turns).wait_for_turn()
            return json_response(content.headers_of(mime.Mail(raw)))
        mail = await mime.Mail.parse(raw, self._inbox.turns)
        if view == "part":
            return await content.part_response(mail, part_id)
        if not view:
            has_html = bool(await mail.body("text/html"))
            view = "html" if has_html else "txt"
        if view == "html":
            if not image_bytes:
                needed_bytes = await content.embedded_size_max(mail)
                if needed_bytes > (READ_COPIES - 1) * len(raw):
                    raise _ReservationTooSmall(needed_bytes)
            return await content.html_response(mail)
        if view == "txt":
            text = await content.text_of(mail)
            return Response(200, text.encode())
        del fields["Read"], fields["Snippet"]
        created = fields.pop("Created")  # The details replace it if the header has a valid date.
        details = await content.details_of(mail)
        return json_response({"Date": created, **fields, "ReturnPath": sender, **details})


def _terms(query: Mapping[str, str], search: str) -> list[Term]:
    try:
        terms = parse_query(search, query.get("tz", ""))
    except ValueError as error:
        raise HttpError(400, str(error)) from None
    if not terms:
        raise HttpError(400, "no search query")
    return terms


def _decode(body: bytes, shape: type[T]) -> T:
    """Decodes a request body. As in Mailpit, field names are case-insensitive, and null is the same as absent."""
    strings = (body.count(b'"') - body.count(b'\\"')) // 2
    objects = body.count(b"{")
    if strings + objects > JSON_ITEMS_MAX:
        raise msgspec.DecodeError(f"a request can have at most {JSON_ITEMS_MAX} strings and objects")
    fields = msgspec.json.decode(body, type=_Fields | None) or {}
    folded = {name.lower(): value for name, value in fields.items() if bytes(value) != b"null"}
    return msgspec.json.decode(msgspec.json.encode(folded), type=shape)


def _decode_selection(body: bytes) -> _Selection:
    try:
        return _decode(body, _Selection)
    except DECODE_ERRORS as error:
        raise HttpError(400, f"invalid request body: {error}") from None


async def _web_ui(_: HttpRequest) -> Response:
    features = dict.fromkeys(("SpamAssassin", "ChaosEnabled", "DuplicatesIgnored", "HideDeleteAllButton"), False)
    relay = ("SMTPServer", "ReturnPath", "AllowedRecipients", "BlockedRecipients", "OverrideFrom", "RecipientAllowlist")
    disabled = {"Enabled": False, "PreserveMessageIDs": False, **dict.fromkeys(relay, "")}
    return json_response({"Label": "", "MessageRelay": disabled, **features})


async def _chaos(_: HttpRequest) -> Response:
    return Response(400, b"Chaos is not enabled")


async def _maildev_health(_: HttpRequest) -> Response:
    return json_response(True)


async def _index(request: HttpRequest) -> Response:
    if "text/html" in request.http.headers.get("accept", ""):  # The page needs a grant, and health checks have none.
        return Response(302, headers=(("location", "inbox"),))
    text = b"This is Orrery's Mailpit API. To read mail, open the Mail page of the console that `orrery up` prints.\n"
    return Response(200, text, "text/plain")
