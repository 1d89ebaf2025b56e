"""The cache of release 0.3 is upgraded node by node under traffic, and each release reads the other's data.

The traffic includes clients in cluster mode, so that shards are delegated between the releases. A node that returns
triggers a consistency check, which must find no difference, whichever release the primary runs.
"""

import re
import socket
import urllib.request
from contextlib import closing
from functools import partial

import hiredis
import pytest

from orrery.chaos.plan import stop_nodes, wipe_nodes
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.upgrade.release import CACHE_RELEASE, make_release, release_skip_reason
from tests.upgrade.rolling_replace import make_start_action, replace_nodes

pytestmark = pytest.mark.timeout(400)

LIMIT_S = 60.0


class Connection:
    """A minimal pipelining client."""

    def __init__(self, endpoint):
        host, _, port = endpoint.removeprefix("redis://").rpartition(":")
        self._socket = socket.create_connection((host, int(port)), timeout=LIMIT_S)
        self._reader = hiredis.Reader()

    def pipeline(self, *commands):
        """Sends commands, each a tuple or a string of words, and returns their replies."""
        commands = [tuple(each.split()) if isinstance(each, str) else each for each in commands]
        self._socket.sendall(b"".join(map(hiredis.pack_command, commands)))
        replies = []
        while len(replies) < len(commands):
            if (reply := self._reader.gets()) is not False:
                replies.append(reply)
                continue
            data = self._socket.recv(1 << 16)
            assert data, "the connection was closed"
            self._reader.feed(data)
        return replies

    def close(self):
        self._socket.close()


def write(cluster, prefix):
    """Sends runs of the commands that have fast paths, which today's primary replicates in bulk."""
    templates = ["SET {p}s{n} {n}", "INCR {p}n", "LPUSH {p}l {n}", "RPUSH {p}l {n}", "RPOP {p}l", "SADD {p}set {n}"]
    templates += ["HSET {p}h f{n} {n}", "ZADD {p}z {n}.5 m{n}"]
    with closing(Connection(cluster.status()[0]["endpoints"]["redis"])) as connection:
        replies = connection.pipeline(*(each.format(p=prefix, n=n) for each in templates for n in range(500)))
    assert not [reply for reply in replies if isinstance(reply, Exception)]


def all_nodes_have_data(cluster, prefix):
    reads = ["GET {p}s499", "GET {p}n", "LLEN {p}l", "LINDEX {p}l 0", "SCARD {p}set", "HGET {p}h f7", "ZSCORE {p}z m9"]
    for row in cluster.status():
        with closing(Connection(row["endpoints"]["cluster"])) as connection:
            replies = connection.pipeline("READONLY", *(each.format(p=prefix) for each in reads))
        if replies != [b"OK", b"499", b"500", 500, b"499", 500, b"7", b"9.5"]:
            return False
    return True


def metric(cluster, name):
    values = {}
    for row in cluster.status():
        with urllib.request.urlopen(f"{row['endpoints']['admin']}/metrics", timeout=LIMIT_S) as response:
            values[row["node"]] = float(re.search(rf"^{name} (\S+)", response.read().decode(), re.MULTILINE)[1])
    return values


@pytest.fixture
def release():
    if reason := release_skip_reason(CACHE_RELEASE):
        pytest.skip(reason)
    return make_release(CACHE_RELEASE)


@pytest.fixture
def cluster(release, tmp_path):
    options = ("--set", "cache.lend_at=1")
    with closing(OrreryCluster(tmp_path, services="cache", options=options, orrery=release.orrery)) as cluster:
        yield cluster


def test_rolling_upgrade_under_traffic(release, cluster, tmp_path):
    write(cluster, "old")
    steps = [
        (ORRERY, ["cache-1"], stop_nodes),
        (ORRERY, ["cache-2"], wipe_nodes),  # It receives its data from either release.
        (release.orrery, ["cache-3"], wipe_nodes),  # The old release receives its data from today's.
        (ORRERY, ["cache-3"], stop_nodes),
    ]
    outcome = replace_nodes(tmp_path, release, steps)
    assert outcome.verdict == "yes", outcome
    wait_for("all nodes have the old data", lambda: all_nodes_have_data(cluster, "old"), LIMIT_S, every=0.5)


def test_an_old_replica_follows_a_new_primary(release, cluster, tmp_path):
    directory = ClusterDirectory(str(tmp_path))
    # The last restart moves the leadership to an upgraded node, and triggers a consistency check.
    for orrery, node in ((ORRERY, "cache-1"), (ORRERY, "cache-2"), (release.orrery, "cache-3")):
        stop_nodes(directory, [node])
        if node == "cache-3":
            write(cluster, "replayed")
        make_start_action(orrery)(directory, [node])
    write(cluster, "live")
    for prefix in ("replayed", "live"):
        wait_for("all nodes have the data", partial(all_nodes_have_data, cluster, prefix), LIMIT_S, every=0.5)
    wait_for("a check", lambda: metric(cluster, "orrery_cache_copies_compared")["cache-3"] > 0, LIMIT_S, every=0.5)
    assert not any(metric(cluster, "orrery_cache_copies_differing").values())
