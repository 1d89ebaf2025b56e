"""A pyiceberg catalog on a local directory that commits with the service's own code, and an in-memory topic."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
from pyarrow.fs import LocalFileSystem, SubTreeFileSystem
from pyiceberg.catalog.noop import NoopCatalog
from pyiceberg.catalog.rest import CreateTableRequest
from pyiceberg.exceptions import CommitFailedException, NoSuchTableError
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat, ManifestContent, ManifestWriterV2
from pyiceberg.partitioning import UNPARTITIONED_PARTITION_SPEC
from pyiceberg.schema import Schema
from pyiceberg.table import CommitTableRequest, CommitTableResponse, Table, TableIdentifier
from pyiceberg.table.metadata import TableMetadataUtil
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, NestedField, StringType
from pyiceberg.utils.schema_conversion import ConvertSchemaToAvro

from services.tables.client.catalog import WarehouseIO
from services.tables.client.data_files import new_location, write_data_file
from services.tables.client.snapshots import commit_snapshot
from services.tables.errors import COMMIT_FAILED, CatalogError
from services.tables.metadata.commits import CreateTable, TableCommit, apply_commit, parse_file
from services.tables.metadata.documents import decode
from services.tables.mirror.topics import TopicState

SCHEMA = Schema(NestedField(1, "id", LongType()), NestedField(2, "name", StringType()))
POSITIONS = schema_to_pyarrow(
    Schema(NestedField(2147483546, "file_path", StringType(), True), NestedField(2147483545, "pos", LongType(), True))
)


def now_ms() -> int:
    return int(time.time() * 1000)


class LocalCatalog(NoopCatalog):
    def __init__(self, root: Path) -> None:
        super().__init__("local")
        self.root = root
        self.io = WarehouseIO(SubTreeFileSystem(str(root), LocalFileSystem()))
        self.pointers: dict[tuple[str, ...], str] = {}
        self.before_commit: list[Callable[[], object]] = []
        """Functions of which each commit runs and removes the first, before it is applied."""
        self.after_commit: list[Callable[[], object]] = []

    def create_namespace(self, namespace, properties=None):
        pass

    def create_table(
        self, identifier, schema=SCHEMA, location=None, partition_spec=UNPARTITIONED_PARTITION_SPEC, *_, properties=None
    ):
        name = self.identifier_to_tuple(identifier)
        uuid = str(uuid4())
        location = location or f"s3://warehouse/{name[-1]}-{uuid}"
        for folder in ("data", "metadata"):
            self.path(f"{location}/{folder}").mkdir(parents=True, exist_ok=True)
        request = CreateTableRequest(
            name=name[-1],
            location=location,
            table_schema=schema,
            partition_spec=partition_spec,
            write_order=None,
            properties=properties or {},
        )
        commit = decode(request.model_dump_json().encode(), CreateTable).as_commit()
        return self._apply(name, commit, commit.new_builder(uuid, now_ms()))

    def create_table_if_not_exists(self, identifier, schema, **options):
        return self.create_table(identifier, schema, **options)

    def load_table(self, identifier):
        if (name := self.identifier_to_tuple(identifier)) not in self.pointers:
            raise NoSuchTableError(identifier)
        metadata = TableMetadataUtil.parse_raw(self.path(self.pointers[name]).read_text())
        return Table(name, metadata, self.pointers[name], self.io, self)

    def commit_table(self, table, requirements, updates):
        if self.before_commit:
            self.before_commit.pop(0)()
        name = table.name()
        identifier = TableIdentifier(namespace=name[:-1], name=name[-1])
        request = CommitTableRequest(identifier=identifier, requirements=requirements, updates=updates)
        builder = parse_file("table", self.path(self.pointers[name]).read_bytes(), now_ms())
        table = self._apply(name, decode(request.model_dump_json().encode(), TableCommit), builder)
        if self.after_commit:
            self.after_commit.pop(0)()
        return CommitTableResponse(metadata=table.metadata, metadata_location=table.metadata_location)

    def _apply(self, name, commit, builder):
        try:
            apply_commit(commit, builder)
        except CatalogError as error:
            raise CommitFailedException(error.message) if error.code == COMMIT_FAILED else error from None
        location = f"{builder.metadata.location}/metadata/{uuid4()}.metadata.json"
        self.path(location).write_bytes(builder.build(self.pointers.get(name, "")))
        self.pointers[name] = location
        return self.load_table(name)

    def metadata_locations(self) -> list[str]:
        return list(self.pointers.values())

    def path(self, location: str) -> Path:
        return self.root / location.removeprefix("s3://")


def append(table: Table, *ids: int, time_ms: int = 0, **summary: str) -> DataFile:
    """Commits one file of a table with SCHEMA."""
    rows = [{"id": number, "name": f"n{number}"} for number in ids]
    batch = pa.RecordBatch.from_pylist(rows, schema_to_pyarrow(table.schema()))
    file = write_data_file(table, 0, Record(*[None] * len(table.spec().fields)), [batch])
    commit_snapshot(table, time_ms or now_ms(), [file], summary=summary)
    return file


def read_ids(table: Table, **options) -> list[int]:
    """Reads a table with pyiceberg alone."""
    return sorted(table.refresh().scan(**options).to_arrow()["id"].to_pylist())


def _list_with_int_equality_ids(visitor, kind, items, convert=ConvertSchemaToAvro.list):
    """Declares `equality_ids` as the specification does. Java cannot read pyiceberg's longs."""
    return convert(visitor, kind, "int" if kind.element_id == 136 else items)


