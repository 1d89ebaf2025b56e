"""Renders the content of a message for Mailpit's API."""

import hashlib
import re
from base64 import b64encode
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from io import BytesIO
from string import capwords
from urllib.parse import quote, unquote

from net.http import HttpError, Response
from services.notifications.mail.headers import decode_words
from services.notifications.mail.mime import Mail, Part

EMBEDDED_BYTES_MAX = 8 << 20
"""The total size of the images that are embedded in the HTML view."""

_DATE_CHARACTERS_MAX = 200
_FILE_NAME_CHARACTERS_MAX = 255
_URL_PREFIX_BYTES_MAX = 220
_REFERENCE_LENGTH_MAX = 1000
_MEDIA_TYPE = re.compile(r"[\w.+-]{1,100}/[\w.+-]{1,100}", re.ASCII)
_HTML_SLICE = re.compile(r".{1,16384}[^<]{0,16384}", re.DOTALL)
"""A slice of HTML that is processed in one step. It ends before a tag if possible."""
_CONTENT_ID = re.compile(
    r"""(?:(?<=[=(]["'])|(?<=[=(]\s["'])|(?<=[=(]))"""
    r"""(?:(?<=")cid:[^"<>]{1,500}|(?<=')cid:[^'<>]{1,500}|cid:[^"'\s<>)]{1,500})""",
    re.IGNORECASE | re.ASCII,
)
"""A `cid:` URL after `=` or `(`, as in an attribute or in CSS `url()`, in double, single or no quotes."""
_CONNECTING_TAG = re.compile("<(?=link|i?frame)", re.IGNORECASE)
"""The elements to whose hosts a browser connects in advance, regardless of the content security policy."""
_LIST_LINK = re.compile(r"<((?:mailto:|https?://)[^<>\s]+)>", re.IGNORECASE)


async def text_of(mail: Mail) -> str:
    """Returns the plain text of a message, or else the text of its HTML."""
    text = await mail.body("text/plain")
    if text:
        return text
    html = await mail.body("text/html")
    return await mail.html_as_text(html)


async def details_of(mail: Mail) -> dict[str, object]:
    """Returns the fields of Mailpit's `Message` that are not in the summary. `Date` is omitted if it is invalid."""
    unsubscribe = decode_words(mail.header.get("list-unsubscribe"))
    links = _LIST_LINK.findall("".join(unsubscribe.split()))  # RFC 2369 ignores whitespace in a link.
    fields: dict[str, object] = {
        "ListUnsubscribe": {
            "Header": unsubscribe,
            "Links": links,
            "Errors": "no valid unsubscribe links found" if unsubscribe and not links else "",
            "HeaderPost": decode_words(mail.header.get("list-unsubscribe-post")),
        },
        "Text": await text_of(mail),
        "HTML": await mail.body("text/html"),
        "Inline": [await _describe_part(mail, part) for part in mail.inline],
        "Attachments": [await _describe_part(mail, part) for part in mail.attachments],
    }
    if mail.is_truncated:
        fields["Truncated"] = True
    if date := date_of(mail):
        fields["Date"] = date
    return fields


def date_of(mail: Mail) -> datetime | None:
    """Returns the time in the Date field, or None if it is missing or invalid."""
    try:
        date = parsedate_to_datetime(mail.header.get("date")[:_DATE_CHARACTERS_MAX])
    except (ValueError, OverflowError, IndexError):
        return None
    return date.replace(tzinfo=date.tzinfo or UTC)


async def _describe_part(mail: Mail, part: Part) -> dict[str, object]:
    size = 0
    hashes = {name: hashlib.new(name, usedforsecurity=False) for name in ("md5", "sha1", "sha256")}
    async for piece in mail.slices(part):
        size += len(piece)
        for checksum in hashes.values():
            checksum.update(piece)
    return {
        "PartID": part.part_id,
        "FileName": part.file_name or part.content_id,
        "ContentType": part.content_type,
        "ContentID": part.content_id,
        "Size": size,
        "Checksums": {name.upper(): checksum.hexdigest() for name, checksum in hashes.items()},
    }


def headers_of(mail: Mail) -> dict[str, list[str]]:
    """Returns the header fields with their encoded words, by names in the form `Message-Id`."""
    return {capwords(name, "-"): values for name, values in mail.header.fields.items()}


