"""Stream consumer groups: each entry is delivered to one consumer, which acknowledges it."""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any

from services.cache.commands.streams import format_entries, parse_id_range, parse_stream_id
from services.cache.commands.table import Argv, command, subcommand_syntax_error
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import INTEGER_MAX, decode_word, is_integer, parse_integer
from services.cache.protocol.reply import NO_SUCH_KEY, NULL_ARRAY_REPLY, SYNTAX, CommandError, Reply
from services.cache.protocol.reply_size import collect_reply
from services.cache.values.stream import (
    CLAIM_NAMES_BYTES_MAX,
    CONSUMER_NAME_BYTES_MAX,
    CONSUMER_NAME_TOO_LONG,
    ID_MAX,
    Consumer,
    ConsumerGroup,
    PendingEntry,
    Stream,
    StreamIdMap,
    format_stream_id,
)

_ENTRIES_SHOWN = 10
_SCANNED_PER_CLAIM = 10
"""XAUTOCLAIM scans at most this multiple of its COUNT, as in Redis."""


def _require_stream_and_group(session: Session, argv: Argv) -> tuple[Stream, ConsumerGroup]:
    """Returns the stream and group named by the first two arguments. Raises CommandError."""
    stream = session.database.get_typed(argv[1], Stream)
    group = None if stream is None else stream.groups.get(argv[2])
    if stream is None or group is None:
        raise CommandError(f"NOGROUP No such key '{decode_word(argv[1])}' or consumer group '{decode_word(argv[2])}'")
    return stream, group


# ---- Replication


def check_consumer_name(session: Session, group: ConsumerGroup, consumer: bytes) -> None:
    """Raises CommandError if a new consumer's name is too long. Replicated writes (session 0) are not checked."""
    if len(consumer) > CONSUMER_NAME_BYTES_MAX and session.id and consumer not in group.consumers:
        raise CommandError(CONSUMER_NAME_TOO_LONG)


def check_claim_names(session: Session, key: bytes, name: bytes) -> None:
    """Raises CommandError if a key and a group's name are too long to be repeated in each replicated claim."""
    if len(key) + len(name) > CLAIM_NAMES_BYTES_MAX and session.id:
        raise CommandError(f"ERR a stream's key and a group name can have at most {CLAIM_NAMES_BYTES_MAX} bytes")


def get_or_create_consumer(
    session: Session, key: bytes, name: bytes, group: ConsumerGroup, consumer: bytes
) -> Consumer:
    """Returns the named consumer, creating it if necessary. Raises CommandError."""
    state = group.consumers.get(consumer)
    if state is None:
        check_consumer_name(session, group, consumer)
        state = group.consumers[consumer] = Consumer()
        session.keyspace.rewrites.append((b"XGROUP", b"CREATECONSUMER", key, name, consumer))
        session.database.notify_key_changed(key, "t", "xgroup-createconsumer")
    state.seen_ms = max(state.seen_ms, session.keyspace.now_ms)
    return state


def replicate_claim(session: Session, key: bytes, name: bytes, ids: Sequence[int], pending: PendingEntry) -> None:
    """Replicates the assignment of pending entries as XCLAIM."""
    session.keyspace.changes += 1
    times = (b"TIME", b"%d" % pending.delivered_ms, b"RETRYCOUNT", b"%d" % pending.deliveries)
    argv = (b"XCLAIM", key, name, pending.consumer, b"0", *map(format_stream_id, ids), *times, b"FORCE", b"JUSTID")
    session.keyspace.rewrites.append(argv)


def replicate_claims(session: Session, key: bytes, name: bytes, claims: Mapping[int, PendingEntry]) -> None:
    """Replicates the last state of each entry. Entries with equal states share one XCLAIM."""
    by_state: dict[tuple[bytes, int, int], list[int]] = {}
    for entry_id, claim in claims.items():
        by_state.setdefault((claim.consumer, claim.delivered_ms, claim.deliveries), []).append(entry_id)
    for ids in by_state.values():
        replicate_claim(session, key, name, ids, claims[ids[0]])
    session.keyspace.changes += len(claims) - len(by_state)


def replicate_group_position(session: Session, key: bytes, name: bytes, group: ConsumerGroup) -> None:
    """Replicates a group's position as XGROUP SETID."""
    session.keyspace.changes += 1
    entries_read = -1 if group.entries_read is None else group.entries_read
    argv = (b"XGROUP", b"SETID", key, name, format_stream_id(group.last_id), b"ENTRIESREAD", b"%d" % entries_read)
    session.keyspace.rewrites.append(argv)


