"""Builds MIME messages from SES's inputs. Invalid input raises ValueError.

`EmailMessage` cannot encode a large body in steps, and it decodes encoded words in headers, which can hide line breaks.
"""

import asyncio
import re
from base64 import b64encode, encodebytes
from email.utils import encode_rfc2231, formataddr, formatdate, quote, unquote
from mimetypes import types_map
from typing import Any, NamedTuple

from services.notifications.ses.shapes import Attachment, Body, Destination, Pair, Simple, Template, Text
from structures.json_values import decode_json_object

RECIPIENTS_MAX = 50
ADDRESS_BYTES_MAX = 500
HEADER_CHARACTERS_MAX = 2000
COMPOSED_HEADER_BYTES_MAX = 120 << 10
COMPOSED_HEADER_LINES_MAX = 1900
"""They leave room for the fields of the content within the header that the inbox reads."""
RAW_HEADER_BYTES_MAX = 64 << 10
RAW_ADDRESS_CHARACTERS_MAX = 8 << 10
PLACEHOLDERS_MAX = 5000
RENDERED_CHARACTERS_MAX = 4 << 20
NO_STORED_TEMPLATES = "Orrery does not store SES templates. Send TemplateContent with version 2 of the API instead."
_SLICE_BYTES = 57 * 8192
"""A multiple of the bytes in a line of base64."""
_RESERVED_HEADERS = re.compile(r"from|to|cc|bcc|reply-to|return-path|subject|date|message-id|mime-version|content-.*")
_HEADER_NAME = re.compile(r"[!-9;-~]{1,126}")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_LAST_COMMENT = re.compile(r'\([^()<>@"\\]{0,200}\)\Z')
_ADDRESS = re.compile(r"[\w.!#$%&'*+/=?^`{|}~-]+@[\w.-]+", re.ASCII)
_PLACEHOLDER = re.compile(r"\{\{(\{[^{}]{1,200}\}|[^{}]{1,200})\}\}")
_ENCODED_WORD_TEXT = re.compile(rb".{1,39}(?![\x80-\xbf])")
"""The whole UTF-8 characters that fit in an encoded word on a line of 76 characters after "Subject: "."""


class Mail(NamedTuple):
    """A message with its envelope."""

    raw: bytes
    sender: str
    recipients: list[str]
    message_id: str


class Origin(NamedTuple):
    """The sender's addresses."""

    source: str
    reply_to: list[str]
    return_path: str


def parse_address(text: str) -> tuple[str, str]:
    """Returns the display name and the address of `ADDRESS` or `NAME <ADDRESS>`."""
    if len(text) <= ADDRESS_BYTES_MAX and len(text.encode()) <= ADDRESS_BYTES_MAX and not _CONTROL.search(text):
        text = _LAST_COMMENT.sub("", text.strip()).rstrip()
        name, _, address = text[:-1].rpartition("<") if text.endswith(">") and "<" in text else ("", "", text)
        unquoted = "".join(name.replace('\\"', "").split('"')[::2])
        is_list = not {",", ";", ">"}.isdisjoint(unquoted.partition("@")[2])
        if _ADDRESS.fullmatch(address) and not is_list:
            return unquote(name.strip()), address
    raise ValueError(f"Illegal address {text[:100]!a}: expected ADDRESS or NAME <ADDRESS> with an ASCII address.")


def _recipients(addresses: list[str]) -> list[str]:
    if not 1 <= len(addresses) <= RECIPIENTS_MAX:
        raise ValueError(f"A message must have 1 to {RECIPIENTS_MAX} recipients.")
    return list(dict.fromkeys(parse_address(each)[1] for each in addresses))


