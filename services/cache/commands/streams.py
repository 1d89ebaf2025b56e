"""Stream commands that append, delete and read entries by ID."""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice

from services.cache.commands.replication_rewrites import replicate_rewritten_only
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import is_integer, parse_integer
from services.cache.protocol.reply import NO_SUCH_KEY, NULL_ARRAY_REPLY, SYNTAX, CommandError, Reply
from services.cache.values.stream import (
    BLOCK_ENTRIES_MAX,
    CLAIM_NAMES_BYTES_MAX,
    ID_MAX,
    SEQUENCE_BITS,
    SEQUENCE_MAX,
    Fields,
    Stream,
    format_stream_id,
)

_ID = re.compile(rb"([0-9]{1,40})(?:-([0-9]{1,40}))?")
_BAD_ID = "ERR Invalid stream ID specified as stream command argument"
_DEFAULT_LIMIT_BLOCKS = 100
"""The number of blocks that approximate trimming removes at most, unless it has a LIMIT."""
_LIMIT_MAX = 1_000_000
_DELETE_POLICIES = frozenset({b"KEEPREF", b"DELREF", b"ACKED"})
"""The deletion policies for consumer groups: keep pending entries, remove them, or skip entries in use."""
_NOT_FOUND = -1
_DELETED = 1
_STILL_REFERENCED = 2
"""The per-ID reply codes of XDELEX and XACKDEL."""


# ---- Ids


def parse_stream_id(text: bytes, missing: int = 0) -> int:
    """Parses a stream ID. `missing` is the default sequence number. Raises CommandError."""
    parts = _ID.fullmatch(text)
    if parts is None:
        raise CommandError(_BAD_ID)
    milliseconds = int(parts[1])
    sequence = missing if parts[2] is None else int(parts[2])
    if max(milliseconds, sequence) > SEQUENCE_MAX:
        raise CommandError(_BAD_ID)
    return milliseconds << SEQUENCE_BITS | sequence


def parse_id_range(start: bytes, end: bytes) -> tuple[int, int]:
    """Parses the bounds of an ID range, including `-`, `+` and the exclusive prefix `(`. Raises CommandError."""
    return _parse_range_bound(start, is_end=False), _parse_range_bound(end, is_end=True)


def _parse_range_bound(text: bytes, *, is_end: bool) -> int:
    if text in {b"-", b"+"}:
        return ID_MAX if text == b"+" else 0
    missing = SEQUENCE_MAX if is_end else 0
    if not text.startswith(b"(") or len(text) == 1:
        return parse_stream_id(text, missing)
    bound = parse_stream_id(text[1:], missing)
    if is_end:
        if bound == 0:
            raise CommandError("ERR invalid end ID for the interval")
        return bound - 1
    if bound == ID_MAX:
        raise CommandError("ERR invalid start ID for the interval")
    return bound + 1


def format_entries(entries: Iterable[tuple[int, Fields | None]]) -> list[Reply]:
    """Formats entries for a reply. A deleted entry has null instead of its fields."""
    return [
        [format_stream_id(entry_id), NULL_ARRAY_REPLY if fields is None else fields] for entry_id, fields in entries
    ]


# ---- Adding and removing


@dataclass(slots=True)
class _TrimOptions:
    """The trimming options of XADD and XTRIM."""

    strategy: bytes
    """The trimming strategy: MAXLEN (by entry count) or MINID (by entry ID)."""
    bound: int
    is_approximate: bool
    """Whether `~` (approximate trimming) was given, so that only complete blocks are removed."""
    limit: int = 0
    """The maximum number of entries to remove, or 0 for no limit."""
    policy: bytes = b"KEEPREF"
    effects: list[Argv] = field(default_factory=list)
    """The commands that repeat the trimming on replicas."""

    def run(self, key: bytes, stream: Stream) -> int:
        """Removes the oldest stream entries, and returns their number."""
        entries = stream.entries
        surplus = len(entries) - self.bound if self.strategy == b"MAXLEN" else entries.count_before(self.bound)
        if surplus <= 0:
            return 0
        if self.policy == b"ACKED" and stream.groups:
            return self._remove_acknowledged(key, stream, surplus)
        oldest = []
        if self.policy == b"DELREF":
            oldest = [entry_id for entry_id, _ in islice(entries.items(), surplus)]
        count = entries.drop_first(surplus, only_blocks=self.is_approximate, limit=self.limit)
        if count:
            # An exact length gives the same result on a replica, regardless of its block layout.
            self.effects.append((b"XTRIM", key, b"MAXLEN", b"=", b"%d" % len(stream)))
            self.effects += _acknowledge_in_all_groups(key, stream, oldest[:count])
        return count

    def _remove_acknowledged(self, key: bytes, stream: Stream, surplus: int) -> int:
        read_by_all = min(group.last_id for group in stream.groups.values())
        last = read_by_all if self.strategy == b"MAXLEN" else min(read_by_all, self.bound - 1)
        unused = (
            entry_id for entry_id, _ in stream.entries.items(0, last) if not stream.is_entry_needed_by_group(entry_id)
        )
        removed = list(islice(unused, min(surplus, self.limit or surplus)))
        for entry_id in removed:
            stream.delete(entry_id)
        if removed:
            self.effects.append((b"XDEL", key, *map(format_stream_id, removed)))
        return len(removed)


