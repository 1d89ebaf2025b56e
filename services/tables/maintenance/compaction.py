"""Rewrites small data files into larger ones. Rows that delete files remove are left out."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

import pyarrow as pa
import pyarrow.parquet as pq
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFile, FileFormat
from pyiceberg.table import FileScanTask, Table

from services.tables.client.data_files import is_own_file, write_data_file
from services.tables.client.scan import Scan
from services.tables.client.snapshots import COMMIT_ATTEMPTS_MAX, commit_snapshot

TARGET_FILE_BYTES = 128 << 20
SMALL_FILE_BYTES = TARGET_FILE_BYTES // 2
GROUP_FILES_MIN = 5
RUN_FILES_MAX, RUN_BYTES_MAX = 2000, 512 << 20
"""The input after which a run adds no further group. The limits bound the time for which mirrors wait."""


def plan_groups(tasks: Sequence[FileScanTask]) -> Iterator[list[FileScanTask]]:
    """Yields groups of small files of one partition, each of which becomes one file. The order of files is kept."""
    partitions = defaultdict[object, list[FileScanTask]](list)
    for task in tasks:
        if _size(task) < SMALL_FILE_BYTES:
            partitions[task.file.spec_id, task.file.partition].append(task)
    for candidates in partitions.values():
        # A file is rewritten only if that doubles its size, so each row is rewritten a logarithmic number of times.
        total = sum(map(_size, candidates))
        for largest in sorted(candidates, key=_size, reverse=True):
            if 2 * _size(largest) <= total:
                break
            total -= _size(largest)
            candidates.remove(largest)
        group, size = [], 0
        for task in candidates:
            group.append(task)
            size += _size(task)
            if size >= TARGET_FILE_BYTES or len(group) >= RUN_FILES_MAX:
                yield group
                group, size = [], 0
        if len(group) >= GROUP_FILES_MIN:
            yield group


def compact(table: Table, now_ms: int) -> tuple[int, int]:
    """Compacts the main branch, and returns the numbers of files that it replaced and wrote.

    Raises CommitFailedException if another writer removed an input file or deleted rows from one in the meantime.
    """
    if table.format_version > 2:  # A rewrite would have to preserve the row lineage of format 3.
        return 0, 0
    scan = Scan(table.metadata, table.io)
    # The caller may have more permissions than the table's writers, so files from elsewhere are not read.
    own = [
        task
        for task in scan.tasks
        if all(is_own_file(table, file.file_path) for file in (task.file, *scan.delete_files(task)))
    ]
    # A commit removes all entries of a file, so one that was added twice could lose the rows of its other entry.
    entries = Counter(task.file.file_path for task in scan.tasks)
    own = [task for task in own if entries[task.file.file_path] == 1]
    replaced: dict[DataFile, set[DataFile]] = {}
    written = []
    for group in plan_groups([task for task in own if task.file.file_format == FileFormat.PARQUET]):
        batches = (batch for task in group for batch in _read_file(table, scan, task))
        written.append(write_data_file(table, group[0].file.spec_id, group[0].file.partition, batches))
        replaced |= {task.file: scan.delete_files(task) for task in group}
        if len(replaced) >= RUN_FILES_MAX or sum(file.file_size_in_bytes for file in replaced) >= RUN_BYTES_MAX:
            break
    written = [file for file in written if file.record_count]
    for attempt in range(1, COMMIT_ATTEMPTS_MAX + 1) if replaced else ():
        try:
            commit_snapshot(table, now_ms, written, replaced)
            break
        except CommitFailedException:
            scan = Scan(table.refresh().metadata, table.io)
            current = [(task.file, scan.delete_files(task)) for task in scan.tasks if task.file in replaced]
            if len(current) != len(replaced) or dict(current) != replaced or attempt == COMMIT_ATTEMPTS_MAX:
                raise
    return len(replaced), len(written)


def _read_file(table: Table, scan: Scan, task: FileScanTask) -> Iterator[pa.RecordBatch]:
    """Streams a file that needs no conversion. pyiceberg, which reads the others, holds a whole file in memory."""
    schema = schema_to_pyarrow(table.schema())
    if not scan.delete_files(task):
        with table.io.new_input(task.file.file_path).open() as stream:
            file = pq.ParquetFile(stream)
            if file.schema_arrow.equals(schema, check_metadata=True):  # The metadata contains the field IDs.
                for index in range(file.num_row_groups):
                    yield from file.read_row_group(index, use_threads=False).to_batches()
                return
    yield from scan.read(task, schema.names)


def _size(task: FileScanTask) -> int:
    return task.file.file_size_in_bytes