def raw_mail(raw: bytes, source: str, destinations: list[str], message_id: str) -> Mail:
    """Returns an unchanged message. Its headers supply the parts of the envelope that the request omits."""
    from services.notifications.mail.headers import Header  # Imported lazily, to keep an idle node small.

    header = Header(raw, 0, min(len(raw), RAW_HEADER_BYTES_MAX))

    def addresses(*names: str, is_strict: bool = False) -> list[str]:
        if sum(len(value) for name in names for value in header.fields.get(name, ())) > RAW_ADDRESS_CHARACTERS_MAX:
            raise ValueError(f"The addresses in the headers exceed {RAW_ADDRESS_CHARACTERS_MAX} characters.")
        return [each.address for name in names for each in header.addresses(name, is_strict=is_strict) if each.address]

    if not (senders := [source] if source else addresses("from")):
        raise ValueError("Missing required header 'From'.")
    if not (destinations or header.is_complete):
        raise ValueError(f"Illegal header at byte {header.end}: the line is malformed, or the header is too long.")
    recipients = _recipients(destinations or addresses("to", "cc", "bcc", is_strict=True))
    return Mail(raw, parse_address(senders[0])[1], recipients, message_id)


async def compose(
    origin: Origin,
    destination: Destination,
    content: Simple,
    message_id: str,
    now_s: float,
    header_id: str = "",
    reserved: re.Pattern[str] = _RESERVED_HEADERS,
) -> Mail:
    """Returns a new message. `message_id` is random, so that no content contains the boundaries derived from it."""
    to = destination.to_addresses
    cc = destination.cc_addresses
    recipients = _recipients(destination.addresses)
    lines = [
        f"{name}: " + ",\r\n ".join(formataddr(parse_address(each)) for each in addresses) + "\r\n"
        for name, addresses in (("From", [origin.source]), ("To", to), ("Cc", cc), ("Reply-To", origin.reply_to))
        if addresses
    ]
    lines += [
        _header("Subject", content.subject.data),
        _header("Date", formatdate(now_s, usegmt=True)),
        _header("Message-ID", header_id or f"<{message_id}@email.amazonses.com>"),
        _header("MIME-Version", "1.0"),
    ]
    for header in content.headers:
        if not _HEADER_NAME.fullmatch(header.name) or reserved.fullmatch(header.name.lower()):
            raise ValueError(f"The header name {header.name[:130]!a} is invalid or reserved.")
        lines.append(_header(header.name, header.value))
    if (
        len(head := "".join(lines).encode()) > COMPOSED_HEADER_BYTES_MAX
        or head.count(b"\n") > COMPOSED_HEADER_LINES_MAX
    ):
        raise ValueError(
            f"The encoded headers exceed {COMPOSED_HEADER_BYTES_MAX} bytes or {COMPOSED_HEADER_LINES_MAX} lines."
        )
    # All validation precedes the encoding, because a bulk request does not count the size of a failed entry.
    sender = parse_address(origin.return_path or origin.source)[1]
    attachments = [(each, _attachment_headers(each)) for each in content.attachments]
    texts = [(kind, text.data) for kind, text in (("plain", content.body.text), ("html", content.body.html)) if text]
    parts = [
        await _part(f"Content-Type: text/{kind}; charset=UTF-8\r\n", text.encode())
        for kind, text in texts or [("plain", "")]
    ]
    body = _multipart("alternative", parts, message_id)
    for subtype, disposition in (("related", "INLINE"), ("mixed", "ATTACHMENT")):
        parts = [
            await _part(headers, each.raw_content)
            for each, headers in attachments
            if each.content_disposition == disposition
        ]
        body = _multipart(subtype, [body, *parts], message_id)
    return Mail(b"".join([head, *body]), sender, recipients, message_id)


def _header(name: str, value: str) -> str:
    """Returns a header line. Text that is not ASCII or does not fit in a line becomes encoded words (RFC 2047)."""
    if len(value) > HEADER_CHARACTERS_MAX or _CONTROL.search(value):
        raise ValueError(f"Illegal header {name!a}: it has a control character or exceeds the maximum length.")
    if not value.isascii() or len(name) + len(value) > 996:
        words = (b64encode(each).decode() for each in _ENCODED_WORD_TEXT.findall(value.encode()))
        value = "\r\n ".join(f"=?UTF-8?B?{word}?=" for word in words)
    return f"{name}: {value}\r\n"