# ---- XGROUP


def _require_xgroup_stream(session: Session, argv: Argv) -> Stream:
    stream = session.database.get_typed(argv[2], Stream)
    if stream is None:
        raise CommandError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the "
            "MKSTREAM option to create an empty stream automatically."
        )
    return stream


def _require_group(stream: Stream, argv: Argv) -> ConsumerGroup:
    group = stream.groups.get(argv[3])
    if group is None:
        raise CommandError(
            f"NOGROUP No such consumer group '{decode_word(argv[3])}' for key name '{decode_word(argv[2])}'"
        )
    return group


def _parse_group_options(argv: Argv, *, creates: bool) -> tuple[bool, int | None]:
    """Parses the MKSTREAM and ENTRIESREAD options. Raises CommandError."""
    makes_stream = False
    entries_read = None
    rest = list(argv[:4:-1])  # The options, reversed so that `pop` returns them in order.
    while rest:
        option = rest.pop().upper()
        if creates and option == b"MKSTREAM":
            makes_stream = True
        elif option == b"ENTRIESREAD" and rest:
            entries_read = parse_integer(rest.pop())
            if entries_read < -1:
                raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
        else:
            raise subcommand_syntax_error(argv)
    return makes_stream, None if entries_read == -1 else entries_read


@command("XGROUP CREATE", -5, "write denyoom", "stream", keys=(2, 2, 1))
def create_group(session: Session, argv: Argv) -> Reply:
    """Creates a consumer group that starts after an ID, or at the end of the stream for `$`."""
    makes_stream, entries_read = _parse_group_options(argv, creates=True)
    key = argv[2]
    stream = session.database.get_typed(key, Stream) if makes_stream else _require_xgroup_stream(session, argv)
    if argv[4] != b"$":
        last_id = parse_stream_id(argv[4])
    elif stream is None:
        last_id = 0
    else:
        last_id = stream.last_id
    if stream is None:
        stream = Stream()
        session.database.put(key, stream)
        session.keyspace.abort_watching_transactions(session.database, key)
    if argv[3] in stream.groups:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    stream.groups[argv[3]] = ConsumerGroup(last_id, entries_read)
    session.database.notify_key_changed(key, "t", "xgroup-create")
    return "OK"


@command("XGROUP SETID", -5, "write", "stream", keys=(2, 2, 1))
def set_group_id(session: Session, argv: Argv) -> Reply:
    """Sets the last delivered ID of a consumer group."""
    _, entries_read = _parse_group_options(argv, creates=False)
    stream = _require_xgroup_stream(session, argv)
    group = _require_group(stream, argv)
    last_id = {b"$": stream.last_id, b"-": 0, b"+": ID_MAX}.get(argv[4])
    group.last_id = parse_stream_id(argv[4]) if last_id is None else last_id
    group.entries_read = entries_read
    session.database.notify_key_changed(argv[2], "t", "xgroup-setid")
    return "OK"


@command("XGROUP DESTROY", 4, "write", "stream", keys=(2, 2, 1))
def destroy_group(session: Session, argv: Argv) -> Reply:
    """Removes a consumer group from a stream."""
    if _require_xgroup_stream(session, argv).groups.pop(argv[3], None) is None:
        return 0
    session.database.notify_key_changed(argv[2], "t", "xgroup-destroy")
    return 1


@command("XGROUP CREATECONSUMER", 5, "write denyoom", "stream", keys=(2, 2, 1))
def create_consumer(session: Session, argv: Argv) -> Reply:
    """Creates a consumer in a stream's consumer group."""
    group = _require_group(_require_xgroup_stream(session, argv), argv)
    is_new = argv[4] not in group.consumers
    if is_new:
        get_or_create_consumer(session, argv[2], argv[3], group, argv[4])
    return int(is_new)


@command("XGROUP DELCONSUMER", 5, "write", "stream", keys=(2, 2, 1))
def delete_consumer(session: Session, argv: Argv) -> Reply:
    """Deletes a consumer and its pending entries, and returns the number of those entries."""
    group = _require_group(_require_xgroup_stream(session, argv), argv)
    consumer = group.consumers.pop(argv[4], None)
    if consumer is None:
        return 0
    for entry_id, _ in consumer.pending.items():  # noqa: PERF102  # It is not a dict.
        group.pending.remove(entry_id)
    session.database.notify_key_changed(argv[2], "t", "xgroup-delconsumer")
    return len(consumer.pending)


