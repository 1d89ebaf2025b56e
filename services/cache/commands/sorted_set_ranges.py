"""Sorted set ranges by rank, score and lexicographic order."""

from bisect import bisect_left
from collections.abc import Callable, Mapping
from functools import partial
from typing import TypeAlias

from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_float, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, PairsReply, Reply
from services.cache.values.sorted_set import SortedSet, encode_score, member_of_entry, score_of

Range: TypeAlias = Callable[[SortedSet], tuple[int, int]]
"""A function that returns the half-open interval of ranks that a range argument selects in a sorted set."""


# ---- ranges


def _parse_rank_range(first: bytes, last: bytes) -> Range:
    begin = parse_integer(first)
    end = parse_integer(last)

    def rank_interval(value: SortedSet) -> tuple[int, int]:
        size = len(value)
        first_rank = begin + size if begin < 0 else begin
        last_rank = end + size if end < 0 else end
        return max(first_rank, 0), min(last_rank + 1, size)

    return rank_interval


def _parse_score_range(low: bytes, high: bytes) -> Range:
    start = _score_bound(low, is_low=True)
    stop = _score_bound(high, is_low=False)
    return lambda value: (value.rank(start), value.rank(stop))


def _score_bound(arg: bytes, *, is_low: bool) -> bytes:
    """Parses a score range bound such as `(1.5` into the search key at which the range starts or ends."""
    is_exclusive = arg[:1] == b"("
    number = arg[1:] if is_exclusive else arg
    score = encode_score(parse_float(number or b"0", "ERR min or max is not a float"))
    # A range starts after an exclusive lower bound, and ends after an inclusive upper bound.
    if is_exclusive == is_low:
        next_score = int.from_bytes(score, "big") + 1
        return next_score.to_bytes(len(score), "big")
    return score


def _parse_lex_range(low: bytes, high: bytes) -> Range:
    for arg in (low, high):
        if arg[:1] not in (b"(", b"[") and arg not in (b"-", b"+"):
            raise CommandError("ERR min or max not valid string range item")

    def rank(value: SortedSet, arg: bytes, *, is_low: bool) -> int:
        if arg in (b"-", b"+"):
            return len(value) if arg == b"+" else 0
        member = arg[1:]
        is_exclusive = arg[:1] == b"("
        if is_exclusive == is_low:
            member += b"\0"  # The next possible member, as in `_score_bound`.
        (first,) = value.entries(0, 1)
        (last,) = value.entries(len(value) - 1)
        score = encode_score(score_of(first))
        if last.startswith(score):
            return value.rank(score + member)
        # The scores differ, so search by member alone. This is meaningful only if both orders agree.
        return bisect_left(range(len(value)), member, key=partial(_member_at, value))

    return lambda value: (rank(value, low, is_low=True), rank(value, high, is_low=False))


def _member_at(value: SortedSet, rank: int) -> bytes:
    (entry,) = value.entries(rank, rank + 1)
    return member_of_entry(entry)


# ---- reading


