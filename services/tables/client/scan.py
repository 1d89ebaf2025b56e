"""Plans a scan with pyiceberg, and reads its files with all delete files applied.

pyiceberg assigns position deletes and deletion vectors to data files. `equality_deletes.py` assigns the others.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.expressions import BooleanExpression
from pyiceberg.io import FileIO
from pyiceberg.manifest import DataFile, DataFileContent, ManifestContent, ManifestEntry
from pyiceberg.schema import Schema
from pyiceberg.table import FileScanTask, ManifestGroupPlanner
from pyiceberg.table.metadata import TableMetadata

from services.tables.client.equality_deletes import DeleteIndex, EqualityDeletes
from services.tables.client.file_reader import ALL_ROWS, FileReader, ReadCounts
from services.tables.client.manifests import read_manifests, unify_nans


class Scan:
    """The data files of the current snapshot that may contain rows that match a filter, oldest first."""

    def __init__(self, metadata: TableMetadata, io: FileIO, row_filter: BooleanExpression = ALL_ROWS) -> None:
        self._schema = metadata.schema()
        self._reader = FileReader(metadata, io)
        self._filter = row_filter
        self._sequence_numbers: dict[str, int] = {}
        """The sequence number of each data file and delete file, by location."""
        self.position_deletes: list[DataFile] = []
        """All position delete files of the snapshot, including those that apply to none of the tasks."""
        manifests = read_manifests(metadata, io)
        equality_entries = []
        # These are not pruned with the filter, because only the key columns of an equality delete are meaningful.
        for manifest in manifests:
            if manifest.content != ManifestContent.DELETES:
                continue
            for entry in manifest.fetch_manifest_entry(io):
                file = entry.data_file
                self._sequence_numbers[file.file_path] = entry.sequence_number or 0
                if file.content == DataFileContent.EQUALITY_DELETES:
                    unify_nans(file)
                    equality_entries.append(entry)
                else:
                    self.position_deletes.append(file)
        self._equality_deletes = EqualityDeletes(equality_entries, metadata, self._reader)
        tasks = ManifestGroupPlanner(metadata, io, row_filter).plan_files(manifests, self._admit_entry)
        self.tasks = sorted(tasks, key=lambda task: self._sequence_numbers[task.file.file_path])

    def _admit_entry(self, entry: ManifestEntry) -> bool:
        unify_nans(entry.data_file)
        self._sequence_numbers[entry.data_file.file_path] = entry.sequence_number or 0
        return entry.data_file.content != DataFileContent.EQUALITY_DELETES

    def delete_files(self, tasks: Iterable[FileScanTask]) -> set[DataFile]:
        """Returns the delete files of all kinds that apply to any of the tasks."""
        files = set[DataFile]()
        oldest = dict[DeleteIndex, int]()  # The lowest sequence number of the data files that each index applies to.
        for task in tasks:
            files |= task.delete_files
            sequence_number = self._sequence_numbers[task.file.file_path]
            for index in self._equality_deletes.find(task.file, sequence_number):
                oldest[index] = min(sequence_number, oldest.get(index, sequence_number))
        equality_files = [index.files_after(sequence_number) for index, sequence_number in oldest.items()]
        return files.union(*equality_files)

    def inputs(self, tasks: Sequence[FileScanTask]) -> Counter[tuple[str, int]]:
        """Returns the location and sequence number of each file that determines the rows of the tasks."""
        files = (*(task.file for task in tasks), *self.delete_files(tasks))
        return Counter((file.file_path, self._sequence_numbers[file.file_path]) for file in files)

    def referenced_paths(self, deletes: DataFile) -> list[str]:
        """Returns the locations of the data files from which a position delete file removes rows."""
        return self._reader.referenced_paths(deletes)

    def read(
        self, task: FileScanTask, columns: list[str], counts: ReadCounts | None = None
    ) -> Iterator[pa.RecordBatch]:
        """Yields the named top-level columns of a file's live rows, which include all that match the filter.

        Raises UnsupportedTableError if the rows cannot be determined.
        """
        sequence_number = self._sequence_numbers[task.file.file_path]
        indexes = self._equality_deletes.find(task.file, sequence_number)
        key_fields = {field.name: field for index in indexes for field in index.key_fields}
        selected_fields = [field for field in self._schema.fields if field.name in columns]
        schema = Schema(*selected_fields, *key_fields.values())
        chunks = [chunk for file in task.delete_files for chunk in self._reader.deleted_positions(file, task.file)]
        deleted = pa.chunked_array(chunks, pa.int64()).drop_null().combine_chunks()
        del chunks  # Frees their memory before the sort makes another copy.
        deleted = deleted.sort()
        for start, batch in self._reader.read(task.file, schema, self._filter, counts):
            live = batch
            end = start + len(batch)
            # `deleted[low:high]` are the deleted positions within this batch.
            low = bisect_left(deleted, start, key=pa.Int64Scalar.as_py)
            high = bisect_left(deleted, end, key=pa.Int64Scalar.as_py)
            if low < high:
                is_deleted = pc.is_in(pa.arange(start, end), deleted[low:high])
                live = live.filter(pc.invert(is_deleted))
            for index in indexes:
                live = index.filter(live, sequence_number)
            if len(live):
                yield live.select(columns)
