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
    high_hashes = _splitmix64(rows["trace_high"].astype(np.uint64))
    return _splitmix64(high_hashes ^ rows["trace_low"])


def hash_trace_ids(trace_ids: Sequence[bytes]) -> list[int]:
    """Returns the hashes of 16-byte trace IDs."""
    trace_id_fields = np.dtype(ROW.descr[:2])  # `trace_high` and `trace_low`.
    rows = np.frombuffer(b"".join(trace_ids), trace_id_fields)
    hashes: list[int] = hash_rows(rows).tolist()
    return hashes


def _splitmix64(bits: NDArray[np.uint64]) -> NDArray[np.uint64]:
    """Hashes each value with the SplitMix64 finalizer, because trace IDs are not always random."""
    bits = (bits ^ (bits >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    bits = (bits ^ (bits >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return bits ^ (bits >> np.uint64(31))


def encode_batch(chunks: Sequence[RecordChunk], received_s: float) -> tuple[bytes, bytes, bytes]:
    """Returns the header, columns and payload of a batch with at least one record."""
    origins: dict[ResourceAndScope, int] = {}
    operations: dict[Operation, int] = {}
    rows = np.frombuffer(bytearray().join(chunk.rows for chunk in chunks), ROW)
    row_counts = [len(chunk.rows) // ROW.itemsize for chunk in chunks]

    def chunk_starts(sizes: list[int]) -> NDArray[np.uint32]:
        """Returns, for each row, the sum of `sizes` over the chunks before its own."""
        starts = np.cumsum([0, *sizes[:-1]], dtype=np.uint32)
        return np.repeat(starts, row_counts)

    # Convert each chunk's offsets and operation numbers to those of the batch, which lists each distinct value once.
    rows["offset"] += chunk_starts([len(chunk.data) for chunk in chunks])
    chunk_operations = chain.from_iterable(chunk.operations for chunk in chunks)
    operation_numbers = np.array([operations.setdefault(operation, len(operations)) for operation in chunk_operations])
    operation_indexes = rows["operation"] + chunk_starts([len(chunk.operations) for chunk in chunks])
    rows["operation"] = operation_numbers[operation_indexes]
    origin_numbers = [origins.setdefault(chunk.origin, len(origins)) for chunk in chunks]
    rows["origin"] = np.repeat(origin_numbers, row_counts)

    column_data = b"".join(rows[name].tobytes() for name in ROW.names or ())
    columns = VERSION + _compress(column_data)
    record_data = b"".join(chunk.data for chunk in chunks)
    payload = VERSION + _compress(msgspec.msgpack.encode((list(origins), record_data)))
    header = Header(
        received_s=received_s,
        count=len(rows),
        data_bytes=len(columns) + len(payload),
        min_time_ns=int(rows["time_ns"].min()),
        max_time_ns=int(rows["time_ns"].max()),
        operations=list(operations),
        trace_hashes=np.unique(hash_rows(rows)).astype("<u8").tobytes(),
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
