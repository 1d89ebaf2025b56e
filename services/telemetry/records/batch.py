"""The stored format of a batch of spans or log records. Each of its three values starts with a format version.

| value | contents |
|---|---|
| header | the time range, the distinct operations, and the hashes of the distinct trace IDs |
| columns | one array per field of `ROW`, compressed |
| payload | the resources and scopes, and the records as the client encoded them, compressed |
"""

import struct
from collections.abc import Sequence
from functools import cached_property
from itertools import chain
from typing import NamedTuple, TypeAlias

import msgspec
import numpy as np
import numpy.ma  # Otherwise the first `np.unique` imports it, which blocks the event loop.
import zstandard
from numpy.typing import NDArray

VERSION = b"\x01"
ROW = np.dtype(
    [
        ("trace_high", ">u8"),
        ("trace_low", ">u8"),
        ("span_id", ">u8"),
        ("parent_id", ">u8"),
        ("time_ns", "<u8"),
        ("duration_ns", "<u8"),
        ("offset", "<u4"),
        ("size", "<u4"),
        ("operation", "<u2"),
        ("origin", "<u2"),
        ("level", "u1"),
    ]
)
"""The dtype of a span or log row. `level` is the span status or log severity number. Missing IDs are zero."""
pack_row = struct.Struct("<16s8s8sQQIIHHB").pack

Rows: TypeAlias = NDArray[np.void]
Operation: TypeAlias = tuple[str, str, int]
"""A service name, a span name and a span kind. Log records have only the service name."""


class ResourceAndScope(NamedTuple):
    """The encoded OTLP resource and instrumentation scope of a record."""

    resource: bytes
    scope: bytes


class RecordChunk(NamedTuple):
    """Validated records with the same OTLP resource and scope. Offsets and operation numbers are chunk-local."""

    origin: ResourceAndScope
    operations: list[Operation]
    rows: bytes
    data: bytes

    @property
    def size(self) -> int:
        """The chunk's approximate uncompressed size in bytes. It also bounds a batch's rows and operations."""
        names = sum(len(service) + len(name) for service, name, _ in self.operations)
        return len(self.rows) + len(self.data) + sum(map(len, self.origin)) + names


class Header(msgspec.Struct, frozen=True, array_like=True):
    """The header of a record batch, which a query reads to decide whether to decode the batch."""

    received_s: float
    count: int
    data_bytes: int
    """The size in bytes of the batch's stored columns and payload."""
    min_time_ns: int
    max_time_ns: int
    operations: list[Operation]
    trace_hashes: bytes

    @property
    def hashes(self) -> list[int]:
        """The hashes of the distinct trace IDs."""
        hashes: list[int] = np.frombuffer(self.trace_hashes, "<u8").tolist()
        return hashes


_decode_header = msgspec.msgpack.Decoder(Header).decode
_decode_payload = msgspec.msgpack.Decoder(tuple[list[ResourceAndScope], bytes]).decode
_compress = zstandard.ZstdCompressor(level=1).compress
_decompress = zstandard.ZstdDecompressor().decompress


def strip_version(value: bytes) -> bytes:
    """Returns a stored value without its format version. Raises ValueError if the version is unknown."""
    if value[:1] != VERSION:
        raise ValueError(f"a stored telemetry record has the unknown format version {value[:1].hex()}")
    return value[1:]


def decode_header(value: bytes) -> Header:
    """Decodes the stored header of a record batch."""
    return _decode_header(strip_version(value))


def hash_rows(rows: Rows) -> NDArray[np.uint64]:
    """Returns the hash of each row's trace ID. Hashes are stored on disk, so the algorithm must not change."""
    return _splitmix64(_splitmix64(rows["trace_high"].astype(np.uint64)) ^ rows["trace_low"])


def hash_trace_ids(trace_ids: Sequence[bytes]) -> list[int]:
    """Returns the hashes of 16-byte trace IDs."""
    hashes: list[int] = hash_rows(np.frombuffer(b"".join(trace_ids), np.dtype(ROW.descr[:2]))).tolist()
    return hashes


def _splitmix64(bits: NDArray[np.uint64]) -> NDArray[np.uint64]:
    """Hashes each value with the SplitMix64 finalizer, because trace IDs are not always random."""
    bits = (bits ^ bits >> np.uint64(30)) * np.uint64(0xBF58476D1CE4E5B9)
    bits = (bits ^ bits >> np.uint64(27)) * np.uint64(0x94D049BB133111EB)
    return bits ^ bits >> np.uint64(31)


def encode_batch(chunks: Sequence[RecordChunk], received_s: float) -> tuple[bytes, bytes, bytes]:
    """Returns the header, columns and payload of a batch with at least one record."""
    origins: dict[ResourceAndScope, int] = {}
    operations: dict[Operation, int] = {}
    rows = np.frombuffer(bytearray().join(chunk.rows for chunk in chunks), ROW)
    counts = [len(chunk.rows) // ROW.itemsize for chunk in chunks]
    chunk_operations = chain.from_iterable(chunk.operations for chunk in chunks)
    numbers = np.array([operations.setdefault(operation, len(operations)) for operation in chunk_operations])

    def batch_start_offsets(sizes: list[int]) -> NDArray[np.uint32]:
        return np.repeat(np.cumsum([0, *sizes[:-1]], dtype=np.uint32), counts)

    rows["offset"] += batch_start_offsets([len(chunk.data) for chunk in chunks])
    rows["operation"] = numbers[rows["operation"] + batch_start_offsets([len(chunk.operations) for chunk in chunks])]
    rows["origin"] = np.repeat([origins.setdefault(chunk.origin, len(origins)) for chunk in chunks], counts)
    columns = VERSION + _compress(b"".join(rows[name].tobytes() for name in ROW.names or ()))
    payload = VERSION + _compress(msgspec.msgpack.encode((list(origins), b"".join(chunk.data for chunk in chunks))))
    header = Header(
        received_s,
        len(rows),
        len(columns) + len(payload),
        int(rows["time_ns"].min()),
        int(rows["time_ns"].max()),
        list(operations),
        np.unique(hash_rows(rows)).astype("<u8").tobytes(),
    )
    return VERSION + msgspec.msgpack.encode(header), columns, payload


class Batch:
    """A stored batch of spans or log records. Its payload is decompressed on first use."""

    def __init__(self, sequence: int, header: Header, columns: bytes, payload: bytes) -> None:
        self.sequence = sequence
        self.header = header
        self._payload = payload
        self.rows: Rows = np.empty(header.count, ROW)
        data = _decompress(strip_version(columns))
        offset = 0
        for name in ROW.names or ():
            self.rows[name] = np.frombuffer(data, ROW[name], header.count, offset)
            offset += header.count * ROW[name].itemsize

    @cached_property
    def payload(self) -> tuple[list[ResourceAndScope], bytes]:
        """The OTLP resources and scopes, and the encoded records that the rows' offsets refer to."""
        return _decode_payload(_decompress(strip_version(self._payload)))
