"""Seeded, incompressible content of an exact size."""

import hashlib
import random
import string

KIB = 1 << 10
MIB = 1 << 20
_ALPHANUMERIC = ((string.ascii_letters + string.digits) * 5)[:256].encode()
_FOUR_BYTE_LETTERS = range(0x20000, 0x2A6D0)


class Content(random.Random):
    def text(self, size: int) -> str:
        """Returns ASCII letters and digits, for a limit in bytes."""
        return self.randbytes(size).translate(_ALPHANUMERIC).decode()

    def name(self, size: int, prefix: str = "n") -> str:
        """Returns a lowercase name that starts with `prefix`."""
        return prefix + self.text(size - len(prefix)).lower()

    def wide(self, characters: int) -> str:
        """Returns letters of four bytes each, for a limit in characters."""
        return "".join(map(chr, self.choices(_FOUR_BYTE_LETTERS, k=characters)))


def digest(value: object) -> str:
    """Returns a short hash of bytes or of a value's `repr`, so that a failed comparison does not print megabytes."""
    return hashlib.sha1(value if isinstance(value, bytes) else repr(value).encode()).hexdigest()[:12]


def assert_same(what: str, found: dict | set, expected: dict | set) -> None:
    """Asserts that two dictionaries or sets are equal, and that they are not empty."""
    assert expected, f"{what}: nothing is expected"
    if found != expected:
        missing = sum(key not in found for key in expected)
        unexpected = sum(key not in expected for key in found)
        raise AssertionError(f"{what}: of {len(expected)}, {missing} are missing, {unexpected} added, or some differ")