# ---- Pending entries


@command("XACK", -4, "write fast", "stream", keys=(1, 1, 1))
def acknowledge(session: Session, argv: Argv) -> Reply:
    """Acknowledges pending entries."""
    stream = session.database.get_typed(argv[1], Stream)
    group = None if stream is None else stream.groups.get(argv[2])
    if group is None:
        return 0
    ids = [parse_stream_id(arg) for arg in argv[3:]]  # An invalid ID must fail before any entry is acknowledged.
    count = sum(map(group.acknowledge, ids))
    session.keyspace.changes += count
    return count


@command("XPENDING", -3, "readonly", "stream", keys=(1, 1, 1))
def list_pending_entries(session: Session, argv: Argv) -> Reply:
    """Returns the entries that were delivered but not acknowledged."""
    if len(argv) == 3:
        _, group = _require_stream_and_group(session, argv)
        if not group.pending:
            return [0, None, None, NULL_ARRAY_REPLY]
        counts = [
            [name, b"%d" % len(consumer.pending)]
            for name, consumer in sorted(group.consumers.items(), key=_name_sort_key)
            if consumer.pending
        ]
        return [
            len(group.pending),
            format_stream_id(group.pending.first_id),
            format_stream_id(group.pending.last_id),
            counts,
        ]
    rest = list(argv[3:])
    idle_ms = 0
    if len(argv) > 5 and rest[0].upper() == b"IDLE":
        idle_ms = parse_integer(rest[1])
        rest = rest[2:]
    if not 3 <= len(rest) <= 4:
        raise CommandError(SYNTAX)
    count = max(parse_integer(rest[2]), 0)
    low, high = parse_id_range(rest[0], rest[1])
    _, group = _require_stream_and_group(session, argv)
    pending = group.pending
    if len(rest) == 4:
        consumer_name = rest[3]
        if consumer_name not in group.consumers:
            return []
        pending = group.consumers[consumer_name].pending
    now_ms = session.keyspace.now_ms
    rows: Iterable[Reply] = (
        [format_stream_id(entry_id), entry.consumer, max(now_ms - entry.delivered_ms, 0), entry.deliveries]
        for entry_id, entry in pending.items(low, high)
        if not idle_ms or now_ms - entry.delivered_ms >= idle_ms
    )
    return list(islice(rows, count))


def _claim(
    session: Session,
    claims: dict[int, PendingEntry],
    stream: Stream,
    group: ConsumerGroup,
    entry_id: int,
    previous: PendingEntry | None,
    claim: PendingEntry,
) -> bool:
    """Reassigns a pending entry. If it was deleted from the stream, drops it and returns False.

    The caller must replicate `claims`, to which the change is added.
    """
    if stream.entries.get(entry_id) is None:
        if previous is not None:
            group.acknowledge(entry_id)
            claims[entry_id] = previous
        return False
    group.assign(entry_id, claim)
    group.consumers[claim.consumer].active_ms = session.keyspace.now_ms or claim.delivered_ms
    claims[entry_id] = claim
    return True


