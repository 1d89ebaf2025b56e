"""Translates the keys of an RDB file, and the commands of a replication stream, into commands for the cache."""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain

from services.cache.commands.table import Argv
from services.cache.protocol.arguments import format_float
from services.cache.rdb.files import KeyRecord
from services.cache.rdb.values import encode_dump
from services.cache.values.hash import ExpiringHash, Hash
from services.cache.values.list import ListValue
from services.cache.values.set import SetValue
from services.cache.values.sorted_set import SortedSet
from services.cache.values.stream import Stream, format_stream_id

ELEMENTS_MAX = 2000
BYTES_MAX = 4 << 20
"""The maximum value bytes per command. A larger value is sent in several, so that none blocks the primary."""


def commands_for_record(record: KeyRecord) -> Iterator[Argv]:
    """Yields the Redis commands that recreate a key from its RDB record, replacing any existing value."""
    _, key, deadline_ms, value = record
    deadline = b"%d" % (0 if deadline_ms is None else max(deadline_ms, 1))
    if isinstance(value, bytes):
        is_split = len(value) > BYTES_MAX
        yield b"SET", key, value[:BYTES_MAX], *(() if deadline_ms is None or is_split else (b"PXAT", deadline))
        for start in range(BYTES_MAX, len(value), BYTES_MAX):
            yield b"APPEND", key, value[start : start + BYTES_MAX]
        if deadline_ms is not None and is_split:  # If the key expired earlier, APPEND would create it again.
            yield b"PEXPIREAT", key, deadline
        return
    assert isinstance(value, ListValue | SetValue | Hash | SortedSet | Stream)
    if len(value) <= ELEMENTS_MAX:
        payload = encode_dump(value)
        if len(payload) <= BYTES_MAX:
            yield b"RESTORE", key, deadline, payload, b"REPLACE", b"ABSTTL"
            return
    yield b"DEL", key
    yield from _stream_commands(key, value) if isinstance(value, Stream) else _commands_for_collection(key, value)
    if deadline_ms is not None:
        yield b"PEXPIREAT", key, deadline


def _commands_for_collection(key: bytes, value: ListValue | SetValue | Hash | SortedSet) -> Iterator[Argv]:
    match value:
        case ListValue():
            yield from _batched_commands(b"RPUSH", key, zip(value))
        case SetValue():
            yield from _batched_commands(b"SADD", key, zip(value.keys()))
        case SortedSet():
            members, scores = value.members_and_values()
            yield from _batched_commands(b"ZADD", key, zip(map(format_float, scores), members, strict=True))
        case Hash():
            yield from _batched_commands(b"HSET", key, zip(*value.members_and_values(), strict=True))
    if isinstance(value, ExpiringHash):
        for field, deadline_ms in zip(*value.deadlines.members_and_values(), strict=True):
            yield b"HPEXPIREAT", key, b"%d" % deadline_ms, b"FIELDS", b"1", field


def _batched_commands(name: bytes, key: bytes, rows: Iterable[Sequence[bytes]]) -> Iterator[Argv]:
    batch = list[Sequence[bytes]]()
    size = 0
    for row in rows:
        if len(batch) == ELEMENTS_MAX or size >= BYTES_MAX:
            yield name, key, *chain.from_iterable(batch)
            batch = []
            size = 0
        batch.append(row)
        size += sum(map(len, row))
    yield name, key, *chain.from_iterable(batch)


def _stream_commands(key: bytes, stream: Stream) -> Iterator[Argv]:
    # The groups go first, in an empty stream: no command can create a pending entry whose stream entry is deleted.
    yield b"RESTORE", key, b"0", encode_dump(Stream(groups=stream.groups))
    for entry_id, fields in stream.entries.items():
        yield b"XADD", key, format_stream_id(entry_id), *fields
    counters = b"ENTRIESADDED", b"%d" % stream.added, b"MAXDELETEDID", format_stream_id(stream.deleted_id)
    yield b"XSETID", key, format_stream_id(stream.last_id), *counters


def without_trim_limit(argv: list[bytes]) -> list[bytes]:
    """Removes LIMIT from a replicated XADD or XTRIM, where Redis has made the trim exact and ignores LIMIT."""
    position = 2
    while position < len(argv):
        option = argv[position].upper()
        if option == b"LIMIT":
            return argv[:position] + argv[position + 2 :]
        if option in {b"MAXLEN", b"MINID"}:
            position += 3 if argv[position + 1 : position + 2] in ([b"="], [b"~"]) else 2
        elif option.isalpha():
            position += 1
        else:
            break  # The entry's ID.
    return argv