def _check_policy(key: bytes, policy: bytes) -> None:
    """Raises CommandError if the key is too long for DELREF, whose replication repeats it for each group."""
    if policy == b"DELREF" and len(key) > CLAIM_NAMES_BYTES_MAX:
        raise CommandError(f"ERR with DELREF, a stream's key can have at most {CLAIM_NAMES_BYTES_MAX} bytes")


def _acknowledge_in_all_groups(key: bytes, stream: Stream, ids: Sequence[int]) -> list[Argv]:
    """Removes IDs from the pending entries of all groups, and returns the commands for replicas."""
    effects: list[Argv] = []
    for name, group in stream.groups.items():
        acknowledged = list(filter(group.acknowledge, ids))
        if acknowledged:
            effects.append((b"XACK", key, name, *map(format_stream_id, acknowledged)))
    return effects


def _parse_add_or_trim_options(session: Session, argv: Argv, *, adds: bool) -> tuple[int, _TrimOptions | None, bool]:
    """Returns the position of XADD's ID, the trimming options, and whether to create the stream. Raises
    CommandError.
    """
    trim = None
    limit = None
    makes_stream = True
    position = 2
    policy = b""
    while position < len(argv):
        option = argv[position].upper()
        remaining = len(argv) - position - 1
        if option in {b"MAXLEN", b"MINID"} and remaining:
            if trim is not None:
                raise CommandError("ERR syntax error, MAXLEN and MINID options at the same time are not compatible")
            position += 1
            is_approximate = False
            if remaining > 1 and argv[position] in {b"~", b"="}:
                is_approximate = argv[position] == b"~"
                position += 1
            bound = parse_integer(argv[position]) if option == b"MAXLEN" else parse_stream_id(argv[position])
            if bound < 0:
                raise CommandError("ERR The MAXLEN argument must be >= 0.")
            trim = _TrimOptions(option, bound, is_approximate=is_approximate)
        elif option == b"LIMIT" and remaining:
            position += 1
            limit = parse_integer(argv[position])
            if limit < 0:
                raise CommandError("ERR The LIMIT argument must be >= 0.")
        elif option in _DELETE_POLICIES and not policy:
            policy = option
        elif adds and option == b"NOMKSTREAM":
            makes_stream = False
        elif adds:
            break
        else:
            raise CommandError(SYNTAX)
        position += 1
    if trim is None:
        if limit:
            raise CommandError("ERR syntax error, LIMIT cannot be used without specifying a trimming strategy")
        if not adds:
            raise CommandError("ERR syntax error, XTRIM must be called with a trimming strategy")
        return position, None, makes_stream
    if limit is not None:
        if not trim.is_approximate:
            raise CommandError("ERR syntax error, LIMIT cannot be used without the special ~ option")
        trim.limit = limit
    elif trim.is_approximate:
        trim.limit = min(_DEFAULT_LIMIT_BLOCKS * _block_entries_max(session), _LIMIT_MAX)
    if policy:
        _check_policy(argv[1], policy)
        trim.policy = policy
    return position, trim, makes_stream


def _block_entries_max(session: Session) -> int:
    return session.node.settings.get_int("stream-node-max-entries") or BLOCK_ENTRIES_MAX


