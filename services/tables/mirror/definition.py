"""The definition and the status of a mirror. The catalog replicates both, so their field names are a stored format."""

import re
from typing import Literal

from msgspec import Struct

from services.tables.errors import require
from services.tables.mirror.columns import parse_columns
from services.tables.names import NAME_BYTES_MAX

MIRRORS_MAX = 64
COMPACTION_SKIPPED = "skipped compaction: "
"""The start of a maintenance error that concerns only the mirror's own table."""
ERROR_CHARACTERS_MAX = 500
MEMORY_BYTES_MAX = 2 << 30
"""The default limit on the memory of the worker, and of `orrery tables maintain`."""
DEFAULT_NAMESPACE = "topics"
DEFAULT_INTERVAL_S = 10
INTERVAL_S_MAX = 3600
STRICT_DECODING = 1
EXTENDED_DECODING = 2
DECLARED_UNITS_DECODING = 3
"""The versions of the rules that convert values to columns. `values.py` implements them. The third is the extended
decoding, except that it does not infer the unit of a Unix time.
"""
DECLARED_UNITS_FEATURE = "declared-mirror-time-units"
_TOPIC = re.compile(r"[A-Za-z0-9._-]{1,249}")
_TABLE = re.compile(r"[A-Za-z0-9_-]{1,255}(?:\.[A-Za-z0-9_-]{1,255}){1,16}")


class Owner(Struct, frozen=True):
    """The user who started a mirror. The mirror fails when this user loses a permission that it needs."""

    name: str
    user_id: str
    role: str = ""


class Mirror(Struct, frozen=True):
    """The instruction to copy the records of a topic to a table."""

    table: str
    """The table's namespace and name, joined with dots. It identifies the mirror."""
    topic: str
    columns: tuple[tuple[str, str], ...] = ()
    """The declarations that `columns.py` parses. Without columns, values are stored as bytes."""
    interval_s: int = DEFAULT_INTERVAL_S
    id: str = ""
    """A random value that distinguishes this definition from earlier ones for the same table."""
    owner: Owner | None = None
    decoding: int = STRICT_DECODING
    """The decoding for a table that has no declared columns yet. Any other table records its own."""

    @property
    def namespace(self) -> str:
        return self.table.rpartition(".")[0]

    def validate(self) -> None:
        """Raises CatalogError if a field is invalid."""
        require(
            _TOPIC.fullmatch(self.topic), "a topic name has 1 to 249 letters, digits, dots, hyphens and underscores"
        )
        is_valid = _TABLE.fullmatch(self.table) and len(self.namespace) <= NAME_BYTES_MAX
        require(is_valid, "the table must be NAMESPACE.NAME, with letters, digits, hyphens and underscores")
        require(1 <= self.interval_s <= INTERVAL_S_MAX, f"the interval must be between 1 and {INTERVAL_S_MAX} seconds")
        parse_columns(self.columns)


class MirrorStatus(Struct, frozen=True):
    """The progress of a mirror, as its worker last reported it."""

    state: Literal["starting", "running", "retrying", "failed"] = "starting"
    """A mirror that has failed does not run until it is started again."""
    error: str = ""
    lag: int = 0
    """The number of committed offsets of the topic that are not in the table."""
    rows: int = 0
    commit_time_ms: int = 0
    maintenance_error: str = ""


class MirrorFailed(Exception):
    """A mirror cannot continue without losing or duplicating records. The message names the cause and the next step."""


def default_table(topic: str) -> str:
    """Returns the name of a topic's table, which needs no quotes in SQL."""
    return f"{DEFAULT_NAMESPACE}.{topic.replace('.', '_').replace('-', '_')}"
