"""XREAD and XREADGROUP."""

from collections import Counter
from dataclasses import dataclass
from itertools import islice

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
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import NULL_ARRAY_REPLY, SYNTAX, CommandError, Reply, WrongType
from services.cache.protocol.reply_size import collect_reply
from services.cache.values.stream import ID_MAX, ConsumerGroup, PendingEntry, Stream, format_stream_id

_OPTION_ARITY = {b"BLOCK": 1, b"COUNT": 1, b"GROUP": 2}


@dataclass(slots=True)
class _ReadOptions:
    keys: Argv = ()
    ids: Argv = ()
    count: int | None = None
    """The maximum number of entries per stream, or None for no limit."""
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
    while position < len(argv):
        option = argv[position].upper()
        if option == b"STREAMS":
            break
        position += 1 + _OPTION_ARITY.get(option, 0)
    keys_and_ids = argv[position + 1 :]
    return list(keys_and_ids[: len(keys_and_ids) // 2])


def _parse_read_options(argv: Argv, name: str) -> _ReadOptions:
    options = _ReadOptions()
    rest = list(argv[:0:-1])  # The arguments, reversed so that `pop` returns them in order.
    for_group = name == "xreadgroup"
    while rest:
        option = rest.pop().upper()
        if option == b"BLOCK" and rest:
            block_ms = parse_integer(rest.pop(), "ERR timeout is not an integer or out of range")
            if block_ms < 0:
                raise CommandError("ERR timeout is negative")
            options.block_s = block_ms / 1000
        elif option == b"COUNT" and rest:
            count = parse_integer(rest.pop())
            options.count = count if count > 0 else None
        elif option == b"STREAMS" and rest:
            if len(rest) % 2:
                raise CommandError(
                    f"ERR Unbalanced '{name}' list of streams: for each stream key an ID or "
                    f"'{'>' if for_group else '$'}' must be specified."
                )
            keys_and_ids = rest[::-1]
            options.keys = keys_and_ids[: len(keys_and_ids) // 2]
            options.ids = keys_and_ids[len(keys_and_ids) // 2 :]
            rest = []
        elif (option == b"GROUP" and len(rest) > 1) or option == b"NOACK":
            if not for_group:
                raise CommandError(
                    f"ERR The {option.decode()} option is only supported by XREADGROUP. You called XREAD instead."
                )
            if option == b"GROUP":
                options.group = rest.pop()
                options.consumer = rest.pop()
                options.has_group = True
            else:
                options.acknowledges = False
        else:
            raise CommandError(SYNTAX)
    if not options.keys:
        raise CommandError(SYNTAX)
    if for_group and not options.has_group:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    return options


def _format_reply(session: Session, results: list[tuple[bytes, list[Reply]]]) -> Reply:
    return dict(results) if session.protocol == 3 else results


@command("XREAD", -4, "blocking readonly", "stream", find_keys=_stream_keys)
def xread(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Returns the entries after an ID in each stream, or the last entry for `+`, optionally blocking."""
    options = _parse_read_options(argv, "xread")
    sources = []
    for key, arg in zip(options.keys, options.ids, strict=True):
        stream = session.database.get_typed(key, Stream)
        sources.append((key, stream, _parse_last_seen_id(stream, arg)))
    reads = (
        (key, format_entries(islice(stream.entries.items(last_id + 1), options.count)))
        for key, stream, last_id in sources
        if stream is not None and stream.entries.last_id > last_id
    )
    if results := collect_reply(session, reads):
        return _format_reply(session, results)
    if options.block_s is None:
        return NULL_ARRAY_REPLY
    # Resolve `$` now, so that a retry uses the same ID.
    ids = [
        format_stream_id(last_id) if arg == b"$" else arg
        for (_, _, last_id), arg in zip(sources, options.ids, strict=True)
    ]
    again = (*argv[: -len(ids)], *ids)
    return BlockOnKeys(options.keys, options.block_s, again=again)


def rewind_blocked_xread(session: Session, argv: Argv, key: bytes) -> Argv:
    """Returns a blocked XREAD that waits for the next entry of a stream whose last ID may have gone back."""
    stream = session.database.bucket_of(key).get(key)
    last_id = stream.last_id if type(stream) is Stream else 0
    keys = _stream_keys(argv)
    words = list(argv)
    for position, name in enumerate(keys, start=len(argv) - len(keys)):
        if name == key and _parse_last_seen_id(None, argv[position]) > last_id:
            words[position] = format_stream_id(last_id)
    return words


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
    sources = []
    try:
        for key, arg in zip(options.keys, options.ids, strict=True):
            stream, group, last_id = _resolve_group_read(session, options, key, arg)
            sources.append((key, stream, group, last_id))
    except WrongType as wrong:
        # A blocked reader must get this error instead of staying blocked.
        raise CommandError(str(wrong)) from None
    if len(set(options.keys)) < len(options.keys):
        counts = Counter(options.keys)
        repeated = [(stream, group) for key, stream, group, _ in sources if counts[key] > 1]
        _check_repeated_reads(session, options, repeated)
    for key, _, group, _ in sources:
        check_consumer_name(session, group, options.consumer)
        check_claim_names(session, key, options.group)
    results = []
    for key, stream, group, last_id in sources:
        get_or_create_consumer(session, key, options.group, group, options.consumer)
        if last_id is not None:
            results.append((key, _redeliver_pending(session, options, key, stream, group, last_id)))
        elif stream.entries.last_id > group.last_id:
            results.append((key, _deliver_new_entries(session, options, key, stream, group)))
    if results:
        return _format_reply(session, results)
    return NULL_ARRAY_REPLY if options.block_s is None else BlockOnKeys(options.keys, options.block_s)


def _check_repeated_reads(session: Session, options: _ReadOptions, reads: list[tuple[Stream, ConsumerGroup]]) -> None:
    """Raises CommandError if the reads of streams that are listed more than once could exceed the reply size limit.

    One read can make entries pending for the next, so each counts as a read of the whole stream. Each entry can also be
    one replicated claim, which repeats the names of the group, the consumer and the key.
    """
    claim_names = options.group + options.consumer + max(options.keys, key=len)

    def largest_output(stream: Stream, group: ConsumerGroup) -> list[object]:
        claims = [claim_names] * (len(stream) + len(group.pending))
        return [*stream.entries.items(), *group.pending.items(), *claims]

    collect_reply(session, (largest_output(stream, group) for stream, group in reads))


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
        ids = [entry_id for entry_id, _ in entries]
        replicate_claim(session, key, options.group, ids, PendingEntry(options.consumer, now_ms, 1))
    replicate_group_position(session, key, options.group, group)
    return format_entries(entries)


def _redeliver_pending(
    session: Session, options: _ReadOptions, key: bytes, stream: Stream, group: ConsumerGroup, last_id: int
) -> list[Reply]:
    pending = group.consumers[options.consumer].pending.items(last_id + 1)
    entries = []
    claims = {}
    for entry_id, pending_entry in islice(pending, options.count):
        fields = stream.entries.get(entry_id)
        entries.append((entry_id, fields))
        if fields is not None:  # An entry that was deleted from the stream does not count as delivered.
            pending_entry.delivered_ms = session.keyspace.now_ms
            pending_entry.deliveries += 1
            claims[entry_id] = pending_entry
    replicate_claims(session, key, options.group, claims)
    return format_entries(entries)
