"""The layout of the data directory of a node with an external server. Commands import this module too."""

import os
import time
from contextlib import suppress
from pathlib import Path

LOCK = "lock"
"""The file that the node's keeper locks until the server has exited. A stopping server's progress updates its time."""
HOME = "server"
"""The subdirectory of a node's data directory that belongs to the server's operating system user."""
DATA = f"{HOME}/data"
"""The server's data directory, relative to the node's."""
INITIAL_DATA = "initial"
"""A complete data directory, such as a restored backup, that a node without data moves to DATA when it starts."""


def has_stop_progressed(node_dir: Path, within_s: float) -> bool:
    """Returns whether the node's server has worked on its shutdown in the last `within_s` seconds."""
    try:
        age_s = time.time() - (node_dir / LOCK).stat().st_mtime
    except OSError:
        return False
    return abs(age_s) < within_s  # The clock may have been set back.


def read_server_file(path: Path, size: int = 4096, offset: int = 0) -> bytes:
    """Returns a part of a file that the server's user controls, or nothing if it is unreadable."""
    with suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb", 0) as file:
        return os.pread(file.fileno(), size, offset)
    return b""
