"""Copies the records of one topic to one table, in batches.

The table's offsets are the only durable state, and are set before the first record is read. After any error, the copier
loads the table and continues from them, so it does not need to know whether its last commit succeeded.

A new table starts at the oldest retained record, or at offset 0 if the mirror has waited for the topic to be created.
Only the worker's memory records that wait, and the offsets of a dropped table. `tails.py` detects a restored topic.
"""

from collections.abc import Callable
from contextlib import suppress

import msgspec
from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import CommitFailedException, NamespaceAlreadyExistsError, NoSuchTableError
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.table import Table

from runtime import Clock
from services.tables.client.snapshots import COMMIT_ATTEMPTS_MAX, commit_snapshot, total_records
from services.tables.errors import CatalogError
from services.tables.maintenance.expiry import AGE_PROPERTY, COUNT_PROPERTY
from services.tables.metadata.schema import Schema
from services.tables.mirror.commit_checks import (
    END_OFFSETS,
    OFFSETS_PROPERTY,
    START_OFFSETS,
    format_offsets,
    parse_offsets,
)
from services.tables.mirror.definition import Mirror, MirrorFailed, MirrorStatus
from services.tables.mirror.layout import NEW_TABLE, TOPIC_PROPERTY, Layout, plan_layout
from services.tables.mirror.partitions import daily_spec, write_batches
from services.tables.mirror.rows import RowDecoder, table_schema
from services.tables.mirror.tails import TAILS_PROPERTY, TailCollector, format_tails, read_tails, verify_tails
from services.tables.mirror.topics import TopicNotFoundError, TopicReader, TopicState, lag

TOPIC_ID_PROPERTY = "orrery.topic-id"
RETENTION = {COUNT_PROPERTY: "100", AGE_PROPERTY: "600000"}
BATCH_BYTES_MAX = 64 << 20
BATCH_S_MAX = 30.0
ABSENCES_MIN = 3
"""The number of "not found" responses after which a topic counts as missing. A broker without a leader can have an
outdated catalog.
"""
TRUNCATION_S_MIN = 60.0
"""The time for which a topic must end before the table's offsets. A deposed leader briefly reports an old end."""


class Observations(msgspec.Struct):
    """A mirror's observations of its topic. They outlive a copier, which is replaced after each error."""

    topic_id: str | None = None
    """None before the first observation, and empty if the topic did not exist."""
    offsets: dict[int, int] = {}
    """The table's offsets at the last observation."""
    absences: int = 0
    truncated_s: float | None = None
    """The time since which the topic has ended before the table's offsets."""

    def start_offsets(self, topic: TopicState) -> dict[int, int]:
        """Returns the offsets of a new table. They precede any record deleted since the first observation."""
        copied = self.offsets if self.topic_id == topic.id else {}
        return {partition: min(offset, copied.get(partition, 0)) for partition, offset in topic.earliest.items()}


