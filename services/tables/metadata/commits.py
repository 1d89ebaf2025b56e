"""The request bodies that create and change tables and views. Creation is expressed as a commit."""

from collections.abc import Sequence
from itertools import groupby
from typing import Annotated, Any, ClassVar, TypeAlias, cast

from msgspec import Meta, Struct
from msgspec.structs import replace

from services.tables.errors import require
from services.tables.metadata import updates as change
from services.tables.metadata.documents import LAST_ADDED, Document, integer_property
from services.tables.metadata.requirements import AssertCreate, AssertViewUuid, TableRequirement
from services.tables.metadata.schema import PartitionSpec, Schema, SortOrder
from services.tables.metadata.table import DEFAULT_FORMAT_VERSION, FormatVersion, TableBuilder
from services.tables.metadata.view import ViewBuilder, ViewVersion
from services.tables.metadata.view_updates import AddViewVersion, SetCurrentViewVersion, ViewUpdate
from services.tables.mirror.commit_checks import OFFSETS_PROPERTY, advance_offsets, protect_references
from services.tables.names import Identifier, Kind

UPDATES_MAX = 20_000
"""Maximum updates in a commit. Java clients send one update for each snapshot that they expire."""
MERGED_UPDATES_MAX = 1000
"""Maximum updates in a commit once consecutive snapshot removals are merged. Several take linear time."""
SCHEMA_UPDATES_MAX = 32
"""Maximum added schemas, partition specs, sort orders and view versions in a commit. Each is compared with all."""
_SCHEMA_UPDATES = (change.AddSchema, change.AddSpec, change.AddSortOrder, AddViewVersion)

Builder: TypeAlias = TableBuilder | ViewBuilder


class TableCommit(Document):
    """A change to one table."""

    kind: ClassVar[Kind] = "table"
    requirements: list[TableRequirement]
    updates: Annotated[list[change.TableUpdate], Meta(max_length=UPDATES_MAX)]
    identifier: Identifier | None = None

    @property
    def creates(self) -> bool:
        return any(isinstance(requirement, AssertCreate) for requirement in self.requirements)

    def new_builder(self, uuid: str, now_ms: int) -> Builder:
        is_creation_only = all(isinstance(requirement, AssertCreate) for requirement in self.requirements)
        require(is_creation_only, "Invalid create requirements")
        versions = (update.format_version for update in self.updates if isinstance(update, change.UpgradeFormatVersion))
        version = next(versions, DEFAULT_FORMAT_VERSION)
        return TableBuilder.empty(uuid, cast("FormatVersion", version), now_ms)


class ViewCommit(Struct, rename="kebab"):
    """A change to one view."""

    kind: ClassVar[Kind] = "view"
    updates: Annotated[list[ViewUpdate], Meta(max_length=UPDATES_MAX)]
    requirements: list[AssertViewUuid] = []

    @property
    def creates(self) -> bool:
        return False

    def new_builder(self, uuid: str, now_ms: int) -> Builder:
        return ViewBuilder.empty(uuid, now_ms)


class _ViewCreation(ViewCommit):
    @property
    def creates(self) -> bool:
        return True


Commit: TypeAlias = TableCommit | ViewCommit


def parse_file(kind: Kind, data: bytes, now_ms: int) -> Builder:
    """Reads the metadata file of a table or view. Raises CatalogError."""
    return TableBuilder.parse(data, now_ms) if kind == "table" else ViewBuilder.parse(data, now_ms)


def apply_commit(commit: Commit, builder: Any) -> None:
    """Checks the requirements and applies the updates to a builder of the commit's kind. Raises CatalogError."""
    added = sum(isinstance(update, _SCHEMA_UPDATES) for update in commit.updates)
    require(added <= SCHEMA_UPDATES_MAX, f"A commit may add at most {SCHEMA_UPDATES_MAX} schemas, specs and orders")
    for requirement in commit.requirements:
        requirement.check(builder)
    offsets = builder.metadata.properties.get(OFFSETS_PROPERTY, "{}")
    if commit.kind == "table":
        protect_references(builder, commit.updates)
    for update in _merge_removals(commit.updates):
        update.apply(builder)
    if commit.kind == "table":
        advance_offsets(builder, offsets)


def _merge_removals(updates: Sequence[Any]) -> list[Any]:
    """Returns the updates with each run of consecutive snapshot removals merged into one. Raises CatalogError."""
    merged: list[Any] = []
    for is_removal, group in groupby(updates, lambda update: isinstance(update, change.RemoveSnapshots)):
        if is_removal:
            snapshot_ids = {snapshot_id for removal in group for snapshot_id in removal.snapshot_ids}
            merged.append(change.RemoveSnapshots(snapshot_ids))
        else:
            merged += group
    require(len(merged) <= MERGED_UPDATES_MAX, f"A commit may have at most {MERGED_UPDATES_MAX} updates")
    return merged


class CreateTable(Document):
    """The request to create a table, or to stage its creation."""

    name: str
    schema: Schema
    location: str | None = None
    partition_spec: PartitionSpec | None = None
    write_order: SortOrder | None = None
    stage_create: bool = False
    properties: dict[str, str] | None = None

    def as_commit(self) -> TableCommit:
        """Returns the equivalent commit, with fresh IDs for columns and partition fields."""
        properties = {"write.parquet.compression-codec": "zstd", **(self.properties or {})}
        version = integer_property(properties, "format-version", DEFAULT_FORMAT_VERSION)
        require(1 <= version <= 3, f"Unsupported format version: v{version} (supported: v1 to v3)")
        properties.pop("format-version", None)
        self.schema.validate(version)
        schema, ids = self.schema.with_fresh_ids()
        spec = self.partition_spec or PartitionSpec()
        order = self.write_order or SortOrder()
        source_ids = [field.source_id for field in spec.fields] + [field.source_id for field in order.fields]
        for source_id in source_ids:
            require(source_id in ids, f"Cannot find the source column with the ID {source_id}")
        partition_fields = [replace(field, source_id=ids[field.source_id], field_id=None) for field in spec.fields]
        sort_fields = [replace(field, source_id=ids[field.source_id]) for field in order.fields]
        updates: list[change.TableUpdate] = [
            change.UpgradeFormatVersion(cast("FormatVersion", version)),
            change.AddSchema(schema),
            change.SetCurrentSchema(LAST_ADDED),
            change.AddSpec(PartitionSpec(partition_fields)),
            change.SetDefaultSpec(LAST_ADDED),
            change.AddSortOrder(SortOrder(sort_fields)),
            change.SetDefaultSortOrder(LAST_ADDED),
            change.SetLocation(self.location or ""),
            change.SetProperties(properties),
        ]
        return TableCommit([AssertCreate()], updates)


class CreateView(Document):
    """The request to create a view."""

    name: str
    schema: Schema
    view_version: ViewVersion
    location: str | None = None
    properties: dict[str, str] | None = None

    def as_commit(self) -> ViewCommit:
        return _ViewCreation(
            [
                change.AddSchema(self.schema),
                AddViewVersion(replace(self.view_version, schema_id=LAST_ADDED)),
                SetCurrentViewVersion(LAST_ADDED),
                change.SetLocation(self.location or ""),
                change.SetProperties(self.properties or {}),
            ]
        )
