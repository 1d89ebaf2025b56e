"""HPACK header blocks (RFC 7541): a decoder with a cache, and a stateless encoder.

The tables and the Huffman code come from the `hpack` library. The decoding loop is custom for two reasons: it is three
times as fast, and an oversized header list must not desynchronize the table (the library stops midway, which ends the
connection).

A cached block is valid exactly when decoding it again would give the same fields and leave the table unchanged.
Decoding depends only on the block and the dynamic table, so a block is cached only if it did not modify the table, and
the cache is cleared whenever the table changes. This holds for every peer, whatever it indexes and whenever it reads
the settings. See docs/decisions/0005-rpc-engine.md for rejected alternatives.
"""

from functools import lru_cache

import msgspec
from hpack.exceptions import HPACKError, InvalidTableIndex
from hpack.huffman_table import decode_huffman
from hpack.table import HeaderTable

from net.rpc.http2.errors import Http2ErrorCode, RemoteProtocolError
from structures.memoize import memoize

Field = tuple[bytes, bytes]

TABLE_BYTES_MAX = 4096
"""The dynamic table size allowed to peers. It is the protocol's default, so no settings exchange is needed."""
ENTRY_OVERHEAD_BYTES = 32
"""Bytes added to each header field's length when computing a header list's size (RFC 9113, 10.5.1)."""
INTEGER_BYTES_MAX = 5
"""Maximum continuation bytes of an HPACK integer. More could only be an attack."""


class HeaderBlock(msgspec.Struct, eq=False):
    """A decoded header block. Repeated blocks on a connection share one object, so derived data is computed once."""

    fields: tuple[Field, ...]
    oversize: bool = False
    """Whether the header list exceeded its size limit, in which case `fields` is truncated and not validated."""
    valid_as: int = 0
    """A bit set of the roles (request, response, trailers) for which this block has been validated."""
    content_length: int | None = None
    memo: object | None = None
    """A slot in which the layer above can cache what it has parsed from the fields."""


class PartialHeaderBlock(msgspec.Struct):
    """A header block that is waiting for CONTINUATION frames."""

    stream_id: int
    parts: list[bytes]
    size: int
    ends: bool
    self_dependent: bool
    frames: int = 0


class _VersionedHeaderTable(HeaderTable):
    """The library's header table, with a change counter."""

    def __init__(self) -> None:
        super().__init__()
        self.generation = 0

    def add(self, name: bytes, value: bytes) -> None:
        self.generation += 1
        super().add(name, value)

    def resize(self, size: int) -> None:
        if size != self.maxsize:
            self.generation += 1
            self.maxsize = size


@lru_cache(maxsize=4096)
def _decode_huffman_cached(encoded: bytes) -> bytes:
    return _decode_huffman_bytes(encoded)


def _decode_huffman_bytes(encoded: bytes) -> bytes:
    return bytes(decode_huffman(encoded))


SHORT_HUFFMAN_BYTES = 64
"""Encoded strings up to this length are cached per process, because timeouts, paths and tokens repeat."""


OVERSIZE_FACTOR_MAX = 8
"""Multiple of the header list limit at which the connection is closed. One byte can reference a 4 KiB field, so
decoding 256 KiB of such blocks took 150 ms. Legitimate peers never send them.
"""


class HeaderDecoder:
    """Decodes the header blocks of one direction of a connection, in the order received."""

    def __init__(self, list_bytes_max: int, cache_bytes_max: int) -> None:
        self._table = _VersionedHeaderTable()
        self._list_bytes_max = list_bytes_max
        self._cache_bytes_max = cache_bytes_max
        self.cache: dict[bytes, HeaderBlock] = {}
        """Decoded header blocks by their encoding. They match the current HPACK table and do not modify it."""
        self._cache_bytes = 0

    def decode(self, block: bytes) -> HeaderBlock:
        """Decodes a header block. Raises RemoteProtocolError (COMPRESSION_ERROR) for invalid HPACK."""
        cached = self.cache.get(block)
        if cached is not None:
            return cached
        generation = self._table.generation
        try:
            decoded, size = self._decode_fields(block)
        except (HPACKError, IndexError) as error:
            raise RemoteProtocolError(Http2ErrorCode.COMPRESSION_ERROR, f"header block: {error}") from None
        if self._table.generation != generation:
            self.cache.clear()
            self._cache_bytes = 0
        elif not decoded.oversize:
            self._add_to_cache(block, decoded, size)
        return decoded

    def _add_to_cache(self, block: bytes, decoded: HeaderBlock, size: int) -> None:
        cost = 2 * (len(block) + size)
        if cost > self._cache_bytes_max // 4:
            return
        if self._cache_bytes + cost > self._cache_bytes_max:
            # Clearing is amortized O(1), and a smarter eviction would not help a peer whose blocks never repeat.
            self.cache.clear()
            self._cache_bytes = 0
        self.cache[block] = decoded
        self._cache_bytes += cost

    def _decode_fields(self, block: bytes) -> tuple[HeaderBlock, int]:
        table = self._table
        fields: list[Field] = []
        size = 0
        at = 0
        end = len(block)
        while at < end:
            first = block[at]
            if first & 0x80:  # Indexed field (section 6.1).
                index = first & 0x7F
                at += 1
                if index == 0x7F:
                    index, at = _decode_long_integer(block, at, 0x7F)
                field = table.get_by_index(index)
            elif first & 0x60 == 0x20:  # Table size update (section 6.3).
                if fields or size:
                    raise RemoteProtocolError(
                        Http2ErrorCode.COMPRESSION_ERROR, "table size update after the first field"
                    )
                limit = first & 0x1F
                at += 1
                if limit == 0x1F:
                    limit, at = _decode_long_integer(block, at, 0x1F)
                if limit > TABLE_BYTES_MAX:
                    raise RemoteProtocolError(
                        Http2ErrorCode.COMPRESSION_ERROR, f"table size {limit} above {TABLE_BYTES_MAX}"
                    )
                table.resize(limit)
                continue
            else:  # Literal field, indexed or not (sections 6.2.1 to 6.2.3).
                adds_to_table = first & 0x40
                mask = 0x3F if adds_to_table else 0x0F
                index = first & mask
                at += 1
                if index == mask:
                    index, at = _decode_long_integer(block, at, mask)
                if index:
                    name, _ = table.get_by_index(index)
                else:
                    name, at = _decode_string(block, at)
                value, at = _decode_string(block, at)
                field = (name, value)
                if adds_to_table:
                    table.add(name, value)
            name, value = field
            size += len(name) + len(value) + ENTRY_OVERHEAD_BYTES
            # Beyond the limit, fields are dropped, but the table must stay in sync with the peer's.
            if size <= self._list_bytes_max:
                fields.append(field)
            elif size > OVERSIZE_FACTOR_MAX * self._list_bytes_max:
                raise RemoteProtocolError(Http2ErrorCode.ENHANCE_YOUR_CALM, "a header list far above the size limit")
        return HeaderBlock(tuple(fields), oversize=size > self._list_bytes_max), size


