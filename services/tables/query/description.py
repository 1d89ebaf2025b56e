"""Summarizes a table's schema, snapshots, files and column statistics, from its metadata and manifests."""

import struct
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Any

from pyiceberg import types
from pyiceberg.conversions import from_bytes
from pyiceberg.manifest import DataFile, DataFileContent
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.snapshots import Snapshot
from pyiceberg.transforms import IdentityTransform

from services.tables.client.manifests import read_manifests, resolve_spec
from services.tables.client.snapshots import total_records

BOUND_CHARACTERS_MAX = 40
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def describe_table(table: Table, metadata: TableMetadata) -> dict[str, Any]:
    """Returns a JSON object that describes the current snapshot of `metadata`. Snapshots are listed newest first."""
    schema = metadata.schema()
    manifests = read_manifests(metadata, table.io)
    files = [entry.data_file for manifest in manifests for entry in manifest.fetch_manifest_entry(table.io)]
    data_files = [file for file in files if file.content == DataFileContent.DATA]
    spec_ids = {file.spec_id for file in files}
    specs = {spec_id: resolve_spec(metadata, spec_id) for spec_id in spec_ids}
    snapshots = sorted(metadata.snapshots, key=lambda snapshot: snapshot.timestamp_ms, reverse=True)
    return {
        "table": ".".join(table.name()),
        "location": metadata.location,
        "format_version": metadata.format_version,
        "partitioning": [
            f"{field.transform}({schema.find_column_name(field.source_id) or field.name})"
            for field in metadata.spec().fields
        ],
        "properties": metadata.properties,
        "columns": [_describe_column(field, data_files) for field in schema.fields],
        "snapshots": [_describe_snapshot(snapshot, metadata) for snapshot in snapshots],
        "files": [
            {
                "path": file.file_path.removeprefix(f"{metadata.location}/"),
                "content": DataFileContent(file.content).name.lower(),
                "partition": specs[file.spec_id].partition_to_path(file.partition, table.schema()),
                "rows": file.record_count,
                "bytes": file.file_size_in_bytes,
            }
            for file in files
        ],
    }


def _describe_snapshot(snapshot: Snapshot, metadata: TableMetadata) -> dict[str, Any]:
    time = _EPOCH + timedelta(milliseconds=snapshot.timestamp_ms)
    return {
        "id": str(snapshot.snapshot_id),  # JavaScript cannot represent all 64-bit integers.
        "time": time.isoformat(timespec="milliseconds"),
        "operation": snapshot.summary.operation.value if snapshot.summary else None,
        "rows": total_records(snapshot),
        "references": [name for name, ref in metadata.refs.items() if ref.snapshot_id == snapshot.snapshot_id],
    }


def _describe_column(field: types.NestedField, files: Sequence[DataFile]) -> dict[str, Any]:
    """Combines the statistics of all files. A value is None if a file with values in the column lacks it."""

    def statistic_of(file: DataFile, statistic: str) -> Any:
        by_field_id = getattr(file, statistic) or {}
        return by_field_id.get(field.field_id)

    def collect(statistic: str, sources: Sequence[DataFile]) -> list[Any]:
        values = [statistic_of(file, statistic) for file in sources]
        return [] if None in values else values

    def bound(statistic: str, select: Any) -> str | None:
        if not isinstance(field.field_type, types.PrimitiveType):
            return None
        files_with_values = [file for file in files if statistic_of(file, "null_value_counts") != file.record_count]
        bounds = collect(statistic, files_with_values)
        if not bounds:
            return None
        try:
            value = select(from_bytes(field.field_type, encoded) for encoded in bounds)
        except (struct.error, TypeError, ValueError):  # The type has no bounds, or has changed incompatibly.
            return None
        if isinstance(field.field_type, types.BinaryType):
            escaped = repr(value)[2:-1]  # Strips the b'' around the bytes.
            return escaped[:BOUND_CHARACTERS_MAX]
        try:
            return IdentityTransform[Any]().to_human_string(field.field_type, value)[:BOUND_CHARACTERS_MAX]
        except (OverflowError, ValueError):
            return str(value)[:BOUND_CHARACTERS_MAX]

    nulls = collect("null_value_counts", files)
    sizes = collect("column_sizes", files)
    type_name = str(field.field_type)
    if not field.field_type.is_primitive:
        type_name, _, _ = type_name.partition("<")
    return {
        "name": field.name,
        "type": type_name,
        "required": field.required,
        "nulls": sum(nulls) if nulls else None,
        "min": bound("lower_bounds", min),
        "max": bound("upper_bounds", max),
        "bytes": sum(sizes) if sizes else None,
    }