def delete_rows(
    table: Table,
    monkeypatch,
    *,
    ids=(),
    file: DataFile | None = None,
    positions=(),
    partition=None,
    spec_id=0,
    key="id",
) -> None:
    """Commits an equality delete file for the values `ids` of `key`, or a position delete file for rows of `file`."""
    location = new_location(table.refresh(), "data", ".parquet")
    if file is None:
        values = [reduce(lambda value, name: {name: value}, reversed(key.split(".")), each) for each in ids]
        rows = pa.Table.from_pylist(values, schema_to_pyarrow(table.schema().select(key)))
    else:
        rows = pa.table([[file.file_path] * len(positions), list(positions)], schema=POSITIONS)
    with table.io.new_output(location).create() as stream:
        pq.write_table(rows, stream)
    deletes = DataFile.from_args(
        content=DataFileContent.EQUALITY_DELETES if file is None else DataFileContent.POSITION_DELETES,
        file_path=location,
        file_format=FileFormat.PARQUET,
        partition=partition or Record(*[None] * len(table.specs()[spec_id].fields)),
        record_count=len(rows),
        file_size_in_bytes=len(table.io.new_input(location)),
        equality_ids=[table.schema().find_field(key).field_id] if file is None else None,
    )
    deletes.spec_id = spec_id
    with monkeypatch.context() as patch:  # pyiceberg cannot write delete manifests.
        patch.setattr(ManifestWriterV2, "content", lambda _: ManifestContent.DELETES)
        patch.setattr(ConvertSchemaToAvro, "list", _list_with_int_equality_ids)
        commit_snapshot(table, now_ms(), [deletes])


@dataclass
class FakeRecord:
    """The methods of a `confluent_kafka.Message` that the mirror uses."""

    data: bytes | None
    at: tuple[int, int] = (0, 0)
    time_ms: int = 1_700_000_000_000
    header_list: list | None = None

    def value(self):
        return self.data

    def key(self):
        return None

    def partition(self):
        return self.at[0]

    def offset(self):
        return self.at[1]

    def timestamp(self):
        return 1, self.time_ms

    def headers(self):
        return self.header_list


@dataclass
class FakeTopic:
    """A `TopicReader` for one topic."""

    id: str = "first"
    partitions: dict[int, list[FakeRecord]] = field(default_factory=lambda: {0: []})
    earliest: dict[int, int] = field(default_factory=dict)
    during_read: Callable[[], object] = lambda: None

    def produce(self, *ids: int, partition: int = 0, **fields) -> None:
        records = self.partitions.setdefault(partition, [])
        for number in ids:
            records.append(FakeRecord(b'{"id": %d}' % number, (partition, len(records)), **fields))

    def describe(self, topic: str) -> TopicState:
        earliest = {partition: self.earliest.get(partition, 0) for partition in self.partitions}
        return TopicState(self.id, earliest, {number: len(each) for number, each in self.partitions.items()})

    def read(self, topic, state, offsets, *, is_patient=False):
        self.during_read()
        for partition, start in list(offsets.items()):
            if records := self.partitions[partition][start:]:
                offsets[partition] += len(records)
                yield records

    def close_consumer(self):
        pass


@dataclass
class ManualClock:
    elapsed_s: float = 0.0

    def wall_s(self) -> float:
        return time.time() + self.elapsed_s

    def monotonic_s(self) -> float:
        return self.elapsed_s
