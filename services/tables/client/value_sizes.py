"""Estimates the decoded size of Parquet columns. The footer has only their size after encoding."""

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

VALUE_BYTES = 8
"""The size of a number, or of a string's offset."""
SAMPLE_ROWS = 64
SMALL_CHUNK_BYTES = 32 << 20
"""The worst-case size up to which a column chunk is not sampled."""


def repeated_bytes_max(stream: Any, footer: pq.FileMetaData, group: int, leaf: int) -> int:
    """Returns the size of a column chunk if each value is the longest one that its encoding can repeat."""
    chunk = footer.row_group(group).column(leaf)
    if chunk.physical_type != "BYTE_ARRAY":
        return int(chunk.num_values * max(VALUE_BYTES, footer.schema.column(leaf).length))
    shares_prefixes = "DELTA_BYTE_ARRAY" in chunk.encodings
    if not shares_prefixes and not any("DICTIONARY" in each for each in chunk.encodings):
        return int(chunk.num_values * VALUE_BYTES)
    if (worst_bytes := int(chunk.num_values * chunk.total_uncompressed_size)) <= SMALL_CHUNK_BYTES:
        return worst_bytes
    # The first value comes with the whole dictionary. With shared prefixes, the first values are only a sample.
    reader = pq.ParquetReader()
    reader.open(stream, metadata=footer, read_dictionary=[] if shares_prefixes else [leaf], buffer_size=1 << 20)
    length = None
    if not (chunk.is_stats_set and chunk.statistics.has_null_count and not chunk.statistics.num_values):
        for batch in reader.iter_batches(SAMPLE_ROWS, [group], column_indices=[leaf], use_threads=False):
            if (length := _longest_value(batch.column(0))) is not None:
                break
    return int(chunk.num_values * (VALUE_BYTES + (length or 0)))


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
