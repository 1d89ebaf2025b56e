"""XREAD and XREADGROUP."""

from collections import Counter
from dataclasses import dataclass
from itertools import islice

from services.cache.arguments import parse_integer
from services.cache.commands.stream_groups import (
    check_claim_names,
    check_consumer_name,
    get_or_create_consumer,
    replicate_claim,
    replicate_claims,
    replicate_group_position,
)
from services.cache.commands.streams import format_entries, parse_stream_id
from services.cache.commands.table import Argv, BlockOnKeys, command
from services.cache.reply import NULL_ARRAY_REPLY, SYNTAX, CommandError, Reply, WrongType
from services.cache.reply_size import collect_reply
from services.cache.session import Session
from services.cache.values.stream import ID_MAX, ConsumerGroup, PendingEntry, Stream, format_stream_id

_OPTION_ARITY = {b"BLOCK": 1, b"COUNT": 1, b"GROUP": 2}


@dataclass(slots=True)
class _ReadOptions:
    keys: Argv = ()
    ids: Argv = ()
    count: int | None = None
    block_s: float | None = None
    """The BLOCK timeout in seconds. 0 blocks indefinitely, and None does not block."""
    group: bytes = b""
    consumer: bytes = b""
    has_group: bool = False
    acknowledges: bool = True
    """Whether delivered entries stay pending until they are acknowledged. False if NOACK was given."""


