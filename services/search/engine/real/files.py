"""Creates, opens and cleans the directory of a tantivy index.

A tantivy schema is fixed, so an index has spare fields (slots) of each kind and assigns them on first use. A slot's
name is its kind and a number. The file `state.json` records the assignment before the commit that first uses it, and
the watermark after each commit. Its second line is the checksum of the first.
"""

import os
import re
import shutil
import zlib
from contextlib import suppress

import msgspec
import tantivy

from services.search.engine.field_kinds import FLOAT, INTEGER, KEYWORD, TEXT
from services.search.engine.real.checksums import SEGMENT_EXTENSIONS, Summary, read_metadata

FORMAT_VERSION = 4
WRITER_HEAP_BYTES = 32_000_000
"""The memory in which a writer buffers documents before it writes a segment."""
STORED_BLOCK_BYTES = 2048
"""The size of a compressed block of stored documents. Each hit decompresses one block, by default of 16 KiB."""


class State(msgspec.Struct):
    """The contents of `state.json`."""

    version: int
    capacity: dict[str, int]
    """The number of slots of each kind."""
    slots: dict[str, str]
    """The slot of each field key."""
    watermark: int
    summary: Summary = Summary()


_decode_state = msgspec.json.Decoder(State).decode


def read_state(path: str) -> State:
    """Returns the state of an index that has a complete commit. Raises OSError or ValueError otherwise."""
    with open(os.path.join(path, "state.json"), "rb") as file:
        encoded, _, checksum = file.read().partition(b"\n")
    if checksum != b"%d" % zlib.crc32(encoded):
        raise OSError("the checksum of state.json does not match")
    state = _decode_state(encoded)
    if state.version != FORMAT_VERSION:
        raise OSError(f"the index has the unknown format version {state.version}")
    if not state.watermark:  # A crash can leave committed documents that the watermark does not cover.
        raise OSError("the index has no complete commit")
    return state


def write_state(path: str, state: State) -> None:
    """Replaces the state of an index atomically and durably."""
    state_path = os.path.join(path, "state.json")
    encoded = msgspec.json.encode(state)
    with open(state_path + ".new", "wb") as file:
        file.write(b"%b\n%d" % (encoded, zlib.crc32(encoded)))
        file.flush()
        os.fsync(file.fileno())
    os.replace(state_path + ".new", state_path)
    directory = os.open(path, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def create_index(path: str, capacity: dict[str, int]) -> tantivy.Index:
    """Replaces the directory with an empty index that has the given number of slots of each kind."""
    remove_index(path)
    os.makedirs(path)
    schema = tantivy.SchemaBuilder()
    schema.add_text_field("key", fast=True, tokenizer_name="raw", index_option="basic")
    schema.add_bytes_field("stored", stored=True)
    for number in range(capacity[TEXT]):
        schema.add_text_field(f"{TEXT}{number}", tokenizer_name="standard")
    for number in range(capacity[KEYWORD]):
        schema.add_text_field(f"{KEYWORD}{number}", fast=True, tokenizer_name="raw", index_option="basic")
    for number in range(capacity[INTEGER]):
        schema.add_integer_field(f"{INTEGER}{number}", indexed=True, fast=True)
    for number in range(capacity[FLOAT]):
        schema.add_float_field(f"{FLOAT}{number}", indexed=True, fast=True)
    tantivy.Index(schema.build(), path)
    _configure_document_store(path)
    return open_index(path)


def _configure_document_store(path: str) -> None:
    """Changes the settings in the metadata of an empty index, because the binding has no parameters for them.

    The indexing thread compresses the blocks, because waking another thread costs as much as compressing a small block.
    """
    settings = b'%d, "docstore_compress_dedicated_thread": false' % STORED_BLOCK_BYTES
    with open(os.path.join(path, "meta.json"), "r+b") as file:
        changed = re.sub(rb'(?<="docstore_blocksize": )[0-9]+', settings, file.read())
        file.seek(0)
        file.write(changed)
        file.truncate()


def open_index(path: str) -> tantivy.Index:
    """Opens an index without verifying its files."""
    index = tantivy.Index.open(path)
    index.register_tokenizer("standard", tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.whitespace()).build())
    index.config_reader("manual")
    return index


def remove_index(path: str) -> None:
    """Deletes the directory of an index, if it exists."""
    if os.path.exists(path):
        shutil.rmtree(path)


def remove_unlisted_segments(path: str) -> None:
    """Removes the files of discarded changes and of a failed commit or merge.

    tantivy does so only in a later commit, and cannot repeat a commit whose file `SEGMENT.OPSTAMP.del` exists.
    """
    metadata = read_metadata(path)
    listed = {segment.file_stem for segment in metadata.segments}
    for name in os.listdir(path):
        stem, _, extension = name.partition(".")
        opstamp = extension.removesuffix(".del")
        is_uncommitted_deletion = opstamp.isdecimal() and int(opstamp) > metadata.opstamp
        is_unlisted = extension in SEGMENT_EXTENSIONS and stem not in listed
        if is_uncommitted_deletion or is_unlisted:
            with suppress(FileNotFoundError):
                os.unlink(os.path.join(path, name))


def file_bytes(path: str, suffix: str = "") -> int:
    """Returns the size of an index's files that end with `suffix`, including the output of a running merge."""
    total = 0
    for name in os.listdir(path):
        if name.endswith(suffix):
            with suppress(FileNotFoundError):  # A merge has just finished.
                total += os.path.getsize(os.path.join(path, name))
    return total
