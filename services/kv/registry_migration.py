"""Migrates the registry's records from the user keyspace to the system group (decision 0030).

This happens once per cluster, when no registry process still reads them from the user keyspace; kv is upgraded before
the registry, possibly long before. Until then the system group rejects requests, because newer registry processes would
find it empty and report that. A marker record in the system group records completion, so that keys that users later
write under this prefix are never migrated.
"""

import asyncio
import logging

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.replica.interface import ReplicaError
from services.kv import commands
from services.kv.node import RETRY_S, KvGroup

FIRST = b"/orrery/registry/"
END = b"/orrery/registry0"
REGISTRY_PROCESS_RANGE = b"/orrery/registry/v1/processes/", b"/orrery/registry/v1/processes0"
"""The key range in which each live registry process has a record, attached to its lease."""
DONE = b"/orrery/moved"
"""The marker of the completed migration. Its value is ignored."""

_log = logging.getLogger(__name__)


async def migrate_registry(users: KvGroup, system: KvGroup) -> None:
    """Waits until the registry's records have moved from the user Raft group to the system group."""
    await users.catch_up()
    await system.catch_up()
    while system.machine.store.live_record(DONE) is None:
        if system.replica.leadership.is_self and not users.machine.store.live.count(*REGISTRY_PROCESS_RANGE):
            try:
                await _migrate_records(users, system)
            except ReplicaError as error:
                # The next attempt skips records that were already moved.
                _log.warning("failed to migrate the registry's records; retrying", extra={"reason": str(error)})
        if system.machine.store.live_record(DONE) is None:
            await asyncio.sleep(RETRY_S)
    system.calls.refusal = None


async def _migrate_records(users: KvGroup, system: KvGroup) -> None:
    """Moves the registry's records and leases from the user group to the system group. Raises ReplicaError."""
    store = users.machine.store
    records = [store.live_record(key) for key, _ in store.live.items(FIRST, END)]
    pairs = [KeyValue.FromString(record) for record in records if record is not None]
    if pairs:
        leases = {pair.lease: lease for pair in pairs if (lease := store.leases.get(pair.lease)) is not None}
        # Grant the leases with the same IDs. Their TTLs restart.
        grants = [pb.LeaseGrantRequest(ID=lease.id, TTL=lease.ttl_s) for lease in leases.values()]
        await asyncio.gather(*(system.propose(commands.LEASE_GRANT, grant) for grant in grants))
        await asyncio.gather(*(system.propose(commands.TXN, _put_if_new(pair)) for pair in pairs))
        await users.propose(commands.DELETE_RANGE, pb.DeleteRangeRequest(key=FIRST, range_end=END))
        _log.info("migrated the registry's records out of the user keyspace", extra={"records": len(pairs)})
    await system.propose(commands.TXN, _put_if_new(KeyValue(key=DONE)))


def _put_if_new(pair: KeyValue) -> pb.TxnRequest:
    is_new = pb.Compare(key=pair.key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=0)
    put = pb.PutRequest(key=pair.key, value=pair.value, lease=pair.lease)
    return pb.TxnRequest(compare=[is_new], success=[pb.RequestOp(request_put=put)])
