"""The metadata file of a table, in format versions 1 to 3, and the builder that derives its next version.

Snapshots and unknown top-level fields are kept as raw JSON: they survive a commit unchanged, and a table with many
snapshots is not converted to Python objects and back.
"""

from collections.abc import Iterator
from typing import Annotated, Any, Literal

from msgspec import UNSET, Meta, Raw, Struct, UnsetType
from msgspec.structs import replace

from services.tables.errors import require
from services.tables.metadata.documents import (
    Document,
    Int,
    Long,
    Uuid,
    decode,
    encode_file,
    integer_property,
    unknown_fields,
)
from services.tables.metadata.schema import FIRST_PARTITION_FIELD_ID, PartitionField, PartitionSpec, Schema, SortOrder

MAIN = "main"
NO_SNAPSHOT_ID = -1
"""The `current-snapshot-id` of a table without snapshots, before format version 3."""
DEFAULT_FORMAT_VERSION = 2
METADATA_LOG_ENTRIES_DEFAULT = 100
VERSIONS_MAX = 1000
"""Maximum number of schemas, of partition specs and of sort orders in a table, and of schemas in a view."""
PATH_PROPERTIES = ("write.metadata.path", "write.data.path", "write.object-storage.path", "write.folder-storage.path")

FormatVersion = Literal[1, 2, 3]
Positive = Annotated[int, Meta(gt=0, le=2**63 - 1)]
RowCount = Annotated[int, Meta(ge=0, lt=2**62)]
Timestamp = Annotated[int, Meta(ge=0, le=253_402_300_799_999)]
"""Unix milliseconds up to the year 9999. A table's time never decreases, so a value in microseconds would stop it."""


class Snapshot(Struct, rename="kebab"):
    """The fields of a snapshot that the catalog reads."""

    snapshot_id: Long
    timestamp_ms: Timestamp
    parent_snapshot_id: Long | None = None
    sequence_number: Long = 0
    manifest_list: str | None = None
    manifests: list[str] = []
    summary: dict[str, str] | None = None
    schema_id: Int | None = None
    first_row_id: RowCount | None = None
    added_rows: RowCount | None = None

    def __post_init__(self) -> None:
        operation = self.summary.get("operation", "append") if self.summary else "append"
        if operation not in ("append", "replace", "overwrite", "delete"):
            raise ValueError("The operation of a snapshot must be append, replace, overwrite or delete")


class _SnapshotId(Document):
    snapshot_id: Long


class SnapshotRef(Document, omit_defaults=True):
    """A branch or tag."""

    snapshot_id: Long
    type: Literal["branch", "tag"]
    min_snapshots_to_keep: Annotated[int, Meta(gt=0, lt=2**31)] | None = None
    max_snapshot_age_ms: Positive | None = None
    max_ref_age_ms: Positive | None = None


class SnapshotLogEntry(Document):
    """A change of the current snapshot."""

    timestamp_ms: Long
    snapshot_id: Long


class MetadataLogEntry(Document):
    """An earlier metadata file."""

    timestamp_ms: Long
    metadata_file: str


class BlobMetadata(Document, omit_defaults=True):
    """The description of one statistic in a statistics file."""

    type: str
    snapshot_id: Long
    sequence_number: Long
    fields: list[Int]
    properties: dict[str, str] | None = None


class PartitionStatisticsFile(Document):
    """A file with statistics about the partitions of a snapshot."""

    snapshot_id: Long
    statistics_path: str
    file_size_in_bytes: Long


class StatisticsFile(PartitionStatisticsFile, omit_defaults=True):
    """A Puffin file with statistics about a snapshot."""

    file_footer_size_in_bytes: Long
    blob_metadata: list[BlobMetadata]
    key_metadata: str | None = None


class EncryptedKey(Document, omit_defaults=True):
    """An encryption key, itself encrypted."""

    key_id: str
    encrypted_key_metadata: str
    encrypted_by_id: str | None = None
    properties: dict[str, str] | None = None