class Copier:
    """One mirror in the worker. Methods raise MirrorFailed for permanent errors; any other error can be retried."""

    def __init__(
        self, mirror: Mirror, catalog: Catalog, reader: TopicReader, clock: Clock, observed: Observations | None = None
    ) -> None:
        self._mirror = mirror
        self._catalog = catalog
        self._reader = reader
        self._clock = clock
        self._observed = observed or Observations()
        self._topic = self._describe()
        self.table, self._layout = self._open_table()

    def _describe(self) -> TopicState:
        observed = self._observed
        try:
            topic = self._reader.describe(self._mirror.topic)
        except Exception as error:
            observed.truncated_s = None
            if isinstance(error, TopicNotFoundError):
                observed.absences += 1
            if observed.topic_id is None and observed.absences >= ABSENCES_MIN:
                observed.topic_id = ""
            raise
        if observed.topic_id is None:
            observed.topic_id = topic.id
            observed.offsets = dict(topic.earliest)
        return topic

    def status(self) -> MirrorStatus:
        snapshot = self.table.current_snapshot()
        return MirrorStatus(
            "running",
            lag=lag(self._offsets(), self._topic.latest),
            rows=total_records(snapshot) or 0,
            commit_time_ms=snapshot.timestamp_ms if snapshot else 0,
        )

    def poll_topic(self, before_load: Callable[[], None] = lambda: None) -> None:
        """Reads the topic's offsets, and verifies that the table can continue from its own."""
        self._topic = self._describe()
        if self.status().lag or self._topic.id != self.table.properties.get(TOPIC_ID_PROPERTY):
            before_load()
            self.table, self._layout = self._open_table()  # Another writer may have advanced the offsets.
        self._check_identity(self.table, self._topic)
        offsets = self._offsets()
        topic = self._mirror.topic
        self._observed.topic_id = self._topic.id
        self._observed.offsets = offsets
        for partition, earliest in self._topic.earliest.items():
            offset = offsets.get(partition, 0)
            if offset < earliest:
                raise MirrorFailed(
                    f"offsets {offset} to {earliest - 1} of partition {partition} were deleted from the topic {topic} "
                    f"before they were mirrored; {NEW_TABLE}, or raise the table property {OFFSETS_PROPERTY}"
                )
        is_truncated = any(offset > self._topic.latest.get(partition, 0) for partition, offset in offsets.items())
        if not is_truncated:
            self._observed.truncated_s = None
        elif self._observed.truncated_s is None:
            self._observed.truncated_s = self._clock.monotonic_s()
        elif self._clock.monotonic_s() - self._observed.truncated_s >= TRUNCATION_S_MIN:
            raise MirrorFailed(f"the topic {topic} ends before the table's offsets, as after a restore; {NEW_TABLE}")

    def copy_batch(self) -> None:
        """Appends the records up to the offsets of the last `poll_topic`, or as many as fit into one batch."""
        table = self.table
        start = self._offsets()
        # A partition that the table does not know yet is read from offset 0, so that none of its records is skipped.
        initial = dict.fromkeys(self._topic.latest, 0) | start
        end = dict(initial)  # `TopicReader.read` advances these offsets.
        tails = read_tails(table.properties)
        lagging = [partition for partition, latest in self._topic.latest.items() if initial[partition] < latest]
        verify_tails(self._reader, self._mirror.topic, self._topic, tails, lagging)
        collector = TailCollector()
        batches = []
        size = 0
        schema_id = table.metadata.current_schema_id
        decoder = RowDecoder(self._layout, schema_to_pyarrow(table.schema()))
        deadline_s = self._clock.monotonic_s() + BATCH_S_MAX
        for records in self._reader.read(self._mirror.topic, self._topic, end):
            batches.append(decoder.decode(records))
            collector.add(records)
            size += batches[-1].nbytes
            if size >= BATCH_BYTES_MAX or self._clock.monotonic_s() > deadline_s:
                break
        if end == initial:
            raise TimeoutError(f"the brokers returned no records of the topic {self._mirror.topic}")
        files = write_batches(table, batches)
        # Topic IDs are never reused, so an unchanged ID proves that all records came from the table's topic.
        self._check_identity(table, self._reader.describe(self._mirror.topic))
        summary = {START_OFFSETS: format_offsets(start), END_OFFSETS: format_offsets(end)}
        properties = {TAILS_PROPERTY: format_tails(tails | collector.tails(end))}
        for attempt in range(1, COMMIT_ATTEMPTS_MAX + 1):
            if table.metadata.current_schema_id != schema_id:
                break  # The files may fill a dropped column. The next batch reads these records again.
            try:
                commit_snapshot(table, int(self._clock.wall_s() * 1000), files, summary=summary, properties=properties)
                break
            except CommitFailedException:
                table.refresh()  # This raises if the table was dropped and created again.
                if self._offsets() != start:
                    break  # Another worker has appended these records.
                if attempt == COMMIT_ATTEMPTS_MAX:
                    raise
        self._observed.offsets = self._offsets()

    def _offsets(self) -> dict[int, int]:
        return _read_offsets(self.table)

    def _initialize_offsets(self, table: Table) -> None:
        """Sets the offsets of a table that release 0.4 created and never committed to.

        It commits an empty snapshot, because a change of the property could overwrite another worker's offsets.
        """
        summary = {START_OFFSETS: "{}", END_OFFSETS: format_offsets(self._observed.start_offsets(self._topic))}
        commit_snapshot(table, int(self._clock.wall_s() * 1000), (), summary=summary)

    def _check_identity(self, table: Table, topic: TopicState) -> None:
        if table.properties.get(TOPIC_ID_PROPERTY) != topic.id:
            raise MirrorFailed(f"the topic {self._mirror.topic} was deleted and created again; {NEW_TABLE}")

    def _open_table(self) -> tuple[Table, Layout]:
        """Loads or creates the table, and adds the columns that it lacks."""
        try:
            table = self._catalog.load_table(self._mirror.table)
        except NoSuchTableError:
            table = self._create_table()
        # `plan_layout` takes the catalog's schema type, so pyiceberg's schemas are converted through JSON.
        schemas = {
            stored.schema_id: msgspec.json.decode(stored.model_dump_json(), type=Schema)
            for stored in table.metadata.schemas
        }
        schema = schemas[table.metadata.current_schema_id]
        layout = plan_layout(self._mirror, table.format_version, table.properties, schema, list(schemas.values()))
        self._check_identity(table, self._topic)
        if not _read_offsets(table):
            self._initialize_offsets(table)
        existing = {field.name for field in schema.fields}
        with table.transaction() as transaction:
            missing = [field for field in table_schema(layout).fields if field.name not in existing]
            if missing:
                with transaction.update_schema() as update:
                    for field in missing:
                        update.add_column(field.name, field.field_type)
            field_ids = {field.name: field.field_id for field in transaction.table_metadata.schema().fields}
            properties = layout.properties(self._mirror.id, field_ids)
            has_properties = properties.items() <= table.properties.items()
            if not has_properties:
                transaction.set_properties(properties)
        if not missing and table.metadata.current_schema_id == schema.schema_id:
            return table, layout
        return self._open_table()  # The response to the commit can include another client's change.

    def _create_table(self) -> Table:
        layout = Layout(self._mirror.columns, self._mirror.decoding)
        levels = tuple(self._mirror.table.split("."))[:-1]
        for depth in range(1, len(levels) + 1):
            with suppress(NamespaceAlreadyExistsError):
                self._catalog.create_namespace(levels[:depth])
        schema = table_schema(layout)
        # The catalog numbers the columns of a new table from 1.
        field_ids = {field.name: field_id for field_id, field in enumerate(schema.fields, 1)}
        properties = {TOPIC_PROPERTY: self._mirror.topic, TOPIC_ID_PROPERTY: self._topic.id, **RETENTION}
        properties[OFFSETS_PROPERTY] = format_offsets(self._observed.start_offsets(self._topic))
        properties |= layout.properties(self._mirror.id, field_ids)
        return self._catalog.create_table_if_not_exists(
            self._mirror.table, schema, partition_spec=daily_spec(schema), properties=properties
        )


def _read_offsets(table: Table) -> dict[int, int]:
    try:
        return parse_offsets(table.properties.get(OFFSETS_PROPERTY, "{}"))
    except CatalogError as error:
        raise MirrorFailed(f"the table property {OFFSETS_PROPERTY} is invalid: {error.message}") from error
