"""MailHog's routes for listing, searching, reading and deleting mail.

Clients address MIME parts by their position, so messages are split as MailHog splits them: the text before the first
boundary and the final `--` are parts too.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

from cluster.pipeline.http_api import HttpRequest
from net.http import HttpError, Response
from services.notifications.mail.content import part_response
from services.notifications.mail.headers import Header
from services.notifications.mail.mime import DEPTH_MAX, PARTS_MAX, Mail
from services.notifications.mail.routes import (
    CHUNK_BYTES,
    MessageReader,
    Routes,
    StoredMail,
    number_in,
    query_of,
    received_at,
)
from services.notifications.mail.search import QUERY_CHARS_MAX

PAGE_MESSAGES = 50
PAGE_MESSAGES_MAX = 250
VERSION_1_MESSAGES_MAX = 1000
_STRIPPED_BYTES_MAX = 100
_SEARCHED_FIELDS = {"from": ("from",), "to": ("to", "cc", "bcc")}


class MailHogRoutes:
    """The routes. `DELETE /api/v1/messages` is the same in Mailpit's API."""

    def __init__(self, reader: MessageReader) -> None:
        self._reader = reader
        self._inbox = reader.inbox
        self.routes: Routes = [
            ("GET /api/v2/messages", "MailHog/ListMessages", self._list),
            ("GET /api/v2/search", "MailHog/Search", self._search),
            ("GET /api/v1/messages/{name}", "MailHog/GetMessage", self._get),
            ("GET /api/v1/messages/{name}/download", "MailHog/Download", reader.respond_with_source),
            ("GET /api/v1/messages/{name}/mime/part/{number}/download", "MailHog/DownloadPart", self._download_part),
            ("DELETE /api/v1/messages/{name}", "MailHog/DeleteMessage", self._delete),
        ]

    async def list_as_array(self) -> Response:
        """Returns the response of MailHog to `GET /api/v1/messages`."""
        mail_ids = await self._inbox.search()
        return Response(200, self._reader.encode(mail_ids[:VERSION_1_MESSAGES_MAX], _describe), "application/json")

    async def _list(self, request: HttpRequest) -> Response:
        return self._page(request, await self._inbox.search())

    async def _search(self, request: HttpRequest) -> Response:
        query = query_of(request)
        kind = query.get("kind", "")
        text = query.get("query", "").lower()
        if not 0 < len(text) <= QUERY_CHARS_MAX:
            raise HttpError(400, f"query must have 1 to {QUERY_CHARS_MAX} characters")
        if kind == "containing":
            matches = partial(_contains, text)
        elif kind in _SEARCHED_FIELDS:
            matches = partial(_has_address, kind, text)
        else:
            raise HttpError(400, "kind must be from, to or containing")
        mail_ids = await self._inbox.search()
        selected = await self._reader.select(mail_ids, matches)
        return self._page(request, selected)

    def _page(self, request: HttpRequest, mail_ids: Sequence[str]) -> Response:
        query = query_of(request)
        start = number_in(query, "start", 0)
        limit = number_in(query, "limit", 0) or PAGE_MESSAGES
        page = mail_ids[start : start + min(limit, PAGE_MESSAGES_MAX)]
        prefix = b'{"total":%d,"count":%d,"start":%d,"items":[' % (len(mail_ids), len(page), start)
        return Response(200, self._reader.encode(page, _describe, prefix, b"]}"), "application/json")

    async def _get(self, request: HttpRequest, name: str) -> Response:
        await self._reader.require(request, name)
        return Response(200, self._reader.encode([name], _describe, b"", b""), "application/json")

    async def _download_part(self, request: HttpRequest, name: str, number: str) -> Response:
        return await self._reader.respond(request, name, partial(_part_response, number))

    async def _delete(self, request: HttpRequest, name: str) -> Response:
        await self._reader.require(request, name)
        await self._inbox.delete([name])
        return Response(200)


async def _has_address(kind: str, text: str, stored: StoredMail) -> bool:
    candidates = [stored.mail.header.get(kind)]
    if kind == "from":
        candidates.append(stored.summary.sender)
    for field in _SEARCHED_FIELDS[kind]:
        candidates += [mailbox.address for mailbox in stored.summary.addresses[field]]
    return any(text in candidate.lower() for candidate in candidates)


