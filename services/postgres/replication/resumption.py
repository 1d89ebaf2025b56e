"""Starts a cleanly stopped primary as the primary again, which keeps the rows of its unlogged tables.

Patroni starts every stopped server as a replica, and recovery empties unlogged relations. If no other member has been
the primary in the meantime, the node therefore takes the leader key, and LAUNCHER_SCRIPT removes `standby.signal`.
Patroni then finds a running primary with the key, as after its own restart. If the key expires first, Patroni demotes
the server, and no replica has confirmed a commit of it.
"""

import msgspec

from cluster.clients.kv.client import KvClient
from cluster.external.directory import DATA
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from services.postgres.server.instance import SHUT_DOWN, Instance

LAUNCHER_FILE = "postgres.sh"
LAUNCHER_SCRIPT = """#!/bin/sh
unset PGAPPNAME
if [ "$1" = -D ] && cmp -s "$0.resume" "$2/global/pg_control"; then rm -f "$0.resume" "$2/standby.signal"; fi
exec {program} "$@"
"""
"""A file in HOME through which Patroni runs the server. With PGAPPNAME, a subscription would have the member's name,
and could count as a synchronous replica. The copy of pg_control limits a resumption to data that has not changed."""


def has_unlogged_relations(instance: Instance) -> bool:
    """Returns whether the data has an initialization fork, which only unlogged relations have."""
    return any(instance.node_dir.glob(f"{DATA}/base/*/*_init"))


def is_stopped_primary(instance: Instance) -> bool:
    """Returns whether the data is that of a primary after a clean shutdown."""
    data = instance.node_dir / DATA
    if instance.is_backup or (data / "standby.signal").exists():
        return False
    return instance.control_state == SHUT_DOWN


def latest_primary(sync: KeyValue) -> str:
    """Returns the member that Patroni's key `sync` names as the leader, or an empty string."""
    state = msgspec.json.decode(sync.value or b"{}")
    return state.get("leader") or ""


async def take_leader_key(kv: KvClient, node: str, leader: KeyValue, sync: KeyValue, ttl_s: int) -> bool:
    """Writes the leader key unless it or `sync` has changed, and returns whether it did. Raises KvError."""
    lease = await kv.grant(ttl_s)
    request = pb.TxnRequest()
    for record in (leader, sync):
        request.compare.add(key=record.key, target=pb.Compare.MOD, mod_revision=record.mod_revision)
    request.success.add(request_put=pb.PutRequest(key=leader.key, value=node.encode(), lease=lease.ID))
    result = await kv.txn(request)
    return result.response.succeeded
