"""The updates of a table commit. Each changes a `TableBuilder` as Iceberg's reference implementation does, or raises
CatalogError. Views use those in `SharedUpdate` too.
"""

from typing import Any, TypeAlias

from msgspec import Raw
from msgspec.json import encode
from msgspec.structs import replace

from services.tables.errors import COMMIT_FAILED, require
from services.tables.metadata.documents import LAST_ADDED, Document, Int, Long, Uuid, decode
from services.tables.metadata.schema import FIRST_PARTITION_FIELD_ID, PartitionSpec, Schema, SortOrder
from services.tables.metadata.table import (
    MAIN,
    NO_SNAPSHOT_ID,
    VERSIONS_MAX,
    EncryptedKey,
    FormatVersion,
    PartitionStatisticsFile,
    Snapshot,
    SnapshotLogEntry,
    SnapshotRef,
    StatisticsFile,
    TableBuilder,
    find_by_id,
)
from services.tables.metadata.view import ViewBuilder

CLOCK_SKEW_MS_MAX = 60_000
"""The amount by which a snapshot log entry may precede the previous one. Java clients cannot load a table beyond it."""


class Update(Document, tag_field="action"):
    """The base class of updates."""


class SetLocation(Update, tag="set-location"):
    """Sets the base location. Existing files stay where they are."""

    location: str

    def apply(self, builder: TableBuilder | ViewBuilder) -> None:
        builder.metadata.location = self.location.rstrip("/")


class SetProperties(Update, tag="set-properties"):
    """Adds or replaces properties."""

    updates: dict[str, str]

    def apply(self, builder: TableBuilder | ViewBuilder) -> None:
        builder.metadata.properties.update(self.updates)


class RemoveProperties(Update, tag="remove-properties"):
    """Removes properties, if they exist."""

    removals: list[str]

    def apply(self, builder: TableBuilder | ViewBuilder) -> None:
        for name in self.removals:
            builder.metadata.properties.pop(name, None)


class AssignUuid(Update, tag="assign-uuid"):
    """Sets the UUID of a new table."""

    uuid: Uuid

    def apply(self, builder: TableBuilder | ViewBuilder) -> None:
        if isinstance(builder, TableBuilder) and builder.is_new:
            builder.metadata.table_uuid = self.uuid
        require(self.uuid.lower() == builder.uuid.lower(), "Cannot reassign uuid")


class UpgradeFormatVersion(Update, tag="upgrade-format-version"):
    """Raises the format version."""

    format_version: FormatVersion

    def apply(self, table: TableBuilder) -> None:
        old = table.metadata.format_version
        require(self.format_version >= old, f"Cannot downgrade v{old} table to v{self.format_version}")
        table.metadata.format_version = self.format_version


def add_or_reuse(items: list[Any], new: Any, id_field: str, equal: Any, first_id: int = 0) -> int:
    """Returns the ID of the item in `items` for which `equal` is true, or appends `new` with the next free ID."""
    if existing := next(filter(equal, items), None):
        return int(getattr(existing, id_field))
    require(len(items) < VERSIONS_MAX, f"There are already {VERSIONS_MAX} values of {id_field.replace('_', '-')}")
    new_id: int = max([first_id, *(getattr(item, id_field) + 1 for item in items)])
    items.append(replace(new, **{id_field: new_id}))
    return new_id


def resolve_id(builder: TableBuilder | ViewBuilder, items: list[Any], id_field: str, number: int) -> int:
    """Returns the ID of an existing item, replacing LAST_ADDED."""
    if number == LAST_ADDED:
        require(
            id_field in builder.last_added, f"Cannot use the last added {id_field.replace('_', '-')}: none was added"
        )
        number = builder.last_added[id_field]
    find_by_id(items, id_field, number)
    return number


class AddSchema(Update, tag="add-schema"):
    """Adds a schema, unless an equal one exists."""

    schema: Schema
    last_column_id: Int | None = None

    def apply(self, builder: TableBuilder | ViewBuilder) -> None:
        format_version = builder.metadata.format_version if isinstance(builder, TableBuilder) else 3
        self.schema.validate(format_version)  # A view accepts the types of all table formats.
        schemas = builder.metadata.schemas
        builder.last_added["schema_id"] = add_or_reuse(schemas, self.schema, "schema_id", self.schema.has_same_columns)
        if isinstance(builder, TableBuilder):
            last_id = max(builder.metadata.last_column_id, self.last_column_id or 0, *self.schema.columns())
            builder.metadata.last_column_id = last_id


class SetCurrentSchema(Update, tag="set-current-schema"):
    """Selects the current schema."""

    schema_id: Int

    def apply(self, table: TableBuilder) -> None:
        table.metadata.current_schema_id = resolve_id(table, table.metadata.schemas, "schema_id", self.schema_id)


class RemoveSchemas(Update, tag="remove-schemas"):
    """Removes schemas other than the current one."""

    schema_ids: set[Int]

    def apply(self, table: TableBuilder) -> None:
        require(table.metadata.current_schema_id not in self.schema_ids, "Cannot remove the current schema")
        table.metadata.schemas = [
            schema for schema in table.metadata.schemas if schema.schema_id not in self.schema_ids
        ]


