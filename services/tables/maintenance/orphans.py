"""Deletes the files in a table's folders for data and metadata that no table or view references.

A file is deleted only if all of these hold:

- The catalog assigned the directory to this table. An explicit location may also hold an application's files, or those
  of a table that is not in this catalog.
- Its name ends like that of an Iceberg file.
- It is older than `FILE_AGE_MS`, so it does not belong to a commit in flight.
- An earlier run found it unreferenced at least `DELETE_DELAY_MS` ago. A query or a backup that started when the file
  was still referenced has that long to finish.
- No snapshot of any table in the catalog references it now. If any metadata is unreadable, or a snapshot has fewer
  files than its summary states, nothing is deleted.
"""

import gzip
from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from posixpath import normpath
from typing import Any

import msgspec
from pyarrow.fs import FileSelector
from pyiceberg.io import FileIO
from pyiceberg.table import Table

from services.tables.client.catalog import WarehouseIO, object_path
from services.tables.client.data_files import write_directory
from services.tables.client.errors import UnsupportedTableError
from services.tables.client.manifests import check_file_count, read_manifest_file_list
from services.tables.warehouse import contains, is_assigned_directory

HOUR_MS = 3_600_000
FILE_AGE_MS = 72 * HOUR_MS
METADATA_FILE_AGE_MS = HOUR_MS
"""The minimum age of a `metadata.json` file. The catalog writes one and commits it within a single request."""
DELETE_DELAY_MS = 6 * HOUR_MS
DELETIONS_MAX = 10_000
FILE_SUFFIXES = (".parquet", ".orc", ".avro", ".puffin", ".stats", ".metadata.json", ".metadata.json.gz")
MARKS_FILE = "metadata/orrery-orphans.json"


class _Marks(msgspec.Struct):
    """The content of `MARKS_FILE`: the time at which each file was first found unreferenced."""

    version: int
    files: dict[str, int]


def remove_orphans(
    table: Table, io: WarehouseIO, metadata_locations: Callable[[], Iterable[str]], now_ms: int
) -> tuple[int, int]:
    """Returns the numbers of deleted files and of unreferenced files that a later run will delete.

    `metadata_locations` returns the current metadata file of every table and view in the catalog. Raises
    UnsupportedTableError if the table has an explicit location, or if the references cannot be determined.
    """
    if not is_assigned_directory(table.location().rstrip("/"), str(table.metadata.table_uuid)):
        raise UnsupportedTableError("the table has an explicit location, which may contain other files")
    marks_location = f"{table.location().rstrip('/')}/{MARKS_FILE}"
    home = table.location().rstrip("/")
    folders = {f"{home}/data", f"{home}/metadata", *_write_directories(table)}.difference(unsearched_directories(table))
    old = {
        file.path
        for folder in folders
        for file in io.filesystem.get_file_info(FileSelector(object_path(folder), allow_not_found=True, recursive=True))
        if file.is_file
        and file.path == normpath(file.path)
        and file.path.endswith(FILE_SUFFIXES)
        and now_ms - file.mtime_ns // 10**6
        > (METADATA_FILE_AGE_MS if file.path.endswith(".metadata.json") else FILE_AGE_MS)
    }
    if not old:
        return 0, 0
    # The references are read after the listing, so they include every commit that finished before it.
    own = table.refresh().metadata_location
    for location in chain([own], (each for each in metadata_locations() if each != own)):
        old.difference_update(normpath(each.partition("://")[2]) for each in _referenced_files(io, location))
        if not old:
            break
    previous = _read_marks(io, marks_location)
    marks = {path: previous.get(path, now_ms) for path in old}
    due = [path for path, marked_ms in marks.items() if now_ms - marked_ms >= DELETE_DELAY_MS][:DELETIONS_MAX]
    for path in due:
        io.filesystem.delete_file(path)
        del marks[path]
    if marks != previous:
        with io.new_output(marks_location).create(overwrite=True) as stream:
            stream.write(msgspec.json.encode(_Marks(1, marks)))
    return len(due), len(marks)


def unsearched_directories(table: Table) -> list[str]:
    """Returns the directories for new files that are outside the table's own, and may contain other files."""
    return sorted(each for each in _write_directories(table) if not contains(table.location().rstrip("/"), each))


def _write_directories(table: Table) -> set[str]:
    return {write_directory(table, "data"), write_directory(table, "metadata")}


def _referenced_files(io: FileIO, metadata_location: str) -> Iterator[str]:
    """Yields the location of every file that a table's or a view's metadata references."""
    with io.new_input(metadata_location).open() as stream:
        data = stream.read()
    metadata: dict[str, Any] = msgspec.json.decode(gzip.decompress(data) if data[:2] == b"\x1f\x8b" else data)
    yield metadata_location
    yield from (entry["metadata-file"] for entry in metadata.get("metadata-log") or ())
    for kind in ("statistics", "partition-statistics"):
        yield from (entry["statistics-path"] for entry in metadata.get(kind) or ())
    file_counts: dict[str, int] = {}
    for snapshot in metadata.get("snapshots") or ():
        if "manifest-list" not in snapshot:
            raise UnsupportedTableError(
                f"{metadata_location} has a snapshot without a manifest list, which is not supported"
            )
        yield (manifest_list := snapshot["manifest-list"])
        manifests = read_manifest_file_list(manifest_list, io)
        summary = snapshot.get("summary") or {}
        if not manifests and "total-data-files" not in summary:
            raise UnsupportedTableError(
                f"{manifest_list} may be truncated: it is empty, and its snapshot has no totals"
            )
        for manifest in manifests:
            if manifest.manifest_path not in file_counts:
                entries = manifest.fetch_manifest_entry(io)
                file_counts[manifest.manifest_path] = len(entries)
                yield manifest.manifest_path
                yield from (entry.data_file.file_path for entry in entries)
        check_file_count(manifest_list, summary, sum(file_counts[each.manifest_path] for each in manifests))


def _read_marks(io: FileIO, location: str) -> dict[str, int]:
    try:
        with io.new_input(location).open() as stream:
            marks = msgspec.json.decode(stream.read(), type=_Marks)
    except (FileNotFoundError, msgspec.DecodeError):
        return {}  # The delay starts again.
    return marks.files if marks.version == 1 else {}
