"""Copies the records of one topic to one table, in batches.

The table's offsets are the only state. After any error, the copier loads the table and continues from them, so it
does not need to know whether its last commit succeeded.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace
from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import CommitFailedException, NamespaceAlreadyExistsError, NoSuchTableError
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.table import Table
from pyiceberg.transforms import DayTransform
from pyiceberg.typedef import Record

from runtime import Clock
from services.tables.client.data_files import write_data_file
from services.tables.client.snapshots import COMMIT_ATTEMPTS_MAX, commit_snapshot
from services.tables.errors import CatalogError
from services.tables.maintenance.expiry import AGE_PROPERTY, COUNT_PROPERTY
from services.tables.mirror.commit_checks import (
    END_OFFSETS,
    OFFSETS_PROPERTY,
    START_OFFSETS,
    format_offsets,
    parse_offsets,
)
from services.tables.mirror.definition import Mirror, MirrorFailed, MirrorStatus
from services.tables.mirror.rows import TIMESTAMP_COLUMN, RowDecoder, table_schema
from services.tables.mirror.topics import TopicReader, TopicState, lag

TOPIC_PROPERTY, TOPIC_ID_PROPERTY = "orrery.topic", "orrery.topic-id"
SCHEMA_PROPERTY = "orrery.schema"
"""The columns that mirrors have filled, in the syntax of `--schema`."""
RETENTION = {COUNT_PROPERTY: "100", AGE_PROPERTY: "600000"}
BATCH_BYTES_MAX = 64 << 20
BATCH_DAYS_MAX = 500
"""The number of distinct days at which a batch ends, because each day needs its own file."""
BATCH_S_MAX = 30.0
TRUNCATION_S_MIN = 60.0
"""The time for which a topic must end before the table's offsets. A deposed leader briefly reports an old end."""
_NEW_TABLE = "mirror the topic to a new table with --table"


