"""Basic sorted set commands. See also `sorted_set_ranges.py` and `sorted_set_algebra.py`."""

import math
from collections.abc import Sequence

from services.cache.arguments import parse_float, parse_integer, parse_timeout_s
from services.cache.commands.numkeys import numkeys_extractor, parse_numkeys
from services.cache.commands.sampling import parse_sample_options, random_members_reply
from services.cache.commands.scans import parse_cursor, scan_collection
from services.cache.commands.table import Argv, BlockOnKeys, command
from services.cache.reply import NULL_ARRAY_REPLY, SYNTAX, CommandError, PairsReply, Reply
from services.cache.session import Session
from services.cache.values.sorted_set import SortedSet, member_of_entry, score_of

_ADD_OPTIONS = frozenset({b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"})


@command("ZADD", -4, "write denyoom fast", "sorted_set", keys=(1, 1, 1))
def add(session: Session, argv: Argv) -> Reply:
    """Adds members with their scores to a sorted set, or updates the scores of existing members."""
    begin = 2
    options = set[bytes]()
    while begin < len(argv) and (option := argv[begin].upper()) in _ADD_OPTIONS:
        options.add(option)
        begin += 1
    if begin == len(argv) or (len(argv) - begin) % 2:
        raise CommandError(SYNTAX)
    if options:
        if options.issuperset((b"NX", b"XX")):
            raise CommandError("ERR XX and NX options at the same time are not compatible")
        if len(options & {b"NX", b"GT", b"LT"}) > 1:
            raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
        if b"INCR" in options and len(argv) - begin > 2:
            raise CommandError("ERR INCR option supports a single increment-element pair")
    return add_members(session, argv[1], argv[begin:], options)


@command("ZINCRBY", 4, "write denyoom fast", "sorted_set", keys=(1, 1, 1))
def zincrby(session: Session, argv: Argv) -> Reply:
    """Increments the score of a sorted set member."""
    return add_members(session, argv[1], argv[2:], {b"INCR"})


def add_members(session: Session, key: bytes, pairs: Argv, options: set[bytes]) -> Reply:
    """Implements ZADD for alternating scores and members."""
    database = session.database
    scores = list(map(parse_float, pairs[::2]))
    value = database.get_typed(key, SortedSet)
    adds = 0
    increases = b"INCR" in options
    if value is None:
        if b"XX" in options:
            return None if increases else 0
        value = SortedSet()
        if not options:
            value = SortedSet.from_pairs(dict(zip(pairs[1::2], scores, strict=True)).items())
        database.put(key, value)
        if value:
            database.notify_key_changed(key, "z", "zadd")
            return len(value)
    changes = 0
    is_done = False
    for member, score in zip(pairs[1::2], scores, strict=True):
        if options and (before := value.score(member)) is not None:
            if increases:
                score += before  # noqa: PLW2901
                if math.isnan(score):
                    raise CommandError("ERR resulting score is not a number (NaN)")
            if b"NX" in options or (b"GT" in options and score <= before) or (b"LT" in options and score >= before):
                continue
        elif b"XX" in options:
            continue
        had = value.put(member, score)
        is_done = True
        if had is None:
            adds += 1
        elif had != score:
            changes += 1
    if adds or changes:
        database.notify_key_changed(key, "z", "zincr" if increases else "zadd")
    if increases:
        return score if is_done else None
    return adds + changes if b"CH" in options else adds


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
    value = session.database.get_typed(argv[1], SortedSet)
    return [None] * (len(argv) - 2) if value is None else list(map(value.score, argv[2:]))


@command("ZRANK", -3, "readonly fast", "sorted_set", keys=(1, 1, 1))
@command("ZREVRANK", -3, "readonly fast", "sorted_set", keys=(1, 1, 1))
def rank(session: Session, argv: Argv) -> Reply:
    """Returns the rank of a member in ascending or descending score order."""
    if len(argv) > 4:
        raise CommandError(f"ERR wrong number of arguments for '{argv[0].decode().lower()}' command")
    if len(argv) == 4 and argv[3].upper() != b"WITHSCORE":
        raise CommandError(SYNTAX)
    value = session.database.get_typed(argv[1], SortedSet)
    entry = None if value is None else value.entry(argv[2])
    if value is None or entry is None:
        return NULL_ARRAY_REPLY if len(argv) == 4 else None
    found = value.rank(entry)
    if argv[0].upper() == b"ZREVRANK":
        found = len(value) - 1 - found
    return [found, score_of(entry)] if len(argv) == 4 else found


@command("ZRANDMEMBER", -2, "readonly", "sorted_set", keys=(1, 1, 1))
def random_members(session: Session, argv: Argv) -> Reply:
    """Returns random members of a sorted set (ZRANDMEMBER)."""
    return random_members_reply(
        session, parse_sample_options(argv, b"WITHSCORES"), session.database.get_typed(argv[1], SortedSet)
    )


@command("ZSCAN", -3, "readonly", "sorted_set", keys=(1, 1, 1))
def scan_members(session: Session, argv: Argv) -> Reply:
    """Returns the next cursor and a batch of members with their scores."""
    return scan_collection(parse_cursor(argv[2]), session.database.get_typed(argv[1], SortedSet), argv, b"NOSCORES")


# ---- pops


@command("ZPOPMIN", -2, "write fast", "sorted_set", keys=(1, 1, 1))
@command("ZPOPMAX", -2, "write fast", "sorted_set", keys=(1, 1, 1))
def pop(session: Session, argv: Argv) -> Reply:
    """Removes and returns the members with the lowest or highest scores."""
    is_highest = argv[0].upper().endswith(b"MAX")
    if len(argv) > 3:
        raise CommandError(SYNTAX)
    error_message = "ERR value is out of range, must be positive"
    count = parse_integer(argv[2], error_message) if len(argv) == 3 else 1
    if count < 0:
        raise CommandError(error_message)
    value = session.database.get_typed(argv[1], SortedSet)
    popped = [] if value is None or not count else _pop(session, argv[1], value, count, is_highest=is_highest)
    return PairsReply(popped) if len(argv) == 3 else [word for pair in popped for word in pair]


def _pop(session: Session, key: bytes, value: SortedSet, count: int, *, is_highest: bool) -> list[tuple[bytes, float]]:
    size = len(value)
    count = min(count, size)
    start = size - count if is_highest else 0
    entries = value.entries(start, start + count)
    value.remove_rank_range(start, start + count)
    session.database.notify_elements_removed(key, value, "z", "zpopmax" if is_highest else "zpopmin")
    return [(member_of_entry(entry), score_of(entry)) for entry in (reversed(entries) if is_highest else entries)]


@command("BZPOPMIN", -3, "write noscript fast blocking", "sorted_set", keys=(1, -2, 1))
@command("BZPOPMAX", -3, "write noscript fast blocking", "sorted_set", keys=(1, -2, 1))
def blocking_pop(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Pops the lowest or highest member of the first non-empty sorted set, blocking until one is available."""
    timeout_s = parse_timeout_s(argv[-1])
    is_highest = argv[0].upper().endswith(b"MAX")
    found = _pop_from_first_nonempty(session, argv[1:-1], 1, is_highest=is_highest)
    return BlockOnKeys(argv[1:-1], timeout_s) if found is None else [found[0], *found[1][0]]


def _pop_from_first_nonempty(
    session: Session, keys: Sequence[bytes], count: int, *, is_highest: bool
) -> tuple[bytes, list[tuple[bytes, float]]] | None:
    for key in keys:
        value = session.database.get_typed(key, SortedSet)
        if value is not None:
            session.keyspace.rewrites.append((b"ZPOPMAX" if is_highest else b"ZPOPMIN", key, b"%d" % count))
            return key, _pop(session, key, value, count, is_highest=is_highest)
    return None


@command("ZMPOP", -4, "write", "sorted_set", find_keys=numkeys_extractor(1))
@command("BZMPOP", -5, "write blocking", "sorted_set", find_keys=numkeys_extractor(2))
def zmpop(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
    """Pops members from the first non-empty sorted set; BZMPOP blocks until one is available."""
    waits = argv[0].upper() == b"BZMPOP"
    keys, count, is_highest = _parse_mpop_arguments(argv, 1 + waits)
    timeout_s = parse_timeout_s(argv[1]) if waits else 0
    found = _pop_from_first_nonempty(session, keys, count, is_highest=is_highest)
    if found is None:
        return BlockOnKeys(keys, timeout_s) if waits else NULL_ARRAY_REPLY
    return found


def _parse_mpop_arguments(argv: Argv, position: int) -> tuple[list[bytes], int, bool]:
    """Parses the arguments of ZMPOP or BZMPOP. Returns the keys, the count, and whether MAX was given."""
    keys, options = parse_numkeys(argv, position)
    end = options[0].upper() if options else b""
    if (
        end not in (b"MIN", b"MAX")
        or len(options) not in (1, 3)
        or (len(options) == 3 and options[1].upper() != b"COUNT")
    ):
        raise CommandError(SYNTAX)
    error_message = "ERR count should be greater than 0"
    count = parse_integer(options[2], error_message) if len(options) == 3 else 1
    if count < 1:
        raise CommandError(error_message)
    return keys, count, end == b"MAX"
