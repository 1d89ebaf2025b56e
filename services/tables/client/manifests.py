"""Corrects pyiceberg where it would lose or change the entries of a manifest."""

import math
import struct
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from io import BytesIO
from types import SimpleNamespace
from typing import Any

from pyiceberg.avro.decoder import BinaryDecoder, StreamingBinaryDecoder
from pyiceberg.avro.file import META_SCHEMA, AvroFileHeader
from pyiceberg.avro.reader import DoubleReader
from pyiceberg.avro.resolver import construct_reader
from pyiceberg.io import FileIO
from pyiceberg.manifest import MANIFEST_LIST_FILE_SCHEMAS, DataFile, ManifestEntry, ManifestFile, read_manifest_list
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import UnknownTransform, VoidTransform
from pyiceberg.typedef import Record
from pyiceberg.types import DoubleType, FloatType, IntegerType, NestedField, StructType, UUIDType

from services.tables.client.errors import UnsupportedTableError, describe_error

_AVRO_MAGIC = b"Obj\x01"
_SUMMARIES_POSITION = [field.name for field in MANIFEST_LIST_FILE_SCHEMAS[2].fields].index("partitions")


def _read_double(_: DoubleReader, decoder: BinaryDecoder) -> float:
    (value,) = struct.unpack("<d", decoder.read(8))
    return float(value)


# pyiceberg's compiled decoder rounds a double to 32 bits, which changes partition values. It cannot be configured.
DoubleReader.read = _read_double  # type: ignore[method-assign, assignment]


@contextmanager
def _open_avro(location: str, io: FileIO, bytes_min: int = 0) -> Iterator[Any]:
    """Yields an input file for pyiceberg, and converts the errors that its content causes to UnsupportedTableError."""
    with io.new_input(location).open() as stream:
        data = stream.read()
    if len(data) < bytes_min or not _ends_with_sync_marker(data):
        raise UnsupportedTableError(f"{location} is truncated, encrypted or not an Avro file")
    try:
        yield SimpleNamespace(open=lambda: BytesIO(data))
    except Exception as error:
        raise UnsupportedTableError(f"cannot read {location}: {describe_error(error)}") from error


def _ends_with_sync_marker(data: bytes) -> bool:
    """Returns whether an Avro file ends after its header or after a block.

    pyiceberg's compiled decoder reads beyond the end of any other file. Avro has no end marker, so only the metadata
    that references a file can show that whole blocks are missing.
    """
    try:
        header_reader = construct_reader(META_SCHEMA, {-1: AvroFileHeader})  # The key -1 selects the root record.
        header = header_reader.read(StreamingBinaryDecoder(data))
    except (EOFError, ValueError, TypeError, OverflowError):
        return False
    return bool(header.magic == _AVRO_MAGIC) and data.endswith(header.sync)


class _CheckedManifest(ManifestFile):
    """A manifest that is checked whenever it is read, also by pyiceberg's scan planning."""

    def fetch_manifest_entry(self, io: FileIO, discard_deleted: bool = True) -> list[ManifestEntry]:
        # The counts are optional in format 1. They are preferred, because a copied table can have outdated lengths.
        has_counts = None not in (self.added_files_count, self.existing_files_count)
        bytes_min = 0 if has_counts else self.manifest_length
        with _open_avro(self.manifest_path, io, bytes_min) as file:
            checked_io: Any = SimpleNamespace(new_input=lambda _: file)
            entries = super().fetch_manifest_entry(checked_io, discard_deleted)
        expected = (self.added_files_count or 0) + (self.existing_files_count or 0)
        if len(entries) < expected:
            raise UnsupportedTableError(f"{self.manifest_path} has only {len(entries)} of its {expected} entries")
        return entries


def read_manifest_file_list(location: str, io: FileIO) -> list[ManifestFile]:
    """Returns the manifests in a manifest list. Reading the list or a manifest raises UnsupportedTableError if its file
    is damaged.
    """
    manifests: list[ManifestFile] = []
    with _open_avro(location, io) as file:
        for manifest in read_manifest_list(file):
            values = [manifest[position] for position in range(len(manifest))]
            manifests.append(_CheckedManifest(*values))
    return manifests


def check_file_count(manifest_list: str, summary: Mapping[str, str], files: int) -> None:
    """Raises UnsupportedTableError if a manifest list leads to fewer live files than its snapshot's summary states."""
    totals = (str(summary.get(name, "")) for name in ("total-data-files", "total-delete-files"))
    expected = sum(int(total) for total in totals if total.isdecimal())
    if files < expected:
        raise UnsupportedTableError(
            f"{manifest_list} may be truncated: it has only {files} of the {expected} files in the snapshot's summary"
        )


def read_manifests(metadata: TableMetadata, io: FileIO) -> list[ManifestFile]:
    """Returns the manifests of the current snapshot. Raises UnsupportedTableError.

    `Snapshot.manifests` caches entries by path for the whole process, so one table's list could change another's.
    """
    snapshot = metadata.current_snapshot()
    manifests = read_manifest_file_list(snapshot.manifest_list, io) if snapshot else []
    # A writer's totals can be too high, so only an empty list makes a table unreadable. Orphan removal is stricter.
    if snapshot and snapshot.summary and not manifests:
        check_file_count(snapshot.manifest_list, snapshot.summary.additional_properties, 0)
    spec_ids = {manifest.partition_spec_id for manifest in manifests}
    unknown = spec_ids - metadata.specs().keys()
    if unknown:
        raise UnsupportedTableError(f"a manifest uses the partition spec {min(unknown)}, which the table does not have")
    return manifests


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
        value = file.partition[position]
        if isinstance(value, float) and math.isnan(value):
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
    spec = metadata.specs()[spec_id]
    fields = []
    newest_first = sorted(metadata.schemas, key=lambda schema: -schema.schema_id)
    schemas = [metadata.schema(), *newest_first]
    for field in spec.fields:
        source_types = (schema.find_type(field.source_id) for schema in schemas if field.source_id in schema.field_ids)
        source = next(source_types, None)
        if source is None and isinstance(field.transform, VoidTransform):
            source = IntegerType()
        if source is None or isinstance(field.transform, UnknownTransform):
            raise UnsupportedTableError(f"the type of the partition field {field.name} is unknown")
        fields.append(NestedField(field.field_id, field.name, field.transform.result_type(source), required=False))
    resolved = _ResolvedSpec(*spec.fields, spec_id=spec_id)  # type: ignore[call-arg]
    resolved._partition_type = StructType(*fields)
    return resolved
