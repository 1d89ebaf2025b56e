"""A member's WAL position, as kv records it to detect that the member's directory was replaced with an older copy."""

import hashlib
import sys
from contextlib import suppress
from pathlib import Path

from services.postgres.server.installation import DATA, read_server_file
from services.postgres.server.instance import Instance

SAMPLE_BYTES = 64
CHECKPOINT_OFFSET = 32
"""The offset in `pg_control` of the latest checkpoint's position."""


def encode_position(instance: Instance, position: int) -> bytes:
    """Returns the data's identifier, a position that the server has flushed, and a digest of the WAL before it."""
    return f"{instance.system_id} {position} {_digest(instance.node_dir / DATA / 'pg_wal', position)}".encode()


def is_older_than(instance: Instance, recorded: bytes) -> bool:
    """Returns whether the data ends before the position in a result of `encode_position` for the same cluster."""
    if not recorded.startswith(f"{instance.system_id} ".encode()):
        return False
    position = int(recorded.split()[1])
    field = read_server_file(instance.node_dir / DATA / "global" / "pg_control", 8, CHECKPOINT_OFFSET)
    # The server removes WAL only after a later checkpoint.
    return int.from_bytes(field, sys.byteorder) < position and encode_position(instance, position) != recorded


def _digest(wal_dir: Path, position: int) -> str:
    """Returns a digest of the bytes before a position, on the newest timeline that has their segment."""
    sample = b""
    with suppress(OSError, ValueError, ZeroDivisionError):
        segments = list(wal_dir.glob(24 * "[0-9A-F]"))
        size = max(segments).lstat().st_size
        high, low = divmod(position - 1, 1 << 32)
        path = max(each for each in segments if each.name.endswith(f"{high:08X}{low // size:08X}"))
        count = min(SAMPLE_BYTES, end := low % size + 1)
        sample = read_server_file(path, count, end - count)
    return hashlib.sha256(sample).hexdigest()
