"""The requirements of a commit: the client's assumptions about the metadata on which it based its updates."""

from typing import TypeAlias

from services.tables.errors import COMMIT_FAILED, require
from services.tables.metadata.documents import Document, Int, Long
from services.tables.metadata.table import TableBuilder
from services.tables.metadata.view import ViewBuilder


class Requirement(Document, tag_field="type"):
    """The base class of requirements. Their `check` method raises CatalogError with status 409."""


def _check(condition: object, problem: str) -> None:
    require(condition, f"Requirement failed: {problem}", COMMIT_FAILED)


def _check_unchanged(subject: str, expected: int | None, actual: int) -> None:
    _check(expected == actual, f"{subject} changed: expected id {expected} != {actual}")


class AssertCreate(Requirement, tag="assert-create"):
    """The table does not exist."""

    def check(self, table: TableBuilder) -> None:
        _check(table.is_new, "table already exists")


class AssertTableUuid(Requirement, tag="assert-table-uuid"):
    """The name still refers to the same table."""

    uuid: str

    def check(self, base: TableBuilder | ViewBuilder) -> None:
        _check(self.uuid.lower() == base.uuid.lower(), f"UUID does not match: expected {self.uuid} != {base.uuid}")


class AssertViewUuid(AssertTableUuid, tag="assert-view-uuid"):
    """The name still refers to the same view."""


class AssertRefSnapshotId(Requirement, tag="assert-ref-snapshot-id"):
    """A branch or tag is at the given snapshot, or does not exist if the ID is null."""

    ref: str
    snapshot_id: Long | None = None

    def check(self, table: TableBuilder) -> None:
        if (ref := table.metadata.refs.get(self.ref)) is None:
            _check(self.snapshot_id is None, f"branch or tag {self.ref} is missing, expected {self.snapshot_id}")
        else:
            _check(self.snapshot_id is not None, f"{ref.type} {self.ref} was created concurrently")
            _check_unchanged(f"{ref.type} {self.ref} has", self.snapshot_id, ref.snapshot_id)


class AssertLastAssignedFieldId(Requirement, tag="assert-last-assigned-field-id"):
    """No column was added."""

    last_assigned_field_id: Int

    def check(self, table: TableBuilder) -> None:
        _check_unchanged("last assigned field id", self.last_assigned_field_id, table.metadata.last_column_id)


class AssertCurrentSchemaId(Requirement, tag="assert-current-schema-id"):
    """The current schema is unchanged."""

    current_schema_id: Int

    def check(self, table: TableBuilder) -> None:
        _check_unchanged("current schema", self.current_schema_id, table.metadata.current_schema_id)


class AssertLastAssignedPartitionId(Requirement, tag="assert-last-assigned-partition-id"):
    """No partition field was added."""

    last_assigned_partition_id: Int | None = None

    def check(self, table: TableBuilder) -> None:
        actual = table.metadata.last_partition_id
        _check_unchanged("last assigned partition id", self.last_assigned_partition_id, actual)


class AssertDefaultSpecId(Requirement, tag="assert-default-spec-id"):
    """The default partition spec is unchanged."""

    default_spec_id: Int

    def check(self, table: TableBuilder) -> None:
        _check_unchanged("default partition spec", self.default_spec_id, table.metadata.default_spec_id)


class AssertDefaultSortOrderId(Requirement, tag="assert-default-sort-order-id"):
    """The default sort order is unchanged."""

    default_sort_order_id: Int

    def check(self, table: TableBuilder) -> None:
        _check_unchanged("default sort order", self.default_sort_order_id, table.metadata.default_sort_order_id)


TableRequirement: TypeAlias = (
    AssertCreate
    | AssertTableUuid
    | AssertRefSnapshotId
    | AssertLastAssignedFieldId
    | AssertCurrentSchemaId
    | AssertLastAssignedPartitionId
    | AssertDefaultSpecId
    | AssertDefaultSortOrderId
)