async def _decode_part(mail: Mail, part: Part) -> bytes:
    content = BytesIO()
    async for piece in mail.slices(part):
        content.write(piece)
    return content.getvalue()


def _media_type(part: Part) -> str:
    return part.content_type if _MEDIA_TYPE.fullmatch(part.content_type) else "application/octet-stream"


async def part_response(mail: Mail, part_id: str) -> Response:
    """Returns a part as a download, because HTML and SVG can contain `_CONNECTING_TAG`. Raises HttpError."""
    part = next((part for part in mail.parts if part.part_id == part_id), None)
    if part is None:
        raise HttpError(404, "the message has no such part")
    name = part.file_name or part.content_id
    quoted_name = quote(name[:_FILE_NAME_CHARACTERS_MAX], safe="")
    headers = (("content-disposition", f'attachment; filename="{quoted_name}"'),)
    content = await _decode_part(mail, part)
    return Response(200, content, _media_type(part), headers)


def _reference_finder(mail: Mail) -> Callable[[str], tuple[Part | None, str]]:
    """Returns a function that gives the embedded part of a `cid:` reference, and the text that follows its name."""
    parts = dict[str, Part]()
    remaining_bytes = EMBEDDED_BYTES_MAX
    for part in mail.parts:
        size = part.end - part.start
        if part.content_id and size <= remaining_bytes:
            remaining_bytes -= size
            parts[part.content_id] = part
    lowercase = {name.lower(): part for name, part in parts.items() if len(name) <= _REFERENCE_LENGTH_MAX}

    def find(reference: str) -> tuple[Part | None, str]:
        name = reference[len("cid:") :]
        first_word = name.partition(" ")[0]  # In `srcset`, a size follows the URL.
        for candidate in dict.fromkeys((name, first_word)):
            decoded = unquote(candidate)
            part = parts.get(decoded) or parts.get(candidate) or lowercase.get(decoded.lower())
            if part is not None:
                return part, name[len(candidate) :]
        return None, ""

    return find


async def _html_slices(mail: Mail, html: str) -> AsyncIterator[str]:
    """Yields HTML in slices, with each `_CONNECTING_TAG` renamed to an unknown element."""
    for match in _HTML_SLICE.finditer(html):
        piece = match[0]
        yield _CONNECTING_TAG.sub("<x-", piece)
        # Each colon may belong to a `cid:` reference, and each percent sign to an escape in one.
        costly_characters = piece.count("%") + piece.count(":")
        await mail.pace(len(piece) // 8 + 2 * costly_characters)


async def embedded_size_max(mail: Mail) -> int:
    """Returns an upper bound for the size of the data URLs in `html_response`, which repeats one for each reference."""
    if not any(part.content_id for part in mail.parts):
        return 0
    find = _reference_finder(mail)
    size = 0
    html = await mail.body("text/html")
    async for piece in _html_slices(mail, html):
        for reference in _CONTENT_ID.findall(piece):
            part, _ = find(reference)
            if part is not None:
                base64_bytes = (part.end - part.start) * 4 // 3
                size += _URL_PREFIX_BYTES_MAX + base64_bytes
    return min(size, 2 * EMBEDDED_BYTES_MAX)


async def html_response(mail: Mail) -> Response:
    """Returns the HTML with its inline images as data URLs, which need no credentials. Raises HttpError."""
    html = await mail.body("text/html")
    if not html:
        raise HttpError(404, "the message has no HTML part")
    find = _reference_finder(mail)
    urls = dict[int, bytes]()
    remaining_bytes = 2 * EMBEDDED_BYTES_MAX
    page = BytesIO()
    async for piece in _html_slices(mail, html):
        written = 0
        for reference in _CONTENT_ID.finditer(piece):
            part, rest = find(reference[0])
            if part is None:
                continue
            if id(part) not in urls:
                data = b64encode(await _decode_part(mail, part))
                urls[id(part)] = b"data:%b;base64,%b" % (_media_type(part).encode(), data)
            url = urls[id(part)]
            remaining_bytes -= len(url)
            if remaining_bytes >= 0:
                page.writelines((piece[written : reference.start()].encode(), url, rest.encode()))
                written = reference.end()
                await mail.pace(len(url) // 1024)
        page.write(piece[written:].encode())
    return Response(200, page.getvalue(), "text/html; charset=utf-8")
