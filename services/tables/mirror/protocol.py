"""The messages between the supervisor and its worker. Each is one line of JSON on a pipe."""

from msgspec import Struct

from services.tables.client.connection import Connection
from services.tables.mirror.definition import MEMORY_BYTES_MAX, Mirror, MirrorStatus

COPYING = "copying"
"""The action of loading a mirror's table or appending to it. `maintain` names the other actions."""


class Assignment(Struct, frozen=True):
    """All mirrors that the worker must run. It replaces the previous assignment."""

    connection: Connection
    mirrors: tuple[Mirror, ...]
    maintenance_interval_s: float
    memory_bytes_max: int = MEMORY_BYTES_MAX
    skipped: frozenset[tuple[str, str]] = frozenset()
    """The mirror ID and the name of each action that exceeded the memory limit, and must not run again."""
    is_maintenance_overdue: bool = False
    """Whether an earlier worker exceeded the memory limit, and may have left maintenance undone."""


class Report(Struct, frozen=True):
    """The status of a mirror. The worker sends one after each step, which also shows that it is alive."""

    table: str
    mirror_id: str
    status: MirrorStatus
    over_limit: str = ""
    """The action that exceeded the memory limit. The worker is killed after such a report."""