@command("XADD", -5, "write denyoom fast", "stream", keys=(1, 1, 1))
@replicate_rewritten_only
def add(session: Session, argv: Argv) -> Reply:
    """Appends an entry, generating its ID for `*`, and optionally trims the stream."""
    position, trim, makes_stream = _parse_add_or_trim_options(session, argv, adds=True)
    id_argument = argv[position] if position < len(argv) else b"*"
    has_sequence = not id_argument.endswith(b"*")
    requested_id = 0 if id_argument == b"*" else parse_stream_id(id_argument.removesuffix(b"-*"))
    fields = tuple(argv[position + 1 :])
    if not fields or len(fields) % 2:
        raise CommandError("ERR wrong number of arguments for 'xadd' command")
    if has_sequence and not requested_id:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    database = session.database
    key = argv[1]
    keyspace = session.keyspace
    stream = database.get_typed(key, Stream)
    if stream is None and not makes_stream:
        return None
    last_id = 0 if stream is None else stream.last_id
    if last_id == ID_MAX:
        raise CommandError("ERR The stream has exhausted the last possible ID, unable to add more items")
    if id_argument == b"*":
        entry_id = max(keyspace.now_ms << SEQUENCE_BITS, last_id + 1)
    elif not has_sequence and requested_id <= last_id < requested_id + SEQUENCE_MAX:
        # `<milliseconds>-*` names the millisecond of the last entry, so the sequence continues.
        entry_id = last_id + 1
    else:
        entry_id = requested_id
    if entry_id <= last_id:
        raise CommandError("ERR The ID specified in XADD is equal or smaller than the target stream top item")
    if stream is None:
        stream = Stream()
        database.put(key, stream)
    stream.add(entry_id, fields, _block_entries_max(session))
    is_trimmed = trim is not None and trim.run(key, stream) > 0
    database.notify_key_changed(key, "t", "xadd")
    if is_trimmed:
        database.notify_key_changed(key, "t", "xtrim")
    text = format_stream_id(entry_id)
    if trim is not None and is_trimmed and trim.policy == b"KEEPREF":  # The usual case takes one effect.
        (xtrim,) = trim.effects
        trim_arguments = xtrim[2:]  # The arguments after the command name and the key.
        keyspace.rewrites.append((b"XADD", key, *trim_arguments, text, *fields))
    else:
        keyspace.rewrites.append((b"XADD", key, text, *fields))
        if trim is not None:
            keyspace.rewrites += trim.effects
    return text


@command("XTRIM", -4, "write", "stream", keys=(1, 1, 1))
@replicate_rewritten_only
def trim(session: Session, argv: Argv) -> Reply:
    """Removes the oldest entries, by maximum length (MAXLEN) or minimum ID (MINID)."""
    _, trim, _ = _parse_add_or_trim_options(session, argv, adds=False)
    assert trim is not None
    database = session.database
    key = argv[1]
    stream = database.get_typed(key, Stream)
    count = 0 if stream is None else trim.run(key, stream)
    if count:
        database.notify_key_changed(key, "t", "xtrim")
        session.keyspace.rewrites += trim.effects
    return count


@command("XDEL", -3, "write fast", "stream", keys=(1, 1, 1))
def delete(session: Session, argv: Argv) -> Reply:
    """Deletes stream entries by ID."""
    database = session.database
    key = argv[1]
    stream = database.get_typed(key, Stream)
    if stream is None:
        return 0
    ids = [parse_stream_id(word) for word in argv[2:]]  # An invalid ID must fail before any entry is deleted.
    count = sum(map(stream.delete, ids))
    if count:
        database.notify_key_changed(key, "t", "xdel")
    return count


@command("XDELEX", -5, "write fast", "stream", keys=(1, 1, 1))
@replicate_rewritten_only
def delete_with_policy(session: Session, argv: Argv) -> Reply:
    """Deletes stream entries. KEEPREF, DELREF or ACKED selects how consumer group references are handled."""
    key = argv[1]
    stream = session.database.get_typed(argv[1], Stream)
    policy, id_arguments = _parse_delete_arguments(argv, 2)
    if stream is None:
        return [_NOT_FOUND] * len(id_arguments)
    return _delete_entries(session, key, stream, [parse_stream_id(text) for text in id_arguments], policy, None)


@command("XACKDEL", -6, "write fast", "stream", keys=(1, 1, 1))
@replicate_rewritten_only
def acknowledge_and_delete(session: Session, argv: Argv) -> Reply:
    """Acknowledges pending entries of a group and deletes them, with the policies of XDELEX."""
    key = argv[1]
    stream = session.database.get_typed(argv[1], Stream)
    policy, id_arguments = _parse_delete_arguments(argv, 3)
    if stream is None or argv[2] not in stream.groups:
        return [_NOT_FOUND] * len(id_arguments)
    return _delete_entries(session, key, stream, [parse_stream_id(text) for text in id_arguments], policy, argv[2])


def _parse_delete_arguments(argv: Argv, position: int) -> tuple[bytes, Sequence[bytes]]:
    """Returns the policy and the IDs of XDELEX or XACKDEL. Raises CommandError."""
    policy = b""
    id_arguments: Sequence[bytes] = ()
    while position < len(argv):
        option = argv[position].upper()
        if option in _DELETE_POLICIES and not policy:
            policy = option
        elif option == b"IDS" and position + 1 < len(argv):
            count = int(argv[position + 1]) if is_integer(argv[position + 1]) else 0
            if count < 1:
                raise CommandError("ERR Number of IDs must be a positive integer")
            id_arguments = argv[position + 2 : position + 2 + count]
            if len(id_arguments) < count:
                raise CommandError("ERR The `numids` parameter must match the number of arguments")
            position += 1 + count
        else:
            raise CommandError(SYNTAX)
        position += 1
    if not id_arguments:
        raise CommandError("ERR IDS option is required")
    _check_policy(argv[1], policy)
    return policy, id_arguments


