"""Unions, intersections and differences of sorted sets; a plain set counts as one with scores of 1."""

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from operator import add
from typing import TypeAlias

from services.cache.commands.numkeys import numkeys_extractor, parse_limit
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_float, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, PairsReply, Reply, WrongType
from services.cache.values.set import LOOKUP_SIZE_RATIO, SetValue
from services.cache.values.sorted_set import SortedSet

Source: TypeAlias = SortedSet | SetValue
Scores: TypeAlias = Mapping[bytes, float]
Aggregate: TypeAlias = Callable[[float, float], float]

_AGGREGATES: Mapping[bytes, Aggregate] = {b"SUM": add, b"MIN": min, b"MAX": max}


def _parse_sources(session: Session, argv: Argv, position: int) -> tuple[list[Source], list[bytes]]:
    """Returns the sets after the `numkeys` at `position` (empty for missing keys), and the remaining arguments."""
    count = parse_integer(argv[position])
    if count < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{argv[0].decode().lower()}' command")
    end = position + 1 + count
    if end > len(argv):
        raise CommandError(SYNTAX)
    sources: list[Source] = []
    for key in argv[position + 1 : end]:
        value = session.database.lookup(key)
        if value is None:
            value = SetValue()
        elif not isinstance(value, (SortedSet, SetValue)):
            raise WrongType
        sources.append(value)
    return sources, list(argv[end:])


def _member_scores(source: Source, members: Collection[bytes] | None = None) -> Scores:
    """Returns the scores in `source` by member. May return only those of `members`, if that is much smaller."""
    if members is not None and len(source) > LOOKUP_SIZE_RATIO * len(members):
        if isinstance(source, SetValue):
            return {member: 1.0 for member in members if member in source}
        return {member: score for member in members if (score := source.score(member)) is not None}
    if isinstance(source, SetValue):
        return dict.fromkeys(source.keys(), 1.0)
    return dict(zip(*source.members_and_values(), strict=True))


def _apply_weight(scores: Scores, weight: float) -> Scores:
    if weight == 1:
        return scores
    return {member: _nan_to_zero(score * weight) for member, score in scores.items()}


def _nan_to_zero(score: float) -> float:
    return 0.0 if math.isnan(score) else score


def _union(sources: Sequence[tuple[Source, float]], aggregate: Aggregate) -> Scores:
    result: dict[bytes, float] = {}
    for source, weight in sources:
        scores = _apply_weight(_member_scores(source), weight)
        aggregated = {
            member: _nan_to_zero(aggregate(result[member], scores[member])) for member in result.keys() & scores.keys()
        }
        result.update(scores)
        result.update(aggregated)
    return result


def _intersection(sources: Sequence[tuple[Source, float]], aggregate: Aggregate) -> Scores:
    result: Scores | None = None
    for source, weight in sources:
        scores = _apply_weight(_member_scores(source, result), weight)
        if result is None:
            result = scores
        else:
            result = {
                member: _nan_to_zero(aggregate(score, scores[member]))
                for member, score in result.items()
                if member in scores
            }
    return result or {}


def _difference(sources: Sequence[Source]) -> Scores:
    result = _member_scores(sources[0])
    for source in sources[1:]:
        others = _member_scores(source, result)
        result = {member: score for member, score in result.items() if member not in others}
    return result


_WEIGHTED_OPERATIONS = {b"ZUNION": _union, b"ZINTER": _intersection}


def _compute_operation(session: Session, argv: Argv, position: int) -> tuple[SortedSet, bool]:
    """Returns the union, intersection or difference, and the WITHSCORES flag. `numkeys` is at `position`."""
    stores = position == 2  # The STORE variants have their destination before `numkeys`.
    combine = _WEIGHTED_OPERATIONS.get(argv[0].upper().removesuffix(b"STORE"))  # None for ZDIFF.
    sources, options = _parse_sources(session, argv, position)
    weights = [1.0] * len(sources)
    aggregate = _AGGREGATES[b"SUM"]
    with_scores = False
    options.reverse()
    while options:
        option = options.pop().upper()
        if option == b"WITHSCORES" and not stores:
            with_scores = True
        elif option == b"WEIGHTS" and combine is not None and len(options) >= len(sources):
            weights = [parse_float(options.pop(), "ERR weight value is not a float") for _ in sources]
        elif option == b"AGGREGATE" and combine is not None and options and options[-1].upper() in _AGGREGATES:
            aggregate = _AGGREGATES[options.pop().upper()]
        else:
            raise CommandError(SYNTAX)
    if combine is None:
        return SortedSet.from_pairs(_difference(sources).items()), with_scores
    ordered = sorted(zip(sources, weights, strict=True), key=lambda pair: len(pair[0]))
    return SortedSet.from_pairs(combine(ordered, aggregate).items()), with_scores


@command("ZUNION", -3, "readonly", "sorted_set", find_keys=numkeys_extractor(1))
@command("ZINTER", -3, "readonly", "sorted_set", find_keys=numkeys_extractor(1))
@command("ZDIFF", -3, "readonly", "sorted_set", find_keys=numkeys_extractor(1))
def sorted_set_algebra_command(session: Session, argv: Argv) -> Reply:
    """Returns the union, intersection or difference of sorted sets."""
    value, with_scores = _compute_operation(session, argv, 1)
    members, scores = value.members_and_values()
    return PairsReply(zip(members, scores, strict=True)) if with_scores else members


@command("ZUNIONSTORE", -4, "write denyoom", "sorted_set", (1, 1, 1), numkeys_extractor(2, with_target=True))
@command("ZINTERSTORE", -4, "write denyoom", "sorted_set", (1, 1, 1), numkeys_extractor(2, with_target=True))
@command("ZDIFFSTORE", -4, "write denyoom", "sorted_set", (1, 1, 1), numkeys_extractor(2, with_target=True))
def store_set_operation(session: Session, argv: Argv) -> Reply:
    """Stores the union, intersection or difference of sorted sets, and returns its size."""
    value, _ = _compute_operation(session, argv, 2)
    session.database.replace(argv[1], value, "z", argv[0].decode().lower())
    return len(value)


@command("ZINTERCARD", -3, "readonly", "sorted_set", find_keys=numkeys_extractor(1))
def count_intersection(session: Session, argv: Argv) -> Reply:
    """Returns the size of the intersection of sorted sets, capped at the optional LIMIT argument."""
    sources, options = _parse_sources(session, argv, 1)
    limit = parse_limit(options)
    count = len(_intersection([(source, 1.0) for source in sorted(sources, key=len)], max))
    return min(count, limit) if limit else count