class Copier:
    """One mirror in the worker. Methods raise MirrorFailed for permanent errors; any other error can be retried."""

    def __init__(self, mirror: Mirror, catalog: Catalog, reader: TopicReader, clock: Clock) -> None:
        self._mirror, self._catalog, self._reader, self._clock = mirror, catalog, reader, clock
        self._topic = reader.describe(mirror.topic)
        self._truncated_s: float | None = None
        self._columns = mirror.columns
        self.table = self._open_table()

    def status(self) -> MirrorStatus:
        snapshot = self.table.current_snapshot()
        return MirrorStatus(
            "running",
            lag=lag(self._offsets() or self._topic.earliest, self._topic.latest),
            rows=int(snapshot.summary.get("total-records") or 0) if snapshot and snapshot.summary else 0,
            commit_time_ms=snapshot.timestamp_ms if snapshot else 0,
        )

    def poll_topic(self, before_load: Callable[[], None] = lambda: None) -> None:
        """Reads the topic's offsets, and verifies that the table can continue from its own."""
        self._topic = self._reader.describe(self._mirror.topic)
        if self.status().lag or self._topic.id != self.table.properties.get(TOPIC_ID_PROPERTY):
            before_load()
            self.table = self._open_table()  # Another writer may have advanced the offsets.
        self._check_identity(self.table, self._topic)
        offsets, topic = self._offsets(), self._mirror.topic
        for partition, earliest in self._topic.earliest.items() if offsets else ():
            if (offset := offsets.get(partition, 0)) < earliest:
                raise MirrorFailed(
                    f"offsets {offset} to {earliest - 1} of partition {partition} were deleted from the topic {topic} "
                    f"before they were mirrored; {_NEW_TABLE}, or raise the table property {OFFSETS_PROPERTY}"
                )
        if all(offset <= self._topic.latest.get(partition, 0) for partition, offset in offsets.items()):
            self._truncated_s = None
        elif self._truncated_s is None:
            self._truncated_s = self._clock.monotonic_s()
        elif self._clock.monotonic_s() - self._truncated_s >= TRUNCATION_S_MIN:
            raise MirrorFailed(f"the topic {topic} ends before the table's offsets, as after a restore; {_NEW_TABLE}")

    def copy_batch(self) -> None:
        """Appends the records up to the offsets of the last `poll_topic`, or as many as fit into one batch."""
        table, start = self.table, self._offsets()
        # A new table starts at the oldest retained record. A partition that is added later must be complete.
        first = dict.fromkeys(self._topic.latest, 0) | start if start else self._topic.earliest
        end, batches, days, size = dict(first), [], set(), 0
        decoder = RowDecoder(self._columns, schema_to_pyarrow(table.schema()))
        deadline_s = self._clock.monotonic_s() + BATCH_S_MAX
        for records in self._reader.read(self._mirror.topic, self._topic, end):
            batches.append(decoder.decode(records))
            size += batches[-1].nbytes
            days.update(pc.unique(_days(batches[-1])).to_pylist())
            if size >= BATCH_BYTES_MAX or len(days) >= BATCH_DAYS_MAX or self._clock.monotonic_s() > deadline_s:
                break
        if end == first:
            raise TimeoutError(f"the brokers returned no records of the topic {self._mirror.topic}")
        spec_id = _find_daily_spec(table)
        files = [write_data_file(table, spec_id, Record(day), rows) for day, rows in _split_by_day(batches, days)]
        # Topic IDs are never reused, so an unchanged ID proves that all records came from the table's topic.
        self._check_identity(table, self._reader.describe(self._mirror.topic))
        summary = {START_OFFSETS: format_offsets(start), END_OFFSETS: format_offsets(end)}
        for attempt in range(1, COMMIT_ATTEMPTS_MAX + 1):
            try:
                return commit_snapshot(table, int(self._clock.wall_s() * 1000), files, summary=summary)
            except CommitFailedException:
                table.refresh()  # This raises if the table was dropped and created again.
                if self._offsets() != start:
                    break  # Another worker has appended these records.
                if attempt == COMMIT_ATTEMPTS_MAX:
                    raise
        return None

    def _offsets(self) -> dict[int, int]:
        try:
            return parse_offsets(self.table.properties.get(OFFSETS_PROPERTY, "{}"))
        except CatalogError as error:
            raise MirrorFailed(f"the table property {OFFSETS_PROPERTY} is invalid: {error.message}") from error

    def _check_identity(self, table: Table, topic: TopicState) -> None:
        if table.properties.get(TOPIC_PROPERTY) != self._mirror.topic:
            raise MirrorFailed(f"the table exists and is not a mirror of {self._mirror.topic}; {_NEW_TABLE}")
        if table.properties.get(TOPIC_ID_PROPERTY) != topic.id:
            raise MirrorFailed(f"the topic {self._mirror.topic} was deleted and created again; {_NEW_TABLE}")

    def _open_table(self) -> Table:
        """Loads or creates the table, and adds the columns that it lacks."""
        try:
            table = self._catalog.load_table(self._mirror.table)
        except NoSuchTableError:
            table = self._create_table()
        self._check_identity(table, self._topic)
        if table.format_version > 2:
            raise MirrorFailed(f"mirrors cannot write tables of format {table.format_version}; {_NEW_TABLE}")
        existing = {field.name: field.field_type for field in table.schema().fields}
        self._columns = self._select_columns(table)
        schema = table_schema(self._columns)
        for field in schema.fields:
            if field.field_type.is_primitive and existing.get(field.name, field.field_type) != field.field_type:
                raise MirrorFailed(
                    f"the column {field.name} has the type {existing[field.name]} in the table, not "
                    f"{field.field_type}; correct --schema, or {_NEW_TABLE}"
                )
        if missing := [field for field in schema.fields if field.name not in existing]:
            with table.update_schema() as update:
                for field in missing:
                    update.add_column(field.name, field.field_type)
        if (text := _format_columns(self._columns)) != table.properties.get(SCHEMA_PROPERTY, ""):
            table.transaction().set_properties({SCHEMA_PROPERTY: text}).commit_transaction()
        return table

    def _select_columns(self, table: Table) -> tuple[tuple[str, str], ...]:
        """Returns the columns to fill. A column that a mirror has filled must not silently become null."""
        names = {field.name for field in table.schema().fields}
        pairs = [each.partition(":")[::2] for each in table.properties.get(SCHEMA_PROPERTY, "").split(",")]
        for name, new_name in _find_renamed_columns(table, dict(pairs)).items():
            if new_name not in dict(self._mirror.columns):
                raise MirrorFailed(
                    f"the column {name} was renamed to {new_name}; rename it back, or add {new_name} to --schema to "
                    "fill it from the field of that name"
                )
        filled = tuple(pair for pair in pairs if pair[0] in names)
        columns = self._mirror.columns or filled
        if omitted := sorted(dict(filled).keys() - dict(columns).keys()):
            raise MirrorFailed(f"--schema lacks the column {omitted[0]}; add it, or drop the column from the table")
        try:
            replace(self._mirror, columns=columns).validate()
        except CatalogError as error:
            raise MirrorFailed(f"the table property {SCHEMA_PROPERTY} is invalid: {error.message}") from error
        return columns

    def _create_table(self) -> Table:
        schema, levels = table_schema(self._mirror.columns), tuple(self._mirror.table.split("."))[:-1]
        for depth in range(1, len(levels) + 1):
            with suppress(NamespaceAlreadyExistsError):
                self._catalog.create_namespace(levels[:depth])
        day = PartitionField(schema.find_field(TIMESTAMP_COLUMN).field_id, 1000, DayTransform(), "_day")
        properties = {TOPIC_PROPERTY: self._mirror.topic, TOPIC_ID_PROPERTY: self._topic.id, **RETENTION}
        properties[SCHEMA_PROPERTY] = _format_columns(self._mirror.columns)
        return self._catalog.create_table_if_not_exists(
            self._mirror.table, schema, partition_spec=PartitionSpec(day), properties=properties
        )


