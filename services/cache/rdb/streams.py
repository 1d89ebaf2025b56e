"""The cache's own stream encoding, which is faster than Redis's. Snapshots use it, and DUMP did in earlier releases."""

import msgspec

from services.cache.values.stream import ID_MAX, Consumer, ConsumerGroup, PendingEntry, Stream


class _PendingEntry(msgspec.Struct, array_like=True):
    entry_id: bytes
    consumer: bytes
    delivered_ms: int
    deliveries: int


class _Group(msgspec.Struct, array_like=True):
    last_id: bytes
    entries_read: int | None
    consumers: dict[bytes, tuple[int, int]]
    pending: list[_PendingEntry]


class _Stream(msgspec.Struct, array_like=True):
    last_id: bytes
    deleted_id: bytes
    added: int
    groups: dict[bytes, _Group]
    entries: list[tuple[bytes, tuple[bytes, ...]]]


_decode = msgspec.msgpack.Decoder(_Stream).decode


def encode_native_stream(stream: Stream, *, has_times: bool = True) -> bytes:
    """Encodes a stream. `has_times=False` omits the consumers' activity times, which are not replicated."""
    groups = {
        name: _Group(
            _encode_id(group.last_id),
            group.entries_read,
            {name: (each.seen_ms, each.active_ms) if has_times else (0, 0) for name, each in group.consumers.items()},
            [
                _PendingEntry(_encode_id(entry_id), each.consumer, each.delivered_ms, each.deliveries)
                for entry_id, each in group.pending.items()
            ],
        )
        for name, group in stream.groups.items()
    }
    entries = [(_encode_id(entry_id), fields) for entry_id, fields in stream.entries.items()]
    return msgspec.msgpack.encode(
        _Stream(_encode_id(stream.last_id), _encode_id(stream.deleted_id), stream.added, groups, entries)
    )


def _encode_id(entry_id: int) -> bytes:
    return entry_id.to_bytes(16)


def decode_native_stream(data: bytes) -> Stream:
    """Decodes the output of `encode_native_stream`. Raises ValueError."""
    try:
        read = _decode(data)
        stream = Stream()
        for entry_id, fields in read.entries:
            if int.from_bytes(entry_id) <= stream.last_id or not fields or len(fields) % 2:
                raise ValueError("invalid stream entry")
            stream.add(int.from_bytes(entry_id), fields)
        stream.last_id = max(stream.last_id, int.from_bytes(read.last_id))
        stream.deleted_id = int.from_bytes(read.deleted_id)
        stream.added = read.added
        if max(stream.last_id, stream.deleted_id) > ID_MAX:
            raise ValueError("invalid stream ID")
        for name, about in read.groups.items():
            if any(len(entry_id) > 16 for entry_id in (about.last_id, *(each.entry_id for each in about.pending))):
                raise ValueError("invalid stream ID")
            group = stream.groups[name] = ConsumerGroup(int.from_bytes(about.last_id), about.entries_read)
            group.consumers = {consumer: Consumer(*times) for consumer, times in about.consumers.items()}
            for each in about.pending:
                pending = PendingEntry(each.consumer, each.delivered_ms, each.deliveries)
                group.assign(int.from_bytes(each.entry_id), pending)
    except (msgspec.MsgspecError, KeyError, OverflowError) as fault:
        raise ValueError(str(fault)) from fault
    return stream