def _select_range(
    session: Session,
    argv: Argv,
    parse_range: Callable[[bytes, bytes], Range] | None,
    reverse: bool | None,
    *,
    stores: bool,
) -> tuple[list[bytes], bool]:
    """Returns the entries that a ZRANGE-family command selects, and whether WITHSCORES was given.

    `argv` holds the key, both bounds and the options. Options may set the range type and direction only if
    `parse_range` and `reverse` are None.
    """
    with_scores = False
    offset = 0
    limit = -1
    from_end = bool(reverse)
    options = list(argv[:2:-1])  # Reversed, so that `pop` returns them in order.
    while options:
        option = options.pop().upper()
        if option == b"WITHSCORES" and not stores:
            with_scores = True
        elif option == b"LIMIT" and len(options) > 1:
            offset = parse_integer(options.pop())
            limit = parse_integer(options.pop())
        elif option == b"REV" and reverse is None:
            from_end = True
        elif option in (b"BYSCORE", b"BYLEX") and parse_range is None:
            parse_range = _parse_score_range if option == b"BYSCORE" else _parse_lex_range
        else:
            raise CommandError(SYNTAX)
    if limit != -1 and parse_range in (None, _parse_rank_range):
        raise CommandError(f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if with_scores and parse_range is _parse_lex_range:
        raise CommandError(f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX")
    parse_range = parse_range or _parse_rank_range
    # A reversed score or lexicographic range has its upper bound first. Reversed ranks count from the end.
    is_swapped = from_end and parse_range is not _parse_rank_range
    ranks = parse_range(argv[2], argv[1]) if is_swapped else parse_range(argv[1], argv[2])
    value = session.database.get_typed(argv[0], SortedSet)
    if value is None:
        return [], with_scores
    start, stop = ranks(value)
    if from_end and parse_range is _parse_rank_range:
        reversed_start = start
        start = len(value) - stop
        stop = len(value) - reversed_start
    if offset or limit >= 0:
        if offset < 0:
            return [], with_scores
        length = max(stop - start - offset, 0)
        if limit >= 0:
            length = min(length, limit)
        start = stop - offset - length if from_end else start + offset
        stop = start + length
    entries = value.entries(start, stop) if start < stop else []
    if from_end:
        entries = entries[::-1]
    return entries, with_scores


@command("ZRANGE", -4, "readonly", "sorted_set", keys=(1, 1, 1))
@command("ZREVRANGE", -4, "readonly", "sorted_set", keys=(1, 1, 1))
@command("ZRANGEBYSCORE", -4, "readonly", "sorted_set", keys=(1, 1, 1))
@command("ZREVRANGEBYSCORE", -4, "readonly", "sorted_set", keys=(1, 1, 1))
@command("ZRANGEBYLEX", -4, "readonly", "sorted_set", keys=(1, 1, 1))
@command("ZREVRANGEBYLEX", -4, "readonly", "sorted_set", keys=(1, 1, 1))
def zrange(session: Session, argv: Argv) -> Reply:
    """Returns the members in a rank, score or lexicographic range, in ascending or descending order."""
    parse_range, reverse = _RANGE_READ_COMMANDS[argv[0].upper()]
    entries, with_scores = _select_range(session, argv[1:], parse_range, reverse, stores=False)
    if with_scores:
        return PairsReply([(member_of_entry(entry), score_of(entry)) for entry in entries])
    return list(map(member_of_entry, entries))


_RANGE_READ_COMMANDS: Mapping[bytes, tuple[Callable[[bytes, bytes], Range] | None, bool | None]] = {
    b"ZRANGE": (None, None),
    b"ZREVRANGE": (_parse_rank_range, True),
    b"ZRANGEBYSCORE": (_parse_score_range, False),
    b"ZREVRANGEBYSCORE": (_parse_score_range, True),
    b"ZRANGEBYLEX": (_parse_lex_range, False),
    b"ZREVRANGEBYLEX": (_parse_lex_range, True),
}
"""The range type and direction of each command; None if options select them."""


@command("ZRANGESTORE", -5, "write denyoom", "sorted_set", keys=(1, 2, 1))
def zrangestore(session: Session, argv: Argv) -> Reply:
    """Stores a range of a sorted set under another key, and returns its size."""
    entries, _ = _select_range(session, argv[2:], None, None, stores=True)
    value = SortedSet.from_pairs((member_of_entry(entry), score_of(entry)) for entry in entries)
    session.database.replace(argv[1], value, "z", "zrangestore")
    return len(value)


_RANGE_TYPES = {
    b"RANK": _parse_rank_range,
    b"SCORE": _parse_score_range,
    b"ZCOUNT": _parse_score_range,
    b"LEX": _parse_lex_range,
    b"ZLEXCOUNT": _parse_lex_range,
}
"""The range parsers, by range type (RANK, SCORE or LEX) or by command name (ZCOUNT or ZLEXCOUNT)."""


def _resolve_rank_range(session: Session, argv: Argv) -> tuple[SortedSet | None, int, int]:
    """Returns the command's sorted set and the half-open rank interval of its range."""
    _, _, range_type = argv[0].upper().rpartition(b"BY")
    parse_range = _RANGE_TYPES[range_type]
    ranks = parse_range(argv[2], argv[3])
    value = session.database.get_typed(argv[1], SortedSet)
    if value is None:
        return None, 0, 0
    start, stop = ranks(value)
    return value, start, stop


@command("ZCOUNT", 4, "readonly fast", "sorted_set", keys=(1, 1, 1))
@command("ZLEXCOUNT", 4, "readonly fast", "sorted_set", keys=(1, 1, 1))
def count_in_range(session: Session, argv: Argv) -> Reply:
    """Returns the number of members in a score or lexicographic range."""
    _, start, stop = _resolve_rank_range(session, argv)
    return max(stop - start, 0)


@command("ZREMRANGEBYRANK", 4, "write", "sorted_set", keys=(1, 1, 1))
@command("ZREMRANGEBYSCORE", 4, "write", "sorted_set", keys=(1, 1, 1))
@command("ZREMRANGEBYLEX", 4, "write", "sorted_set", keys=(1, 1, 1))
def remove_range(session: Session, argv: Argv) -> Reply:
    """Removes the members in a rank, score or lexicographic range."""
    value, start, stop = _resolve_rank_range(session, argv)
    if value is None or start >= stop:
        return 0
    value.remove_rank_range(start, stop)
    session.database.notify_elements_removed(argv[1], value, "z", argv[0].decode().lower())
    return stop - start
