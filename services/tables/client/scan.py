"""Plans a scan with pyiceberg, and reads its files with all delete files applied.

pyiceberg applies position deletes and deletion vectors. It rejects equality deletes, which Flink writes for upserts,
so this module applies them.
"""

from collections.abc import Iterator

import pyarrow as pa
from pyiceberg.expressions import AlwaysTrue, BooleanExpression
from pyiceberg.io import FileIO
from pyiceberg.io.pyarrow import ArrowScan
from pyiceberg.manifest import DataFile, DataFileContent, ManifestContent, ManifestEntry
from pyiceberg.schema import Schema, prune_columns
from pyiceberg.table import FileScanTask, ManifestGroupPlanner
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import VoidTransform

ALL_ROWS = AlwaysTrue()


class Scan:
    """The data files of the current snapshot that may contain rows that match a filter, oldest first."""

    def __init__(self, metadata: TableMetadata, io: FileIO, row_filter: BooleanExpression = ALL_ROWS) -> None:
        self._metadata, self._io, self._filter = metadata, io, row_filter
        self._sequence_numbers: dict[str, int] = {}
        self._deleted_keys: dict[str, set[tuple[object, ...]]] = {}
        snapshot = metadata.current_snapshot()
        manifests = snapshot.manifests(io) if snapshot else []
        # These are not pruned with the filter, because only the key columns of an equality delete are meaningful.
        self._equality_deletes = [
            entry
            for manifest in manifests
            if manifest.content == ManifestContent.DELETES
            for entry in manifest.fetch_manifest_entry(io)
            if entry.data_file.content == DataFileContent.EQUALITY_DELETES
        ]
        tasks = ManifestGroupPlanner(metadata, io, row_filter).plan_files(manifests, self._admit_entry)
        self.tasks = sorted(tasks, key=lambda task: self._sequence_numbers[task.file.file_path])

    def _admit_entry(self, entry: ManifestEntry) -> bool:
        self._sequence_numbers[entry.data_file.file_path] = entry.sequence_number or 0
        return entry.data_file.content != DataFileContent.EQUALITY_DELETES

    def delete_files(self, task: FileScanTask) -> set[DataFile]:
        """Returns the delete files of all kinds that apply to a data file."""
        file, specs = task.file, self._metadata.specs()
        return task.delete_files | {
            entry.data_file
            for entry in self._equality_deletes
            if (entry.sequence_number or 0) > self._sequence_numbers[file.file_path]
            and (
                all(isinstance(field.transform, VoidTransform) for field in specs[entry.data_file.spec_id].fields)
                or (entry.data_file.spec_id, entry.data_file.partition) == (file.spec_id, file.partition)
            )
        }

    def read(self, task: FileScanTask, columns: list[str]) -> Iterator[pa.RecordBatch]:
        """Yields the named top-level columns of a file's live rows that match the filter."""
        schema = self._metadata.schema()
        deletes = [(file, self._key_schema(file)) for file in self.delete_files(task) - task.delete_files]
        names = {*columns, *(field.name for _, key in deletes for field in key.fields)}
        projection = Schema(*(field for field in schema.fields if field.name in names))
        for batch in ArrowScan(self._metadata, self._io, projection, self._filter).to_record_batches([task]):
            live = batch
            for file, key in deletes:
                deleted = self._read_keys(file, key)
                live = live.filter(pa.array([row not in deleted for row in _keys(live, key)], pa.bool_()))
            yield live.select(columns)

    def _key_schema(self, file: DataFile) -> Schema:
        field_ids = set(file.equality_ids or ())
        if not field_ids or not field_ids <= {field.field_id for field in self._metadata.schema().fields}:
            raise ValueError(f"{file.file_path} deletes rows by a nested or dropped column, which is not supported")
        return prune_columns(self._metadata.schema(), field_ids)

    def _read_keys(self, file: DataFile, key: Schema) -> set[tuple[object, ...]]:
        if file.file_path not in self._deleted_keys:
            batches = ArrowScan(self._metadata, self._io, key, ALL_ROWS).to_record_batches([FileScanTask(file)])
            self._deleted_keys[file.file_path] = {row for batch in batches for row in _keys(batch, key)}
        return self._deleted_keys[file.file_path]


def _keys(batch: pa.RecordBatch, key: Schema) -> Iterator[tuple[object, ...]]:
    return zip(*(batch[field.name].to_pylist() for field in key.fields), strict=True)
