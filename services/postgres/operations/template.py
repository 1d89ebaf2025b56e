"""Copies the files of a running server for a checkpoint. See `orrery.snapshots.checkpoints`."""

import json
from collections.abc import Mapping
from pathlib import Path

from cluster.external.directory import DATA, read_server_file
from plugin.errors import OperatorError
from plugin.local.mirror import mirror
from plugin.local.state import ClusterDirectory
from services.postgres.operations.resources import Psql
from services.postgres.server import unlogged

ATTEMPTS_MAX = 20
"""The number of passes over the files. Each one copies only the files that have changed since the last."""
_WAL = "pg_wal"
_UNREPLAYABLE_POSITION = """SELECT pg_current_wal_insert_lsn()
WHERE current_setting('full_page_writes') = 'off' OR current_setting('wal_level') = 'minimal';"""
"""Returns the WAL position only if the WAL cannot repair the files that are copied during a write."""
_NEEDED_SEGMENTS = """SELECT pg_walfile_name(least(redo_lsn, (SELECT min(restart_lsn) FROM pg_replication_slots))),
pg_walfile_name(pg_current_wal_insert_lsn()) FROM pg_control_checkpoint();"""
_SEGMENT_PATTERN = 24 * "[0-9A-F]"
_TIMELINE_DIGITS = 8


def save_template(directory: ClusterDirectory, variables: Mapping[str, str], copies: Mapping[str, Path]) -> None:
    """Copies the primary's data to the first node's directory in `copies`. Raises OperatorError."""
    psql = Psql(directory, variables)
    members = [directory.data_path(node) / DATA for node in copies]
    primaries = [data for data in members if data.exists() and not (data / "standby.signal").exists()]
    if len(primaries) != 1:
        raise OperatorError("cannot copy postgres during a change of its primary; see `orrery status`")
    (data,) = primaries
    if any(data.glob("pg_tblspc/*")):
        raise OperatorError("cannot copy postgres: it has tablespaces; move their tables to pg_default, and drop them")
    copy = next(iter(copies.values())) / DATA
    export = unlogged.new_folder()
    try:
        if query := unlogged.databases_sql(data):
            for database in json.loads(psql.run(query)):
                psql.run(unlogged.export_sql(export), database)
        _copy_files(psql, data, copy)
    finally:
        if (data / export).exists():
            psql.run(unlogged.removal_sql(export))
    unlogged.mark_pending(copy, export)


def _copy_files(psql: Psql, data: Path, copy: Path) -> None:
    """Makes a copy that crash recovery repairs, because it has all WAL from a checkpoint up to its newest page.

    pg_basebackup would take longer, and a restore of its files could not skip the unchanged ones.
    """
    problem = ""
    for _ in range(ATTEMPTS_MAX):
        position = psql.run(f"CHECKPOINT; {_UNREPLAYABLE_POSITION}")
        control = read_server_file(data / "global" / "pg_control")
        try:
            mirror(data, copy, excluded=[_WAL])
            _copy_wal(psql, data / _WAL, copy / _WAL)
        except FileNotFoundError as error:
            problem = f"the server has removed {error.filename}"
            continue
        except OSError as error:
            raise OperatorError(f"cannot copy postgres: {error}") from error
        if read_server_file(data / "global" / "pg_control") != control:
            problem = "another checkpoint has ended"
        elif position and psql.run(_UNREPLAYABLE_POSITION) != position:
            problem = "clients have written with full_page_writes=off or wal_level=minimal"
        else:
            return
    raise OperatorError(f"cannot copy postgres, because meanwhile {problem}; pause its clients, and try again")


def _copy_wal(psql: Psql, wal: Path, copy: Path) -> None:
    """Copies the WAL that the recovery and the slots need. The server keeps up to `max_wal_size` more for reuse."""
    first, last = (name[_TIMELINE_DIGITS:] for name in psql.run(_NEEDED_SEGMENTS).split("|"))
    unneeded = [each.name for each in wal.glob(_SEGMENT_PATTERN) if not first <= each.name[_TIMELINE_DIGITS:] <= last]
    mirror(wal, copy, excluded=unneeded)
    for name in unneeded:
        (copy / name).unlink(missing_ok=True)  # An earlier copy may have it.
