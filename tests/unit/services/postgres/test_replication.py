"""Tests of the roles and the readiness that follow from Patroni's reports, and of its configuration."""

import subprocess
import sys

import msgspec
import pytest
from msgspec.structs import replace

from services.postgres.config import PostgresSection
from services.postgres.operations.restore import obsolete_keys
from services.postgres.replication.roles import (
    MemberStatus,
    can_discard_data,
    derive_roles,
    election_keys,
    unready_reason,
)
from services.postgres.replication.settings import PATRONI_MODULES, derive_password, shared_configuration
from services.postgres.routing import Roles
from services.postgres.server.instance import find_fatal_error

STANDBY = {"application_name": "b", "sync_state": "quorum"}
PRIMARY = MemberStatus("running", "primary", 2, replication=(STANDBY,), is_leader=True)
REPLICA = MemberStatus("running", "replica", 2, "streaming", quorum_standby=True)
DETACHED = replace(REPLICA, replication_state="")


@pytest.mark.parametrize(
    ("members", "roles"),
    [
        ({"a": PRIMARY, "c": REPLICA, "b": REPLICA}, Roles("a", ("b", "c"))),
        ({"a": PRIMARY, "b": DETACHED, "c": replace(REPLICA, state="stopping")}, Roles("a")),
        ({"a": PRIMARY, "b": replace(PRIMARY, timeline=3)}, Roles("b")),
        ({"a": replace(PRIMARY, is_leader=False), "b": DETACHED}, Roles("", ("b",))),
        ({"a": replace(DETACHED, is_leader=True)}, Roles("", ("a",))),
    ],
)
def test_roles(members, roles):
    assert derive_roles(members) == roles


@pytest.mark.parametrize(
    ("node", "members", "reason"),
    [
        ("a", {"a": PRIMARY, "b": REPLICA}, ""),
        ("b", {"a": PRIMARY, "b": REPLICA}, ""),
        ("b", {"a": PRIMARY, "b": replace(REPLICA, quorum_standby=False, cluster_unlocked=True)}, ""),
        ("b", {"a": PRIMARY, "b": replace(REPLICA, quorum_standby=False)}, "waiting to stream from a"),
        ("c", {"a": PRIMARY, "b": REPLICA, "c": DETACHED}, "waiting to stream from a"),
        ("a", {"a": PRIMARY}, "waiting for a synchronous replica"),
        ("a", {"a": replace(PRIMARY, replication=()), "b": REPLICA}, "waiting for a synchronous replica"),
        ("b", {"b": REPLICA}, "waiting for a primary"),
        ("b", {"a": PRIMARY}, "the server's state is 'stopped'"),
    ],
)
def test_readiness(node, members, reason):
    assert unready_reason(node, members) == reason


def replica_at(position):
    return replace(DETACHED, xlog={"replayed_location": position})


@pytest.mark.parametrize(
    ("members", "expected"),
    [
        ({"a": PRIMARY, "b": replica_at(9), "c": replica_at(5)}, ["c"]),
        ({"a": PRIMARY, "b": replica_at(5), "c": replica_at(5)}, ["b"]),
        ({"a": PRIMARY, "b": replica_at(5), "c": MemberStatus("starting", "replica")}, ["c"]),
        ({"a": PRIMARY, "b": MemberStatus("starting", "replica"), "c": MemberStatus("creating replica")}, []),
        ({"a": PRIMARY, "b": replica_at(5), "c": MemberStatus("unknown", "replica")}, []),
        ({"a": PRIMARY, "b": replica_at(5)}, []),
        ({"b": replica_at(5), "c": replica_at(9)}, []),
    ],
)
def test_only_a_replica_whose_wal_two_members_have_can_discard_its_data(members, expected):
    assert [name for name in members if can_discard_data(name, members)] == expected


@pytest.mark.parametrize(
    "error",
    [
        "requested WAL segment 000000020000000000000005 has already been removed",
        "requested starting point 0/6000000 is ahead of the WAL flush position of this server 0/5D57FB0",
        "requested starting point 0/6000000 on timeline 4 is not in this server's history",
    ],
)
def test_only_the_wal_receivers_error_shows_that_wal_is_missing(error):
    members = {"a": PRIMARY, "b": REPLICA, "c": DETACHED}
    fatal = f"FATAL:  could not receive data from WAL stream: ERROR:  {error}"
    lines = [f"[7] {fatal}", f'[7] FATAL:  database "{fatal}"', f'[7] ERROR:  invalid input: "{fatal}"', f"\t{fatal}"]
    reasons = [unready_reason("c", members, find_fatal_error(line)) for line in lines]
    assert ["lacks WAL" in reason for reason in reasons] == [True, False, False, False]


@pytest.mark.parametrize(("older", "voters"), [("a", "b,c"), ("ab", "c"), ("abc", "a,b,c")])
def test_older_copies_vote_only_if_there_is_no_other_data(older, voters):
    members = {name: MemberStatus(system_id="1", wal_timeline=2, is_older_copy=name in older) for name in "abc"}
    assert msgspec.json.decode(election_keys("1", members)["sync"])["sync_standby"] == voters


def test_only_members_on_the_newest_timeline_of_the_same_cluster_vote():
    data = {"a": ("1", 2), "b": ("1", 3), "c": ("1", 3), "d": ("2", 9), "e": ("", 0)}
    keys = election_keys("1", {name: MemberStatus(system_id=a, wal_timeline=b) for name, (a, b) in data.items()})
    assert msgspec.json.decode(keys["sync"]) == {"leader": "unknown", "sync_standby": "b,c", "quorum": 1}
    assert msgspec.json.decode(keys["history"])[-1][0] == 2


def test_a_replica_may_not_know_its_timeline():
    status = msgspec.json.decode(b'{"state": "running", "timeline": null, "xlog": {}}', type=MemberStatus)
    assert status == MemberStatus("running")


def test_a_start_replaces_the_parameters_and_keeps_permanent_slots():
    stored = {"slots": {"s": {}}, "ttl": 90, "postgresql": {"parameters": {"max_connections": "50"}}}
    merged = shared_configuration(stored, {"work_mem": "8MB"})
    assert (merged["slots"], merged["ttl"]) == ({"s": {}}, 20)
    assert merged["postgresql"] == {"parameters": {"work_mem": "8MB"}}


def test_the_members_passwords_do_not_depend_on_the_superusers():
    section = PostgresSection(generated_password="secret")
    assert derive_password(section, "a") == derive_password(replace(section, password="other"), "a")
    assert derive_password(section, "a") != derive_password(section, "b")
    with pytest.raises(ValueError, match="generated_password"):
        derive_password(PostgresSection(password="other"), "a")


def test_a_restore_drops_only_patronis_keys():
    assert obsolete_keys({b"/orrery/postgres/sync": b"", b"/orrery/moved": b""}) == [b"/orrery/postgres/sync"]


@pytest.mark.slow
def test_the_modules_of_patroni_can_be_imported_in_their_order():
    pytest.importorskip("patroni")
    subprocess.run([sys.executable, "-I", "-c", f"import {', '.join(PATRONI_MODULES)}"], check=True)
