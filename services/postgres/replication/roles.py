"""Derives the routing, a node's readiness and the steps of a recovery from the status that each member reports."""

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from services.postgres.routing import Roles

UNKNOWN_LEADER = "unknown"
WAL_MISSING = re.compile(
    r"FATAL:  could not (receive data from WAL stream|start WAL streaming): ERROR:  requested "
    r"(WAL segment \w+ has already been removed|starting point \S+ (is ahead of|on timeline \d+ is not in))"
)
"""A replica's error if the primary lacks WAL that it needs, or never had the rest of its last, partial record."""


class MemberStatus(msgspec.Struct, frozen=True):
    """The fields of Patroni's `GET /primary` that the nodes use, and six that the member's node adds."""

    state: str = "stopped"
    role: str = ""
    timeline: int | None = None
    replication_state: str = ""
    replication: tuple[dict[str, Any], ...] = ()
    """The rows of `pg_stat_replication`."""
    server_version: int = 0
    xlog: dict[str, Any] = {}
    quorum_standby: bool = False
    """Whether kv records this replica as synchronous, which a failover to it requires."""
    cluster_unlocked: bool = False
    """Whether Patroni knows of no leader key, as during an outage of kv."""
    pending_restart: bool = False
    is_leader: bool = False
    """Whether this is a primary that holds the leader key, or continues in failsafe mode, and kv has its timeline."""
    has_data: bool = False
    system_id: str = ""
    wal_timeline: int = 0
    is_older_copy: bool | None = None
    """Whether the data is older than the member's record in kv, or its promotion was interrupted. None: not checked."""
    may_resume: bool = False
    """Whether this is a cleanly stopped primary with unlogged tables, which is about to request the leader key."""


def derive_roles(members: Mapping[str, MemberStatus]) -> Roles:
    """Returns the roles of the reachable members. While there is a primary, only streaming replicas serve reads."""
    running = {name: status for name, status in sorted(members.items()) if status.state == "running"}
    primaries = [name for name, status in running.items() if status.role == "primary" and status.is_leader]
    primary = max(primaries, key=lambda name: running[name].timeline or 0, default="")
    replicas = [name for name, status in running.items() if status.role == "replica"]
    if primary:
        replicas = [name for name in replicas if running[name].replication_state]
    return Roles(primary, tuple(replicas))


def replication_lag(members: Mapping[str, MemberStatus]) -> dict[str, int]:
    """Returns the bytes of the primary's WAL that each running replica has not replayed, as of the latest polls."""
    primary = members.get(derive_roles(members).primary, MemberStatus())
    written = primary.xlog.get("location")
    replayed = {name: status.xlog.get("replayed_location") for name, status in members.items()}
    return {name: max(0, written - position) for name, position in replayed.items() if written and position}


def can_discard_data(node: str, members: Mapping[str, MemberStatus]) -> bool:
    """Returns whether a primary and a replica with more WAL remain. Of two equal replicas, only one qualifies.

    A server that cannot finish its start reports no position, and counts as having the least WAL.
    """
    own_status = members.get(node, MemberStatus())
    if own_status.state != "starting" and not own_status.xlog.get("replayed_location"):
        return False
    if derive_roles(members).primary in ("", node):
        return False
    positions = {name: status.xlog.get("replayed_location") or 0 for name, status in members.items()}
    # The name breaks a tie between equal positions.
    return any(position and (position, name) > (positions[node], node) for name, position in positions.items())


def current_members(system_id: str, members: Mapping[str, MemberStatus]) -> dict[str, MemberStatus]:
    """Returns the members that have this cluster's data, and not just a backup or an older copy of it."""
    same_cluster = {name: status for name, status in members.items() if status.system_id == system_id}
    return {name: status for name, status in same_cluster.items() if status.wal_timeline and not status.is_older_copy}


def election_keys(system_id: str, members: Mapping[str, MemberStatus]) -> dict[str, bytes]:
    """Returns the keys with which Patroni elects the member that has the most WAL on the newest timeline.

    That timeline includes all acknowledged commits of older ones, so a member that is behind or has diverged needs no
    vote. `sync` alone would still let it win. `history` prevents that, and the new primary rewrites it.
    """
    candidates = current_members(system_id, members) or members
    timelines = {name: status.wal_timeline for name, status in candidates.items() if status.system_id == system_id}
    newest = max(timelines.values())
    voters = sorted(name for name in timelines if timelines[name] == newest)
    sync = {"leader": UNKNOWN_LEADER, "sync_standby": ",".join(voters), "quorum": len(voters) - 1}
    history = [[newest - 1, 1 << 62, ""]]  # With this switch point, no voter that is still replaying has diverged.
    return {
        "initialize": system_id.encode(),
        "sync": msgspec.json.encode(sync),
        "history": msgspec.json.encode(history),
    }


def has_same_parent(history_key: bytes, history_file: bytes) -> bool:
    """Returns whether Patroni's key `history` ends with the same timeline as a timeline's history file."""
    key_timelines = [entry[0] for entry in msgspec.json.decode(history_key or b"[]")]
    file_timelines = re.findall(rb"(?m)^(\d+)\t", history_file)
    # Both slices are empty if there is no earlier timeline.
    return key_timelines[-1:] == [int(timeline) for timeline in file_timelines[-1:]]


def unready_reason(node: str, members: Mapping[str, MemberStatus], fatal_line: str = "") -> str:
    """Returns why a commit through a node would not return, or why its replica cannot take over; otherwise ""."""
    status = members.get(node, MemberStatus())
    roles = derive_roles(members)
    if WAL_MISSING.match(fatal_line) and roles.primary not in ("", node) and not status.replication_state:
        return f"{roles.primary} lacks WAL that it needs; it is cloned when another replica has more WAL"
    if status.state != "running":
        return f"the server's state is '{status.state}'" + (f" after {fatal_line}" if fatal_line else "")
    if not roles.primary:
        return "waiting for a primary"
    synchronous = {
        row["application_name"] for row in members[roles.primary].replication if row["sync_state"] != "async"
    }
    if synchronous.isdisjoint(roles.replicas):
        return "waiting for a synchronous replica"
    can_take_over = node in roles.replicas and (status.quorum_standby or status.cluster_unlocked)
    if node != roles.primary and not can_take_over:
        return f"waiting to stream from {roles.primary}"
    return ""
