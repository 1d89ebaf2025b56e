"""The commands that change the mirrors in the catalog's replicated state."""

from cluster.replica import Command
from services.tables import errors
from services.tables.errors import require
from services.tables.mirror.definition import MIRRORS_MAX, Mirror, MirrorStatus
from services.tables.state import CatalogState


def check_topic(state: CatalogState, mirror: Mirror) -> None:
    """Raises CatalogError if the table has a mirror of another topic."""
    if mirror.table in state.mirrors:
        existing, _ = state.mirrors[mirror.table]
        message = f"the table {mirror.table} mirrors the topic {existing.topic}; choose another table"
        require(existing.topic == mirror.topic, message, errors.ALREADY_EXISTS)


class StartMirror(Command[CatalogState, None], tag="StartMirror"):
    """Creates a mirror, or replaces the table's mirror of the same topic."""

    mirror: Mirror

    def apply(self, state: CatalogState) -> None:
        check_topic(state, self.mirror)
        is_full = self.mirror.table not in state.mirrors and len(state.mirrors) >= MIRRORS_MAX
        require(not is_full, f"the limit is {MIRRORS_MAX} mirrors")
        state.mirrors[self.mirror.table] = self.mirror, MirrorStatus()


class StopMirror(Command[CatalogState, None], tag="StopMirror"):
    """Removes a mirror."""

    table: str

    def apply(self, state: CatalogState) -> None:
        removed = state.mirrors.pop(self.table, None)
        require(removed, f"the table {self.table} has no mirror", errors.NOT_FOUND)


class SetMirrorStatus(Command[CatalogState, None], tag="SetMirrorStatus"):
    """Records a status, unless the mirror has been replaced, has been stopped or has failed."""

    table: str
    mirror_id: str
    status: MirrorStatus

    def apply(self, state: CatalogState) -> None:
        if self.table not in state.mirrors:
            return
        mirror, status = state.mirrors[self.table]
        if mirror.id == self.mirror_id and status.state != "failed":
            state.mirrors[self.table] = mirror, self.status
