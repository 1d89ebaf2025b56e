"""Commands that release 0.3 lacks never break its replicas, and field expiration starts after the upgrade."""

from contextlib import closing

import pytest

from tests.conformance.cache.servers import Connection
from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.unit.services.cache.test_rdb import NACKED_STREAM_OF_REDIS_8_8
from tests.upgrade.release import CACHE_RELEASE, make_release, release_skip_reason

pytestmark = pytest.mark.timeout(400)

LIMIT_S = 60.0
SET_DEADLINE = ("HEXPIRE", "hash", 1000, "FIELDS", 1, "kept")


def run_commands(row, protocol, *commands):
    connection = Connection(int(row["endpoints"][protocol].rpartition(":")[2]))
    with connection.socket:
        return [connection(*words) for words in commands]


def test_old_replicas_follow_a_new_primary(tmp_path):
    if reason := release_skip_reason(CACHE_RELEASE):
        pytest.skip(reason)
    with closing(OrreryCluster(tmp_path, services="cache", orrery=make_release(CACHE_RELEASE).orrery)) as cluster:
        cluster.orrery = ORRERY
        old, *upgraded = sorted(cluster.status(), key=lambda row: row["role"] == "leader")
        cluster.command("restart", *(row["node"] for row in upgraded))
        while cluster.wait_for_role("cache")["node"] == old["node"]:
            cluster.command("pause", old["node"])
            wait_for("a new primary", lambda: any(row["role"] == "leader" for row in cluster.status()), LIMIT_S)
            cluster.command("resume", old["node"])

        *replies, rejected = run_commands(
            upgraded[0],
            "redis",
            ("MSETEX", 2, "a", 1, "b", 2, "EX", 1000),
            ("DELEX", "a", "IFEQ", 1),
            ("SET", "b", 3, "IFEQ", 2),
            ("HSETEX", "hash", "FIELDS", 2, "kept", 1, "deleted", 2),
            ("HGETDEL", "hash", "FIELDS", 1, "deleted"),
            ("RESTORE", "stream", 0, NACKED_STREAM_OF_REDIS_8_8),
            ("XACKDEL", "stream", "g", "IDS", 1, "1-1"),
            SET_DEADLINE,
        )
        assert replies == [1, 1, b"OK", 1, [b"2"], b"OK", [1]]
        assert "until all cache nodes are upgraded" in str(rejected)
        reads = [("READONLY",), ("GET", "a"), ("GET", "b"), ("HKEYS", "hash"), ("TYPE", "stream"), ("XLEN", "stream")]
        expected = [b"OK", None, b"3", [b"kept"], b"stream", 0]
        wait_for("the old replica has the writes", lambda: run_commands(old, "cluster", *reads) == expected, LIMIT_S)

        cluster.command("restart", old["node"])
        wait_for("field expiration works", lambda: run_commands(upgraded[0], "redis", SET_DEADLINE) == [[1]], LIMIT_S)
