"""Saves the seeded data of a test cluster. See `orrery.testing.template`."""

import shutil
import struct
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from cluster.external.directory import DATA
from plugin.local.mirror import mirror
from plugin.local.state import ClusterDirectory
from services.postgres.operations.resources import Psql

ATTEMPTS_MAX = 5
_POSITION = "SELECT pg_current_wal_insert_lsn();"
_SEQUENCE_PAGE_END = struct.pack("I4x", 0x1717)
"""PostgreSQL's SEQ_MAGIC, and its padding."""


def save_template(directory: ClusterDirectory, variables: Mapping[str, str], copies: Mapping[str, Path]) -> None:
    """Copies the primary's data to the first node's directory in `copies`, unless a copy would not restore it.

    The server keeps running. A copy after a checkpoint is consistent if the WAL has not grown in the meantime.
    """
    psql = Psql(directory, variables)
    copy = next(iter(copies.values()))
    members = [directory.root / "data" / node / DATA for node in copies]
    primaries = [data for data in members if data.exists() and not (data / "standby.signal").exists()]
    if len(primaries) != 1 or _has_unlogged_rows(primaries[0]):
        return
    for _ in range(ATTEMPTS_MAX):
        position = psql.run(f"CHECKPOINT; {_POSITION}")
        with suppress(OSError):  # The server has removed a file, or a tablespace is outside the directory.
            mirror(primaries[0], copy / DATA)
            if psql.run(_POSITION) == position:
                return
        shutil.rmtree(copy, ignore_errors=True)


def _has_unlogged_rows(data: Path) -> bool:
    """Returns whether an unlogged relation may differ from its initialization fork, to which recovery resets it.

    Every sequence counts, because its size is constant and a checkpoint does not write its value.
    """
    for init_fork in data.glob("base/*/*_init"):
        main_fork = init_fork.with_name(init_fork.name.removesuffix("_init"))
        if init_fork.stat().st_size != main_fork.stat().st_size:
            return True
        if init_fork.read_bytes().endswith(_SEQUENCE_PAGE_END):
            return True
    return False
