"""The catalog: the table definitions and streams, and the changes that the shards have yet to complete."""

from msgspec import Struct
from msgspec.structs import replace

from cluster.replica.commands import Command, CommandRefused
from services.documents.model.catalog import ChangeTable, change_table, policy_revision
from services.documents.model.errors import RequestError
from services.documents.model.keys import with_serial
from services.documents.model.tables import Table
from services.documents.state.maintenance import update_pauses
from services.documents.state.records import CatalogSummary

CATALOG_GROUP = 1
"""The ID of the catalog's Raft group, which also holds the member table."""
TABLES_MAX = 2500
STREAMS_MAX = 10_000
RECOVERY_INCREMENT = 1_000_000
"""The versions and serial numbers that `orrery recover` skips: more than the lost changes can have used."""
PAUSED = "Paused"
"""The code with which the catalog rejects a change during a backup."""


class Stream(Struct, frozen=True):
    """A stream, with the definition that its table had when it was enabled."""

    table: Table
    created_ms: int
    closed_ms: int = 0
    """The time at which the stream was closed, or 0 while it is open."""
    earlier_splits: dict[int, int] = {}
    """The log index of each Raft group's last split before the stream began. It has no records up to that index."""
    has_unique_numbers: bool = False
    """Whether sequence numbers include the Raft group. It never changes, because consumers store the numbers."""


def _ids(table: Table) -> list[bytes]:
    """Returns the IDs of a table and its global indexes."""
    return [table.id, *(index.id for index in table.indexes if not index.is_local)]


class Catalog(Struct):
    """The state of the catalog's Raft group."""

    format_version: int = 1
    tables: dict[str, Table] = {}
    pending: list[str] = []
    """The names of the tables whose latest change is not complete in all shards."""
    streams: dict[str, Stream] = {}
    """The streams by `TABLE/stream/LABEL`."""
    pauses: dict[bytes, int] = {}
    """The expiry time in milliseconds of each backup's pause."""
    serial: int = 0
    """The highest serial number in the ID of any table or global index so far."""
    policies: dict[str, str] = {}
    """The resource policies, which have no effect, by table name. They are too large to accompany every write."""

    def summary(self) -> CatalogSummary:
        ids = [identifier for table in self.tables.values() for identifier in _ids(table)]
        return CatalogSummary(self.serial, tuple(sorted(ids)))

    def require_unpaused(self, now_ms: int) -> None:
        if any(now_ms < until_ms for until_ms in self.pauses.values()):
            raise CommandRefused(PAUSED, "Tables cannot be changed while a backup is running")
        self.pauses.clear()

    def find(self, name: str, table_id: bytes) -> Table:
        table = self.tables.get(name)
        if table is None or table.id != table_id:
            raise CommandRefused("ResourceNotFoundException", f"Requested resource not found: Table: {name} not found")
        return table

    def save(self, table: Table, now_ms: int, origin: "AddTable | AlterTable | None" = None) -> Table:
        """Stores the next version of a definition, numbers its new IDs, and opens or closes its stream."""
        key = f"{table.name}/stream/{table.stream_label}"
        is_open = table.stream_view and table.status != "DELETING"
        stream = self.streams.get(key)
        old = self.tables.get(table.name)
        new_ids = [identifier for identifier in _ids(table) if old is None or identifier not in _ids(old)]
        numbered = {}
        for serial, identifier in enumerate(new_ids, self.serial + 1):
            numbered[identifier] = with_serial(identifier, serial)
        indexes = tuple(replace(index, id=numbered.get(index.id, index.id)) for index in table.indexes)
        table = replace(table, id=numbered.get(table.id, table.id), indexes=indexes)
        had_stream = old is not None and old.stream_view
        if is_open and not had_stream:
            if stream is not None or len(self.streams) >= STREAMS_MAX:
                raise CommandRefused("LimitExceededException", "Too many streams were created recently")
            splits = origin.earlier_splits if origin else None
            is_unique = origin.has_unique_numbers if origin else False
            self.streams[key] = Stream(table, now_ms, earlier_splits=splits or {}, has_unique_numbers=is_unique)
        elif not is_open and stream is not None and not stream.closed_ms:
            self.streams[key] = replace(stream, closed_ms=max(1, now_ms))
        self.serial += len(new_ids)
        table = replace(table, version=table.version + 1)
        self.tables[table.name] = table
        return table

    def begin_change(self, table: Table, now_ms: int, origin: "AlterTable | None" = None) -> Table:
        """Stores a definition that the catalog's leader must apply in the shards."""
        table = self.save(table, now_ms, origin)
        if table.name not in self.pending:
            self.pending.append(table.name)
        return table