def _format_columns(columns: tuple[tuple[str, str], ...]) -> str:
    return ",".join(map(":".join, columns))


def _find_renamed_columns(table: Table, names: Collection[str]) -> dict[str, str]:
    """Returns the current name of each of the columns `names` that the table has only under another name."""
    current = {field.field_id: field.name for field in table.schema().fields}
    absent = set(names).difference(current.values())
    schemas = sorted(table.metadata.schemas, key=lambda schema: schema.schema_id) if absent else ()
    last_ids = {field.name: field.field_id for schema in schemas for field in schema.fields if field.name in absent}
    return {name: current[field_id] for name, field_id in last_ids.items() if field_id in current}


def _find_daily_spec(table: Table) -> int:
    """Returns the ID of the spec that the table was created with. Iceberg accepts files of an earlier spec."""
    wanted: object = [(table.schema().find_field(TIMESTAMP_COLUMN).field_id, DayTransform())]
    for spec_id, spec in table.specs().items():
        if [(field.source_id, field.transform) for field in spec.fields] == wanted:
            return spec_id
    raise MirrorFailed(f"the table is no longer partitioned by day({TIMESTAMP_COLUMN}); {_NEW_TABLE}")


def _days(batch: pa.RecordBatch) -> pa.Array:
    return pc.divide(batch[TIMESTAMP_COLUMN].cast(pa.int64()), 86_400_000_000)


def _split_by_day(
    batches: list[pa.RecordBatch], days: set[int | None]
) -> Iterator[tuple[int | None, Iterator[pa.RecordBatch]]]:
    columns = [_days(batch) for batch in batches]
    for day in days:
        masks = (pc.is_null(column) if day is None else pc.equal(column, day) for column in columns)
        yield day, iter(batches) if len(days) == 1 else filter(len, map(pa.RecordBatch.filter, batches, masks))