@command("XCLAIM", -6, "write fast", "stream", keys=(1, 1, 1))
def claim_entries(session: Session, argv: Argv) -> Reply:
    """Transfers the given pending entries to a consumer if they have been idle long enough."""
    stream, group = _require_stream_and_group(session, argv)
    idle_ms = max(parse_integer(argv[4], "ERR Invalid min-idle-time argument for XCLAIM"), 0)
    now_ms = session.keyspace.now_ms
    ids = list[int]()
    rest = list(argv[:4:-1])
    with suppress(CommandError):  # The first non-ID argument starts the options.
        while rest:
            ids.append(parse_stream_id(rest[-1]))
            rest.pop()
    flags = set[bytes]()
    delivered_ms = now_ms
    retry_count = -1  # A negative count has no effect.
    last_id = 0
    while rest:
        arg = rest.pop()
        option = arg.upper()
        if option in {b"FORCE", b"JUSTID"}:
            flags.add(option)
        elif option in {b"IDLE", b"TIME", b"RETRYCOUNT"} and rest:
            value = parse_integer(rest.pop(), f"ERR Invalid {option.decode()} option argument for XCLAIM")
            if option == b"IDLE":
                delivered_ms = now_ms - value
            elif option == b"TIME":
                delivered_ms = value
            else:
                retry_count = value
        elif option == b"LASTID" and rest:
            last_id = parse_stream_id(rest.pop())
        else:
            raise CommandError(f"ERR Unrecognized XCLAIM option '{decode_word(arg)}'")
    if not 0 <= delivered_ms <= (now_ms or INTEGER_MAX):
        delivered_ms = now_ms
    if b"JUSTID" not in flags and len(set(ids)) < len(ids):
        # Repeated IDs multiply the reply, so check its size before any entry is claimed.
        collect_reply(session, map(stream.entries.get, ids))
    key, name, consumer = argv[1:4]
    check_claim_names(session, key, name)
    get_or_create_consumer(session, key, name, group, consumer)
    if last_id > group.last_id:
        group.last_id = last_id
        replicate_group_position(session, key, name, group)
    claimed = []
    claims: dict[int, PendingEntry] = {}
    for entry_id in ids:
        previous = group.pending.get(entry_id)
        if previous is None and b"FORCE" not in flags:
            continue
        if previous is not None and idle_ms and now_ms - previous.delivered_ms < idle_ms:
            continue
        deliveries = 1 if previous is None else previous.deliveries
        if b"JUSTID" not in flags:
            deliveries += 1
        if retry_count >= 0:
            deliveries = retry_count
        claim = PendingEntry(consumer, delivered_ms, deliveries)
        if _claim(session, claims, stream, group, entry_id, previous, claim):
            claimed.append(entry_id)
    replicate_claims(session, key, name, claims)
    return _format_claimed_entries(stream, claimed, only_ids=b"JUSTID" in flags)


def _format_claimed_entries(stream: Stream, ids: Sequence[int], *, only_ids: bool) -> list[Reply]:
    if only_ids:
        return list(map(format_stream_id, ids))
    return format_entries((entry_id, stream.entries.get(entry_id)) for entry_id in ids)


