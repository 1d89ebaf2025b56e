"""Option parsing for the SCAN family, and the shared implementation of HSCAN, SSCAN and ZSCAN."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from services.cache.algorithms.glob import matcher
from services.cache.commands.table import Argv
from services.cache.keyspace.slots import SLOTS
from services.cache.protocol.arguments import format_float, parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply

SCAN_CURSOR_POSITIONS = {"scan": 1, "hscan": 2, "sscan": 2, "zscan": 2}
_KEY_SCAN_MARK = SLOTS
"""The amount that an injected empty page adds to a slot number. No real page of SCAN ends at the checksum 1."""
_COLLECTION_SCAN_MARK = 1
"""The amount that it adds to a cursor of HSCAN, SSCAN or ZSCAN. Real cursors use only the high bits."""


@dataclass(slots=True)
class ScanOptions:
    """The options of a scan command."""

    count: int = 10
    matches: Callable[[bytes], object] | None = None
    type_name: str | None = None
    is_bare: bool = False
    """Whether NOVALUES or NOSCORES was given."""

    @classmethod
    def parse(cls, argv: Argv, own: bytes) -> "ScanOptions":
        """Parses scan options. `own` is the command-specific option, such as TYPE. Raises CommandError."""
        options = cls()
        rest = list(reversed(argv))
        while rest:
            option = rest.pop().upper()
            if option == b"COUNT" and rest:
                options.count = parse_integer(rest.pop())
                if options.count < 1:
                    raise CommandError(SYNTAX)
            elif option == b"MATCH" and rest:
                pattern = rest.pop()
                options.matches = None if pattern == b"*" else matcher(pattern)
            elif option == b"TYPE" and option == own and rest:
                options.type_name = rest.pop().lower().decode("latin-1")
            elif option in _BARE:
                if option != own:
                    raise CommandError(f"ERR {option.decode()} option can only be used in {_BARE[option]}")
                options.is_bare = True
            else:
                raise CommandError(SYNTAX)
        return options


_BARE = {b"NOVALUES": "HSCAN", b"NOSCORES": "ZSCAN"}


class Scannable(Protocol):
    """A value that supports cursor-based iteration."""

    def scan(self, cursor: int, count: int, /) -> tuple[int, list[bytes], Sequence[bytes | float]]:
        """Returns the next cursor (0 at the end), a batch of members, and their values or scores."""


def parse_cursor(word: bytes) -> int:
    """Parses the cursor argument of a SCAN-family command. Raises CommandError."""
    if not word.isdigit() or len(word) > 20 or int(word) >> 64:
        raise CommandError("ERR invalid cursor")
    return int(word)


def parse_key_cursor(word: bytes) -> int:
    """Parses the cursor of SCAN, and removes the mark of an empty page. Raises CommandError."""
    cursor = parse_cursor(word)
    return cursor - _KEY_SCAN_MARK if cursor // SLOTS == 1 else cursor


def can_mark_cursor(command_name: str, cursor: int) -> bool:
    """Returns whether an empty page can continue at `cursor`. The cursor of another empty page has no second mark."""
    return cursor < SLOTS if command_name == "scan" else cursor % 2 == 0


def empty_page(argv: Argv) -> Reply:
    """Returns a reply to a valid scan without elements. Its cursor is not 0, and continues at the same position."""
    command_name = argv[0].lower().decode()
    cursor = parse_cursor(argv[SCAN_CURSOR_POSITIONS[command_name]])
    mark = _KEY_SCAN_MARK if command_name == "scan" else _COLLECTION_SCAN_MARK
    return [b"%d" % (cursor + mark), []]


def scan_collection(cursor: int, value: Scannable | None, argv: Argv, own: bytes = b"") -> Reply:
    """Returns the reply of HSCAN, SSCAN or ZSCAN. As in Redis, callers parse the cursor before they look up the key."""
    if value is None:
        return [b"0", []]
    options = ScanOptions.parse(argv[3:], own)
    cursor, members, others = value.scan(cursor, options.count)
    if options.matches is not None:
        found = [number for number, member in enumerate(members) if options.matches(member)]
        members = [members[number] for number in found]
        others = [others[number] for number in found]
    if own and not options.is_bare:
        texts = [other if isinstance(other, bytes) else format_float(other) for other in others]
        members = [word for pair in zip(members, texts, strict=True) for word in pair]
    return [b"%d" % cursor, members]
