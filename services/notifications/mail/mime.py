"""Finds and decodes the parts of a message in slices, between which other tasks run. It accepts any bytes.

The standard library's parser is not used, because it keeps an object for every line,
has no limits on depth or parts, and decodes a part in one step.
"""

import asyncio
import binascii
import codecs
import re
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from itertools import chain

from runtime.pacing import SLICE_US, CooperativeYielder
from services.notifications.mail.headers import Header, choose_codec, decode_words, valid_text
from services.notifications.mail.html_text import visible_text
from services.notifications.mail.search import ADDRESS_FIELDS, normalize
from services.notifications.mail.state import Address, Summary

DEPTH_MAX = 20
PARTS_MAX = 512
"""Includes multiparts, and leaves room for the body of an SES message with 500 attachments."""
BOUNDARY_MATCHES_MAX = 20_000
"""The number of lines that start like a boundary, after which the rest of a message is not split."""
SLICE_BYTES = 32 << 10
TEXT_BYTES_MAX = 4 << 20
"""The length at which the text and the HTML of a message are truncated for display."""
SEARCH_CHARS_MAX = 256 << 10
SNIPPET_CHARS = 200
HTML_CHARS_MAX = 2 * SEARCH_CHARS_MAX
"""The length of the HTML that is converted to text."""
TAGS_MAX = 10
TAG_CHARS_MAX = 100
META_SEARCH_BYTES = 4096
"""The part of an HTML document in which a `<meta>` element can name the character set."""

