"""Basic sorted set commands. See also `sorted_set_ranges.py` and `sorted_set_algebra.py`."""

import math
from collections.abc import Sequence

from services.cache.commands.numkeys import numkeys_extractor, parse_numkeys
from services.cache.commands.sampling import parse_sample_options, random_members_reply
from services.cache.commands.scans import parse_cursor, scan_collection
from services.cache.commands.table import Argv, BlockOnKeys, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_float, parse_integer, parse_timeout_s
from services.cache.protocol.reply import NULL_ARRAY_REPLY, SYNTAX, CommandError, PairsReply, Reply
from services.cache.values.sorted_set import SortedSet, member_of_entry, score_of

_ADD_OPTIONS = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})


@command("ZADD", -4, "write denyoom fast", "sorted_set", keys=(1, 1, 1))
def add(session: Session, argv: Argv) -> Reply:
    """Adds members with their scores to a sorted set, or updates the scores of existing members."""
    first_score = 2
    options = set[bytes]()
    while first_score < len(argv):
        option = argv[first_score].upper()
        if option not in _ADD_OPTIONS:
            break
        options.add(option)
        first_score += 1
    pairs = argv[first_score:]
    if not pairs or len(pairs) % 2:
        raise CommandError(SYNTAX)
    if options:
        if options.issuperset((b"NX", b"XX")):
            raise CommandError("ERR XX and NX options at the same time are not compatible")
        if len(options & {b"NX", b"GT", b"LT"}) > 1:
            raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
        if b"INCR" in options and len(pairs) > 2:
            raise CommandError("ERR INCR option supports a single increment-element pair")
    return add_members(session, argv[1], pairs, options)


@command("ZINCRBY", 4, "write denyoom fast", "sorted_set", keys=(1, 1, 1))
def zincrby(session: Session, argv: Argv) -> Reply:
    """Increments the score of a sorted set member."""
    return add_members(session, argv[1], argv[2:], {b"INCR"})


def add_members(session: Session, key: bytes, pairs: Argv, options: set[bytes]) -> Reply:
    """Implements ZADD for alternating scores and members. `pairs` must not be empty."""
    database = session.database
    scores = list(map(parse_float, pairs[::2]))
    members = pairs[1::2]
    increments = b"INCR" in options
    value = database.get_typed(key, SortedSet)
    if value is None:
        if b"XX" in options:
            return None if increments else 0
        if not options:
            score_by_member = dict(zip(members, scores, strict=True))
            value = SortedSet.from_pairs(score_by_member.items())
            database.put(key, value)
            database.notify_key_changed(key, "z", "zadd")
            return len(value)
        value = SortedSet()
        database.put(key, value)

    added = 0
    changed = 0
    stored_score = None
    for member, given_score in zip(members, scores, strict=True):
        score = given_score
        old_score = value.score(member) if options else None  # Only the options need it before the write.
        if old_score is not None:
            if increments:
                score += old_score
                if math.isnan(score):
                    raise CommandError("ERR resulting score is not a number (NaN)")
            if b"NX" in options:
                continue
            if b"GT" in options and score <= old_score:
                continue
            if b"LT" in options and score >= old_score:
                continue
        elif b"XX" in options:
            continue
        is_new, is_changed = value.put(member, score)
        stored_score = score
        added += is_new
        changed += is_changed
    if changed:
        database.notify_key_changed(key, "z", "zincr" if increments else "zadd")
    if increments:
        return stored_score
    if b"CH" in options:
        return changed
    return added


@command("ZREM", -3, "write fast", "sorted_set", keys=(1, 1, 1))
def remove(session: Session, argv: Argv) -> Reply:
    """Removes members from a sorted set, and returns the number removed."""
    value = session.database.get_typed(argv[1], SortedSet)
    if value is None:
        return 0
    removed = sum(map(value.remove, argv[2:]))
    if removed:
        session.database.notify_elements_removed(argv[1], value, "z", "zrem")
    return removed


@command("ZCARD", 2, "readonly fast", "sorted_set", keys=(1, 1, 1))
def count_members(session: Session, argv: Argv) -> Reply:
    """Returns the number of members in a sorted set."""
    value = session.database.get_typed(argv[1], SortedSet)
    return 0 if value is None else len(value)


@command("ZSCORE", 3, "readonly fast", "sorted_set", keys=(1, 1, 1))
def score_of_member(session: Session, argv: Argv) -> Reply:
    """Returns the score of a member."""
    value = session.database.get_typed(argv[1], SortedSet)
    return None if value is None else value.score(argv[2])


@command("ZMSCORE", -3, "readonly fast", "sorted_set", keys=(1, 1, 1))
def scores_of_members(session: Session, argv: Argv) -> Reply:
    """Returns the scores of members."""
    members = argv[2:]
    value = session.database.get_typed(argv[1], SortedSet)
    if value is None:
        return [None] * len(members)
    return list(map(value.score, members))


@command("ZRANK", -3, "readonly fast", "sorted_set", keys=(1, 1, 1))
@command("ZREVRANK", -3, "readonly fast", "sorted_set", keys=(1, 1, 1))
def rank(session: Session, argv: Argv) -> Reply:
    """Returns the rank of a member in ascending or descending score order."""
    if len(argv) > 4:
        raise CommandError(f"ERR wrong number of arguments for '{argv[0].decode().lower()}' command")
    with_score = len(argv) == 4
    if with_score and argv[3].upper() != b"WITHSCORE":
        raise CommandError(SYNTAX)
    missing_reply = NULL_ARRAY_REPLY if with_score else None
    value = session.database.get_typed(argv[1], SortedSet)
    if value is None:
        return missing_reply
    entry = value.entry(argv[2])
    if entry is None:
        return missing_reply
    position = value.rank(entry)
    if argv[0].upper() == b"ZREVRANK":
        position = len(value) - 1 - position
    if with_score:
        return [position, score_of(entry)]
    return position


