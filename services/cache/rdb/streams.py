"""The cache's own stream encoding, which is faster than Redis's. Snapshots use it, and DUMP did in earlier releases."""

import msgspec

from services.cache.values.stream import ID_MAX, Consumer, ConsumerGroup, PendingEntry, Stream

_ID_BYTES = 16


class _PendingEntry(msgspec.Struct, array_like=True):
    entry_id: bytes
    consumer: bytes
    delivered_ms: int
    deliveries: int


class _Group(msgspec.Struct, array_like=True):
    last_id: bytes
    entries_read: int | None
    consumers: dict[bytes, tuple[int, int]]
    """The `seen_ms` and `active_ms` of each consumer, by name."""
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
    groups = {name: _group_record(group, has_times=has_times) for name, group in stream.groups.items()}
    entries = [(_encode_id(entry_id), fields) for entry_id, fields in stream.entries.items()]
    return msgspec.msgpack.encode(
        _Stream(_encode_id(stream.last_id), _encode_id(stream.deleted_id), stream.added, groups, entries)
    )


def _group_record(group: ConsumerGroup, *, has_times: bool) -> _Group:
    if has_times:
        consumers = {name: (consumer.seen_ms, consumer.active_ms) for name, consumer in group.consumers.items()}
    else:
        consumers = dict.fromkeys(group.consumers, (0, 0))
    pending = [
        _PendingEntry(_encode_id(entry_id), entry.consumer, entry.delivered_ms, entry.deliveries)
        for entry_id, entry in group.pending.items()
    ]
    return _Group(_encode_id(group.last_id), group.entries_read, consumers, pending)


def _encode_id(entry_id: int) -> bytes:
    return entry_id.to_bytes(_ID_BYTES)


def decode_native_stream(data: bytes) -> Stream:
    """Decodes the output of `encode_native_stream`. Raises ValueError."""
    try:
        record = _decode(data)
        stream = Stream()
        for entry_id, fields in record.entries:
            if int.from_bytes(entry_id) <= stream.last_id or not fields or len(fields) % 2:
                raise ValueError("invalid stream entry")
            stream.add(int.from_bytes(entry_id), fields)
        stream.last_id = max(stream.last_id, int.from_bytes(record.last_id))
        stream.deleted_id = int.from_bytes(record.deleted_id)
        stream.added = record.added
        if max(stream.last_id, stream.deleted_id) > ID_MAX:
            raise ValueError("invalid stream ID")
        for name, group_record in record.groups.items():
            stream.groups[name] = _group_from_record(group_record)
    except (msgspec.MsgspecError, KeyError, OverflowError) as error:
        raise ValueError(str(error)) from error
    return stream


def _group_from_record(record: _Group) -> ConsumerGroup:
    has_long_pending_id = any(len(entry.entry_id) > _ID_BYTES for entry in record.pending)
    if len(record.last_id) > _ID_BYTES or has_long_pending_id:
        raise ValueError("invalid stream ID")
    group = ConsumerGroup(int.from_bytes(record.last_id), record.entries_read)
    group.consumers = {name: Consumer(*times) for name, times in record.consumers.items()}
    for entry in record.pending:
        pending = PendingEntry(entry.consumer, entry.delivered_ms, entry.deliveries)
        group.assign(int.from_bytes(entry.entry_id), pending)
    return group
