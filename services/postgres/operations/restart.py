"""Detects the data that a rolling restart would lose. See `orrery.maintenance.rolling`."""

from collections.abc import Iterable
from pathlib import Path

from cluster.external.directory import DATA


def describe_unreplicated(node_dirs: Iterable[Path]) -> str:
    """Returns a description of the data that a change of the primary would lose, or an empty string."""
    # The size of a file does not show whether a table has rows, because they may be only in the server's buffers.
    init_forks = (fork for node_dir in node_dirs for fork in node_dir.glob(f"{DATA}/base/*/*_init"))
    return "unlogged tables" if any(init_forks) else ""
