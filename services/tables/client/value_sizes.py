"""Estimates the decoded size of Parquet columns. The footer has only their size after encoding."""

from collections.abc import Iterator, Mapping
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyiceberg.schema import Schema, index_by_id
from pyiceberg.types import FixedType

VALUE_BYTES = 8
"""The size of a number, or of a string's offset."""
SAMPLE_ROWS = 32
SMALL_BYTES = 32 << 20
"""The worst-case size up to which a column chunk is not examined."""
UNEVEN_BYTES_MAX = 128 << 20
"""The size up to which it does not matter whether a few adjacent rows hold most of a column chunk."""


def filled_row_bytes(schema: Schema, partition_values: Mapping[int, object]) -> int:
    """Returns the size of a row if the file lacks all columns, which are then nulls, defaults or partition values."""
    fields = index_by_id(schema).values()
    constants = [*partition_values.values(), *(field.initial_default for field in fields)]
    size = sum(len(each.field_type) if isinstance(each.field_type, FixedType) else VALUE_BYTES for each in fields)
    return size + sum(len(each) for each in constants if isinstance(each, str | bytes))


def densest_row_bytes(stream: Any, footer: pq.FileMetaData, group: int, leaf: int) -> float:
    """Returns the decoded size per row that a column chunk can have in any one batch."""
    rows: int = max(1, footer.row_group(group).num_rows)
    chunk = footer.row_group(group).column(leaf)
    column = footer.schema.column(leaf)
    encoded_bytes = chunk.total_uncompressed_size

    def read_samples(*read_dictionary: int) -> Iterator[pa.Array]:
        reader = pq.ParquetReader()
        reader.open(stream, metadata=footer, read_dictionary=read_dictionary, buffer_size=1 << 20)
        for batch in reader.iter_batches(SAMPLE_ROWS, [group], column_indices=[leaf], use_threads=False):
            yield batch.column(0)

    def chunk_bytes(value_bytes: int) -> float:
        return float(chunk.num_values * (VALUE_BYTES + value_bytes) + encoded_bytes)

    is_text = chunk.physical_type == "BYTE_ARRAY"
    shares_prefixes = is_text and "DELTA_BYTE_ARRAY" in chunk.encodings
    has_dictionary = is_text and any("DICTIONARY" in each for each in chunk.encodings)
    has_values = not (chunk.is_stats_set and chunk.statistics.has_null_count and not chunk.statistics.num_values)
    size = chunk_bytes(encoded_bytes if (shares_prefixes or has_dictionary) and has_values else max(0, column.length))
    if size <= SMALL_BYTES:
        return size / rows
    if has_dictionary and has_values and not shares_prefixes:
        # The first value comes with the whole dictionary.
        lengths = map(_longest_value, read_samples(leaf))
        size = chunk_bytes(next((length for length in lengths if length is not None), 0))
    if not shares_prefixes and (size if column.max_repetition_level else encoded_bytes) <= UNEVEN_BYTES_MAX:
        return size / rows
    largest = max((sample.nbytes for sample in read_samples()), default=0)
    return float(largest / SAMPLE_ROWS if largest <= UNEVEN_BYTES_MAX else largest)


def _longest_value(array: pa.Array) -> int | None:
    """Returns the length of the longest value in the only leaf of `array`, or in its dictionary."""
    if isinstance(array, pa.ExtensionArray):
        return _longest_value(array.storage)
    if isinstance(array, pa.DictionaryArray):
        return _longest_value(array.dictionary)
    if isinstance(array, pa.StructArray):
        return _longest_value(array.field(0))
    if array.type.num_fields:
        return _longest_value(array.values)
    if pa.types.is_decimal(array.type):
        return int(array.type.byte_width)
    length: int | None = pc.max(pc.binary_length(array.cast(pa.large_binary()))).as_py()
    return length