class AddSpec(Update, tag="add-spec"):
    """Adds a partition spec, unless a compatible one exists."""

    spec: PartitionSpec

    def apply(self, table: TableBuilder) -> None:
        metadata = table.metadata
        is_v1 = metadata.format_version == 1
        spec = self.spec.with_field_ids() if is_v1 else self.spec.with_field_ids(metadata.last_partition_id)
        spec.validate(table.current_schema.columns())
        numbered_fields = enumerate(spec.fields, FIRST_PARTITION_FIELD_ID)
        is_sequential = all(field.field_id == expected_id for expected_id, field in numbered_fields)
        require(is_sequential or not is_v1, "Spec does not use sequential IDs that are required in v1")
        table.last_added["spec_id"] = add_or_reuse(metadata.partition_specs, spec, "spec_id", spec.is_compatible_with)
        table.update_last_partition_id()


class SetDefaultSpec(Update, tag="set-default-spec"):
    """Selects the partition spec for new files."""

    spec_id: Int

    def apply(self, table: TableBuilder) -> None:
        table.metadata.default_spec_id = resolve_id(table, table.metadata.partition_specs, "spec_id", self.spec_id)


class RemovePartitionSpecs(Update, tag="remove-partition-specs"):
    """Removes partition specs other than the default one."""

    spec_ids: set[Int]

    def apply(self, table: TableBuilder) -> None:
        metadata = table.metadata
        require(metadata.default_spec_id not in self.spec_ids, "Cannot remove the default partition spec")
        metadata.partition_specs = [spec for spec in metadata.partition_specs if spec.spec_id not in self.spec_ids]


class AddSortOrder(Update, tag="add-sort-order"):
    """Adds a sort order, unless an equal one exists."""

    sort_order: SortOrder

    def apply(self, table: TableBuilder) -> None:
        order = self.sort_order
        orders = table.metadata.sort_orders
        order.validate(table.current_schema.columns())
        # The ID 0 is reserved for the order without fields.
        has_unsorted_order = any(existing.order_id == 0 for existing in orders)
        if not order.fields and not has_unsorted_order:
            orders.append(SortOrder())
        table.last_added["order_id"] = add_or_reuse(
            orders, order, "order_id", lambda existing: existing.fields == order.fields, first_id=1
        )


class SetDefaultSortOrder(Update, tag="set-default-sort-order"):
    """Selects the sort order for new files."""

    sort_order_id: Int

    def apply(self, table: TableBuilder) -> None:
        metadata = table.metadata
        metadata.default_sort_order_id = resolve_id(table, metadata.sort_orders, "order_id", self.sort_order_id)


class AddSnapshot(Update, tag="add-snapshot"):
    """Adds a snapshot. A stale sequence number or row ID is a conflict, which the client resolves by retrying."""

    snapshot: Raw

    def apply(self, table: TableBuilder) -> None:
        metadata = table.metadata
        snapshot = decode(self.snapshot, Snapshot)
        snapshot_id = snapshot.snapshot_id
        sequence = snapshot.sequence_number
        last_sequence = metadata.last_sequence_number
        is_new_id = snapshot_id not in table.snapshots and snapshot_id != NO_SNAPSHOT_ID
        require(is_new_id, f"Snapshot already exists for id: {snapshot_id}")
        has_manifests = snapshot.manifest_list is not None or (metadata.format_version == 1 and snapshot.manifests)
        require(has_manifests, "Cannot add a snapshot: manifest-list is missing")
        if metadata.format_version > 1:
            message = (
                f"Cannot add snapshot with sequence number {sequence} older than last sequence number {last_sequence}"
            )
            require(sequence > last_sequence or snapshot.parent_snapshot_id is None, message, COMMIT_FAILED)
            metadata.last_sequence_number = max(sequence, last_sequence)
        if metadata.format_version > 2:
            has_row_lineage = snapshot.first_row_id is not None and snapshot.added_rows is not None
            require(has_row_lineage, "Cannot add a snapshot: first-row-id or added-rows is null")
            first_row_id = snapshot.first_row_id or 0
            next_id = metadata.next_row_id or 0
            message = f"Cannot add a snapshot, first-row-id is behind table next-row-id: {first_row_id} < {next_id}"
            require(first_row_id >= next_id, message, COMMIT_FAILED)
            metadata.next_row_id = first_row_id + (snapshot.added_rows or 0)
        table.snapshots[snapshot_id] = self.snapshot
        table.added_snapshots[snapshot_id] = snapshot


