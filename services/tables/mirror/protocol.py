"""The messages between the supervisor and its worker. Each is one line of JSON on a pipe."""

from msgspec import Struct

from services.tables.client.connection import Connection
from services.tables.mirror.definition import Mirror, MirrorStatus


class Assignment(Struct, frozen=True):
    """All mirrors that the worker must run. It replaces the previous assignment."""

    connection: Connection
    mirrors: tuple[Mirror, ...]
    maintenance_interval_s: float


class Report(Struct, frozen=True):
    """The status of a mirror. The worker sends one after each step, which also shows that it is alive."""

    table: str
    mirror_id: str
    status: MirrorStatus
