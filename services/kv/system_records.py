"""Separates the records of applications from Orrery's own in the system group, for `orrery clock` and savepoints."""

from collections.abc import Collection

from services.kv.mvcc.leases import Lease
from services.kv.registry_migration import DONE

REGISTRY = b"/orrery/registry/v1/"
HEARTBEATS = REGISTRY + b"beats/"
"""The prefix of the heartbeats of the registry's TTL checks. The name of the check's node and a slash follow."""
CONSUL_SESSIONS = b"/orrery/registry/consul/live/"
OWN_PREFIXES = (
    DONE,
    b"/orrery/cluster/identity",
    REGISTRY + b"processes/",
    # Tombstones only accompany the deletion of another record, which shows whose change it is.
    REGISTRY + b"gone-",
)


def is_own_record(key: bytes, own_nodes: Collection[str]) -> bool:
    """Returns whether Orrery writes a key for itself. Unknown keys belong to applications."""
    if key.startswith(OWN_PREFIXES):
        return True
    if not key.startswith(REGISTRY):
        return False
    path = key.removeprefix(REGISTRY).decode(errors="replace")
    _, _, node_and_id = path.partition("/")
    node, _, record_id = node_and_id.partition("/")
    # A node registers an instance with a TTL check. The registry adds a membership check, and its instance `consul`.
    return node in own_nodes and record_id in ("", node, f"service:{node}", "serfhealth", "consul")


def is_application_heartbeat(lease: Lease, own_nodes: Collection[str]) -> bool:
    """Returns whether a lease belongs to the TTL check or the Consul session of an application.

    All other leases of the system group show that Orrery's nodes are alive, so they keep real time.
    """
    for key in lease.keys:
        if key.startswith(CONSUL_SESSIONS):
            return True
        if key.startswith(HEARTBEATS):
            node, _, _ = key.removeprefix(HEARTBEATS).partition(b"/")
            return node.decode(errors="replace") not in own_nodes
    return False
