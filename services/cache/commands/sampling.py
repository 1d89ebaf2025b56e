"""Random sampling for SRANDMEMBER, HRANDFIELD, ZRANDMEMBER and SPOP."""

from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from runtime import Randomness
from services.cache.commands.table import Argv
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import INTEGER_MAX, INTEGER_MIN, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, PairsReply, Reply
from services.cache.protocol.reply_size import collect_reply

SAMPLE_SIZE_MAX = 1 << 20
"""Maximum size of a random sample with replacement. The limit exists because sampling blocks all clients."""

OtherT = TypeVar("OtherT", bytes, float)


def parse_sample_count(arg: bytes) -> int:
    """Parses the count argument; a negative count allows duplicates. Raises CommandError."""
    count = parse_integer(arg)
    if count == INTEGER_MIN:
        raise CommandError(f"ERR value is out of range, value must between {-INTEGER_MAX} and {INTEGER_MAX}")
    return count


class Sampleable(Protocol[OtherT]):
    """A collection of members, each with an associated value or score."""

    def __len__(self) -> int: ...

    def random_item(self, below: Callable[[int], int], /) -> tuple[bytes, OtherT]:
        """Returns a uniformly random member with its associated value."""

    def members_and_values(self) -> tuple[list[bytes], list[OtherT]]:
        """Returns all members and their associated values as parallel lists."""


def sample_members(value: Sampleable[OtherT], count: int, random: Randomness) -> list[tuple[bytes, OtherT]]:
    """Samples up to `count` distinct members, or exactly `-count` members with replacement if it is negative."""

    def random_below(limit: int) -> int:
        return random.integer(0, limit)

    size = len(value)
    if count < -SAMPLE_SIZE_MAX:
        raise CommandError("ERR value is out of range")
    if -8 * count > size or 3 * count > size:
        pairs = list(zip(*value.members_and_values(), strict=True))
        if count < 0:
            return [pairs[random_below(size)] for _ in range(-count)]
        for index in range(min(count, size - 1)):
            other = index + random_below(size - index)
            pairs[index], pairs[other] = pairs[other], pairs[index]
        return pairs[:count]
    if count < 0:
        return [value.random_item(random_below) for _ in range(-count)]
    sample: dict[bytes, OtherT] = {}
    while len(sample) < count:
        member, other_ = value.random_item(random_below)
        sample[member] = other_
    return list(sample.items())


def parse_sample_options(argv: Argv, with_others: bytes) -> tuple[int | None, bool]:
    """Returns the count argument of HRANDFIELD or ZRANDMEMBER (or None), and whether the keyword `with_others`
    (WITHVALUES or WITHSCORES) is present. Raises CommandError.
    """
    if len(argv) == 2:
        return None, False
    count = parse_sample_count(argv[2])
    if len(argv) > 4 or (len(argv) == 4 and argv[3].upper() != with_others):
        raise CommandError(SYNTAX)
    if len(argv) == 4 and abs(count) > INTEGER_MAX // 2:
        raise CommandError("ERR value is out of range")
    return count, len(argv) == 4


def random_members_reply(session: Session, options: tuple[int | None, bool], value: Sampleable[OtherT] | None) -> Reply:
    """Returns the reply of HRANDFIELD or ZRANDMEMBER."""
    count, has_pairs = options
    if count is None:
        return None if value is None else sample_members(value, -1, session.node.random)[0][0]
    sample: Sequence[tuple[bytes, OtherT]] = [] if value is None else sample_members(value, count, session.node.random)
    if has_pairs:
        return PairsReply(collect_reply(session, sample) if count < 0 else sample)
    members = [member for member, _ in sample]
    return collect_reply(session, members) if count < 0 else members