async def _contains(text: str, stored: StoredMail) -> bool:
    """Returns whether the source has a lowercase text. As in MailHog, transfer encodings are not decoded."""
    raw = stored.mail.raw
    overlap = len(text.encode())
    for start in range(0, len(raw), CHUNK_BYTES):
        piece = raw[start : start + CHUNK_BYTES + overlap]
        if text in piece.decode(errors="replace").lower():
            return True
        await stored.mail.pace(len(piece) // 100)
    return False


async def _describe(stored: StoredMail) -> dict[str, object]:
    """Returns MailHog's `Message`."""
    raw = stored.mail.raw
    summary = stored.summary
    recipients = summary.recipients
    end = len(raw) - 2 if raw.endswith(b"\r\n") else len(raw)
    content = await _Splitter(stored.mail).describe(0, end, depth=0)
    headers = content["Headers"]
    if "message-id" not in stored.mail.header.fields:
        headers["Message-ID"] = [stored.mail_id]
    headers.setdefault("Return-Path", []).append(f"<{summary.sender}>")
    return {
        "ID": stored.mail_id,
        "From": _path(summary.sender),
        "To": [_path(address) for address in recipients],
        "Content": content | {"MIME": None},
        "Created": received_at(summary),
        "MIME": content["MIME"],
        "Raw": {"From": summary.sender, "To": recipients, "Data": memoryview(raw)[:end], "Helo": ""},
    }


def _path(address: str) -> dict[str, object]:
    mailbox, _, domain = address.partition("@")
    return {"Relays": None, "Mailbox": mailbox, "Domain": domain, "Params": ""}


class _Splitter:
    """Finds the parts of one message, up to the inbox's limits on their number and depth."""

    def __init__(self, mail: Mail) -> None:
        self._mail = mail
        self._parts_left = PARTS_MAX

    async def describe(self, start: int, end: int, depth: int) -> dict[str, Any]:
        """Returns MailHog's `Content` for a span of the message."""
        raw = self._mail.raw
        header = Header(raw, start, end)
        await self._mail.pace(200 + 2 * (header.end - start))
        mime = None
        if header.content_type.startswith("multipart/") and depth < DEPTH_MAX:
            spans = await self.split(header, end)
            mime = {"Parts": [await self.describe(*span, depth + 1) for span in spans]}
        headers = {header.spellings[name]: list(values) for name, values in header.fields.items()}
        return {"Headers": headers, "Body": memoryview(raw)[header.end : end], "Size": end - start, "MIME": mime}

    async def split(self, header: Header, end: int) -> list[tuple[int, int]]:
        """Returns the spans between the boundaries of a multipart body, without the line breaks around them."""
        raw = self._mail.raw
        boundary = header.parameter("boundary")
        delimiter = f"--{boundary}".encode()
        spans = []
        start = header.end
        while boundary and start < end and self._parts_left:
            self._parts_left -= 1
            part_end = raw.find(delimiter, start, end)
            if part_end < 0:
                part_end = end
            await self._mail.pace((part_end - start) // 1000)
            if part_end > start:
                spans.append(_strip_line_breaks(raw, start, part_end))
            start = part_end + len(delimiter)
        return spans


def _strip_line_breaks(raw: bytes, start: int, end: int) -> tuple[int, int]:
    head = raw[start : min(end, start + _STRIPPED_BYTES_MAX)]
    start += len(head) - len(head.lstrip(b"\r\n"))
    tail = raw[max(start, end - _STRIPPED_BYTES_MAX) : end]
    end -= len(tail) - len(tail.rstrip(b"\r\n"))
    return start, end


async def _part_response(number: str, stored: StoredMail) -> Response:
    mail = stored.mail
    spans = await _Splitter(mail).split(mail.header, len(mail.raw))
    spans_by_number = {str(position): span for position, span in enumerate(spans)}
    if number in spans_by_number:
        start, end = spans_by_number[number]
        for part in mail.parts:
            if start <= part.start <= end:
                return await part_response(mail, part.part_id)
    raise HttpError(404, "the message has no such part")
