"""Reads the rows of one data file or delete file. Compaction and queries read all rows through this module."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pyarrow.parquet as pq
from msgspec import Struct
from pyiceberg.expressions import AlwaysTrue, BooleanExpression
from pyiceberg.expressions.visitors import bind, extract_field_ids, translate_column_names
from pyiceberg.io import FileIO
from pyiceberg.io.pyarrow import expression_to_pyarrow
from pyiceberg.manifest import DataFile, FileFormat
from pyiceberg.schema import Schema
from pyiceberg.table.deletion_vector import deletion_vectors_from_puffin_file
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.table.puffin import PuffinFile
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import NestedField

from services.tables.client.errors import UnsupportedTableError, describe_error
from services.tables.client.projection import Projection, index_by_id
from services.tables.client.value_sizes import densest_row_bytes, filled_row_bytes

ALL_ROWS = AlwaysTrue()
BATCH_ROWS = 65_536
BATCH_BYTES = 16 << 20
"""The uncompressed size of a batch of large rows, according to the mean size in their row group."""
DECODED_BYTES_MAX = 128 << 20
"""The decoded size of a batch of the largest rows, with the values that the file or the table stores only once."""
ORC_BATCH_ROWS = 1024
DELETE_BATCH_ROWS = 65_536


class ReadCounts(Struct, kw_only=True):
    """The work in the Parquet files that were opened."""

    row_groups: int = 0
    row_groups_total: int = 0
    bytes: int = 0
    """The compressed size of the selected columns in the selected row groups."""


class FileReader:
    """Reads the files of one table. Raises UnsupportedTableError for a file that it cannot read correctly."""

    def __init__(self, metadata: TableMetadata, io: FileIO) -> None:
        self._schema = metadata.schema()
        self._specs = metadata.specs()
        self._io = io
        try:
            mapping = metadata.name_mapping()
        except ValueError as error:
            reason = describe_error(error)
            raise UnsupportedTableError(f"the property schema.name-mapping.default is invalid: {reason}") from error
        self._mapping = None if mapping is None else mapping.root

    def read(
        self, file: DataFile, schema: Schema, row_filter: BooleanExpression = ALL_ROWS, counts: ReadCounts | None = None
    ) -> Iterator[tuple[int, pa.RecordBatch]]:
        """Yields batches with `schema`, each with the position of its first row. The filter only skips row groups."""
        partition_values = {
            field.source_id: file.partition[position]
            for position, field in enumerate(self._specs[file.spec_id].fields)
            if isinstance(field.transform, IdentityTransform)
        }
        projection = Projection(schema, self._mapping, partition_values)
        filled_bytes = max(1, filled_row_bytes(schema, partition_values))
        rows_max = max(1, min(BATCH_ROWS, DECODED_BYTES_MAX // filled_bytes))
        with self._open(file) as stream:
            if file.file_format == FileFormat.PARQUET:
                batches = self._read_parquet(stream, schema, row_filter, counts or ReadCounts(), rows_max)
            else:
                fragment = ds.OrcFileFormat().make_fragment(stream)
                batches = _with_positions(fragment.to_batches(batch_size=min(rows_max, ORC_BATCH_ROWS)), 0)
            for position, batch in batches:
                yield position, projection.apply(batch)

    def deleted_positions(self, deletes: DataFile, data_file: DataFile) -> list[pa.Array]:
        """Returns the positions that a position delete file or a deletion vector removes from a data file."""
        if deletes.file_format == FileFormat.PUFFIN:
            with self._io.new_input(deletes.file_path).open() as stream:
                vectors = deletion_vectors_from_puffin_file(PuffinFile(stream.read()))
            columns = [vector.to_vector() for vector in vectors if vector.referenced_data_file == data_file.file_path]
            chunks: Iterable[pa.Array] = [chunk for column in columns for chunk in column.chunks]
        else:
            chunks = self._read_deletes(deletes, "pos", pc.field("file_path") == data_file.file_path)
        return [chunk.cast(pa.int64()) for chunk in chunks]

    def referenced_paths(self, deletes: DataFile) -> list[str]:
        """Returns the locations of the data files from which a position delete file removes rows."""
        chunks = self._read_deletes(deletes, "file_path", None)
        return list(dict.fromkeys(path for chunk in chunks for path in chunk.unique().to_pylist()))

    def _read_deletes(self, deletes: DataFile, column: str, condition: pc.Expression | None) -> Iterator[pa.Array]:
        """Yields a column in batches, because each row repeats the location of a data file."""
        with self._open(deletes) as stream:
            if deletes.file_format == FileFormat.PARQUET:
                file = pq.ParquetFile(stream)
                groups = None
                if not {"file_path", "pos"} <= set(file.schema_arrow.names):
                    raise UnsupportedTableError("a position delete file must have the columns file_path and pos")
                if condition is not None:
                    fragment = ds.ParquetFileFormat().make_fragment(stream)
                    groups = [group.id for group in fragment.subset(condition).row_groups]
                # A dataset's scan would read ahead without a limit.
                batches = file.iter_batches(DELETE_BATCH_ROWS, groups, ["file_path", "pos"], use_threads=False)
            else:
                batches = ds.OrcFileFormat().make_fragment(stream).to_batches(columns=["file_path", "pos"])
            for batch in batches:
                rows = pa.table(batch)
                if condition is not None:
                    rows = rows.filter(condition)
                yield from rows[column].chunks

    @contextmanager
    def _open(self, file: DataFile) -> Iterator[Any]:
        """Opens a Parquet or ORC file, and adds its location to the errors that its content causes."""
        try:
            if file.file_format not in (FileFormat.PARQUET, FileFormat.ORC):
                raise UnsupportedTableError(f"the format {file.file_format.value} is not supported")
            if file.key_metadata:
                raise UnsupportedTableError("encryption is not supported")
            with self._io.new_input(file.file_path).open() as stream:
                yield stream
        except (UnsupportedTableError, pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError) as error:
            raise UnsupportedTableError(f"cannot read {file.file_path}: {error}") from error
        except OSError as error:  # Arrow raises it for a damaged page or footer, and for a failed request.
            raise OSError(f"cannot read {file.file_path}: {describe_error(error)}") from error

    def _read_parquet(
        self, stream: Any, schema: Schema, row_filter: BooleanExpression, counts: ReadCounts, rows_max: int
    ) -> Iterator[tuple[int, pa.RecordBatch]]:
        # Arrow's default unit for INT96 timestamps is the nanosecond, which overflows outside the years 1677 to 2262.
        file = pq.ParquetFile(stream, pre_buffer=True, coerce_int96_timestamp_unit="us")
        stored = file.schema_arrow
        groups = list(map(file.metadata.row_group, range(file.num_row_groups)))
        positions = index_by_id(stored, self._mapping)
        # Columns are selected by index, because Arrow takes a dot in a name for a nested field.
        leaves = _leaf_columns(stored, schema, positions)
        selected: Sequence[int] = range(len(groups))
        expression = self._translate(row_filter, stored, positions)
        if expression is not None:
            try:
                fragment = ds.ParquetFileFormat().make_fragment(stream)
                selected = [group.id for group in fragment.subset(expression).row_groups]
            except (pa.ArrowInvalid, pa.ArrowNotImplementedError, pa.ArrowTypeError):
                selected = range(len(groups))  # A constant does not fit the type that the column had in this file.
        counts.row_groups_total += len(groups)
        counts.row_groups += len(selected)
        counts.bytes += sum(groups[index].column(leaf).total_compressed_size for index in selected for leaf in leaves)
        first_rows = [0, *accumulate(group.num_rows for group in groups)]
        for index in selected:
            size = sum(groups[index].column(leaf).total_uncompressed_size for leaf in leaves)
            row_bytes = sum(densest_row_bytes(stream, file.metadata, index, leaf) for leaf in leaves)
            rows_by_mean_size = BATCH_BYTES * groups[index].num_rows // max(1, size)
            rows_by_decoded_size = int(DECODED_BYTES_MAX / max(1, row_bytes))
            batch_rows = max(1, min(rows_max, rows_by_mean_size, rows_by_decoded_size))
            batches = file.reader.iter_batches(batch_rows, [index], column_indices=leaves, use_threads=False)
            yield from _with_positions(batches, first_rows[index])

    def _translate(
        self, row_filter: BooleanExpression, stored: pa.Schema, positions: dict[int, int]
    ) -> pc.Expression | None:
        """Returns the filter with the file's column names, or None if it cannot select row groups of this file."""
        bound = bind(self._schema, row_filter, case_sensitive=True)
        fields = []
        for field_id in extract_field_ids(bound):
            if field_id not in positions:
                return None
            column = stored.field(positions[field_id])
            if "." in column.name or getattr(column.type, "unit", "") == "ns":
                return None
            fields.append(NestedField(field_id, column.name, self._schema.find_type(field_id)))
        if not fields:
            return None
        renamed = Schema(*fields)
        translated = translate_column_names(bound, renamed)
        return expression_to_pyarrow(bind(renamed, translated, case_sensitive=True), renamed)


def _leaf_columns(stored: pa.Schema, schema: Schema, positions: dict[int, int]) -> list[int]:
    """Returns the indexes of the Parquet leaf columns that store the fields of `schema`.

    `positions` has the position in `stored` of each top-level field, by field ID.
    """
    first_leaves = [0, *accumulate(_count_leaves(field.type) for field in stored)]
    wanted = {positions[field.field_id] for field in schema.fields if field.field_id in positions}
    leaves: list[int] = []
    for position in sorted(wanted):
        leaves += range(first_leaves[position], first_leaves[position + 1])
    return leaves


def _count_leaves(kind: pa.DataType) -> int:
    if isinstance(kind, pa.BaseExtensionType):
        kind = kind.storage_type
    return sum(_count_leaves(kind.field(index).type) for index in range(kind.num_fields)) or 1


def _with_positions(batches: Iterator[pa.RecordBatch], position: int) -> Iterator[tuple[int, pa.RecordBatch]]:
    """Yields each batch with the position of its first row. The first batch starts at `position`."""
    for batch in batches:
        yield position, batch
        position += len(batch)
