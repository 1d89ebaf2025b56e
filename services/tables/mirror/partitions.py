"""Writes the rows of a mirror's batch to one file per day, or to one unpartitioned file if there are many days."""

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.manifest import DataFile
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import Table
from pyiceberg.table.update import AddPartitionSpecUpdate, AssertTableUUID
from pyiceberg.transforms import DayTransform
from pyiceberg.typedef import Record

from services.tables.client.data_files import write_data_file
from services.tables.mirror.columns import DAY_FIELD, TIMESTAMP_COLUMN
from services.tables.mirror.definition import MirrorFailed
from services.tables.mirror.layout import NEW_TABLE

DAILY_FILES_MAX = 16
SORTED_BATCH_ROWS = 10_000


def daily_spec(schema: Schema) -> PartitionSpec:
    """Returns the partition spec of a new table."""
    return PartitionSpec(PartitionField(schema.find_field(TIMESTAMP_COLUMN).field_id, 1000, DayTransform(), DAY_FIELD))


def write_batches(table: Table, batches: Sequence[pa.RecordBatch]) -> list[DataFile]:
    """Writes at most DAILY_FILES_MAX files. It may add a partition spec, and then updates `table`."""
    columns = [pc.divide(batch[TIMESTAMP_COLUMN].cast(pa.int64()), 86_400_000_000) for batch in batches]
    days = pc.unique(pa.chunked_array(columns, pa.int64()))
    if (spec_id := _find_spec(table, daily_spec(table.schema()))) is None:
        raise MirrorFailed(f"the table is no longer partitioned by day({TIMESTAMP_COLUMN}); {NEW_TABLE}")
    if len(days) > DAILY_FILES_MAX:
        return [_write_unpartitioned(table, batches)]
    files = []
    for day in days.to_pylist():
        masks = (pc.is_null(column) if day is None else pc.equal(column, day) for column in columns)
        rows = batches if len(days) == 1 else filter(len, map(pa.RecordBatch.filter, batches, masks))
        files.append(write_data_file(table, spec_id, Record(day), rows))
    return files


def _write_unpartitioned(table: Table, batches: Sequence[pa.RecordBatch]) -> DataFile:
    """Writes the rows in the order of their times, so that a filter can skip row groups instead of partitions."""
    rows = pa.Table.from_batches(batches).sort_by(TIMESTAMP_COLUMN).to_batches(SORTED_BATCH_ROWS)
    file = write_data_file(table, 0, Record(), rows)
    if _find_spec(table, PartitionSpec()) is None:
        addition = AddPartitionSpecUpdate(spec=PartitionSpec(spec_id=max(table.specs()) + 1))
        response = table.catalog.commit_table(table, (AssertTableUUID(uuid=table.metadata.table_uuid),), (addition,))
        table.metadata = response.metadata
        table.metadata_location = response.metadata_location
    spec_id = _find_spec(table, PartitionSpec())
    assert spec_id is not None
    file.spec_id = spec_id
    return file


def _find_spec(table: Table, wanted: PartitionSpec) -> int | None:
    """Returns the ID of an equivalent spec. Iceberg accepts files of any spec of the table, not only of the default."""

    def transforms(spec: PartitionSpec) -> list[object]:
        return [(field.source_id, field.transform) for field in spec.fields]

    return next((spec_id for spec_id, spec in table.specs().items() if transforms(spec) == transforms(wanted)), None)
