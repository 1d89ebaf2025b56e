"""Plans a scan with pyiceberg, and reads its files with all delete files applied.

pyiceberg assigns position deletes and deletion vectors to data files. It rejects equality deletes, which Flink writes
for upserts, so this module assigns them.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.expressions import BooleanExpression
from pyiceberg.io import FileIO
from pyiceberg.manifest import DataFile, DataFileContent, ManifestContent, ManifestEntry
from pyiceberg.schema import Schema
from pyiceberg.table import FileScanTask, ManifestGroupPlanner
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import VoidTransform

from services.tables.client.errors import UnsupportedTableError
from services.tables.client.file_reader import ALL_ROWS, FileReader, ReadCounts
from services.tables.client.manifests import read_entries, read_manifests, unify_nans


class Scan:
    """The data files of the current snapshot that may contain rows that match a filter, oldest first."""

    def __init__(self, metadata: TableMetadata, io: FileIO, row_filter: BooleanExpression = ALL_ROWS) -> None:
        self._schema, self._reader, self._filter = metadata.schema(), FileReader(metadata, io), row_filter
        self._sequence_numbers: dict[str, int] = {}
        self._deleted_keys: dict[str, set[tuple[object, ...]]] = {}
        self._equality_deletes = defaultdict[object, list[ManifestEntry]](list)
        """The entries by spec and partition. Those that apply to all partitions have the key None."""
        self.position_deletes: list[DataFile] = []
        """All position delete files of the snapshot, including those that apply to none of the tasks."""
        snapshot, specs = metadata.current_snapshot(), metadata.specs()
        manifests = read_manifests(snapshot, io)
        # These are not pruned with the filter, because only the key columns of an equality delete are meaningful.
        for manifest in manifests:
            for entry in read_entries(manifest, io) if manifest.content == ManifestContent.DELETES else ():
                if (file := entry.data_file).content == DataFileContent.EQUALITY_DELETES:
                    unify_nans(file)
                    is_global = all(isinstance(field.transform, VoidTransform) for field in specs[file.spec_id].fields)
                    self._equality_deletes[None if is_global else (file.spec_id, file.partition)].append(entry)
                else:
                    self.position_deletes.append(file)
        tasks = ManifestGroupPlanner(metadata, io, row_filter).plan_files(manifests, self._admit_entry)
        self.tasks = sorted(tasks, key=lambda task: self._sequence_numbers[task.file.file_path])

    def _admit_entry(self, entry: ManifestEntry) -> bool:
        unify_nans(entry.data_file)
        self._sequence_numbers[entry.data_file.file_path] = entry.sequence_number or 0
        return entry.data_file.content != DataFileContent.EQUALITY_DELETES

    def delete_files(self, task: FileScanTask) -> set[DataFile]:
        """Returns the delete files of all kinds that apply to a data file."""
        file = task.file
        return task.delete_files | {
            entry.data_file
            for partition in (None, (file.spec_id, file.partition))
            for entry in self._equality_deletes.get(partition, ())
            if (entry.sequence_number or 0) > self._sequence_numbers[file.file_path]
        }

    def referenced_paths(self, deletes: DataFile) -> list[str]:
        """Returns the locations of the data files from which a position delete file removes rows."""
        return self._reader.referenced_paths(deletes)

    def read(
        self, task: FileScanTask, columns: list[str], counts: ReadCounts | None = None
    ) -> Iterator[pa.RecordBatch]:
        """Yields the named top-level columns of a file's live rows, which include all that match the filter.

        Raises UnsupportedTableError if the rows cannot be determined.
        """
        deletes = [(file, self._key_schema(file)) for file in self.delete_files(task) - task.delete_files]
        names = {*columns, *(field.name for _, key in deletes for field in key.fields)}
        schema = Schema(*(field for field in self._schema.fields if field.name in names))
        chunks = [chunk for file in task.delete_files for chunk in self._reader.deleted_positions(file, task.file)]
        positions = pa.chunked_array(chunks, pa.int64()).drop_null().combine_chunks()
        del chunks
        positions = positions.sort()
        for start, batch in self._reader.read(task.file, schema, self._filter, counts):
            live = batch
            end = start + len(batch)
            first, last = (bisect_left(positions, each, key=pa.Int64Scalar.as_py) for each in (start, end))
            if first < last:
                live = live.filter(pc.invert(pc.is_in(pa.arange(start, end), positions[first:last])))
            for file, key in deletes:
                deleted = self._read_keys(file, key)
                live = live.filter(pa.array([row not in deleted for row in _keys(live, key)], pa.bool_()))
            if len(live):
                yield live.select(columns)

    def _key_schema(self, file: DataFile) -> Schema:
        field_ids = set(file.equality_ids or ())
        fields = [each for each in self._schema.fields if each.field_id in field_ids and each.field_type.is_primitive]
        if not fields or len(fields) < len(field_ids):
            raise UnsupportedTableError(
                f"{file.file_path} deletes rows by a nested or dropped column, which is not supported"
            )
        return Schema(*fields)

    def _read_keys(self, file: DataFile, key: Schema) -> set[tuple[object, ...]]:
        if file.file_path not in self._deleted_keys:
            batches = self._reader.read(file, key)
            self._deleted_keys[file.file_path] = {row for _, batch in batches for row in _keys(batch, key)}
        return self._deleted_keys[file.file_path]


def _keys(batch: pa.RecordBatch, key: Schema) -> Iterator[tuple[object, ...]]:
    return zip(*(_comparable_values(batch[field.name]) for field in key.fields), strict=True)


def _comparable_values(column: pa.Array) -> list[object]:
    """Returns Python values that are equal if Iceberg's are. Python cannot represent all times, and NaN != NaN."""
    if pa.types.is_temporal(column.type):
        column = column.view(pa.int32() if column.type.bit_width == 32 else pa.int64())
    elif pa.types.is_floating(column.type):
        column = column.cast(pa.string())
    return list(column.to_pylist())
