"""The replication state as ROLE and the replication section of INFO report it."""

from collections.abc import Mapping

from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import NodeBase, Session
from services.cache.protocol.reply import Reply
from services.cache.server.topology import NodeEndpoint, ReplicaProgress


def _reported_master(node: NodeBase, protocol: str) -> NodeEndpoint | None:
    """Returns the primary if this node appears as its replica, otherwise None.

    A node appears as a replica only in cluster mode: on the other ports, it proxies to the primary.
    """
    topology = node.topology
    if topology is None or protocol != "cluster" or topology.own_id in topology.slot_ranges():
        return None
    return topology.endpoint(topology.primary_id, protocol)


def _connected_replicas(node: NodeBase, protocol: str) -> list[tuple[NodeEndpoint, ReplicaProgress]]:
    """Returns the connected replicas. In cluster mode, a node that serves slots is a master instead."""
    topology = node.topology
    if topology is None:
        return []
    masters = topology.slot_ranges() if protocol == "cluster" else {}
    replicas = []
    for member, progress in topology.links.replicas().items():
        if member in masters:
            continue
        endpoint = topology.endpoint(member, protocol)
        if endpoint is not None and endpoint.is_alive:
            replicas.append((endpoint, progress))
    return replicas


def _is_link_up(node: NodeBase) -> bool:
    return node.topology is not None and node.topology.is_primary_reachable


def _replication_offset(node: NodeBase) -> int:
    return 0 if node.topology is None else node.topology.links.offset


def replication_info_fields(node: NodeBase, protocol: str = "redis") -> Mapping[str, object]:
    """Returns the replication section of INFO for the port of a protocol: `redis` or `cluster`."""
    master = _reported_master(node, protocol)
    replicas = _connected_replicas(node, protocol)
    fields: dict[str, object]
    if master is None:
        fields = {"role": "master"}
    else:
        fields = {
            "role": "slave",
            "master_host": master.host.decode(),
            "master_port": master.port,
            "master_link_status": "up" if _is_link_up(node) else "down",
            "master_sync_in_progress": 0,
            "slave_repl_offset": _replication_offset(node),
            "slave_read_only": 1,
        }
    fields["connected_slaves"] = len(replicas)
    for number, (endpoint, progress) in enumerate(replicas):
        state = "online" if progress.is_online else "send_bulk"
        fields[f"slave{number}"] = (
            f"ip={endpoint.host.decode()},port={endpoint.port},state={state},"
            f"offset={progress.offset},lag={int(progress.lag_s)}"
        )
    return fields | {
        "master_failover_state": "no-failover",
        "master_replid": node.run_id,
        "master_repl_offset": _replication_offset(node),
    }


@command("ROLE", 1, "noscript loading stale fast", "server")
def role(session: Session, _: Argv) -> Reply:
    """Returns the replication role, the offset, and the addresses of the master or of the replicas."""
    node = session.node
    protocol = "redis" if session.cluster is None else "cluster"
    master = _reported_master(node, protocol)
    if master is not None:
        link_state = b"connected" if _is_link_up(node) else b"connect"
        return [b"slave", master.host, master.port, link_state, _replication_offset(node)]
    replicas = []
    for endpoint, progress in _connected_replicas(node, protocol):
        replicas.append([endpoint.host, b"%d" % endpoint.port, b"%d" % progress.offset])
    return [b"master", _replication_offset(node), replicas]