@command("XAUTOCLAIM", -6, "write fast", "stream", keys=(1, 1, 1))
def xautoclaim(session: Session, argv: Argv) -> Reply:
    """Scans for idle pending entries and transfers them to a consumer."""
    idle_ms = max(parse_integer(argv[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM"), 0)
    low, _ = parse_id_range(argv[5], b"+")
    count = 100
    only_ids = False
    rest = list(argv[:5:-1])
    while rest:
        option = rest.pop().upper()
        if option == b"COUNT" and rest:
            arg = rest.pop()
            count = int(arg) if is_integer(arg) else 0
            if not 0 < count <= INTEGER_MAX // 16:
                raise CommandError("ERR COUNT must be > 0")
        elif option == b"JUSTID":
            only_ids = True
        else:
            raise CommandError(SYNTAX)
    stream, group = _require_stream_and_group(session, argv)
    check_claim_names(session, argv[1], argv[2])
    get_or_create_consumer(session, argv[1], argv[2], group, argv[3])
    now_ms = session.keyspace.now_ms
    claimed = list[int]()
    deleted = list[int]()
    # The entry after the scanned ones is the next cursor.
    scanned_max = _SCANNED_PER_CLAIM * count
    scanned = list(islice(group.pending.items(low), min(scanned_max, len(group.pending)) + 1))
    next_id = 0
    if len(scanned) > scanned_max:
        next_id, _ = scanned[scanned_max]
    claims: dict[int, PendingEntry] = {}
    for entry_id, previous in scanned[:scanned_max]:
        if len(claimed) + len(deleted) == count:
            next_id = entry_id
            break
        exists = stream.entries.get(entry_id) is not None
        if exists and idle_ms and now_ms - previous.delivered_ms < idle_ms:
            continue
        deliveries = previous.deliveries if only_ids else previous.deliveries + 1
        claim = PendingEntry(argv[3], now_ms, deliveries)
        if _claim(session, claims, stream, group, entry_id, previous, claim):
            claimed.append(entry_id)
        else:
            deleted.append(entry_id)
    replicate_claims(session, argv[1], argv[2], claims)
    return [
        format_stream_id(next_id),
        _format_claimed_entries(stream, claimed, only_ids=only_ids),
        list(map(format_stream_id, deleted)),
    ]


# ---- XINFO


def _require_stream(session: Session, argv: Argv) -> Stream:
    stream = session.database.get_typed(argv[2], Stream)
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    return stream


@command("XINFO STREAM", -3, "readonly", "stream", keys=(2, 2, 1))
def describe_stream(session: Session, argv: Argv) -> Reply:
    """Describes a stream; FULL includes its first entries and its groups."""
    is_full = len(argv) > 3
    count = _ENTRIES_SHOWN
    if is_full:
        has_count = len(argv) == 6 and argv[4].upper() == b"COUNT"
        has_valid_options = len(argv) == 4 or has_count
        if argv[3].upper() != b"FULL" or not has_valid_options:
            raise subcommand_syntax_error(argv)
        if has_count:
            count = parse_integer(argv[5])
        if count < 0:
            count = _ENTRIES_SHOWN
    stream = _require_stream(session, argv)
    entries = stream.entries
    fields: dict[bytes, Reply] = {
        b"length": len(stream),
        b"radix-tree-keys": entries.block_count,
        b"radix-tree-nodes": entries.block_count + 1,
        b"last-generated-id": format_stream_id(stream.last_id),
        b"max-deleted-entry-id": format_stream_id(stream.deleted_id),
        b"entries-added": stream.added,
        b"recorded-first-entry-id": format_stream_id(entries.first_id),
    }
    if is_full:
        groups = [
            _describe_group(stream, name, group, count or None)
            for name, group in sorted(stream.groups.items(), key=_name_sort_key)
        ]
        return fields | {b"entries": format_entries(islice(entries.items(), count or None)), b"groups": groups}
    first = format_entries(islice(entries.items(), 1))
    last = format_entries(islice(entries.items(from_end=True), 1))
    fields[b"groups"] = len(stream.groups)
    fields[b"first-entry"] = first[0] if first else None
    fields[b"last-entry"] = last[0] if last else None
    return fields


def _describe_group(stream: Stream, name: bytes, group: ConsumerGroup, count: int | None) -> Reply:
    def format_pending(pending_entries: StreamIdMap[PendingEntry], *, names: bool) -> list[Reply]:
        rows: list[Reply] = []
        for entry_id, pending in islice(pending_entries.items(), count):
            row: list[Reply] = [format_stream_id(entry_id)]
            if names:
                row.append(pending.consumer)
            row += pending.delivered_ms, pending.deliveries
            rows.append(row)
        return rows

    consumers: list[Reply] = [
        {
            b"name": consumer,
            b"seen-time": state.seen_ms,
            b"active-time": state.active_ms,
            b"pel-count": len(state.pending),
            b"pending": format_pending(state.pending, names=False),
        }
        for consumer, state in sorted(group.consumers.items(), key=_name_sort_key)
    ]
    return {
        b"name": name,
        b"last-delivered-id": format_stream_id(group.last_id),
        b"entries-read": group.entries_read,
        b"lag": stream.lag(group),
        b"pel-count": len(group.pending),
        b"pending": format_pending(group.pending, names=True),
        b"consumers": consumers,
    }


def _name_sort_key(pair: tuple[bytes, Any]) -> bytes:
    return pair[0]


@command("XINFO GROUPS", 3, "readonly", "stream", keys=(2, 2, 1))
def describe_groups(session: Session, argv: Argv) -> Reply:
    """Returns information about each consumer group of a stream (XINFO GROUPS)."""
    stream = _require_stream(session, argv)
    return [
        {
            b"name": name,
            b"consumers": len(group.consumers),
            b"pending": len(group.pending),
            b"last-delivered-id": format_stream_id(group.last_id),
            b"entries-read": group.entries_read,
            b"lag": stream.lag(group),
        }
        for name, group in sorted(stream.groups.items(), key=_name_sort_key)
    ]


@command("XINFO CONSUMERS", 4, "readonly", "stream", keys=(2, 2, 1))
def describe_consumers(session: Session, argv: Argv) -> Reply:
    """Describes the consumers of a group."""
    now_ms = session.keyspace.now_ms
    group = _require_group(_require_stream(session, argv), argv)
    return [
        {
            b"name": name,
            b"pending": len(consumer.pending),
            b"idle": max(now_ms - consumer.seen_ms, 0),
            b"inactive": -1 if consumer.active_ms < 0 else now_ms - consumer.active_ms,
        }
        for name, consumer in sorted(group.consumers.items(), key=_name_sort_key)
    ]
