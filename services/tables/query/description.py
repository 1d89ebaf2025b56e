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
    specs = {spec_id: resolve_spec(metadata, spec_id) for spec_id in {file.spec_id for file in files}}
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
        "snapshots": [
            {
                "id": str(each.snapshot_id),  # JavaScript cannot represent all 64-bit integers.
                "time": (_EPOCH + timedelta(milliseconds=each.timestamp_ms)).isoformat(timespec="milliseconds"),
                "operation": each.summary.operation.value if each.summary else None,
                "rows": total_records(each),
                "references": [name for name, ref in metadata.refs.items() if ref.snapshot_id == each.snapshot_id],
            }
            for each in sorted(metadata.snapshots, key=lambda each: each.timestamp_ms, reverse=True)
        ],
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


def _describe_column(field: types.NestedField, files: Sequence[DataFile]) -> dict[str, Any]:
    """Combines the statistics of all files. A value is None if a file with values in the column lacks it."""

    def collect(statistic: str, sources: Sequence[DataFile]) -> list[Any]:
        values = [(getattr(file, statistic) or {}).get(field.field_id) for file in sources]
        return [] if None in values else values

    def bound(statistic: str, select: Any) -> str | None:
        filled = [file for file in files if (file.null_value_counts or {}).get(field.field_id) != file.record_count]
        if not isinstance(field.field_type, types.PrimitiveType) or not (bounds := collect(statistic, filled)):
            return None
        try:
            value = select(from_bytes(field.field_type, each) for each in bounds)
        except (struct.error, TypeError, ValueError):  # The type has no bounds, or has changed incompatibly.
            return None
        if isinstance(field.field_type, types.BinaryType):
            return repr(value)[2:-1][:BOUND_CHARACTERS_MAX]
        try:
            return IdentityTransform[Any]().to_human_string(field.field_type, value)[:BOUND_CHARACTERS_MAX]
        except (OverflowError, ValueError):
            return str(value)[:BOUND_CHARACTERS_MAX]

    nulls = collect("null_value_counts", files)
    sizes = collect("column_sizes", files)
    return {
        "name": field.name,
        "type": str(field.field_type) if field.field_type.is_primitive else str(field.field_type).partition("<")[0],
        "required": field.required,
        "nulls": sum(nulls) if nulls else None,
        "min": bound("lower_bounds", min),
        "max": bound("upper_bounds", max),
        "bytes": sum(sizes) if sizes else None,
    }
