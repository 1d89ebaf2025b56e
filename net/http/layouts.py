"""Splits and validates a header block without a loop over its lines.

A peer sends the same header names in the same order in most of its messages, even if the values (signatures, dates,
IDs) never repeat. That sequence of names is the block's *layout*. A layout is validated and analyzed once and then
cached, so a new block needs only one split, one scan for control characters and one lookup.
"""

import re
from collections.abc import Callable, Sequence
from typing import Generic, TypeVar

from net.http.fields import CACHE_ENTRIES_MAX, CACHE_KEY_BYTES_MAX, FIELD, CachingHeaderParser, MessageFields
from net.http.message import Headers

LayoutT = TypeVar("LayoutT")

LAYOUTS_MAX = 256
"""Maximum layouts per cache. A full cache is cleared."""
LAYOUT_FIELDS_MAX = 64
"""Maximum fields of a layout. Larger blocks are parsed line by line."""
_split_at_names = re.compile(rb"\r\n([^:\r]++:[\t ]*+)").split
"""Splits a head into its start line and each field's prefix and value."""
_FIELD_BYTES = bytes([0x09, *range(0x20, 0x7F), *range(0x80, 0x100)])
"""The bytes that `FIELD` allows in a value."""


def decode_headers(names: Sequence[str], values: Sequence[bytes]) -> Headers:
    """Returns the headers with the `values` that `LayoutCache.split` returned for `names`."""
    # Strip before decoding: `str.rstrip` would also remove the bytes 0x85 and 0xA0, which belong to the value.
    texts = b"\n".join(map(bytes.rstrip, values)).decode("latin-1").split("\n")
    return Headers(list(zip(names, texts)))  # noqa: B905 - the lengths are equal, and `strict` is slow


def layout_pattern(prefixes: Sequence[bytes]) -> bytes:
    """Returns a regular expression for the header blocks of one layout, including their empty line. Its groups are the
    values that `LayoutCache.split` returns.
    """
    return b"".join(re.escape(prefix) + rb"(?![\t ])([\t -~\x80-\xff]*+)\r\n" for prefix in prefixes) + rb"\r\n"


class LayoutCache(Generic[LayoutT]):
    """A header block splitter that caches the caller's analysis of each layout."""

    def __init__(self, analyze: Callable[[Sequence[bytes], Sequence[bytes]], LayoutT | None]) -> None:
        """Creates a cache. `analyze` receives each field's lower-case name and its prefix (the name as sent, the colon
        and the whitespace before the value). It returns None for a layout that the caller does not support.
        """
        self._analyze = analyze
        self._layouts: dict[bytes, LayoutT | None] = {}
        self._block_hashes: set[int] = set()

    def split(self, head: bytes) -> tuple[LayoutT, list[bytes]] | None:
        """Returns the layout and the values of the header fields in `head`. Values keep trailing whitespace.

        `head` is a start line, which may be empty and is not parsed, and then each field preceded by CRLF. Returns None
        if a field is malformed, or if the layout is too large or not supported.
        """
        parts = _split_at_names(head, LAYOUT_FIELDS_MAX)  # The start line, then a prefix and a value for each field.
        # The split consumed one CRLF per field. Any other CR, LF or control character makes the count too high.
        control_bytes = head.translate(None, _FIELD_BYTES)
        if len(control_bytes) != len(parts) - 1:
            return None
        prefixes = parts[1::2]
        key = b"\n".join(prefixes)
        try:
            layout = self._layouts[key]
        except KeyError:
            layout = self._add_layout(key, prefixes)
        if layout is None:
            return None
        values = parts[2::2]
        return layout, values

    def is_repeated(self, block: bytes) -> bool:
        """Records `block` and returns whether it was seen recently, in which case its parsed form is worth caching."""
        hashes = self._block_hashes
        block_hash = hash(block)
        if block_hash in hashes:
            return True
        if len(hashes) >= CACHE_ENTRIES_MAX:
            hashes.clear()
        hashes.add(block_hash)
        return False

    def _add_layout(self, key: bytes, prefixes: Sequence[bytes]) -> LayoutT | None:
        if len(key) > CACHE_KEY_BYTES_MAX:
            return None
        names = [field[1].lower() for field in map(FIELD, prefixes) if field is not None]
        if len(names) < len(prefixes):
            return None
        if len(self._layouts) >= LAYOUTS_MAX:
            self._layouts.clear()
        layout = self._analyze(names, prefixes)
        self._layouts[key] = layout
        return layout


class LayoutHeaderParser(CachingHeaderParser[Headers]):
    """A parser that produces `Headers` from cached layouts. It parses other blocks line by line."""

    def __init__(self, names: frozenset[bytes]) -> None:
        """Creates a parser. `names` is `REQUEST_CONTROL_HEADERS` or `RESPONSE_CONTROL_HEADERS`."""
        super().__init__(lambda fields: Headers.from_lines(fields.lines), names)
        self._layouts = LayoutCache(self._analyze)

    def parse(self, block: bytes, status: int = 0) -> MessageFields[Headers]:
        # `split` expects an empty start line, and no CRLF CRLF at the end.
        split = self._layouts.split(b"\r\n" + block[:-4])
        if split is None:
            return super().parse(block, status)
        (names, control_positions), values = split
        lines = block.split(b"\r\n")
        del lines[-2:]  # The final CRLF and the empty line leave two empty parts.
        interpreted = []
        for index, name in control_positions:
            line = lines[index]
            entry = self._interpreted_lines.get(line) or self._interpret(line, name, values[index])
            interpreted.append(entry)
        fields: MessageFields[Headers] = MessageFields(lines, interpreted)
        if status:
            fields.status = status
        fields.is_new = not self._layouts.is_repeated(block)
        fields.view = decode_headers(names, values)
        return fields

    def _analyze(self, names: Sequence[bytes], _: Sequence[bytes]) -> tuple[list[str], list[tuple[int, bytes]]]:
        """Returns the decoded names, and the position and name of each field that the parser interprets."""
        decoded_names = [name.decode() for name in names]
        control_positions = [(index, name) for index, name in enumerate(names) if name in self._names]
        return decoded_names, control_positions