class TableMetadata(Struct, rename="kebab"):
    """A table's metadata file. The defaults are those of fields that are optional in format version 1."""

    format_version: FormatVersion
    table_uuid: Uuid
    location: str
    last_updated_ms: Long
    last_column_id: Int
    last_sequence_number: Long = 0
    schema: Schema | UnsetType = UNSET
    current_schema_id: Int = 0
    schemas: list[Schema] = []
    partition_spec: list[PartitionField] | UnsetType = UNSET
    default_spec_id: Int = 0
    partition_specs: list[PartitionSpec] = []
    last_partition_id: Int = FIRST_PARTITION_FIELD_ID - 1
    default_sort_order_id: Int = 0
    sort_orders: list[SortOrder] = []
    properties: dict[str, str] = {}
    current_snapshot_id: Long | None = None
    next_row_id: Long | UnsetType = UNSET
    encryption_keys: list[EncryptedKey] | UnsetType = UNSET
    refs: dict[str, SnapshotRef] = {}
    snapshots: list[Raw] = []
    statistics: list[StatisticsFile] = []
    partition_statistics: list[PartitionStatisticsFile] = []
    snapshot_log: list[SnapshotLogEntry] = []
    metadata_log: list[MetadataLogEntry] = []


class TableBuilder:
    """A table's metadata during a commit. Updates change `metadata` and `snapshots` in place."""

    def __init__(self, metadata: TableMetadata, now_ms: int) -> None:
        self.metadata = metadata
        self.now_ms = max(now_ms, metadata.last_updated_ms)
        """The time of the commit. It never decreases, because clients reject logs that are not in time order."""
        self.snapshots: dict[int, Raw] = {}
        self.added_snapshots: dict[int, Snapshot] = {}
        self.last_added: dict[str, int] = {}
        """The ID of the last schema, spec and sort order that this commit added."""
        self.has_removed_snapshots = False
        self.is_new = True
        self._extra_fields: dict[str, Raw] = {}

    @classmethod
    def empty(cls, uuid: str, format_version: FormatVersion, now_ms: int) -> "TableBuilder":
        metadata = TableMetadata(format_version, uuid, "", now_ms, 0, default_sort_order_id=0)
        return cls(metadata, now_ms)

    @classmethod
    def parse(cls, data: bytes, now_ms: int) -> "TableBuilder":
        """Reads a metadata file. Raises CatalogError."""
        fields = decode(data, dict[str, Raw])
        metadata = decode(data, TableMetadata)
        builder = cls(metadata, now_ms)
        builder._extra_fields = unknown_fields(fields, TableMetadata)
        builder.is_new = False
        ids = decode(fields.get("snapshots", b"[]"), list[_SnapshotId])
        builder.snapshots = {header.snapshot_id: raw for header, raw in zip(ids, metadata.snapshots, strict=False)}
        # Format version 1 may have a single schema and a single spec instead of the lists.
        if not metadata.schemas and metadata.schema is not UNSET:
            metadata.schemas = [metadata.schema]
            metadata.current_schema_id = metadata.schema.schema_id
        if not metadata.partition_specs and metadata.partition_spec is not UNSET:
            metadata.partition_specs = [PartitionSpec(metadata.partition_spec)]
        metadata.partition_specs = [spec.with_field_ids() for spec in metadata.partition_specs]
        if "last-partition-id" not in fields:
            builder.update_last_partition_id()
        metadata.sort_orders = metadata.sort_orders or [SortOrder()]
        current_id = metadata.current_snapshot_id
        if current_id is not None and current_id != NO_SNAPSHOT_ID:
            metadata.refs.setdefault(MAIN, SnapshotRef(current_id, "branch"))
        return builder

    @property
    def uuid(self) -> str:
        return self.metadata.table_uuid

    @property
    def current_schema(self) -> Schema:
        schema: Schema = find_by_id(self.metadata.schemas, "schema_id", self.metadata.current_schema_id)
        return schema

    def update_last_partition_id(self) -> None:
        ids = (field.field_id or 0 for spec in self.metadata.partition_specs for field in spec.fields)
        self.metadata.last_partition_id = max([self.metadata.last_partition_id, *ids])

    def referenced_files(self) -> Iterator[str]:
        """Yields the locations of the statistics files, and of the manifest lists that this commit added."""
        for snapshot in self.added_snapshots.values():
            if snapshot.manifest_list is not None:
                yield snapshot.manifest_list
            else:
                yield from snapshot.manifests
        for file in (*self.metadata.statistics, *self.metadata.partition_statistics):
            yield file.statistics_path

    def validate_file(self) -> None:
        """Validates all of a file that another catalog wrote. Its snapshots then count as added."""
        self.added_snapshots = {snapshot_id: decode(raw, Snapshot) for snapshot_id, raw in self.snapshots.items()}
        for schema in self.metadata.schemas:
            schema.validate(self.metadata.format_version)
        for name, ref in self.metadata.refs.items():
            require(ref.snapshot_id in self.snapshots, f"Reference {name} names an unknown snapshot")
        self._validate_defaults()

    def _validate_defaults(self) -> PartitionSpec:
        metadata = self.metadata
        columns = self.current_schema.columns()
        spec: PartitionSpec = find_by_id(metadata.partition_specs, "spec_id", metadata.default_spec_id)
        spec.validate(columns)
        find_by_id(metadata.sort_orders, "order_id", metadata.default_sort_order_id).validate(columns)
        return spec

    def build(self, previous_location: str) -> bytes:
        """Returns the new metadata file, which follows the one at `previous_location`, if any. Raises CatalogError."""
        metadata = self.metadata
        spec = self._validate_defaults()
        log_size = integer_property(
            metadata.properties, "write.metadata.previous-versions-max", METADATA_LOG_ENTRIES_DEFAULT
        )
        if previous_location:
            metadata.metadata_log.append(MetadataLogEntry(metadata.last_updated_ms, previous_location))
            retained_entries = max(1, log_size)
            del metadata.metadata_log[:-retained_entries]
        if self.has_removed_snapshots:
            # A gap in the log would make time travel return the wrong snapshot, so all entries before it are dropped.
            log = metadata.snapshot_log
            gaps = [index for index, entry in enumerate(log) if entry.snapshot_id not in self.snapshots]
            if gaps:
                del log[: gaps[-1] + 1]
        is_v1 = metadata.format_version == 1
        is_v3 = metadata.format_version == 3
        main = metadata.refs.get(MAIN)
        no_snapshot_id = None if is_v3 else NO_SNAPSHOT_ID
        last_updated_ms = self.now_ms
        if metadata.snapshot_log:
            last_updated_ms = max(last_updated_ms, metadata.snapshot_log[-1].timestamp_ms)
        file = replace(
            metadata,
            last_updated_ms=last_updated_ms,
            schema=self.current_schema if is_v1 else UNSET,
            partition_spec=spec.fields if is_v1 else UNSET,
            current_snapshot_id=main.snapshot_id if main else no_snapshot_id,
            next_row_id=(metadata.next_row_id or 0) if is_v3 else UNSET,
            encryption_keys=metadata.encryption_keys or UNSET,
            snapshots=list(self.snapshots.values()),
        )
        return encode_file(file, self._extra_fields)


def find_by_id(items: list[Any], id_field: str, wanted: int) -> Any:
    """Returns the item whose attribute `id_field` is `wanted`. Raises CatalogError if there is none."""
    matches = (item for item in items if getattr(item, id_field) == wanted)
    item = next(matches, None)
    require(item, f"Unknown {id_field.replace('_', '-')}: {wanted}")
    return item
