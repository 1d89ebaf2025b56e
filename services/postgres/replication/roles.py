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
    """The fields of Patroni's `GET /primary` that the nodes use, and five that the member's node adds."""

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


def derive_roles(members: Mapping[str, MemberStatus]) -> Roles:
    """Returns the roles of the reachable members. While there is a primary, only streaming replicas serve reads."""
    running = {name: each for name, each in sorted(members.items()) if each.state == "running"}
    primaries = [name for name, each in running.items() if each.role == "primary" and each.is_leader]
    primary = max(primaries, key=lambda name: running[name].timeline or 0, default="")
    replicas = [name for name, each in running.items() if each.role == "replica"]
    return Roles(primary, tuple(name for name in replicas if not primary or running[name].replication_state))


def replication_lag(members: Mapping[str, MemberStatus]) -> dict[str, int]:
    """Returns the bytes of the primary's WAL that each running replica has not replayed, as of the latest polls."""
    written = members.get(derive_roles(members).primary, MemberStatus()).xlog.get("location")
    replayed = {name: each.xlog.get("replayed_location") for name, each in members.items()}
    return {name: max(0, written - position) for name, position in replayed.items() if written and position}


def can_discard_data(node: str, members: Mapping[str, MemberStatus]) -> bool:
    """Returns whether a primary and a replica with more WAL remain. Of two equal replicas, only one qualifies.

    A server that cannot finish its start reports no position, and counts as having the least WAL.
    """
    if (status := members.get(node, MemberStatus())).state != "starting" and not status.xlog.get("replayed_location"):
        return False
    primary = derive_roles(members).primary
    positions = {name: (each.xlog.get("replayed_location") or 0, name) for name, each in members.items()}
    return primary not in ("", node) and any(each[0] and each > positions[node] for each in positions.values())


def current_members(system_id: str, members: Mapping[str, MemberStatus]) -> dict[str, MemberStatus]:
    """Returns the members that have this cluster's data, and not just a backup or an older copy of it."""
    own = {name: each for name, each in members.items() if each.system_id == system_id}
    return {name: each for name, each in own.items() if each.wal_timeline and not each.is_older_copy}


def election_keys(system_id: str, members: Mapping[str, MemberStatus]) -> dict[str, bytes]:
    """Returns the keys with which Patroni elects the member that has the most WAL on the newest timeline.

    That timeline includes all acknowledged commits of older ones, so a member that is behind or has diverged needs no
    vote. `sync` alone would still let it win. `history` prevents that, and the new primary rewrites it.
    """
    candidates = current_members(system_id, members) or members
    timelines = {name: each.wal_timeline for name, each in candidates.items() if each.system_id == system_id}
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
    stored = [line[0] for line in msgspec.json.decode(history_key or b"[]")]
    return stored[-1:] == [int(each) for each in re.findall(rb"(?m)^(\d+)\t", history_file)[-1:]]


def unready_reason(node: str, members: Mapping[str, MemberStatus], fatal_line: str = "") -> str:
    """Returns why a commit through a node would not return, or why its replica cannot take over; otherwise ""."""
    own = members.get(node, MemberStatus())
    roles = derive_roles(members)
    if WAL_MISSING.match(fatal_line) and roles.primary not in ("", node) and not own.replication_state:
        return f"{roles.primary} lacks WAL that it needs; it is cloned when another replica has more WAL"
    if own.state != "running":
        return f"the server's state is '{own.state}'" + (f" after {fatal_line}" if fatal_line else "")
    if not roles.primary:
        return "waiting for a primary"
    synchronous = {
        row["application_name"] for row in members[roles.primary].replication if row["sync_state"] != "async"
    }
    if synchronous.isdisjoint(roles.replicas):
        return "waiting for a synchronous replica"
    if node != roles.primary and not (node in roles.replicas and (own.quorum_standby or own.cluster_unlocked)):
        return f"waiting to stream from {roles.primary}"
    return ""
