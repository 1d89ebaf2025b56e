"""A member's WAL position, as kv records it to detect that the member's directory was replaced with an older copy."""

import asyncio
import hashlib
import sys
from contextlib import suppress
from pathlib import Path

from cluster.clients.kv.client import KvClient
from cluster.clients.kv.errors import KvError
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from services.postgres.replication.links import Links
from services.postgres.replication.roles import MemberStatus, unready_reason
from services.postgres.server.installation import DATA, read_server_file
from services.postgres.server.instance import Instance
from services.postgres.spec import PATRONI_PREFIX

POLL_S = 0.2
SAMPLE_BYTES = 64
CHECKPOINT_OFFSET = 32
"""The offset in `pg_control` of the latest checkpoint's position."""


def position_key(member: str) -> str:
    """Returns the name of the key that has a member's position."""
    return f"positions/{member}"


async def record_positions(node: str, instance: Instance, links: Links, kv: KvClient) -> None:
    """Records each position that the server reports. An older copy keeps its record until it has caught up."""
    key, recorded = PATRONI_PREFIX + position_key(node).encode(), 0
    while True:
        if links.is_older_copy and not unready_reason(node, links.statuses):
            links.is_older_copy = False
        xlog = links.statuses.get(node, MemberStatus()).xlog
        position = max(xlog.get(name) or 0 for name in ("location", "received_location", "replayed_location"))
        if position not in (0, recorded) and not links.is_older_copy:
            put = pb.PutRequest(key=key, value=encode_position(instance, position))
            with suppress(KvError):
                await kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_put=put)]))
                recorded = position
        await asyncio.sleep(POLL_S)


def encode_position(instance: Instance, position: int) -> bytes:
    """Returns the data's identifier, a position that the server has written, and a digest of the WAL before it."""
    return f"{instance.system_id} {position} {_digest(instance.node_dir / DATA / 'pg_wal', position)}".encode()


def lacks_position(instance: Instance, recorded: bytes, *, trusts_checkpoint: bool = False) -> bool:
    """Returns whether the data lacks the WAL that a result of `encode_position` for the same cluster describes.

    A later checkpoint explains why that WAL is gone, but can also be part of a history that the cluster abandoned.
    """
    if not recorded.startswith(f"{instance.system_id} ".encode()):
        return False
    position = int(recorded.split()[1])
    field = read_server_file(instance.node_dir / DATA / "global" / "pg_control", 8, CHECKPOINT_OFFSET)
    if trusts_checkpoint and int.from_bytes(field, sys.byteorder) >= position:
        return False
    return encode_position(instance, position) != recorded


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
        if not any(sample):  # The padding after pg_switch_wal() equals unused space.
            sample = read_server_file(path, end)
    return hashlib.sha256(sample).hexdigest()