class AddTable(Command[Catalog, Table], tag="AddTable"):
    """Creates a table. The shards receive its definition with the first write."""

    table: Table
    time_ms: int
    earlier_splits: dict[int, int] | None = None
    """The field of the new `Stream`."""
    policy: str = ""
    """The resource policy."""
    has_unique_numbers: bool = False
    """The field of the new `Stream`."""

    def apply(self, state: Catalog) -> Table:
        state.require_unpaused(self.time_ms)
        if self.table.name in state.tables:
            raise CommandRefused("ResourceInUseException", f"Table already exists: {self.table.plain_name}")
        if len(state.tables) >= TABLES_MAX:
            raise CommandRefused("LimitExceededException", f"A cluster can have at most {TABLES_MAX} tables")
        table = state.save(self.table, self.time_ms, self)
        if self.policy:
            state.policies[table.name] = self.policy
        return table


class SetPolicy(Command[Catalog, str], tag="SetPolicy"):
    """Replaces or removes a table's resource policy, and returns the old one."""

    name: str
    table_id: bytes
    policy: str
    expected_revision: str | None

    def apply(self, state: Catalog) -> str:
        state.find(self.name, self.table_id)
        old = state.policies.get(self.name, "")
        if self.expected_revision not in (None, policy_revision(old)):
            raise CommandRefused("PolicyNotFoundException", f"The policy of table {self.name} has another revision")
        if self.policy:
            state.policies[self.name] = self.policy
        else:
            state.policies.pop(self.name, None)
        return old


class AlterTable(Command[Catalog, Table], tag="AlterTable"):
    """Changes a table definition."""

    table_id: bytes
    change: ChangeTable
    seed: bytes
    stream_label: str
    time_ms: int
    earlier_splits: dict[int, int] | None = None
    """The field of the new `Stream`."""
    has_unique_numbers: bool = False
    """The field of the new `Stream`."""

    def apply(self, state: Catalog) -> Table:
        state.require_unpaused(self.time_ms)
        table = state.find(self.change.name, self.table_id)
        if table.status == "DELETING":
            raise CommandRefused("ResourceInUseException", f"Table is being deleted: {table.plain_name}")
        changed = change_table(table, self.change, self.seed, self.stream_label)
        if isinstance(changed, RequestError):
            raise CommandRefused(changed.code, changed.message)
        return state.begin_change(changed, self.time_ms, self)


class DeleteTable(Command[Catalog, Table], tag="DeleteTable"):
    """Marks a table as DELETING. Its name stays in use until every shard has dropped it."""

    name: str
    table_id: bytes
    time_ms: int

    def apply(self, state: Catalog) -> Table:
        state.require_unpaused(self.time_ms)
        table = state.find(self.name, self.table_id)
        if table.deletion_protection:
            raise CommandRefused("ValidationException", "The table is protected against deletion")
        return state.begin_change(replace(table, status="DELETING"), self.time_ms)


class CompleteChange(Command[Catalog, None], tag="CompleteTableChange"):
    """Records that all shards have completed a version of a table, including its backfills and deletions."""

    table: Table
    time_ms: int

    def apply(self, state: Catalog) -> None:
        state.require_unpaused(self.time_ms)
        done = self.table
        table = state.tables.get(self.table.name)
        if table is None or table.id != done.id or table.name not in state.pending:
            return
        if done.status == "DELETING":
            del state.tables[table.name]
            state.policies.pop(table.name, None)
            state.pending.remove(table.name)
            return
        if table.version == done.version:
            state.pending.remove(table.name)
        completed = {(index.id, index.status) for index in done.indexes}
        indexes = []
        for index in table.indexes:
            if (index.id, index.status) not in completed:
                indexes.append(index)
            elif index.status != "DELETING":
                indexes.append(replace(index, status="ACTIVE"))
        if tuple(indexes) != table.indexes:
            state.tables[table.name] = replace(table, indexes=tuple(indexes), version=table.version + 1)


class DeleteStreams(Command[Catalog, None], tag="DeleteStreams"):
    """Removes the streams that were closed before a time."""

    before_ms: int

    def apply(self, state: Catalog) -> None:
        state.streams = {
            key: stream for key, stream in state.streams.items() if not 0 < stream.closed_ms < self.before_ms
        }


class PauseCatalog(Command[Catalog, bool], tag="PauseCatalog"):
    """Changes a backup's pause of table changes, and returns whether the pause was intact."""

    backup: bytes
    until_ms: int
    is_new: bool

    def apply(self, state: Catalog) -> bool:
        return update_pauses(state.pauses, self.backup, self.until_ms, is_new=self.is_new)


class RecoverCatalog(Command[Catalog, None], tag="RecoverCatalog"):
    """Supersedes the table changes that `orrery recover` has lost, which some shards may have applied."""

    def apply(self, state: Catalog) -> None:
        state.serial += RECOVERY_INCREMENT
        state.tables = {
            name: replace(table, version=table.version + RECOVERY_INCREMENT) for name, table in state.tables.items()
        }
        state.pending = list(state.tables)
        # A shard that has lost a split reuses the log indexes before it.
        state.streams = {key: replace(stream, earlier_splits={}) for key, stream in state.streams.items()}
