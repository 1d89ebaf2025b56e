"""Corrects pyiceberg where it would lose or change the entries of a manifest."""

import math
import struct

from pyiceberg.avro.decoder import BinaryDecoder
from pyiceberg.avro.reader import DoubleReader
from pyiceberg.io import FileIO
from pyiceberg.manifest import MANIFEST_LIST_FILE_SCHEMAS, DataFile, ManifestEntry, ManifestFile, read_manifest_list
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Snapshot
from pyiceberg.transforms import UnknownTransform, VoidTransform
from pyiceberg.typedef import Record
from pyiceberg.types import DoubleType, FloatType, IntegerType, NestedField, StructType, UUIDType

from services.tables.client.errors import UnsupportedTableError

_SUMMARIES_POSITION = [field.name for field in MANIFEST_LIST_FILE_SCHEMAS[2].fields].index("partitions")


def _read_double(_: DoubleReader, decoder: BinaryDecoder) -> float:
    return float(struct.unpack("<d", decoder.read(8))[0])


# pyiceberg's compiled decoder rounds a double to 32 bits, which changes partition values. It cannot be configured.
DoubleReader.read = _read_double  # type: ignore[method-assign, assignment]


def read_manifests(snapshot: Snapshot | None, io: FileIO) -> list[ManifestFile]:
    """Returns the entries of a snapshot's manifest list.

    `Snapshot.manifests` caches entries by path for the whole process, so one table's list could change another's.
    """
    return list(read_manifest_list(io.new_input(snapshot.manifest_list))) if snapshot else []


def read_entries(manifest: ManifestFile, io: FileIO) -> list[ManifestEntry]:
    """Returns the live entries. Raises UnsupportedTableError for a truncated manifest, which pyiceberg accepts."""
    entries = manifest.fetch_manifest_entry(io)
    if len(entries) < (expected := (manifest.added_files_count or 0) + (manifest.existing_files_count or 0)):
        raise UnsupportedTableError(f"{manifest.manifest_path} has only {len(entries)} of its {expected} entries")
    return entries


def without_disputed_bounds(manifest: ManifestFile, partition_type: StructType) -> ManifestFile:
    """Removes the partition summaries if Java orders a field's values differently: UUIDs, and the two zeros.

    A single field's bounds cannot be omitted, because that means that all its values are null.
    """
    if any(isinstance(field.field_type, UUIDType | FloatType | DoubleType) for field in partition_type.fields):
        manifest[_SUMMARIES_POSITION] = None
    return manifest


def unify_nans(file: DataFile) -> None:
    """Makes partitions with NaN equal. A list compares its items by identity before it compares their values."""
    for position in range(len(file.partition)):
        if isinstance(value := file.partition[position], float) and math.isnan(value):
            file.partition[position] = math.nan


class _ResolvedSpec(PartitionSpec):
    """A spec whose partition type does not depend on the schema that pyiceberg passes."""

    _partition_type: StructType

    def partition_type(self, schema: Schema) -> StructType:
        return self._partition_type

    def partition_to_path(self, data: Record, schema: Schema) -> str:
        try:
            return super().partition_to_path(data, schema)
        except (OverflowError, ValueError):  # Python cannot represent years after 9999.
            return "/".join(f"{field.name}={data[position]}" for position, field in enumerate(self.fields))


def resolve_spec(metadata: TableMetadata, spec_id: int) -> PartitionSpec:
    """Returns a spec with which pyiceberg writes every partition value unchanged. Raises UnsupportedTableError.

    With the table's own spec, it writes null for a dropped source column. It also rejects or changes the null of a
    required source column, which occurs in an optional struct and with the void transform.
    """
    spec, fields = metadata.specs()[spec_id], []
    schemas = [metadata.schema(), *sorted(metadata.schemas, key=lambda schema: -schema.schema_id)]
    for field in spec.fields:
        source = next((each.find_type(field.source_id) for each in schemas if field.source_id in each.field_ids), None)
        if source is None and isinstance(field.transform, VoidTransform):
            source = IntegerType()
        if source is None or isinstance(field.transform, UnknownTransform):
            raise UnsupportedTableError(f"the type of the partition field {field.name} is unknown")
        fields.append(NestedField(field.field_id, field.name, field.transform.result_type(source), required=False))
    resolved = _ResolvedSpec(*spec.fields, spec_id=spec_id)  # type: ignore[call-arg]
    resolved._partition_type = StructType(*fields)
    return resolved
