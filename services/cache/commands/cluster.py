"""CLUSTER and related commands, available only on the cluster port."""

from dataclasses import dataclass
from itertools import islice

from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import Session
from services.cache.keyspace.slots import LAST_SLOT, SLOTS, slot_of
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import CommandError, Reply, VerbatimString
from services.cache.server.topology import ClusterView, NodeEndpoint


def _require_cluster_mode(session: Session) -> ClusterView:
    if session.cluster is None:
        raise CommandError("ERR This instance has cluster support disabled")
    return session.cluster


@dataclass(frozen=True, slots=True)
class _Master:
    endpoint: NodeEndpoint
    slots: list[tuple[int, int]]
    """The first and last slot of each range that the master serves."""
    replicas: list[NodeEndpoint]


def _masters(session: Session) -> list[_Master]:
    """Returns the cluster masters with known addresses, primary first. Slotless nodes are its replicas."""
    topology = _require_cluster_mode(session).topology
    slots = topology.slot_ranges()
    endpoints = {member: topology.endpoint(member, "cluster") for member in slots}
    masters = {endpoint.id for endpoint in endpoints.values() if endpoint is not None}
    replicas = [endpoint for endpoint in topology.endpoints_except(0, "cluster") if endpoint.id not in masters]
    if endpoints[topology.primary_id] is None:
        raise CommandError("CLUSTERDOWN The cluster is down")
    result = []
    for member, endpoint in endpoints.items():
        if endpoint is not None:
            is_primary = member == topology.primary_id
            result.append(_Master(endpoint, slots[member], replicas if is_primary else []))
    return result


@command("CLUSTER SLOTS", 2, "stale", "cluster")
def cluster_slots(session: Session, _: Argv) -> Reply:
    """Returns each slot range with its master and replicas."""
    ranges: list[Reply] = []
    for master in _masters(session):
        live_replicas = [replica for replica in master.replicas if replica.is_alive]
        for first_slot, last_slot in master.slots:
            nodes: list[Reply] = [[node.host, node.port, node.id, []] for node in (master.endpoint, *live_replicas)]
            ranges.append([first_slot, last_slot, *nodes])
    return ranges


@command("CLUSTER SHARDS", 2, "stale", "cluster")
def cluster_shards(session: Session, _: Argv) -> Reply:
    """Returns the slots and nodes of each shard. Only the primary knows the offsets of other nodes."""
    links = _require_cluster_mode(session).topology.links
    offsets = {b"%040x" % member: progress.offset for member, progress in links.replicas().items()}
    return [
        {
            b"slots": [slot for slot_range in master.slots for slot in slot_range],
            b"nodes": [
                {
                    b"id": node.id,
                    b"port": node.port,
                    b"ip": node.host,
                    b"endpoint": node.host,
                    b"role": b"master" if node is master.endpoint else b"replica",
                    b"replication-offset": offsets.get(node.id, links.offset),
                    b"health": b"online" if node.is_alive else b"failed",
                }
                for node in (master.endpoint, *master.replicas)
            ],
        }
        for master in _masters(session)
    ]


@command("CLUSTER NODES", 2, "stale", "cluster")
def cluster_nodes(session: Session, _: Argv) -> Reply:
    """Describes all nodes, one per line."""
    topology = _require_cluster_mode(session).topology
    lines = list[bytes]()
    for master in _masters(session):
        for node in (master.endpoint, *master.replicas):
            is_master = node is master.endpoint
            flags = [b"master" if is_master else b"slave"]
            if not node.is_alive:
                flags.append(b"fail")
            if node.id == b"%040x" % topology.own_id:
                flags.insert(0, b"myself")
            fields = [
                node.id,
                b"%b:%d@0" % (node.host, node.port),
                b",".join(flags),
                b"-" if is_master else master.endpoint.id,
                b"0 0 %d" % topology.epoch,
                b"connected" if node.is_alive and node.is_connected else b"disconnected",
            ]
            if is_master:
                fields += [b"%d-%d" % slot_range for slot_range in master.slots]
            lines.append(b" ".join(fields) + b"\n")
    return VerbatimString(b"".join(lines))


@command("CLUSTER INFO", 2, "stale", "cluster")
def cluster_info(session: Session, _: Argv) -> Reply:
    """Handles CLUSTER INFO: returns the state of the cluster."""
    topology = _require_cluster_mode(session).topology
    masters = _masters(session)
    fields = {
        "cluster_state": "ok" if topology.has_primary() else "fail",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": SLOTS,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": 0,
        "cluster_known_nodes": sum(1 + len(master.replicas) for master in masters),
        "cluster_size": len(masters),
        "cluster_current_epoch": topology.epoch,
        "cluster_my_epoch": topology.epoch,
    }
    return VerbatimString("".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode())


@command("CLUSTER MYID", 2, "stale", "cluster")
def cluster_myid(session: Session, _: Argv) -> Reply:
    """Returns the ID of this node."""
    return b"%040x" % _require_cluster_mode(session).topology.own_id


@command("CLUSTER KEYSLOT", 3, "stale", "cluster")
def cluster_keyslot(session: Session, argv: Argv) -> Reply:
    """Returns the hash slot of a key."""
    _require_cluster_mode(session)
    return slot_of(argv[2])


@command("CLUSTER COUNTKEYSINSLOT", 3, "stale", "cluster")
def count_keys_in_slot(session: Session, argv: Argv) -> Reply:
    """Returns the number of keys in a hash slot."""
    _require_cluster_mode(session)
    return len(session.database.slot_contents(_parse_slot(argv[2], "ERR Invalid slot")))


@command("CLUSTER GETKEYSINSLOT", 4, "stale", "cluster")
def get_keys_in_slot(session: Session, argv: Argv) -> Reply:
    """Returns up to the given number of keys in a hash slot."""
    _require_cluster_mode(session)
    error_message = "ERR Invalid slot or number of keys"
    count = parse_integer(argv[3])
    if count < 0:
        raise CommandError(error_message)
    return list(islice(session.database.slot_contents(_parse_slot(argv[2], error_message)), count))


@command("CLUSTER RESET", -2, "admin noscript stale", "cluster")
def cluster_reset(session: Session, _: Argv) -> Reply:
    """Always fails: cluster membership is managed automatically."""
    _require_cluster_mode(session)
    raise CommandError("ERR CLUSTER RESET is not supported: cache membership is managed automatically")


def _parse_slot(arg: bytes, error_message: str) -> int:
    slot = parse_integer(arg)
    if not 0 <= slot <= LAST_SLOT:
        raise CommandError(error_message)
    return slot


@command("ASKING", 1, "fast", "cluster")
def asking(session: Session, _: Argv) -> Reply:
    """Handles ASKING as a no-op, because the node accepts commands for incoming slots without it."""
    _require_cluster_mode(session)
    return "OK"


@command("READONLY", 1, "loading stale fast", "cluster")
def readonly(session: Session, _: Argv) -> Reply:
    """Enables reads from replicas for this connection."""
    _require_cluster_mode(session).is_reader = True
    return "OK"


@command("READWRITE", 1, "loading stale fast", "cluster")
def readwrite(session: Session, _: Argv) -> Reply:
    """Disables reads from replicas for this connection."""
    _require_cluster_mode(session).is_reader = False
    return "OK"
