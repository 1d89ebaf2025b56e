"""The metadata file of a view, and the builder that derives its next version."""

from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Raw, Struct
from msgspec.structs import replace

from services.tables.errors import require
from services.tables.metadata.documents import (
    LAST_ADDED,
    Document,
    Int,
    Long,
    Uuid,
    decode,
    encode_file,
    integer_property,
    unknown_fields,
)
from services.tables.metadata.schema import Schema
from services.tables.metadata.table import find_by_id

VERSIONS_KEPT_DEFAULT = 10
DROP_DIALECT_PROPERTY = "replace.drop-dialect.allowed"


class SqlRepresentation(Document):
    """The query of a view in one SQL dialect."""

    type: Literal["sql"]
    sql: str
    dialect: str


class ViewVersion(Document, omit_defaults=True):
    """One definition of a view."""

    version_id: Int
    timestamp_ms: Long
    schema_id: Int
    summary: dict[str, str]
    representations: Annotated[list[SqlRepresentation], Meta(min_length=1)]
    default_namespace: list[str]
    default_catalog: str | None = None

    @property
    def dialects(self) -> list[str]:
        return [representation.dialect.lower() for representation in self.representations]

    def has_same_definition(self, other: "ViewVersion") -> bool:
        return replace(self, version_id=other.version_id, timestamp_ms=other.timestamp_ms) == other


class VersionLogEntry(Document):
    """A change of the current version."""

    timestamp_ms: Long
    version_id: Int


class ViewMetadata(Struct, rename="kebab"):
    """A view's metadata file."""

    view_uuid: Uuid
    format_version: Literal[1]
    location: str
    current_version_id: Int
    schemas: list[Schema]
    versions: list[ViewVersion]
    version_log: list[VersionLogEntry]
    properties: dict[str, str] = {}


class ViewBuilder:
    """A view's metadata during a commit. Updates change `metadata` in place."""

    def __init__(self, metadata: ViewMetadata, now_ms: int) -> None:
        self.metadata = metadata
        self.now_ms = now_ms
        self.last_added: dict[str, int] = {}
        self.added_versions: set[int] = set()
        current = (version for version in metadata.versions if version.version_id == metadata.current_version_id)
        self._previous = next(current, None)
        """The version that was current before this commit, or None for a new view."""
        self._extra_fields: dict[str, Raw] = {}

    @classmethod
    def empty(cls, uuid: str, now_ms: int) -> "ViewBuilder":
        return cls(ViewMetadata(uuid, 1, "", LAST_ADDED, [], [], []), now_ms)

    @classmethod
    def parse(cls, data: bytes, now_ms: int) -> "ViewBuilder":
        """Reads a metadata file. Raises CatalogError."""
        builder = cls(decode(data, ViewMetadata), now_ms)
        builder._extra_fields = unknown_fields(decode(data, dict[str, Raw]), ViewMetadata)
        return builder

    @property
    def uuid(self) -> str:
        return self.metadata.view_uuid

    def referenced_files(self) -> Iterator[str]:
        return iter(())

    def validate_file(self) -> None:
        """Validates a file that another catalog wrote."""
        current = find_by_id(self.metadata.versions, "version_id", self.metadata.current_version_id)
        find_by_id(self.metadata.schemas, "schema_id", current.schema_id).validate(format_version=3)

    def build(self, previous_location: str) -> bytes:
        """Returns the new metadata file. A view does not record `previous_location`. Raises CatalogError."""
        metadata = self.metadata
        current: ViewVersion = find_by_id(metadata.versions, "version_id", metadata.current_version_id)
        if current is not self._previous:
            time_ms = current.timestamp_ms if current.version_id in self.added_versions else self.now_ms
            metadata.version_log.append(VersionLogEntry(time_ms, current.version_id))
        may_drop_dialects = metadata.properties.get(DROP_DIALECT_PROPERTY, "").lower() == "true"
        if self._previous and not may_drop_dialects:
            lost = sorted({*self._previous.dialects} - {*current.dialects})
            require(
                not lost, f"Cannot replace view due to loss of view dialects ({DROP_DIALECT_PROPERTY}=false): {lost}"
            )
        self._expire_versions(current)
        return encode_file(metadata, self._extra_fields)

    def _expire_versions(self, current: ViewVersion) -> None:
        """Removes the versions beyond the history size, and the log up to the last mention of a removed version."""
        metadata = self.metadata
        size = integer_property(metadata.properties, "version.history.num-entries", VERSIONS_KEPT_DEFAULT)
        require(size, "version.history.num-entries must be positive but was 0")
        retained_count = max(size, len({*self.added_versions, current.version_id}))
        # The current version comes first, followed by the others from newest to oldest.
        ranked = sorted(metadata.versions, key=lambda version: (version is current, version.version_id), reverse=True)
        retained_ids = {version.version_id for version in ranked[:retained_count]}
        metadata.versions = [version for version in metadata.versions if version.version_id in retained_ids]
        gaps = [index for index, entry in enumerate(metadata.version_log) if entry.version_id not in retained_ids]
        if gaps:
            del metadata.version_log[: gaps[-1] + 1]