class SetSnapshotRef(Update, tag="set-snapshot-ref"):
    """Creates or moves a branch or tag."""

    ref_name: str
    snapshot_id: Long
    type: str
    min_snapshots_to_keep: Long | None = None
    max_snapshot_age_ms: Long | None = None
    max_ref_age_ms: Long | None = None

    def apply(self, table: TableBuilder) -> None:
        metadata = table.metadata
        name = self.ref_name
        snapshot_id = self.snapshot_id
        ref = decode(encode(self), SnapshotRef)  # Validates the fields that the two types share.
        old = metadata.refs.get(name)
        require(snapshot_id in table.snapshots, f"Cannot set {name} to unknown snapshot: {snapshot_id}")
        has_retention = ref.min_snapshots_to_keep or ref.max_snapshot_age_ms
        must_be_branch = name == MAIN or has_retention
        require(ref.type == "branch" or not must_be_branch, f"Reference {name} must be a branch")
        metadata.refs[name] = ref
        has_moved = old is None or old.snapshot_id != snapshot_id
        if name != MAIN or not has_moved:
            return
        log = metadata.snapshot_log
        added = table.added_snapshots.get(snapshot_id)
        if log and log[-1].snapshot_id in table.added_snapshots:
            log.pop()  # Readers never saw that snapshot as the current one.
        time_ms = added.timestamp_ms if added else table.now_ms
        if log and time_ms < log[-1].timestamp_ms - CLOCK_SKEW_MS_MAX:
            time_ms = log[-1].timestamp_ms
        log.append(SnapshotLogEntry(time_ms, snapshot_id))


class RemoveSnapshotRef(Update, tag="remove-snapshot-ref"):
    """Removes a branch or tag, if it exists."""

    ref_name: str

    def apply(self, table: TableBuilder) -> None:
        table.metadata.refs.pop(self.ref_name, None)


class RemoveSnapshots(Update, tag="remove-snapshots"):
    """Removes snapshots. `TableBuilder.build` drops their log entries."""

    snapshot_ids: set[Long]

    def apply(self, table: TableBuilder) -> None:
        metadata = table.metadata
        ids = self.snapshot_ids
        for snapshot_id in ids & table.snapshots.keys():
            del table.snapshots[snapshot_id]
            table.has_removed_snapshots = True
        metadata.refs = {name: ref for name, ref in metadata.refs.items() if ref.snapshot_id not in ids}
        metadata.statistics = _without(metadata.statistics, ids)
        metadata.partition_statistics = _without(metadata.partition_statistics, ids)


def _without(files: list[Any], snapshot_ids: set[int]) -> list[Any]:
    return [file for file in files if file.snapshot_id not in snapshot_ids]


class SetStatistics(Update, tag="set-statistics"):
    """Sets the statistics file of a snapshot."""

    statistics: StatisticsFile

    def apply(self, table: TableBuilder) -> None:
        file = self.statistics
        table.metadata.statistics = [*_without(table.metadata.statistics, {file.snapshot_id}), file]


class RemoveStatistics(Update, tag="remove-statistics"):
    """Removes the statistics file of a snapshot."""

    snapshot_id: Long

    def apply(self, table: TableBuilder) -> None:
        table.metadata.statistics = _without(table.metadata.statistics, {self.snapshot_id})


class SetPartitionStatistics(Update, tag="set-partition-statistics"):
    """Sets the partition statistics file of a snapshot."""

    partition_statistics: PartitionStatisticsFile

    def apply(self, table: TableBuilder) -> None:
        metadata = table.metadata
        file = self.partition_statistics
        metadata.partition_statistics = [*_without(metadata.partition_statistics, {file.snapshot_id}), file]


class RemovePartitionStatistics(Update, tag="remove-partition-statistics"):
    """Removes the partition statistics file of a snapshot."""

    snapshot_id: Long

    def apply(self, table: TableBuilder) -> None:
        table.metadata.partition_statistics = _without(table.metadata.partition_statistics, {self.snapshot_id})


class AddEncryptionKey(Update, tag="add-encryption-key"):
    """Adds an encryption key, unless its ID exists."""

    encryption_key: EncryptedKey

    def apply(self, table: TableBuilder) -> None:
        keys = table.metadata.encryption_keys or []
        if all(key.key_id != self.encryption_key.key_id for key in keys):
            table.metadata.encryption_keys = [*keys, self.encryption_key]


class RemoveEncryptionKey(Update, tag="remove-encryption-key"):
    """Removes an encryption key, if it exists."""

    key_id: str

    def apply(self, table: TableBuilder) -> None:
        keys = table.metadata.encryption_keys or []
        table.metadata.encryption_keys = [key for key in keys if key.key_id != self.key_id]


SharedUpdate: TypeAlias = AssignUuid | SetLocation | SetProperties | RemoveProperties | AddSchema
TableUpdate: TypeAlias = (
    SharedUpdate
    | UpgradeFormatVersion
    | SetCurrentSchema
    | RemoveSchemas
    | AddSpec
    | SetDefaultSpec
    | RemovePartitionSpecs
    | AddSortOrder
    | SetDefaultSortOrder
    | AddSnapshot
    | SetSnapshotRef
    | RemoveSnapshotRef
    | RemoveSnapshots
    | SetStatistics
    | RemoveStatistics
    | SetPartitionStatistics
    | RemovePartitionStatistics
    | AddEncryptionKey
    | RemoveEncryptionKey
)
