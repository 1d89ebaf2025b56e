"""Presents a table to DuckDB as an Arrow dataset, which receives the columns and the filter of each scan."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
from pyiceberg.io import FileIO
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.table.metadata import TableMetadata

from services.tables.client.errors import describe_error
from services.tables.client.file_reader import ReadCounts
from services.tables.client.scan import Scan
from services.tables.query.filters import convert_filter


class ScanReport(ReadCounts):
    """The work of one scan. Row groups and bytes cover the files that were opened before the query ended."""

    table: str
    snapshot_id: str
    filter: str
    columns: list[str]
    columns_total: int
    files: int
    files_total: int
    bytes_total: int
    delete_files: int


class TableDataset(ds.Dataset):
    """The current snapshot of `metadata`. DuckDB uses only `schema` and `scanner`."""

    def __init__(self, name: str, metadata: TableMetadata, io: FileIO, reports: list[ScanReport] | None) -> None:
        """Creates a dataset that appends a report of each scan to `reports`, unless that is None."""
        self._name = name
        self._metadata = metadata
        self._io = io
        self._reports = reports
        self.failure = ""
        """The reason why a scan failed. DuckDB reports such an error with Python's traceback."""

    @property
    def schema(self) -> pa.Schema:
        return schema_to_pyarrow(self._metadata.schema(), include_field_ids=False)

    def scanner(self, columns: list[str] | None = None, filter: pc.Expression | None = None) -> object:  # noqa: A002
        """Plans a scan. The result is not an Arrow scanner, whose threads would read ahead without a limit."""
        output = pa.schema(map(self.schema.field, columns or self.schema.names))
        row_filter = convert_filter(filter, self._metadata)
        needed = [name for name in self.schema.names if name in output.names or self._is_used_by_filter(filter, name)]
        with self._recording_failure():
            scan = Scan(self._metadata, self._io, row_filter)
            report = None
            if self._reports is not None:
                report = self._start_report(self._reports, scan, needed, filter)

        def read() -> Iterator[pa.RecordBatch]:
            with self._recording_failure():
                for task in scan.tasks:
                    for batch in scan.read(task, needed, report):
                        rows = pa.Table.from_batches([batch])
                        if filter is not None:
                            rows = rows.filter(filter)
                        yield from rows.select(output.names).to_batches()

        return SimpleNamespace(to_reader=lambda: pa.RecordBatchReader.from_batches(output, read()))

    @contextmanager
    def _recording_failure(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            self.failure = f"cannot scan {self._name}: {describe_error(error)}"
            raise

    def _is_used_by_filter(self, expression: pc.Expression | None, column: str) -> bool:
        """Returns whether the filter uses a column, in which case it cannot be bound without that column."""
        if expression is None or column not in str(expression):
            return False
        try:
            ds.dataset(self.schema.empty_table().drop_columns(column)).scanner(filter=expression)
        except pa.ArrowInvalid:
            return True
        return False

    def _start_report(
        self, reports: list[ScanReport], scan: Scan, columns: list[str], expression: pc.Expression | None
    ) -> ScanReport:
        files = [task.file for task in Scan(self._metadata, self._io).tasks]
        filter_text = "" if expression is None else " ".join(str(expression).split())
        report = ScanReport(
            table=self._name,
            snapshot_id=str(self._metadata.current_snapshot_id or ""),
            filter=filter_text,
            columns=columns,
            columns_total=len(self.schema),
            files=len(scan.tasks),
            files_total=len(files),
            bytes_total=sum(file.file_size_in_bytes for file in files),
            delete_files=len(scan.delete_files(scan.tasks)),
        )
        reports.append(report)
        return report
