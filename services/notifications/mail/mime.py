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
from html import unescape
from html.entities import html5

from runtime.pacing import SLICE_US, CooperativeYielder
from services.notifications.mail.headers import Header, choose_codec, decode_words, valid_text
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
TAGS_MAX = 10

_NOT_BASE64 = bytes(byte for byte in range(256) if not (bytes([byte]).isalnum() or byte in b"+/="))
_BOUNDARY_END = re.compile(rb"(--)?[ \t\r]{0,100}(?:\n|\Z)")
_HTML_TOKEN = re.compile(
    r"<(script|style|title)\b(?>[^<]+|<(?!/\1))*+|<!--(?>[^-]+|-(?!->))*+(?:-->)?"
    r"""|<(?P<tag>[/!?]?[a-z]\w{0,15}+)(?P<rest>(?>[^>=]+|=\s*(?:"[^"]*"?|'[^']*'?)?){0,1000}+)>?"""
    r"|(?P<text>&#?\w{1,32};|.[^<&]{0,4096})",
    re.DOTALL | re.IGNORECASE,
)
"""An unclosed element, comment or tag extends to the end, as in a browser, so no text is scanned twice."""
_HREF = re.compile(r"""(?<![\w-])href\s*+=\s*+(?:"([^"]{0,4096})|'([^']{0,4096})|(\S{0,4096}))""", re.IGNORECASE)
_NAMED_REFERENCE = re.compile(r"&([A-Za-z0-9]{1,32}[;=]?)")
_META_CHARSET = re.compile(rb"""<meta\s[^<>]*?charset ?= ?["']?(?!utf-16)([\w-]{1,40})""", re.IGNORECASE)
_BLOCK_TAG = re.compile(r"br|/?(?:p|div|tr|li|h\d|table|blockquote)")


