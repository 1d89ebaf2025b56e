"""Drops the logical slots of a former primary. After its next promotion they would repeat confirmed changes.

Patroni must ignore logical slots, or it would also drop those that clients create on the primary.

A permanent slot that Patroni copies to a replica lacks the primary's decoding snapshots. If a transaction was open at
its restart position, decoding after a failover resumes only at a later consistent point, and skips changes.
"""

import asyncio
import logging
from contextlib import suppress

import msgspec

from cluster.clients.kv.client import KvClient
from cluster.clients.kv.errors import KvError
from cluster.external.directory import DATA
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from services.postgres.routing import Routing
from services.postgres.server.instance import CONNECTION_ERRORS, Instance
from services.postgres.spec import PATRONI_PREFIX

POLL_S = 0.2
FORMER_PRIMARY_FILE = "was_primary"
"""A file in the node's directory, which exists while the data may have a primary's slots. Without it slots are kept,
because clients can create them on a replica from PostgreSQL 16."""
_DROP_SLOTS = """SELECT slot_name::text, pg_drop_replication_slot(slot_name) FROM pg_replication_slots slot
WHERE pg_is_in_recovery() AND slot_type = 'logical' AND slot_name <> ALL ($1::text[])
    AND to_jsonb(slot) ->> 'synced' IS DISTINCT FROM 'true'"""
"""PostgreSQL 17 itself maintains the slots that are `synced`."""

_log = logging.getLogger(__name__)


async def drop_lost_slots(node: str, instance: Instance, routing: Routing, kv: KvClient) -> None:
    """Drops the logical slots that a member had as the primary, whenever it starts to follow another member."""
    marker = instance.node_dir / FORMER_PRIMARY_FILE
    while True:
        has_primary_data = instance.has_data and not (instance.node_dir / DATA / "standby.signal").exists()
        is_following = bool(routing.roles.primary) and node in routing.roles.replicas
        with suppress(KvError, *CONNECTION_ERRORS):
            if has_primary_data and not marker.exists():
                marker.touch()
            elif is_following and marker.exists():
                await _drop_slots(instance, await _permanent_slots(kv))
                marker.unlink()
        await asyncio.sleep(POLL_S)


async def _permanent_slots(kv: KvClient) -> list[str]:
    """Returns the names of the slots that Patroni copies to the replicas."""
    found = await kv.range(pb.RangeRequest(key=PATRONI_PREFIX + b"config"))
    return [name for each in found.kvs for name in msgspec.json.decode(each.value).get("slots") or ()]


async def _drop_slots(instance: Instance, kept: list[str]) -> None:
    async with instance.connect() as connection:
        for row in await connection.fetch(_DROP_SLOTS, kept):
            _log.warning("dropped a logical slot, because another member is the primary", extra={"slot": row[0]})
