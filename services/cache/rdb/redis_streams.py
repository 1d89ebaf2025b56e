"""Streams in Redis's encoding: listpack nodes of entries, followed by the consumer groups."""

from collections.abc import Iterator, Sequence
from itertools import chain, islice, repeat

from services.cache.protocol.arguments import INTEGER_MAX
from services.cache.rdb.packed import decode_listpack, encode_listpack, encode_listpack_integer, encode_listpack_strings
from services.cache.rdb.primitives import (
    STRING_BYTES_MAX,
    MalformedRdb,
    RdbReader,
    encode_length,
    encode_string,
    encode_timestamp_ms,
)
from services.cache.values.stream import (
    SEQUENCE_BITS,
    SEQUENCE_MAX,
    Consumer,
    ConsumerGroup,
    Fields,
    PendingEntry,
    Stream,
)

STREAM_5_0 = 15
STREAM_7_0 = 19
STREAM_7_2 = 21
STREAM_8_6 = 26
STREAM_8_8 = 27
STREAM_TYPES = (STREAM_5_0, STREAM_7_0, STREAM_7_2, STREAM_8_6, STREAM_8_8)
"""The RDB type codes for streams, named after the Redis release that introduced each."""
NODE_ENTRIES_MAX = 100
NODE_BYTES_MAX = 64 << 10
"""The size limit of a stream node in bytes. If a node would exceed it, each entry gets its own node."""

_DELETED = 1
_SAME_FIELDS = 2
"""The flags of an RDB stream entry. `_SAME_FIELDS` means that it reuses the field names of its node."""
_ID_BYTES = 16
_UNKNOWN = SEQUENCE_MAX
"""The value of a group's `entries_read` when it is unknown."""
_UNOWNED = b""
"""The consumer name (empty, as in Redis's XPENDING) for pending entries that XNACK has released."""


# ---- Writing


def encode_stream(stream: Stream) -> list[bytes]:
    """Returns the parts of a stream in the encoding STREAM_7_0, which Redis 7.0 and all later servers read."""
    nodes = list(_encode_nodes(stream))
    parts = [encode_length(len(nodes)), *nodes, encode_length(len(stream))]
    parts += map(_encode_id, (stream.last_id, stream.entries.first_id, stream.deleted_id))
    parts += _encode_counter(stream.added), encode_length(len(stream.groups))
    for name, group in stream.groups.items():
        entries_read = encode_length(_UNKNOWN) if group.entries_read is None else _encode_counter(group.entries_read)
        parts += encode_string(name), _encode_id(group.last_id), entries_read, encode_length(len(group.pending))
        for entry_id, pending in group.pending.items():
            parts += (
                entry_id.to_bytes(_ID_BYTES),
                _encode_clamped_time(pending.delivered_ms),
                _encode_counter(pending.deliveries),
            )
        parts.append(encode_length(len(group.consumers)))
        for consumer_name, consumer in group.consumers.items():
            parts += (
                encode_string(consumer_name),
                _encode_clamped_time(consumer.seen_ms),
                encode_length(len(consumer.pending)),
            )
            parts += (entry_id.to_bytes(_ID_BYTES) for entry_id, _ in consumer.pending.items())
    return parts


def _encode_nodes(stream: Stream) -> Iterator[bytes]:
    entries = stream.entries.items()
    while batch := list(islice(entries, NODE_ENTRIES_MAX)):
        ids, rows = zip(*batch, strict=True)
        size_bytes = sum(map(len, chain.from_iterable(rows)))
        if size_bytes <= NODE_BYTES_MAX:
            yield _encode_node(ids, rows)
        else:
            yield from (_encode_node((entry_id,), (fields,)) for entry_id, fields in batch)


