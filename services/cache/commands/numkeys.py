"""Parsing of key lists preceded by `numkeys`, as in `SINTERCARD 2 a b LIMIT 1`."""

from collections.abc import Callable

from services.cache.commands.table import Argv
from services.cache.protocol.arguments import is_integer, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError


def parse_numkeys(argv: Argv, position: int, too_many: str = SYNTAX) -> tuple[list[bytes], list[bytes]]:
    """Returns the keys after the `numkeys` at `position`, and the remaining arguments. Raises CommandError."""
    error_message = "ERR numkeys should be greater than 0"
    count = parse_integer(argv[position], error_message)
    if count < 1:
        raise CommandError(error_message)
    if count > len(argv) - position - 1:
        raise CommandError(too_many)
    end = position + 1 + count
    return list(argv[position + 1 : end]), list(argv[end:])


def numkeys_extractor(position: int, *, with_target: bool = False) -> Callable[[Argv], list[bytes]]:
    """Returns a key extractor for a command with `numkeys` at `position`. `with_target` adds the destination key."""

    def extract_keys(argv: Argv) -> list[bytes]:
        count = int(argv[position]) if is_integer(argv[position]) else 0
        first = position + 1
        target = list(argv[1:2]) if with_target else []
        return [*target, *argv[first : first + count]] if 0 < count <= len(argv) - first else target

    return extract_keys


def parse_limit(options: list[bytes]) -> int:
    """Parses the options, of which only LIMIT is allowed. Returns 0 for no limit. Raises CommandError."""
    limit = 0
    while options:
        if options[0].upper() != b"LIMIT" or len(options) < 2:
            raise CommandError(SYNTAX)
        limit = parse_integer(options[1], "ERR LIMIT can't be negative")
        if limit < 0:
            raise CommandError("ERR LIMIT can't be negative")
        options = options[2:]
    return limit