def _delete_entries(
    session: Session, key: bytes, stream: Stream, ids: Sequence[int], policy: bytes, group: bytes | None
) -> list[int]:
    """Deletes stream entries. With `group`, acknowledges and deletes only the entries pending in that group."""
    effects = session.keyspace.rewrites
    replies = list[int]()
    acknowledged = list[int]()
    deleted = list[int]()
    for entry_id in ids:
        if group is not None:
            if not stream.groups[group].acknowledge(entry_id):
                replies.append(_NOT_FOUND)
                continue
            acknowledged.append(entry_id)
        if policy == b"ACKED" and stream.is_entry_needed_by_group(entry_id):
            replies.append(_STILL_REFERENCED)
        elif stream.delete(entry_id):
            deleted.append(entry_id)
            replies.append(_DELETED)
        else:
            replies.append(_NOT_FOUND if group is None else _DELETED)
    if group is not None and acknowledged:
        effects.append((b"XACK", key, group, *map(format_stream_id, acknowledged)))
    if policy == b"DELREF":
        effects += _acknowledge_in_all_groups(key, stream, ids if group is None else acknowledged)
    if deleted:
        effects.append((b"XDEL", key, *map(format_stream_id, deleted)))
        session.database.notify_key_changed(key, "t", "xdel")
    elif effects:
        session.keyspace.changes += 1
    return replies


@command("XSETID", -3, "write denyoom fast", "stream", keys=(1, 1, 1))
def set_last_id(session: Session, argv: Argv) -> Reply:
    """Sets the last generated ID of a stream."""
    last_id = parse_stream_id(argv[2])
    added = None
    deleted_id = 0
    for option, value in _iter_option_pairs(argv[3:]):
        if option == b"ENTRIESADDED":
            added = parse_integer(value)
            if added < 0:
                raise CommandError("ERR entries_added must be positive")
        elif option == b"MAXDELETEDID":
            deleted_id = parse_stream_id(value)
            if last_id < deleted_id:
                raise CommandError("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
        else:
            raise CommandError(SYNTAX)
    database = session.database
    key = argv[1]
    stream = database.get_typed(key, Stream)
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    if last_id < stream.deleted_id:
        raise CommandError("ERR The ID specified in XSETID is smaller than current max_deleted_entry_id")
    if stream.entries and last_id < stream.entries.last_id:
        raise CommandError("ERR The ID specified in XSETID is smaller than the target stream top item")
    if stream.entries and added is not None and added < len(stream):
        raise CommandError("ERR The entries_added specified in XSETID is smaller than the target stream length")
    stream.last_id = last_id
    if added is not None:
        stream.added = added
    if deleted_id:
        stream.deleted_id = deleted_id
    database.notify_key_changed(key, "t", "xsetid")
    return "OK"


def _iter_option_pairs(argv: Sequence[bytes]) -> Iterable[tuple[bytes, bytes]]:
    if len(argv) % 2:
        raise CommandError(SYNTAX)
    return zip([word.upper() for word in argv[::2]], argv[1::2], strict=True)


# ---- Reading


@command("XLEN", 2, "readonly fast", "stream", keys=(1, 1, 1))
def xlen(session: Session, argv: Argv) -> Reply:
    """Returns the number of entries in a stream."""
    stream = session.database.get_typed(argv[1], Stream)
    return 0 if stream is None else len(stream)


@command("XRANGE", -4, "readonly", "stream", keys=(1, 1, 1))
@command("XREVRANGE", -4, "readonly", "stream", keys=(1, 1, 1))
def xrange(session: Session, argv: Argv) -> Reply:
    """Returns the entries in an ID range, in ascending or descending order."""
    from_end = argv[0].upper() == b"XREVRANGE"
    count = None
    low, high = parse_id_range(argv[3], argv[2]) if from_end else parse_id_range(argv[2], argv[3])
    for option, value in _iter_option_pairs(argv[4:]):
        if option != b"COUNT":
            raise CommandError(SYNTAX)
        count = max(parse_integer(value), 0)
    stream = session.database.get_typed(argv[1], Stream)
    if stream is None:
        return []
    if count == 0:
        return NULL_ARRAY_REPLY
    entries = stream.entries.items(low, high, from_end=from_end)
    return format_entries(islice(entries, count))