_NOT_BASE64 = bytes(byte for byte in range(256) if not (bytes([byte]).isalnum() or byte in b"+/="))
_BOUNDARY_END = re.compile(rb"(?P<closing>--)?[ \t\r]{0,100}(?:\n|\Z)")
_META_CHARSET = re.compile(rb"""<meta\s[^<>]*?charset ?= ?["']?(?!utf-16)([\w-]{1,40})""", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Part:
    """A MIME part that contains no others. Its encoded content is `raw[start:end]`."""

    part_id: str
    start: int
    end: int
    content_type: str
    charset: str
    encoding: str
    file_name: str
    content_id: str
    is_attachment: bool

    @property
    def is_body(self) -> bool:
        return not self.is_attachment and self.content_type in ("text/plain", "text/html")


class Mail:
    """A message with its header. `parse` finds the parts."""

    def __init__(self, raw: bytes, turns: asyncio.Lock | None = None) -> None:
        self.raw = raw
        self.header = Header(raw, 0, len(raw))
        self.parts: list[Part] = []
        self.is_truncated = False
        """Whether `body` or `html_as_text` has omitted the end of a text."""
        self.pace = CooperativeYielder(turns).record_work
        """Records the approximate CPU time of a step in microseconds, and lets other tasks run when that is due."""
        self._parts_left = PARTS_MAX
        self._matches_left = BOUNDARY_MATCHES_MAX

    @classmethod
    async def parse(cls, raw: bytes, turns: asyncio.Lock | None = None) -> "Mail":
        await CooperativeYielder(turns).wait_for_turn()
        mail = cls(raw, turns)
        await mail._add_parts(mail.header, 0, len(raw), ())
        return mail

    @property
    def attachments(self) -> list[Part]:
        return [part for part in self.parts if part.is_attachment]

    @property
    def inline(self) -> list[Part]:
        others = (part for part in self.parts if not part.is_attachment)
        return [part for part in others if part.file_name or (part.content_id and not part.is_body)]

    async def _add_parts(self, header: Header, start: int, end: int, path: tuple[int, ...]) -> None:
        await self.pace(200 + 2 * (header.end - start))
        if not header.content_type.startswith("multipart/"):
            self._add_leaf(header, header.content_type, end, path)
            return
        boundary = header.parameter("boundary").rstrip().encode()
        spans = []
        if boundary and len(path) < DEPTH_MAX:
            spans = await self._split(boundary, header.end, end)
        if not spans and self._parts_left:  # A multipart that cannot be split is shown as text.
            self._add_leaf(header, "text/plain", end, path)
        for number, (child_start, child_end) in enumerate(spans, 1):
            if not self._parts_left:
                return
            self._parts_left -= 1
            child = Header(self.raw, child_start, child_end)
            await self._add_parts(child, child_start, child_end, (*path, number))

    def _add_leaf(self, header: Header, kind: str, end: int, path: tuple[int, ...]) -> None:
        name = decode_words(header.parameter("filename", "content-disposition") or header.parameter("name"))
        content_id = decode_words(header.get("content-id")).strip("<>")
        encoding = header.get("content-transfer-encoding").lower()
        if header.disposition:
            is_attachment = header.disposition == "attachment"
        else:
            is_binary_message = not path and not kind.startswith("text/")
            is_file = bool(name) or kind == "application/octet-stream" or is_binary_message
            is_attachment = is_file and not content_id
        part_id = ".".join(map(str, path)) or "0"
        charset = header.parameter("charset")
        self.parts.append(Part(part_id, header.end, end, kind, charset, encoding, name, content_id, is_attachment))

    async def _split(self, boundary: bytes, start: int, end: int) -> list[tuple[int, int]]:
        """Returns the spans of the children of a multipart body. The closing delimiter may be missing."""
        raw = self.raw
        delimiter = b"\n--" + boundary
        position = start - 1  # The first delimiter starts with the header's last line feed.
        spans = list[tuple[int, int]]()
        child_start = None
        while position < end and len(spans) < self._parts_left and self._matches_left:
            delimiter_start = raw.find(delimiter, position, min(end, position + SLICE_BYTES + len(delimiter)))
            await self.pace(100)
            if delimiter_start < 0:
                position += SLICE_BYTES
                continue
            position = delimiter_start + 1
            self._matches_left -= 1
            line_end = _BOUNDARY_END.match(raw, delimiter_start + len(delimiter), end)
            if line_end is None:
                continue
            if child_start is not None:
                child_end = delimiter_start
                if raw.endswith(b"\r", 0, child_end):
                    child_end -= 1
                spans.append((child_start, max(child_start, child_end)))
            if line_end["closing"]:
                return spans
            child_start = line_end.end()
        if child_start is not None:
            spans.append((child_start, end))
        return spans

    async def slices(self, part: Part) -> AsyncIterator[bytes]:
        """Yields the content of a part without its transfer encoding."""
        rest = b""
        for start in range(part.start, part.end, SLICE_BYTES):
            end = min(start + SLICE_BYTES, part.end)
            is_last = end == part.end
            data = rest + self.raw[start:end]
            if part.encoding == "base64":
                blocks, rest = _split_base64(data, is_last=is_last)
                data = b"".join(map(_decode_base64, blocks))
                await self.pace(len(blocks))
            elif part.encoding == "quoted-printable":
                complete, rest = _split_quoted_printable(data, is_last=is_last)
                data = binascii.a2b_qp(complete)
            yield data
            await self.pace(500)

    async def body(self, content_type: str) -> str:
        """Returns the text of the unnamed parts that have this type, or else of the first inline file that has it."""
        candidates = [part for part in self.parts if part.is_body and part.content_type == content_type]
        unnamed = [part for part in candidates if not part.file_name]
        pieces = list[str]()
        bytes_left = TEXT_BYTES_MAX
        for part in unnamed or candidates[:1]:
            if bytes_left <= 0:
                self.is_truncated = True
                break
            data = await self._read_head(part, bytes_left)
            bytes_left -= len(data)
            if pieces:
                pieces.append("\n")
            pieces += await self._decode_text(part, data)
        return "".join(pieces)

    async def _read_head(self, part: Part, bytes_max: int) -> bytes:
        data = bytearray()
        async for piece in self.slices(part):
            room = bytes_max - len(data)
            if len(piece) > room:
                self.is_truncated = True
            data += piece[:room]
        return bytes(data)

    async def _decode_text(self, part: Part, data: bytes) -> list[str]:
        """Returns the text of each slice of a part's content."""
        charset = part.charset
        if not charset and part.content_type == "text/html":
            meta = _META_CHARSET.search(data, 0, META_SEARCH_BYTES)
            charset = meta[1].decode() if meta else ""
        decoder = codecs.getincrementaldecoder(choose_codec(data, charset))("replace")
        pieces = []
        for start in range(0, len(data), SLICE_BYTES):
            encoded = data[start : start + SLICE_BYTES]
            is_last = start + SLICE_BYTES >= len(data)
            try:
                text = decoder.decode(encoded, is_last)
            except (UnicodeError, RuntimeError):  # The ISO 2022 codecs raise them for some escape sequences.
                text = encoded.decode("ascii", "replace")
            pieces.append(valid_text(text))
            await self.pace(len(encoded) // 8)
        return pieces

    async def html_as_text(self, html: str) -> str:
        """Returns the visible text of the start of an HTML document."""
        if len(html) > HTML_CHARS_MAX:
            self.is_truncated = True
        return await visible_text(html[:HTML_CHARS_MAX], self.pace)

    async def summarize(
        self, sender: str, recipients: Sequence[str], user: str, created_ms: int
    ) -> tuple[Summary, str, tuple[str, ...]]:
        """Returns the summary, the search text and the tags."""
        addresses = await self._addresses(recipients)
        subject = decode_words(self.header.get("subject"))
        sender = valid_text(sender)
        html = await self.html_as_text(await self.body("text/html"))
        text = await self.body("text/plain")
        text = text[:SEARCH_CHARS_MAX]
        message_id = decode_words(self.header.get("message-id")).strip("<>")
        snippet = _snippet(html or text)
        attachments = self.attachments
        summary = Summary(
            sender,
            valid_text(user),
            created_ms,
            message_id,
            subject,
            addresses,
            snippet,
            len(attachments),
            len(self.inline),
        )
        mailboxes = list(chain.from_iterable(addresses.values()))
        words = [subject, sender]
        words += [f"{mailbox.name} {mailbox.address}" for mailbox in mailboxes]
        words += [part.file_name for part in attachments]
        words += [html, text]
        search_text = normalize(" ".join(words)[:SEARCH_CHARS_MAX])
        return summary, search_text, _tags(self.header, mailboxes)

    async def _addresses(self, recipients: Sequence[str]) -> dict[str, list[Address]]:
        """Returns the mailboxes of each address field. The recipients that the header does not name count as `bcc`."""
        header = self.header
        addresses = dict[str, list[Address]]()
        for field in ADDRESS_FIELDS:
            addresses[field] = header.addresses(field)
            is_slow = len(header.get(field)) > 1000 or len(header.fields.get(field, ())) > 1
            if is_slow:
                await self.pace(SLICE_US)
        named = {mailbox.address.lower() for mailbox in addresses["to"] + addresses["cc"] + addresses["bcc"]}
        for recipient in dict.fromkeys(recipients):
            if recipient.lower() not in named:
                addresses["bcc"].append(Address("", valid_text(recipient)))
        return addresses


def _split_base64(data: bytes, *, is_last: bool) -> tuple[list[bytes], bytes]:
    """Returns the blocks between padding, and the incomplete group of four that belongs to the next slice."""
    *padded, last = data.translate(None, _NOT_BASE64).split(b"=")  # More data can follow the padding.
    complete = len(last) if is_last else len(last) // 4 * 4
    blocks = [block for block in padded if block]
    blocks.append(last[:complete])
    return blocks, last[complete:]


def _decode_base64(block: bytes) -> bytes:
    if len(block) % 4 == 1:  # A single character has too few bits for a byte.
        block = block[:-1]
    return binascii.a2b_base64(block + b"==")


def _split_quoted_printable(data: bytes, *, is_last: bool) -> tuple[bytes, bytes]:
    """Returns the part that can be decoded, and the incomplete escape sequence that belongs to the next slice."""
    escape = data.find(b"=", -2)
    if is_last or escape < 0:
        return data, b""
    return data[:escape], data[escape:]


def _snippet(text: str) -> str:
    words = text.split(maxsplit=SNIPPET_CHARS)
    snippet = " ".join(words[:SNIPPET_CHARS])
    if len(snippet) > SNIPPET_CHARS:
        return snippet[:SNIPPET_CHARS] + "..."
    return snippet


def _tags(header: Header, mailboxes: Sequence[Address]) -> tuple[str, ...]:
    """Returns the tags in `X-Tags`, and in addresses of the form `name+tag@host`."""
    candidates = decode_words(header.get("x-tags")).split(",")
    for mailbox in mailboxes:
        local_part = mailbox.address.rpartition("@")[0]
        candidates += local_part.split("+")[1:]
    tags = {}
    for candidate in candidates[: 10 * TAGS_MAX]:  # Some are empty or repeated.
        words = re.findall(r"[\w.@-]+", candidate[:TAG_CHARS_MAX], re.ASCII)
        if tag := " ".join(words):
            tags[tag.lower()] = tag
    return tuple(sorted(tags.values(), key=str.lower)[:TAGS_MAX])
