"""MailDev's routes for listing, reading and deleting mail. A message has the fields of both version 2 and 3."""

from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.rest import RouteHandler
from net.http import HttpError, Response, json_response
from services.notifications.mail import content
from services.notifications.mail.headers import decode_words
from services.notifications.mail.mime import Mail, Part
from services.notifications.mail.routes import MessageReader, Routes, StoredMail, number_in, query_of, received_at
from services.notifications.mail.state import Address

FILTERS_MAX = 32
_PAGING_PARAMETERS = ("skip", "limit", "sort")


class MailDevRoutes:
    """The routes of version 2. Version 3 has them under `/api`."""

    def __init__(self, reader: MessageReader, view_html: RouteHandler) -> None:
        self._reader = reader
        self._inbox = reader.inbox
        self.routes: Routes = [
            ("GET /email", "MailDev/ListEmails", self._list),
            ("GET /email/{name}", "MailDev/GetEmail", self._get),
            ("GET /email/{name}/html", "MailDev/GetHtml", view_html),
            ("GET /email/{name}/source", "MailDev/GetSource", reader.respond_with_source),
            ("GET /email/{name}/download", "MailDev/Download", reader.respond_with_source),
            ("GET /email/{name}/attachment/{file_name}", "MailDev/GetAttachment", self._get_attachment),
            ("PATCH /email/read-all", "MailDev/ReadAll", self._read_all),
            ("DELETE /email/{name}", "MailDev/DeleteEmail", self._delete),
            ("DELETE /email/all", "MailDev/DeleteAll", self._delete_all),
        ]

    async def _list(self, request: HttpRequest) -> Response:
        query = query_of(request)
        filters = {path: value for path, value in query.items() if path not in _PAGING_PARAMETERS}
        if len(filters) > FILTERS_MAX:
            raise HttpError(400, f"a request can have at most {FILTERS_MAX} filters")
        mail_ids = await self._inbox.search()
        if query.get("sort") != "desc":
            mail_ids.reverse()
        if filters:
            mail_ids = await self._reader.select(mail_ids, partial(_matches, filters))
        skip = number_in(query, "skip", 0)
        limit = number_in(query, "limit", 0) or len(mail_ids)
        return Response(200, self._reader.encode(mail_ids[skip : skip + limit], _describe), "application/json")

    async def _get(self, request: HttpRequest, name: str) -> Response:
        entry = await self._reader.require(request, name)
        if not entry.is_read:
            await self._inbox.mark_viewed(name)
        return Response(200, self._reader.encode([name], _describe, b"", b""), "application/json")

    async def _get_attachment(self, request: HttpRequest, name: str, file_name: str) -> Response:
        return await self._reader.respond(request, name, partial(_attachment_response, file_name))

    async def _read_all(self, _: HttpRequest) -> Response:
        unread = await self._inbox.search([lambda candidate: not candidate.entry.is_read])
        await self._inbox.set_read(unread, is_read=True)
        return json_response(len(unread))

    async def _delete(self, request: HttpRequest, name: str) -> Response:
        await self._reader.require(request, name)
        await self._inbox.delete([name])
        return json_response(True)

    async def _delete_all(self, _: HttpRequest) -> Response:
        await self._inbox.delete(await self._inbox.search())
        return json_response(True)


async def _matches(filters: dict[str, str], stored: StoredMail) -> bool:
    document = await _describe(stored)
    for path, expected in filters.items():
        await stored.mail.pace(1000)
        if not _has_value(document, path, expected):
            return False
    return True


def _has_value(value: object, path: str, expected: str) -> bool:
    """Returns whether a path such as `to.address` leads to a value. A list matches if any of its items does."""
    if isinstance(value, list):
        return any(_has_value(item, path, expected) for item in value)
    if isinstance(value, dict):
        name, _, rest = path.partition(".")
        return _has_value(value.get(name), rest, expected)
    if isinstance(value, bool):
        value = str(value).lower()
    return not path and value == expected


async def _describe(stored: StoredMail) -> dict[str, object]:
    """Returns MailDev's `Email`. As there, a field is absent if the message lacks it."""
    mail_id, entry, summary, mail = stored
    addresses = summary.addresses
    date = content.date_of(mail)
    optional = {
        "text": await _body(mail, "text/plain"),
        "html": await _body(mail, "text/html"),
        "subject": summary.subject,
        "messageId": summary.message_id,
        "inReplyTo": _message_ids(mail, "in-reply-to"),
        "references": _message_ids(mail, "references"),
        "from": _mailboxes(addresses["from"]),
        "to": _mailboxes(addresses["to"]),
        "cc": _mailboxes(addresses["cc"]),
        "replyTo": _mailboxes(addresses["reply-to"]),
        "date": _format_time(date) if date else "",
    }
    if optional["html"] and not optional["text"]:
        optional["text"] = await content.text_of(mail)
    headers = {}
    for name, values in mail.header.fields.items():
        decoded = [decode_words(value) for value in values]
        headers[name] = decoded if len(decoded) > 1 else decoded[0]
        await mail.pace(sum(map(len, values)))
    recipients = [{"address": address} for address in summary.recipients]
    return {
        "id": mail_id,
        "time": _format_time(date or received_at(summary)),
        "read": entry.is_read,
        "size": entry.size,
        **{name: value for name, value in optional.items() if value},
        "headers": headers,
        "envelope": {"from": {"address": summary.sender}, "to": recipients},
        "calculatedBcc": _mailboxes(addresses["bcc"]),
        "attachments": [await _describe_attachment(mail, part) for part in _files(mail)],
    }


def _format_time(time: datetime) -> str:
    """Formats a time as JavaScript does."""
    with suppress(OverflowError):
        time = time.astimezone(UTC)
    return time.isoformat(timespec="milliseconds").replace("+00:00", "Z")


async def _body(mail: Mail, content_type: str) -> str:
    text = await mail.body(content_type)
    return text.replace("\r\n", "\n")


def _message_ids(mail: Mail, field: str) -> list[str]:
    words = " ".join(mail.header.fields.get(field, ())).split()
    return [word.strip("<>") for word in words]


def _mailboxes(mailboxes: list[Address]) -> list[dict[str, str]]:
    return [{"address": mailbox.address, "name": mailbox.name} for mailbox in mailboxes]


def _files(mail: Mail) -> list[Part]:
    return sorted(mail.inline + mail.attachments, key=lambda part: part.start)


async def _describe_attachment(mail: Mail, part: Part) -> dict[str, object]:
    size = 0
    async for piece in mail.slices(part):
        size += len(piece)
    return {
        "contentType": part.content_type,
        "contentDisposition": "attachment" if part.is_attachment else "inline",
        "contentId": part.content_id,
        "generatedFileName": part.part_id,
        "fileName": part.file_name,
        "filename": part.file_name,
        "length": size,
        "size": size,
    }


async def _attachment_response(file_name: str, stored: StoredMail) -> Response:
    """Returns the attachment with a `generatedFileName`, or with a file name as before MailDev 2.2."""
    part_ids = {part.file_name: part.part_id for part in _files(stored.mail)}
    return await content.part_response(stored.mail, part_ids.get(file_name, file_name))
