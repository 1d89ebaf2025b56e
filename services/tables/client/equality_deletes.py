"""Applies equality delete files, which Flink writes for upserts. pyiceberg rejects them.

The files of one partition that have the same key columns share an index, which maps each key to the sequence number of
its latest deletion. Each file is read at most once, and each row needs one lookup per index.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import pyarrow as pa
from pyiceberg.manifest import DataFile, ManifestEntry
from pyiceberg.schema import Schema
from pyiceberg.table.metadata import TableMetadata
from pyiceberg.transforms import VoidTransform
from pyiceberg.types import NestedField, StructType

from services.tables.client.errors import UnsupportedTableError
from services.tables.client.file_reader import FileReader

Key = tuple[object, ...]


class DeleteIndex:
    """The delete files of one partition that have the same key columns."""

    def __init__(self, entries: Iterable[ManifestEntry], metadata: TableMetadata, reader: FileReader) -> None:
        self._entries = sorted(entries, key=_sequence_number)
        self._metadata = metadata
        self._reader = reader
        self._fields: list[NestedField] = []
        self._deleted: dict[Key, int] = {}
        """The sequence number of the latest deletion of each key."""
        self._unread = len(self._entries)
        """The number of entries, at the start of the list, whose keys are not in `_deleted`."""

    def applies_to(self, sequence_number: int) -> bool:
        return _sequence_number(self._entries[-1]) > sequence_number

    def files_after(self, sequence_number: int) -> list[DataFile]:
        """Returns the files that apply to a data file with this sequence number."""
        first = bisect_right(self._entries, sequence_number, key=_sequence_number)
        return [entry.data_file for entry in self._entries[first:]]

    @property
    def key_fields(self) -> list[NestedField]:
        """One top-level field per key column, which `filter` needs in its batches. Raises UnsupportedTableError."""
        if not self._fields:
            file = self._entries[-1].data_file
            fields = [_find_key_field(self._metadata, field_id) for field_id in file.equality_ids or ()]
            if not fields or None in fields:
                raise UnsupportedTableError(
                    f"{file.file_path} deletes rows by a column that is a struct, list or map, or is in no schema"
                )
            self._fields = list(filter(None, fields))
        return self._fields

    def filter(self, batch: pa.RecordBatch, sequence_number: int) -> pa.RecordBatch:
        """Returns the rows that are not deleted, of a data file with this sequence number."""
        while self._unread:
            entry = self._entries[self._unread - 1]
            deleted_at = _sequence_number(entry)
            if deleted_at <= sequence_number:
                break
            for _, deletes in self._reader.read(entry.data_file, Schema(*self.key_fields)):
                for key in self._keys(deletes):
                    self._deleted.setdefault(key, deleted_at)  # The newest file is read first.
            self._unread -= 1
        deletion_of = self._deleted.get  # Bound once, because it is called for each row.
        # A delete applies only to older data files. -1 stands for a key that was never deleted.
        is_live = [deletion_of(key, -1) <= sequence_number for key in self._keys(batch)]
        return batch.filter(pa.array(is_live, pa.bool_()))

    def _keys(self, batch: pa.RecordBatch) -> Iterator[Key]:
        columns = [_comparable_values(batch[field.name]) for field in self.key_fields]
        return zip(*columns, strict=True)


class EqualityDeletes:
    """The equality delete files of a snapshot."""

    def __init__(self, entries: Iterable[ManifestEntry], metadata: TableMetadata, reader: FileReader) -> None:
        specs = metadata.specs()
        groups = defaultdict[tuple[object, frozenset[int]], list[ManifestEntry]](list)
        for entry in entries:
            file = entry.data_file
            is_global = all(isinstance(field.transform, VoidTransform) for field in specs[file.spec_id].fields)
            partition = None if is_global else (file.spec_id, file.partition)
            groups[partition, frozenset(file.equality_ids or ())].append(entry)
        self._indexes = defaultdict[object, list[DeleteIndex]](list)
        """The indexes by spec and partition. Those that apply to all partitions have the key None."""
        for (partition_key, _), group in groups.items():
            self._indexes[partition_key].append(DeleteIndex(group, metadata, reader))

    def find(self, file: DataFile, sequence_number: int) -> list[DeleteIndex]:
        """Returns the indexes that apply to a data file."""
        global_indexes = self._indexes.get(None, ())
        partition_indexes = self._indexes.get((file.spec_id, file.partition), ())
        return [index for index in (*global_indexes, *partition_indexes) if index.applies_to(sequence_number)]


def _sequence_number(entry: ManifestEntry) -> int:
    return entry.sequence_number or 0


def _find_key_field(metadata: TableMetadata, field_id: int) -> NestedField | None:
    """Returns the top-level field that contains a key column, with only that column and under a name of its own.

    Iceberg's specification requires that a delete still applies after its column has been dropped.
    """
    newest_first = sorted(metadata.schemas, key=lambda schema: -schema.schema_id)
    for schema in (metadata.schema(), *newest_first):
        field = _prune(schema.fields, field_id)
        if field is not None:
            return field.model_copy(update={"name": f"\0{field_id}"})
    return None


def _prune(fields: Sequence[NestedField], field_id: int) -> NestedField | None:
    """Returns the field that is or contains the primitive field `field_id`, as optional and without other children."""
    for field in fields:
        if field.field_id == field_id and field.field_type.is_primitive:
            return field.model_copy(update={"required": False})
        if isinstance(field.field_type, StructType):
            child = _prune(field.field_type.fields, field_id)
            if child is not None:
                return field.model_copy(update={"field_type": StructType(child), "required": False})
    return None


def _comparable_values(column: pa.Array) -> list[object]:
    """Returns Python values that are equal if Iceberg's are. Python cannot represent all times, and NaN != NaN."""
    if pa.types.is_struct(column.type):  # As in Iceberg's Java reader, a null struct differs from a null field.
        is_valid = column.is_valid().to_pylist()
        (child,) = column.flatten()  # `_prune` leaves one field in each struct.
        return list(zip(is_valid, _comparable_values(child), strict=True))
    if pa.types.is_temporal(column.type):
        column = column.view(pa.int32() if column.type.bit_width == 32 else pa.int64())
    elif pa.types.is_floating(column.type):
        column = column.cast(pa.string())
    return list(column.to_pylist())
