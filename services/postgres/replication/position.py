"""A member's WAL position, as kv records it to detect that the member's directory was replaced with an older copy.

The check can miss a copy that was taken while the member ran, or a copy of only a part of its directory.
"""

import asyncio
import hashlib
import secrets
import sys
from contextlib import suppress

import msgspec

from cluster.clients.kv.client import KvClient
from cluster.clients.kv.errors import KvError
from cluster.external.directory import DATA, read_server_file
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from runtime.platform import sync_directory, sync_file
from services.postgres.replication.links import Links
from services.postgres.replication.roles import MemberStatus, unready_reason
from services.postgres.server.instance import Instance
from services.postgres.spec import PATRONI_PREFIX

POLL_S = 0.2
RUN_FILE = "runs"
"""A file in the node's directory, with random identifiers of the latest starts of Patroni."""
SAMPLE_BYTES = 64
CHECKPOINT_OFFSET = 32
"""The offset in `pg_control` of the latest checkpoint's position."""


class Record(msgspec.Struct, frozen=True):
    """A member's position in kv. `run` detects a copy from an earlier run, and the WAL fields one from the same run."""

    system_id: str
    run: str
    timeline: int
    position: int
    digest: str
    """The digest of the WAL just before `position`."""


def position_key(member: str) -> str:
    """Returns the name of the key that has a member's position."""
    return f"positions/{member}"


async def record_positions(node: str, instance: Instance, links: Links, kv: KvClient) -> None:
    """Records each position that the server reports. An older copy keeps its record until it has caught up."""
    key = PATRONI_PREFIX + position_key(node).encode()
    recorded = (0, "")  # The last recorded position, and the address of the Patroni that reported it.
    while True:
        if links.is_older_copy and not unready_reason(node, links.statuses):
            links.is_older_copy = False
        xlog = links.statuses.get(node, MemberStatus()).xlog
        position = xlog.get("location") or xlog.get("replayed_location")
        is_recordable = links.local_address and not links.is_older_copy
        if position and is_recordable and (position, links.local_address) != recorded:
            put = pb.PutRequest(key=key, value=encode_record(instance, position))
            with suppress(KvError):
                await kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_put=put)]))
                recorded = position, links.local_address  # Each run has another address.
        await asyncio.sleep(POLL_S)


def begin_run(instance: Instance, stored: bytes) -> bool:
    """Returns whether the directory is an older copy, given the member's record, and adds a run identifier to it."""
    record = _decode(instance, stored)
    file = instance.node_dir / RUN_FILE
    is_copy = False
    if record is not None and instance.system_id:
        is_copy = record.run not in _runs(instance) or ends_before(instance, stored)
    # The recorded run stays valid until the next record, and a record of the previous run may still be on its way.
    valid_runs = () if record is None or is_copy else (record.run, _runs(instance)[-1])
    new_file = file.with_suffix(".new")
    with new_file.open("w") as output:
        print(*valid_runs, secrets.token_hex(8), file=output, flush=True)
        sync_file(output.fileno())
    new_file.replace(file)
    sync_directory(instance.node_dir)
    return is_copy


def ends_before(instance: Instance, stored: bytes) -> bool:
    """Returns whether the data ends before a record of the same cluster."""
    record = _decode(instance, stored)
    if record is None or not instance.system_id:
        return False
    field = read_server_file(instance.node_dir / DATA / "global" / "pg_control", 8, CHECKPOINT_OFFSET)
    checkpoint_position = int.from_bytes(field, sys.byteorder)
    # A later checkpoint removes WAL, and a later timeline can replace it.
    if checkpoint_position >= record.position or instance.wal_timeline > record.timeline:
        return False
    return _digest(instance, record.position) != record.digest


def encode_record(instance: Instance, position: int) -> bytes:
    """Returns the record of a position that the server has reported."""
    run = _runs(instance)[-1]
    digest = _digest(instance, position)
    return msgspec.json.encode(Record(instance.system_id, run, instance.wal_timeline, position, digest))


def _decode(instance: Instance, stored: bytes) -> Record | None:
    """Returns a record, unless the data belongs to another cluster. A member without data will clone this one."""
    with suppress(msgspec.DecodeError):
        record = msgspec.json.decode(stored, type=Record)
        if instance.system_id in ("", record.system_id):
            return record
    return None


def _runs(instance: Instance) -> list[str]:
    """Returns the identifiers in RUN_FILE, oldest first, or one empty identifier if there are none."""
    return read_server_file(instance.node_dir / RUN_FILE).decode(errors="replace").split() or [""]


def _digest(instance: Instance, position: int) -> str:
    """Returns a digest of the WAL before a position, on the newest timeline that has its segment."""
    sample = b""
    with suppress(OSError, ValueError, ZeroDivisionError):
        segments = list((instance.node_dir / DATA / "pg_wal").glob(24 * "[0-9A-F]"))
        segment_bytes = max(segments).lstat().st_size
        # A segment's name has three parts: the timeline, the position's high 32 bits, and the segment number in them.
        high, low = divmod(position - 1, 1 << 32)
        name_suffix = f"{high:08X}{low // segment_bytes:08X}"
        path = max(segment for segment in segments if segment.name.endswith(name_suffix))
        end = low % segment_bytes + 1
        count = min(SAMPLE_BYTES, end)
        sample = read_server_file(path, count, end - count)
    return hashlib.sha256(sample).hexdigest()
