"""Writes Parquet data files, with the column statistics that scan planning uses."""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.io.pyarrow import (
    compute_statistics_plan,
    data_file_statistics_from_parquet_metadata,
    parquet_path_to_id_mapping,
    schema_to_pyarrow,
)
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.table import Table
from pyiceberg.typedef import Record

from runtime.real import SystemRandomness
from services.tables.warehouse import contains

ROW_GROUP_ROWS = 100_000
ROW_GROUP_BYTES = 16 << 20
"""The uncompressed size at which a row group ends early."""


def new_location(table: Table, folder: str, suffix: str) -> str:
    """Returns an unused location in the table's `data` or `metadata` folder."""
    return f"{table.location().rstrip('/')}/{folder}/{SystemRandomness().bytes(16).hex()}{suffix}"


def is_own_file(table: Table, location: str) -> bool:
    """Returns whether a file lies in the table's directory. A manifest can name any file."""
    return contains(table.location().rstrip("/"), location) and ".." not in location.split("/")


def write_data_file(table: Table, spec_id: int, partition: Record, batches: Iterable[pa.RecordBatch]) -> DataFile:
    """Writes rows of one partition, which have the table's current schema. It holds one row group in memory."""
    location, schema = new_location(table, "data", ".parquet"), schema_to_pyarrow(table.schema())
    with table.io.new_output(location).create(overwrite=True) as stream:
        with pq.ParquetWriter(stream, schema, compression="zstd", store_decimal_as_integer=True) as writer:
            for group in _row_groups(batch.cast(schema) for batch in batches):
                writer.write_table(pa.Table.from_batches(group), ROW_GROUP_ROWS)
        size = stream.tell()
    file = DataFile.from_args(
        content=DataFileContent.DATA,
        file_path=location,
        file_format=FileFormat.PARQUET,
        partition=partition,
        file_size_in_bytes=size,
        **_statistics(table, writer.writer.metadata),
    )
    file.spec_id = spec_id
    return file


def _row_groups(batches: Iterable[pa.RecordBatch]) -> Iterator[list[pa.RecordBatch]]:
    group: list[pa.RecordBatch] = []
    rows = size = 0
    for batch in batches:
        if group and (rows + len(batch) > ROW_GROUP_ROWS or size >= ROW_GROUP_BYTES):
            yield group
            group, rows, size = [], 0, 0
        group.append(batch)
        rows, size = rows + len(batch), size + batch.nbytes
    if group:
        yield group


def _statistics(table: Table, footer: pq.FileMetaData) -> dict[str, Any]:
    field_ids = parquet_path_to_id_mapping(table.schema())
    plan = compute_statistics_plan(table.schema(), table.properties)
    statistics = data_file_statistics_from_parquet_metadata(footer, plan, field_ids)
    bounds = dict(statistics.column_aggregates)
    # Parquet omits the bounds of a row group with long values. The other groups' bounds do not cover these values.
    for group in map(footer.row_group, range(footer.num_row_groups)):
        for column in map(group.column, range(group.num_columns)):
            if column.is_stats_set and not column.statistics.has_min_max and column.statistics.num_values:
                bounds.pop(field_ids[column.path_in_schema], None)
    for field_id, aggregate in list(bounds.items()):
        try:
            aggregate.max_as_bytes()
        except ValueError:  # Rounding up a truncated string can produce a surrogate, which has no UTF-8 encoding.
            del bounds[field_id]
    return replace(statistics, column_aggregates=bounds).to_serialized_dict()