def _encode_node(ids: Sequence[int], rows: Sequence[Fields]) -> bytes:
    """Encodes a stream's listpack node, which consists of a header and the entries.

    | part | listpack elements |
    |---|---|
    | header | live count, deleted count, name count, the first entry's field names, 0 |
    | entry with `_SAME_FIELDS` | flags, milliseconds delta, sequence delta, values, trailer |
    | other entry | flags, milliseconds delta, sequence delta, name count, names and values, trailer |

    The trailer is the number of the entry's elements that precede it.
    """
    integer = encode_listpack_integer
    names = rows[0][::2]
    count = len(ids)
    node_ms, node_sequence = divmod(ids[0], 1 << SEQUENCE_BITS)
    deltas = [
        integer((entry_id >> SEQUENCE_BITS) - node_ms) + integer((entry_id & SEQUENCE_MAX) - node_sequence)
        for entry_id in ids
    ]
    parts = [integer(count), integer(0), integer(len(names)), *_encode_elements(names), integer(0)]
    element_count = len(names) + 4
    if all(fields[::2] == names for fields in rows):  # The usual case is encoded column by column.
        value_columns = list(zip(*rows, strict=True))[1::2]
        values = chain.from_iterable(map(encode_listpack_strings, value_columns))
        trailer = len(names) + 3
        columns = repeat(integer(_SAME_FIELDS)), deltas, *values, repeat(integer(trailer))
        parts += chain.from_iterable(zip(*columns, strict=False))
        element_count += count * (trailer + 1)
    else:
        for delta, fields in zip(deltas, rows, strict=True):
            trailer = len(fields) + 4
            parts += integer(0), delta, integer(len(fields) // 2), *_encode_elements(fields), integer(trailer)
            element_count += trailer + 1
    listpack = encode_listpack(b"".join(parts), element_count)
    return encode_string(ids[0].to_bytes(_ID_BYTES)) + encode_string(listpack)


def _encode_elements(texts: Sequence[bytes]) -> Iterator[bytes]:
    return chain.from_iterable(zip(*encode_listpack_strings(texts), strict=True))


def _encode_id(entry_id: int) -> bytes:
    return encode_length(entry_id >> SEQUENCE_BITS) + encode_length(entry_id & SEQUENCE_MAX)


def _encode_counter(count: int) -> bytes:
    return encode_length(min(max(count, 0), INTEGER_MAX))


def _encode_clamped_time(time_ms: int) -> bytes:
    return encode_timestamp_ms(min(time_ms, INTEGER_MAX))


# ---- Reading


def read_stream(reader: RdbReader, kind: int) -> Stream:
    """Reads a stream of one of STREAM_TYPES. Raises ValueError or IndexError."""
    stream = Stream()
    for _ in range(reader.read_length()):
        node_id = reader.read_string()
        if len(node_id) != _ID_BYTES:
            raise MalformedRdb("invalid stream node ID")
        elements = decode_listpack(reader.read_string())
        for entry_id, fields in _iter_stream_node_entries(int.from_bytes(node_id), elements):
            if entry_id <= stream.last_id or not fields:
                raise MalformedRdb("invalid stream entry")
            stream.add(entry_id, fields)
    length = reader.read_length()
    last_id = _read_id(reader)
    if length != len(stream) or last_id < stream.last_id:
        raise MalformedRdb("the stream's length or last ID does not match its entries")
    stream.last_id = last_id
    if kind >= STREAM_7_0:
        _read_id(reader)  # The ID of the first entry, which is already known.
        stream.deleted_id = _read_id(reader)
        stream.added = _read_counter(reader)
    for _ in range(reader.read_length()):
        name = reader.read_string()
        if name in stream.groups:
            raise MalformedRdb("duplicate consumer group")
        stream.groups[name] = _read_group(reader, kind, stream)
    if kind >= STREAM_8_6:
        _skip_idempotent_producers(reader)
    return stream


def _iter_stream_node_entries(node_id: int, elements: Iterator[bytes]) -> Iterator[tuple[int, Fields]]:
    """Yields the live entries of a node. Their IDs are stored relative to `node_id`. See `_encode_node`."""

    def read_elements(count: int) -> list[bytes]:
        taken = list(islice(elements, count)) if 0 <= count <= STRING_BYTES_MAX else None
        if taken is None or len(taken) != count:
            raise MalformedRdb("truncated stream node")
        return taken

    live, deleted, name_count = map(int, read_elements(3))
    names = read_elements(name_count)
    if live * sum(map(len, names)) > STRING_BYTES_MAX:
        raise MalformedRdb("a stream node expands to more than 512 MB")
    read_elements(1)  # The 0 that ends the header.
    template = [word for name in names for word in (name, b"")]
    for _ in range(live + deleted):
        flags, delta_ms, delta_sequence = map(int, read_elements(3))
        if flags & _SAME_FIELDS:
            template[1::2] = read_elements(name_count + 1)[:-1]  # The last element is the entry's trailer.
            fields = template
        else:
            pair_count = int(read_elements(1)[0])
            fields = read_elements(2 * pair_count + 1)[:-1]
        if not flags & _DELETED:
            live -= 1
            if live < 0:
                raise MalformedRdb("a stream node has more entries than announced")
            # Both halves of the ID wrap around, like the unsigned integers that Redis uses.
            milliseconds = ((node_id >> SEQUENCE_BITS) + delta_ms) & SEQUENCE_MAX
            sequence = (node_id + delta_sequence) & SEQUENCE_MAX
            yield milliseconds << SEQUENCE_BITS | sequence, tuple(fields)


def _read_group(reader: RdbReader, kind: int, stream: Stream) -> ConsumerGroup:
    group = ConsumerGroup(_read_id(reader))
    entries_read = reader.read_length() if kind >= STREAM_7_0 else stream.count_entries_added_through(group.last_id)
    is_unknown = entries_read is None or entries_read > INTEGER_MAX
    group.entries_read = None if is_unknown else entries_read
    pending = dict[bytes, tuple[int, int]]()
    for _ in range(reader.read_length()):
        entry_id = reader.read_bytes(_ID_BYTES)
        delivered_ms = reader.read_time_ms()
        deliveries = _read_counter(reader)
        pending[entry_id] = delivered_ms, deliveries
    owners = dict[bytes, bytes]()
    for _ in range(reader.read_length()):
        name = reader.read_string()
        seen_ms = reader.read_time_ms()
        if name in group.consumers:
            raise MalformedRdb("duplicate consumer")
        active_ms = reader.read_time_ms() if kind >= STREAM_7_2 else seen_ms
        group.consumers[name] = Consumer(seen_ms, active_ms)
        for _ in range(reader.read_length()):
            owners[reader.read_bytes(_ID_BYTES)] = name
    unowned_count = reader.read_length() if kind >= STREAM_8_8 else 0
    for _ in range(unowned_count):
        owners[reader.read_bytes(_ID_BYTES)] = _UNOWNED
        group.consumers.setdefault(_UNOWNED, Consumer())
    if owners.keys() != pending.keys():
        raise MalformedRdb("the pending entries of a group do not match those of its consumers")
    for entry_id in sorted(pending):
        group.assign(int.from_bytes(entry_id), PendingEntry(owners[entry_id], *pending[entry_id]))
    return group


def _skip_idempotent_producers(reader: RdbReader) -> None:
    """Skips the deduplication state of XADD IDMP, which the cache does not implement."""
    _duration_s = reader.read_length()
    _entries_max = reader.read_length()
    for _ in range(reader.read_length()):
        reader.read_string()
        for _ in range(reader.read_length()):
            reader.read_string()
            _read_id(reader)
    _added = reader.read_length()
    _duplicates = reader.read_length()


def _read_id(reader: RdbReader) -> int:
    return reader.read_length() << SEQUENCE_BITS | reader.read_length()


def _read_counter(reader: RdbReader) -> int:
    return min(reader.read_length(), INTEGER_MAX)