def _decode_long_integer(block: bytes, at: int, prefix: int) -> tuple[int, int]:
    """Decodes the rest of an integer whose prefix is full (section 5.1). Returns it and the next position."""
    value = prefix
    shift = 0
    for _ in range(INTEGER_BYTES_MAX):
        byte = block[at]
        at += 1
        value += (byte & 0x7F) << shift
        if not byte & 0x80:
            return value, at
        shift += 7
    raise InvalidTableIndex("an integer that is too long")


def _decode_string(block: bytes, at: int) -> tuple[bytes, int]:
    """Decodes a string literal (section 5.2). Returns it and the next position."""
    first = block[at]
    length = first & 0x7F
    at += 1
    if length == 0x7F:
        length, at = _decode_long_integer(block, at, 0x7F)
    stop = at + length
    if stop > len(block):
        raise InvalidTableIndex("a string longer than its block")
    raw = block[at:stop]
    is_huffman_coded = first & 0x80
    if is_huffman_coded:
        raw = _decode_huffman_cached(raw) if length <= SHORT_HUFFMAN_BYTES else _decode_huffman_bytes(raw)
    return raw, stop


TABLE_SIZE_ZERO = b"\x20"
"""A table size update that starts the first block sent on a connection, since the encoder uses no dynamic table. A peer
that lowers its table size may require it (RFC 7541 section 4.2).
"""

NEVER_INDEXED_FIELDS = frozenset({b"authorization", b"cookie", b"proxy-authorization", b"set-cookie", b"token"})
"""Fields that are encoded as never-indexed (RFC 7541 section 7.1.3)."""

# In reverse order, so that a name with several entries maps to its lowest index.
_STATIC_ENTRIES = list(enumerate(HeaderTable.STATIC_TABLE, 1))[::-1]
_STATIC_FULL = {field: index for index, field in _STATIC_ENTRIES}
_STATIC_NAME = {name: index for index, (name, _) in _STATIC_ENTRIES}
_CACHED_VALUE_BYTES_MAX = 128


def encode_headers(fields: tuple[Field, ...] | list[Field]) -> bytes:
    """Encodes a header block without the dynamic table, so the result is deterministic and can be cached."""
    parts = []
    for field in fields:
        _, value = field
        encode = _encode_cached if len(value) <= _CACHED_VALUE_BYTES_MAX else _encode_field
        parts.append(encode(field))
    return b"".join(parts)


def _encode_field(field: Field) -> bytes:
    name, value = field
    index = _STATIC_FULL.get(field)
    if index is not None:
        return bytes((0x80 | index,))  # Indexed field (section 6.1).
    # A literal field that is never indexed (section 6.2.3) or not indexed (section 6.2.2).
    pattern = 0x10 if name in NEVER_INDEXED_FIELDS else 0x00
    index = _STATIC_NAME.get(name)
    head = _encode_integer(index, 0x0F, pattern) if index is not None else bytes((pattern,)) + _encode_string(name)
    return head + _encode_string(value)


_encode_cached = memoize(4096, weigh=lambda field: 2 * (len(field[0]) + len(field[1])))(_encode_field)


def _encode_string(value: bytes) -> bytes:
    return _encode_integer(len(value), 0x7F, 0) + value


def _encode_integer(value: int, mask: int, pattern: int) -> bytes:
    if value < mask:
        return bytes((pattern | value,))
    out = bytearray((pattern | mask,))
    value -= mask
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