_CONTENT_TYPES = types_map | {
    ".docx": "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
    ".pptx": "application/vnd.openxmlformats-officedocument.presentationml.presentation",
    ".xlsx": "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
    ".ics": "text/calendar",
    ".webp": "image/webp",
}
"""Python's table, with the common extensions that its oldest supported version lacks."""


def _attachment_headers(attachment: Attachment) -> str:
    name = attachment.file_name
    is_plain = name.isascii() and name.isprintable()
    parameter = f'filename="{quote(name)}"' if is_plain else f"filename*={encode_rfc2231(name, 'UTF-8')}"
    guessed = _CONTENT_TYPES.get("." + name.rpartition(".")[2].lower(), "application/octet-stream")
    optional = {
        "Content-Type": attachment.content_type or guessed,
        "Content-ID": attachment.content_id and f"<{attachment.content_id.strip('<>')}>",
        "Content-Description": attachment.content_description,
    }
    headers = "".join(_header(name, value) for name, value in optional.items() if value)
    return f"{headers}Content-Disposition: {attachment.content_disposition.lower()}; {parameter}\r\n"


async def _part(headers: str, content: bytes) -> list[bytes]:
    chunks = [f"{headers}Content-Transfer-Encoding: base64\r\n\r\n".encode()]
    for start in range(0, len(content) + 1, _SLICE_BYTES):
        await asyncio.sleep(0)
        chunks.append(encodebytes(content[start : start + _SLICE_BYTES]).replace(b"\n", b"\r\n"))
    return chunks


def _multipart(subtype: str, parts: list[list[bytes]], message_id: str) -> list[bytes]:
    if len(parts) == 1:
        return parts[0]
    boundary = f"{subtype}_{message_id}"
    chunks = [f'Content-Type: multipart/{subtype}; boundary="{boundary}"\r\n'.encode()]
    for part in parts:
        chunks += [f"\r\n--{boundary}\r\n".encode(), *part]
    return [*chunks, f"\r\n--{boundary}--\r\n".encode()]


async def render(template: Template, replacement_data: str, replacement_headers: list[Pair]) -> Simple:
    """Substitutes the data for the placeholders `{{NAME}}` and `{{NAME.FIELD}}`. Like SES, it escapes no HTML."""
    if (content := template.template_content) is None:
        raise ValueError(NO_STORED_TEMPLATES)
    data: dict[str, Any] = {}
    for document in (template.template_data, replacement_data):
        data |= decode_json_object(document)
    subject, text, html = [await _substitute(each, data) for each in (content.subject, content.text, content.html)]
    replaced = {header.name.lower() for header in replacement_headers}
    headers = [header for header in template.headers if header.name.lower() not in replaced] + replacement_headers
    body = Body(Text(text) if text else None, Text(html) if html else None)
    return Simple(Text(subject), body, headers, template.attachments)


async def _substitute(text: str, data: dict[str, Any]) -> str:
    await asyncio.sleep(0)
    if text.count("{{") > PLACEHOLDERS_MAX:
        raise ValueError(f"A part of a template has at most {PLACEHOLDERS_MAX} placeholders.")
    pieces = _PLACEHOLDER.split(text)
    scalars: dict[int, str] = {}  # By identity. Converting a long integer takes quadratic time.
    for index in range(1, len(pieces), 2):
        value: Any = data
        for key in pieces[index].strip("{}").strip().split("."):
            value = value.get(key, ...) if isinstance(value, dict) else ...
        if value is ... or isinstance(value, dict | list):
            raise ValueError(f"The template data has no text for {pieces[index]!a}. Only substitutions are supported.")
        if not isinstance(value, str) and id(value) not in scalars:
            scalars[id(value)] = "" if value is None else str(value).lower()
        pieces[index] = value if isinstance(value, str) else scalars[id(value)]
    if sum(map(len, pieces)) > RENDERED_CHARACTERS_MAX:
        raise ValueError(f"A rendered part of a template has at most {RENDERED_CHARACTERS_MAX} characters.")
    return "".join(pieces)
