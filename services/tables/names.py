"""The names of namespaces, tables and views."""

from collections.abc import Sequence
from typing import Literal, TypeAlias

from msgspec import Struct

from services.tables.errors import require

Kind: TypeAlias = Literal["table", "view"]
Levels: TypeAlias = tuple[str, ...]
"""The name of a namespace, outermost level first."""

NAME_BYTES_MAX = 255
"""Maximum bytes of a table name, and of the name of a namespace with all its levels."""
LEVELS_MAX = 16
SEPARATOR = "\x1f"
"""The character between the levels of a namespace in URLs and in the state."""


class Identifier(Struct, frozen=True, order=True):
    """The full name of a table or view."""

    namespace: Levels
    name: str

    def __str__(self) -> str:
        return ".".join((*self.namespace, self.name))

    def validate(self) -> None:
        validate_namespace(self.namespace)
        _validate_name(self.name)


def split_full_name(text: str) -> list[tuple[str, str]]:
    """Returns each namespace and name that `NAMESPACE.NAME` can mean, shortest name first. Both may contain dots."""
    return [(text[:at], text[at + 1 :]) for at in range(len(text) - 2, 0, -1) if text[at] == "."]


def validate_namespace(levels: Sequence[str]) -> None:
    """Raises CatalogError unless `levels` is a valid name for a new namespace."""
    require(0 < len(levels) <= LEVELS_MAX, f"A namespace must have 1 to {LEVELS_MAX} levels")
    for name in (*levels, ".".join(levels)):
        _validate_name(name)


def _validate_name(name: str) -> None:
    require(0 < len(name.encode()) <= NAME_BYTES_MAX, f"A name must have 1 to {NAME_BYTES_MAX} bytes")
    require(min(name) >= " ", "A name must not contain control characters")