@command("ZRANDMEMBER", -2, "readonly", "sorted_set", keys=(1, 1, 1))
def random_members(session: Session, argv: Argv) -> Reply:
    """Returns random members of a sorted set (ZRANDMEMBER)."""
    options = parse_sample_options(argv, b"WITHSCORES")
    value = session.database.get_typed(argv[1], SortedSet)
    return random_members_reply(session, options, value)


@command("ZSCAN", -3, "readonly", "sorted_set", keys=(1, 1, 1))
def scan_members(session: Session, argv: Argv) -> Reply:
    """Returns the next cursor and a batch of members with their scores."""
    cursor = parse_cursor(argv[2])
    value = session.database.get_typed(argv[1], SortedSet)
    return scan_collection(cursor, value, argv, b"NOSCORES")


# ---- pops


@command("ZPOPMIN", -2, "write fast", "sorted_set", keys=(1, 1, 1))
@command("ZPOPMAX", -2, "write fast", "sorted_set", keys=(1, 1, 1))
def pop(session: Session, argv: Argv) -> Reply:
    """Removes and returns the members with the lowest or highest scores."""
    is_highest = argv[0].upper().endswith(b"MAX")
    if len(argv) > 3:
        raise CommandError(SYNTAX)
    has_count = len(argv) == 3
    error_message = "ERR value is out of range, must be positive"
    count = parse_integer(argv[2], error_message) if has_count else 1
    if count < 0:
        raise CommandError(error_message)
    value = session.database.get_typed(argv[1], SortedSet)
    popped = []
    if value is not None and count > 0:
        popped = _pop(session, argv[1], value, count, is_highest=is_highest)
    if has_count:
        return PairsReply(popped)
    if not popped:
        return []
    [(member, score)] = popped
    return [member, score]


def _pop(session: Session, key: bytes, value: SortedSet, count: int, *, is_highest: bool) -> list[tuple[bytes, float]]:
    size = len(value)
    count = min(count, size)
    start = size - count if is_highest else 0
    entries = value.entries(start, start + count)
    value.remove_rank_range(start, start + count)
    session.database.notify_elements_removed(key, value, "z", "zpopmax" if is_highest else "zpopmin")
    in_pop_order = reversed(entries) if is_highest else entries
    return [(member_of_entry(entry), score_of(entry)) for entry in in_pop_order]


@command("BZPOPMIN", -3, "write noscript fast blocking", "sorted_set", keys=(1, -2, 1))
@command("BZPOPMAX", -3, "write noscript fast blocking", "sorted_set", keys=(1, -2, 1))
def blocking_pop(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Pops the lowest or highest member of the first non-empty sorted set, blocking until one is available."""
    timeout_s = parse_timeout_s(argv[-1])
    keys = argv[1:-1]
    is_highest = argv[0].upper().endswith(b"MAX")
    popped = _pop_from_first_nonempty(session, keys, 1, is_highest=is_highest)
    if popped is None:
        return BlockOnKeys(keys, timeout_s)
    key, [(member, score)] = popped
    return [key, member, score]


def _pop_from_first_nonempty(
    session: Session, keys: Sequence[bytes], count: int, *, is_highest: bool
) -> tuple[bytes, list[tuple[bytes, float]]] | None:
    """Returns the first key that exists and the members popped from it, or None if no key exists."""
    for key in keys:
        value = session.database.get_typed(key, SortedSet)
        if value is not None:
            replicated_command = b"ZPOPMAX" if is_highest else b"ZPOPMIN"
            session.keyspace.rewrites.append((replicated_command, key, b"%d" % count))
            return key, _pop(session, key, value, count, is_highest=is_highest)
    return None


@command("ZMPOP", -4, "write", "sorted_set", find_keys=numkeys_extractor(1))
@command("BZMPOP", -5, "write blocking", "sorted_set", find_keys=numkeys_extractor(2))
def zmpop(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Pops members from the first non-empty sorted set; BZMPOP blocks until one is available."""
    is_blocking = argv[0].upper() == b"BZMPOP"
    numkeys_position = 2 if is_blocking else 1
    keys, count, is_highest = _parse_mpop_arguments(argv, numkeys_position)
    timeout_s = parse_timeout_s(argv[1]) if is_blocking else 0
    popped = _pop_from_first_nonempty(session, keys, count, is_highest=is_highest)
    if popped is not None:
        return popped
    if is_blocking:
        return BlockOnKeys(keys, timeout_s)
    return NULL_ARRAY_REPLY


def _parse_mpop_arguments(argv: Argv, position: int) -> tuple[list[bytes], int, bool]:
    """Parses the arguments of ZMPOP or BZMPOP. Returns the keys, the count, and whether MAX was given."""
    keys, options = parse_numkeys(argv, position)
    if not options or options[0].upper() not in (b"MIN", b"MAX"):
        raise CommandError(SYNTAX)
    is_highest = options[0].upper() == b"MAX"
    if len(options) == 1:
        return keys, 1, is_highest
    if len(options) != 3 or options[1].upper() != b"COUNT":
        raise CommandError(SYNTAX)
    error_message = "ERR count should be greater than 0"
    count = parse_integer(options[2], error_message)
    if count < 1:
        raise CommandError(error_message)
    return keys, count, is_highest