def _stream_keys(argv: Argv) -> list[bytes]:
    """Returns the keys of XREAD or XREADGROUP. It skips option values, because a consumer can be named STREAMS."""
    position = 1
    while position < len(argv) and (option := argv[position].upper()) != b"STREAMS":
        position += 1 + _OPTION_ARITY.get(option, 0)
    keys_and_ids = argv[position + 1 :]
    return list(keys_and_ids[: len(keys_and_ids) // 2])


def _parse_read_options(argv: Argv, name: str) -> _ReadOptions:
    read = _ReadOptions()
    rest = list(argv[:0:-1])
    for_group = name == "xreadgroup"
    while rest:
        option = rest.pop().upper()
        if option == b"BLOCK" and rest:
            block_ms = parse_integer(rest.pop(), "ERR timeout is not an integer or out of range")
            if block_ms < 0:
                raise CommandError("ERR timeout is negative")
            read.block_s = block_ms / 1000
        elif option == b"COUNT" and rest:
            read.count = max(parse_integer(rest.pop()), 0) or None
        elif option == b"STREAMS" and rest:
            if len(rest) % 2:
                raise CommandError(
                    f"ERR Unbalanced '{name}' list of streams: for each stream key an ID or "
                    f"'{'>' if for_group else '$'}' must be specified."
                )
            keys_and_ids = rest[::-1]
            read.keys = keys_and_ids[: len(keys_and_ids) // 2]
            read.ids = keys_and_ids[len(keys_and_ids) // 2 :]
            rest = []
        elif (option == b"GROUP" and len(rest) > 1) or option == b"NOACK":
            if not for_group:
                raise CommandError(
                    f"ERR The {option.decode()} option is only supported by XREADGROUP. You called XREAD instead."
                )
            if option == b"GROUP":
                read.group = rest.pop()
                read.consumer = rest.pop()
                read.has_group = True
            else:
                read.acknowledges = False
        else:
            raise CommandError(SYNTAX)
    if not read.keys:
        raise CommandError(SYNTAX)
    if for_group and not read.has_group:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    return read


def _format_reply(session: Session, found: list[tuple[bytes, list[Reply]]]) -> Reply:
    return dict(found) if session.protocol == 3 else found


@command("XREAD", -4, "blocking readonly", "stream", find_keys=_stream_keys)
def xread(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Returns the entries after an ID in each stream, or the last entry for `+`, optionally blocking."""
    options = _parse_read_options(argv, "xread")
    chosen = []
    for key, arg in zip(options.keys, options.ids, strict=True):
        stream = session.database.get_typed(key, Stream)
        chosen.append((key, stream, _parse_last_seen_id(stream, arg)))
    reads = (
        (key, format_entries(islice(stream.entries.items(last_id + 1), options.count)))
        for key, stream, last_id in chosen
        if stream is not None and stream.entries.last_id > last_id
    )
    if found := collect_reply(session, reads):
        return _format_reply(session, found)
    if options.block_s is None:
        return NULL_ARRAY_REPLY
    # Resolve `$` now, so that a retry uses the same ID.
    ids = [
        format_stream_id(last_id) if arg == b"$" else arg
        for (*_, last_id), arg in zip(chosen, options.ids, strict=True)
    ]
    again = (*argv[: -len(ids)], *ids)
    return BlockOnKeys(options.keys, options.block_s, again=again)


def _parse_last_seen_id(stream: Stream | None, arg: bytes) -> int:
    if arg in {b"$", b"+"}:
        if stream is None:
            return 0
        if arg == b"+" and stream.last_id > 0:
            return stream.last_id - 1
        return stream.last_id
    if arg == b">":
        raise CommandError(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
        )
    return parse_stream_id(arg)


@command("XREADGROUP", -7, "blocking write", "stream", find_keys=_stream_keys)
def xreadgroup(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Returns new entries (`>`, optionally blocking) or pending entries for a consumer in a group."""
    options = _parse_read_options(argv, "xreadgroup")
    try:
        chosen = [
            (key, *_resolve_group_read(session, options, key, arg))
            for key, arg in zip(options.keys, options.ids, strict=True)
        ]
    except WrongType as wrong:
        # A blocked reader must get this error instead of staying blocked.
        raise CommandError(str(wrong)) from None
    if len(set(options.keys)) < len(options.keys):
        # One read can make entries pending for the next, so each counts as a read of the whole stream.
        counts = Counter(options.keys)
        repeated = ((stream, group) for key, stream, group, _ in chosen if counts[key] > 1)
        names = [
            options.group + options.consumer + max(options.keys, key=len)
        ]  # Each entry can be one replicated claim.
        collect_reply(
            session,
            (
                [*stream.entries.items(), *group.pending.items(), *names * (len(stream) + len(group.pending))]
                for stream, group in repeated
            ),
        )
    for key, _, group, _ in chosen:
        check_consumer_name(session, group, options.consumer)
        check_claim_names(session, key, options.group)
    found = []
    for key, stream, group, last_id in chosen:
        get_or_create_consumer(session, key, options.group, group, options.consumer)
        if last_id is not None:
            found.append((key, _redeliver_pending(session, options, key, stream, group, last_id)))
        elif stream.entries.last_id > group.last_id:
            found.append((key, _deliver_new_entries(session, options, key, stream, group)))
    if found:
        return _format_reply(session, found)
    return NULL_ARRAY_REPLY if options.block_s is None else BlockOnKeys(options.keys, options.block_s)


def _resolve_group_read(
    session: Session, options: _ReadOptions, key: bytes, arg: bytes
) -> tuple[Stream, ConsumerGroup, int | None]:
    """Returns the stream, the group, and the ID after which to redeliver pending entries (None for `>`)."""
    stream = session.database.get_typed(key, Stream)
    group = None if stream is None else stream.groups.get(options.group)
    if stream is None or group is None:
        shown_key, shown_group = (name.decode("utf-8", "surrogateescape") for name in (key, options.group))
        raise CommandError(
            f"NOGROUP No such key '{shown_key}' or consumer group '{shown_group}' in XREADGROUP with GROUP option"
        )
    if arg in {b"$", b"+"}:
        raise CommandError(
            f"ERR The {arg.decode()} ID is meaningless in the context of XREADGROUP: you want to read the history of "
            f"this consumer by specifying a proper ID, or use the > ID to get new messages. The {arg.decode()} ID "
            "would just return an empty result set."
        )
    last_id = None if arg == b">" else parse_stream_id(arg)
    return stream, group, None if last_id == ID_MAX else last_id


def _deliver_new_entries(
    session: Session, options: _ReadOptions, key: bytes, stream: Stream, group: ConsumerGroup
) -> list[Reply]:
    entries = list(islice(stream.entries.items(group.last_id + 1), options.count))
    now_ms = session.keyspace.now_ms
    for entry_id, _ in entries:
        stream.advance_consumer_group(group, entry_id)
        if options.acknowledges:
            group.assign(entry_id, PendingEntry(options.consumer, now_ms, 1))
    if options.acknowledges:
        group.consumers[options.consumer].active_ms = now_ms
        replicate_claim(
            session, key, options.group, [each for each, _ in entries], PendingEntry(options.consumer, now_ms, 1)
        )
    replicate_group_position(session, key, options.group, group)
    return format_entries(entries)


def _redeliver_pending(
    session: Session, options: _ReadOptions, key: bytes, stream: Stream, group: ConsumerGroup, last_id: int
) -> list[Reply]:
    pending = group.consumers[options.consumer].pending.items(last_id + 1)
    entries = [(entry_id, each, stream.entries.get(entry_id)) for entry_id, each in islice(pending, options.count)]
    claims = {entry_id: each for entry_id, each, fields in entries if fields is not None}
    for each in claims.values():
        each.delivered_ms = session.keyspace.now_ms
        each.deliveries += 1
    replicate_claims(session, key, options.group, claims)
    return format_entries((entry_id, fields) for entry_id, _, fields in entries)