def _unescape_attribute(value: str) -> str:
    """Expands character references, but not names such as those in `?a&copy=1&region` (HTML, section 13.2.5.73)."""
    return unescape(_NAMED_REFERENCE.sub(lambda name: name[0] if name[1] in html5 else f"&amp;{name[1]}", value))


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
        kind = header.content_type
        if kind.startswith("multipart/"):
            boundary = header.parameter("boundary").rstrip().encode()
            spans = await self._split(boundary, header.end, end) if boundary and len(path) < DEPTH_MAX else []
            for number, span in enumerate(spans, 1):
                if self._parts_left:
                    self._parts_left -= 1
                    await self._add_parts(Header(self.raw, *span), *span, (*path, number))
            if spans or not self._parts_left:
                return
            kind = "text/plain"
        name = decode_words(header.parameter("filename", "content-disposition") or header.parameter("name"))
        content_id = decode_words(header.get("content-id")).strip("<>")
        encoding = header.get("content-transfer-encoding").lower()
        is_file = bool(name) or kind == "application/octet-stream" or not (path or kind.startswith("text/"))
        is_attachment = header.disposition == "attachment" or (is_file and not header.disposition and not content_id)
        part_id = ".".join(map(str, path)) or "0"
        charset = header.parameter("charset")
        self.parts.append(Part(part_id, header.end, end, kind, charset, encoding, name, content_id, is_attachment))

    async def _split(self, boundary: bytes, start: int, end: int) -> list[tuple[int, int]]:
        """Returns the spans of the children of a multipart body. The closing delimiter may be missing."""
        raw = self.raw
        delimiter = b"\n--" + boundary
        position = start - 1
        spans = list[tuple[int, int]]()
        child = None
        while position < end and len(spans) < self._parts_left and self._matches_left:
            found = raw.find(delimiter, position, min(end, position + SLICE_BYTES + len(delimiter)))
            await self.pace(100)
            position = position + SLICE_BYTES if found < 0 else found + 1
            self._matches_left -= found >= 0
            if found < 0 or not (line_end := _BOUNDARY_END.match(raw, found + len(delimiter), end)):
                continue
            if child is not None:
                spans.append((child, max(child, found - (raw[found - 1 : found] == b"\r"))))
            if line_end[1]:
                return spans
            child = line_end.end()
        return spans if child is None else [*spans, (child, end)]

    async def slices(self, part: Part) -> AsyncIterator[bytes]:
        """Yields the content of a part without its transfer encoding."""
        rest = b""
        for start in range(part.start, part.end, SLICE_BYTES):
            end = min(start + SLICE_BYTES, part.end)
            data = rest + self.raw[start:end]
            if part.encoding == "base64":
                *blocks, last = data.translate(None, _NOT_BASE64).split(b"=")  # More data can follow the padding.
                cut = len(last) if end == part.end else len(last) // 4 * 4
                blocks = [*filter(None, blocks), last[:cut]]
                rest = last[cut:]
                data = b"".join(
                    binascii.a2b_base64(each[: len(each) - (len(each) % 4 == 1)] + b"==") for each in blocks
                )
                await self.pace(len(blocks))
            elif part.encoding == "quoted-printable":
                escape = data.find(b"=", -2) if end < part.end else -1
                cut = len(data) if escape < 0 else escape
                data, rest = binascii.a2b_qp(data[:cut]), data[cut:]
            yield data
            await self.pace(500)

    async def body(self, content_type: str) -> str:
        """Returns the text of the unnamed parts that have this type, or else of the first inline file that has it."""
        pieces = list[str]()
        left = TEXT_BYTES_MAX
        parts = [part for part in self.parts if part.is_body and part.content_type == content_type]
        for part in [part for part in parts if not part.file_name] or parts[:1]:
            if left <= 0:
                self.is_truncated = True
                break
            data = bytearray()
            async for piece in self.slices(part):
                self.is_truncated |= len(piece) > left - len(data)
                data += piece[: left - len(data)]
            left -= len(data)
            pieces += ["\n"] * bool(pieces)
            meta = _META_CHARSET.search(data, 0, 4096) if content_type == "text/html" else None
            codec = choose_codec(bytes(data), part.charset or (meta[1].decode() if meta else ""))
            decoder = codecs.getincrementaldecoder(codec)("replace")
            for start in range(0, len(data), SLICE_BYTES):
                encoded = bytes(data[start : start + SLICE_BYTES])
                try:
                    pieces.append(valid_text(decoder.decode(encoded, start + SLICE_BYTES >= len(data))))
                except (UnicodeError, RuntimeError):  # The ISO 2022 codecs raise them for some escape sequences.
                    pieces.append(encoded.decode("cp1252", "replace"))
                await self.pace(len(encoded) // 8)
        return "".join(pieces)

    async def html_as_text(self, html: str) -> str:
        """Returns the visible text of the start of an HTML document, with the address of each link after its text."""
        lines = [list[str]()]
        link = ""
        self.is_truncated |= len(html) > 2 * SEARCH_CHARS_MAX
        for token in _HTML_TOKEN.finditer(html, 0, 2 * SEARCH_CHARS_MAX):
            await self.pace(5 + len(token[0]) // 8 + token[0].count("&"))
            tag = (token["tag"] or "").lower()
            if text := token["text"]:
                lines[-1].append(unescape(text))
            elif tag == "a":
                link = "".join(href.groups("")).strip() if (href := _HREF.search(token["rest"])) else ""
            elif tag == "/a" and link:
                lines[-1].append(f" ( {_unescape_attribute(link)} )")
                link = ""
            elif tag == "td":
                lines[-1].append(" ")
            elif lines[-1] and _BLOCK_TAG.fullmatch(tag):
                lines[-1:] = [[" ".join("".join(lines[-1]).split())], []]
        lines[-1] = [" ".join("".join(lines[-1]).split())]
        return "\n".join([text for (text,) in lines if text])

    async def summarize(
        self, sender: str, recipients: Sequence[str], user: str, created_ms: int
    ) -> tuple[Summary, str, tuple[str, ...]]:
        """Returns the summary, the search text and the tags."""
        header = self.header
        addresses = dict[str, list[Address]]()
        for name in ADDRESS_FIELDS:
            addresses[name] = header.addresses(name)
            if len(header.get(name)) > 1000 or len(header.fields.get(name, ())) > 1:
                await self.pace(SLICE_US)
        named = {each.address.lower() for name in ("to", "cc", "bcc") for each in addresses[name]}
        hidden = (valid_text(each) for each in dict.fromkeys(recipients) if each.lower() not in named)
        addresses["bcc"] += [Address("", each) for each in hidden]
        subject = decode_words(header.get("subject"))
        sender = valid_text(sender)
        html = await self.html_as_text(await self.body("text/html"))
        text = (await self.body("text/plain"))[:SEARCH_CHARS_MAX]
        snippet = " ".join((html or text).split(maxsplit=SNIPPET_CHARS)[:SNIPPET_CHARS])
        snippet = snippet[:SNIPPET_CHARS] + "..." * (len(snippet) > SNIPPET_CHARS)
        message_id = decode_words(header.get("message-id")).strip("<>")
        counts = len(self.attachments), len(self.inline)
        summary = Summary(sender, valid_text(user), created_ms, message_id, subject, addresses, snippet, *counts)
        everyone = [each for found in addresses.values() for each in found]
        words = [subject, sender, *(f"{each.name} {each.address}" for each in everyone)]
        words += [*(part.file_name for part in self.attachments), html, text]
        tags = decode_words(header.get("x-tags")).split(",")
        tags += [tag for each in everyone for tag in each.address.rpartition("@")[0].split("+")[1:]]
        tags = [" ".join(re.findall(r"[\w.@-]+", tag[:100], re.ASCII)) for tag in tags[: 10 * TAGS_MAX]]
        unique = {tag.lower(): tag for tag in tags if tag}
        return (
            summary,
            normalize(" ".join(words)[:SEARCH_CHARS_MAX]),
            tuple(sorted(unique.values(), key=str.lower)[:TAGS_MAX]),
        )
