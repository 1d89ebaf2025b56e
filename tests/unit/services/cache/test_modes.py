"""Tests the responses to Redis Cluster and Redis Sentinel clients, without a running cluster."""

import asyncio
from collections.abc import Iterable
from typing import Any

import pytest

from cluster.service.members import build_identity, member_id
from services.cache.commands.table import Argv, BlockOnKeys
from services.cache.dispatch import cluster_mode
from services.cache.dispatch.session import Session
from services.cache.keyspace.slots import SHARDS
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.replication.change_history import encode_effects
from services.cache.replication.delegations import ShardTransfer
from services.cache.replication.state import AnnounceAddresses, BeginEpoch, CacheState, Effects
from services.cache.server.sentinel import Sentinel
from services.cache.server.topology import ClusterView, ReplicaProgress, Topology
from tests.unit.net.rpc.virtual_loop import run_virtually
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness

NAMES = ("cache-1", "cache-2", "cache-3")
IDENTITY = build_identity("token", "cache-1", [f"{name}={name}:6380" for name in NAMES])
IDS = [member_id("token", name) for name in NAMES]


class FakeLinks:
    offset = 9

    def __init__(self) -> None:
        self.disconnected: set[int] = set()

    def is_disconnected(self, member: int) -> bool:
        return member in self.disconnected

    def replicas(self) -> dict[int, ReplicaProgress]:
        return {IDS[1]: ReplicaProgress(9, 0.1, is_online=True), IDS[2]: ReplicaProgress(4, 2.5, is_online=False)}


class FakeCluster:
    """The first of three nodes, which is the primary."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.node = Node(self.clock, SeededRandomness())
        self.state = CacheState(self.node)
        self.dead: set[str | int] = set()
        self.links = FakeLinks()
        self.topology = self.node.topology = Topology(
            self.state,
            IDS[0],
            IDENTITY,
            self.links,
            is_alive=lambda name: name not in self.dead,
            has_primary=lambda: self.state.primary not in self.dead,
        )
        self.sentinel = Sentinel(self.node, self.topology, "mymaster")
        self.state.notify = lambda _: self.sentinel.publish_changes()
        for number, (name, member) in enumerate(zip(NAMES, IDS, strict=True)):
            ports = {"redis": 6379, "sentinel": 26379, "cluster": 16379}
            addresses = {protocol: f"{name}:{port + number}" for protocol, port in ports.items()}
            AnnounceAddresses(member, addresses).apply(self.state)
        BeginEpoch(1, IDS[0], "").apply(self.state)

    def client(self) -> "ClusterClient":
        """Returns a client of the cluster-mode port."""
        client = ClusterClient(self.node, self.clock)
        client.session.cluster = ClusterView(self.topology)
        return client

    def delegate(self, member: int, shards: Iterable[int]) -> None:
        """Delegates shards to another node."""
        self.state.delegations.delegate(ShardTransfer([*shards], member, incarnation=member))
        self.node.keyspace.served_shards = bytes([not known for known in self.state.delegations.of_shards]) + b"\1"


class ClusterClient(Client):
    def __call__(self, *argv: str | bytes | float) -> Any:
        assert self.session.cluster is not None
        return cluster_mode.run_in_cluster_mode(self.node, self.session, self.encode_args(argv))


class FakeForwarder:
    """A fake forwarder that records the commands sent to the primary."""

    has_remote_subscribers = False

    def __init__(self) -> None:
        self.forwarded: list[list[bytes]] = []

    def forward(self, _: Session, argv: Argv) -> BlockOnKeys:
        self.forwarded.append([*argv])
        return BlockOnKeys((), 0)

    def ensure_pubsub_interest(self, view: ClusterView) -> bool:
        return True

    def refresh_slot_map(self, view: ClusterView) -> None:
        view.is_informed = True


def test_cluster_mode_shows_one_master_with_all_slots() -> None:
    nodes = FakeCluster()
    nodes.dead.add("cache-3")
    client = nodes.client()
    [[first, last, master, *replicas]] = client("CLUSTER", "SLOTS")
    assert (first, last, master[:2]) == (0, 16383, [b"cache-1", 16379])
    assert [replica[:2] for replica in replicas] == [[b"cache-2", 16380]]
    assert client("CLUSTER", "MYID") == master[2]
    assert [line.split()[2] for line in client("CLUSTER", "NODES").splitlines()].count(b"slave,fail") == 1
    assert b"cluster_enabled:1" in client("INFO")
    client("SET", "{a}1", 1)
    assert client("CLUSTER", "KEYSLOT", "a") == 15495
    assert client("CLUSTER", "GETKEYSINSLOT", 15495, 10) == [b"{a}1"]
    with pytest.raises(CommandError, match="cluster support disabled"):
        Client(nodes.node, nodes.clock)("CLUSTER", "SLOTS")


def test_keys_of_several_slots_are_refused() -> None:
    client = FakeCluster().client()
    assert client("MSET", "{a}1", 1, "{a}2", 2) == "OK"
    for argv in (("MSET", "a", 1, "b", 2), ("EVAL", "return 1", 2, "a", "b"), ("WATCH", "a", "b")):
        with pytest.raises(CommandError, match="CROSSSLOT"):
            client(*argv)
    client("MULTI")
    assert [client("SET", key, 1) for key in "ab"] == ["QUEUED", "QUEUED"]
    with pytest.raises(CommandError, match="CROSSSLOT"):
        client("EXEC")
    assert client("EXISTS", "a") == 0
    with pytest.raises(CommandError, match="SELECT is not allowed"):
        client("SELECT", 1)


def test_replica_redirects_key_commands_and_forwards_others() -> None:
    nodes = FakeCluster()
    primary = FakeForwarder()
    nodes.topology.own_id = IDS[1]
    nodes.node.forwarder = primary
    nodes.node.keyspace.served_shards = bytes(SHARDS + 1)
    client = nodes.client()
    assert isinstance(client("SET", "a", 1), BlockOnKeys)  # The node first checks that its slot map is current.
    for argv in (("SET", "a", 1), ("GET", "a")):
        with pytest.raises(CommandError, match="MOVED 15495 cache-1:16379"):
            client(*argv)
    client("READONLY")
    assert client("GET", "a") is None
    with pytest.raises(CommandError, match="MOVED"):
        client("SET", "a", 1)
    assert isinstance(client("CONFIG", "SET", "hz", 20), BlockOnKeys)
    assert isinstance(client("PUBLISH", "news", "x"), BlockOnKeys)
    assert primary.forwarded == [[b"CONFIG", b"SET", b"hz", b"20"], [b"PUBLISH", b"news", b"x"]]


def test_replica_hides_partially_applied_effects() -> None:
    nodes = FakeCluster()
    nodes.topology.own_id, nodes.node.forwarder, nodes.node.keyspace.served_shards = (
        IDS[1],
        FakeForwarder(),
        bytes(SHARDS + 1),
    )
    client = nodes.client()
    client.session.cluster = ClusterView(nodes.topology, is_reader=True, is_informed=True)
    steps = 0
    for _ in nodes.state.apply_effects(Effects(1, 1, encode_effects([(0, [b"INCR", b"a"])] * 10_000))):
        steps += 1
        with pytest.raises(CommandError, match="MOVED"):
            client("GET", "a")
    assert (steps, client("GET", "a")) == (4, b"10000")


def test_delegated_slots_are_listed_and_redirected() -> None:
    nodes = FakeCluster()
    client = nodes.client()
    plain = Client(nodes.node, nodes.clock)
    client("SET", "a", 1)
    client("SET", "b", 1)
    nodes.delegate(IDS[2], range(60, 64))
    assert [entry[:3] for entry in client("CLUSTER", "SLOTS")] == [
        [0, 15359, [b"cache-1", 16379, b"%040x" % IDS[0], []]],
        [15360, 16383, [b"cache-3", 16381, b"%040x" % IDS[2], []]],
    ]
    assert b"cache-3:16381@0 master - 0 0 1 connected 15360-16383\n" in client("CLUSTER", "NODES")
    with pytest.raises(CommandError, match="MOVED 15495 cache-3:16381"):
        client("GET", "a")
    assert client("GET", "b") == b"1"
    with pytest.raises(CommandError, match="non local key"):
        client("EVAL", "return redis.call('GET', 'a')", 1, "b")
    wanted: list[object] = []
    nodes.node.on_shard_miss = wanted.append
    nodes.node.refresh_fast_path()
    for argv in (("GET", "a"), ("EVAL", "return 1", 0), ("FLUSHALL",)):
        plain.node.keyspace.update_time()
        assert isinstance(plain.node.run(plain.session, plain.encode_args(argv)), BlockOnKeys)
    assert wanted == [{60}, {60, 61, 62, 63}, {60, 61, 62, 63}]
    assert plain("DBSIZE") == 2


def test_sentinel_reports_master_and_publishes_switch() -> None:
    nodes = FakeCluster()
    client = Client(nodes.sentinel, nodes.clock)
    assert client("SENTINEL", "get-master-addr-by-name", "mymaster") == [b"cache-1", b"6379"]
    [master] = client("SENTINEL", "masters")
    assert (master[b"name"], master[b"flags"], master[b"num-other-sentinels"]) == (b"mymaster", b"master", b"2")
    assert {each[b"port"] for each in client("SENTINEL", "replicas", "mymaster")} == {b"6380", b"6381"}
    client("SUBSCRIBE", "+switch-master")
    BeginEpoch(2, IDS[0], "").apply(nodes.state)
    BeginEpoch(3, IDS[1], "").apply(nodes.state)
    assert client.pushed == [[b"message", b"+switch-master", b"mymaster cache-1 6379 cache-2 6380"]]
    nodes.dead.add(IDS[1])
    assert client("SENTINEL", "master", "mymaster")[b"flags"] == b"s_down,o_down,master"
    assert client("SENTINEL", "is-master-down-by-addr", "cache-2", 6380, 0, "*") == [1, b"*", 0]
    with pytest.raises(CommandError, match="ERR No such master"):
        client("SENTINEL", "master", "another")
    with pytest.raises(CommandError, match="ERR unknown command 'GET'"):
        client("GET", "a")


def test_sentinel_requires_cache_password() -> None:
    nodes = FakeCluster()
    Client(nodes.node, nodes.clock)("CONFIG", "SET", "requirepass", "secret")
    client = Client(nodes.sentinel, nodes.clock)
    with pytest.raises(CommandError, match="NOAUTH"):
        client("SENTINEL", "masters")
    client("AUTH", "secret")
    assert len(client("SENTINEL", "masters")) == 1


def test_sentinel_flags_a_disconnected_master_before_the_election_and_publishes_the_failover() -> None:
    nodes = FakeCluster()
    nodes.topology.own_id = IDS[1]
    client = Client(nodes.sentinel, nodes.clock)
    subscriber = Client(nodes.sentinel, nodes.clock)
    subscriber("PSUBSCRIBE", "*")
    nodes.links.disconnected.add(IDS[0])
    assert client("SENTINEL", "master", "mymaster")[b"flags"] == b"master,disconnected"
    nodes.dead.add(IDS[0])
    nodes.sentinel.publish_changes()
    nodes.sentinel.publish_changes()
    BeginEpoch(2, IDS[1], "").apply(nodes.state)
    assert client("SENTINEL", "master", "mymaster")[b"flags"] == b"master"
    assert sorted(message[2:] for message in subscriber.pushed) == [
        [b"+odown", b"master mymaster cache-1 6379"],
        [b"+sdown", b"master mymaster cache-1 6379"],
        [b"+slave", b"slave cache-1:6379 cache-1 6379 @ mymaster cache-2 6380"],
        [b"+slave", b"slave cache-3:6381 cache-3 6381 @ mymaster cache-2 6380"],
        [b"+switch-master", b"mymaster cache-1 6379 cache-2 6380"],
    ]


def test_sentinel_checks_the_master_only_while_it_has_subscribers() -> None:
    async def main() -> None:
        nodes = FakeCluster()
        nodes.topology.own_id = IDS[1]
        nodes.sentinel.start()
        nodes.dead.add(IDS[0])
        subscriber = Client(nodes.sentinel, nodes.clock)
        subscriber("SUBSCRIBE", "+sdown", "-sdown")
        await asyncio.sleep(1)
        nodes.dead.clear()
        await asyncio.sleep(0.26)
        assert [message[1] for message in subscriber.pushed if message[0] == b"message"] == [b"-sdown"]
        subscriber("UNSUBSCRIBE")
        await asyncio.sleep(0.26)
        assert nodes.sentinel._timer is None

    run_virtually(main())


def test_info_and_role_report_the_replicas() -> None:
    nodes = FakeCluster()
    plain = Client(nodes.node, nodes.clock)
    assert (
        b"role:master\r\nconnected_slaves:2\r\nslave0:ip=cache-2,port=6380,state=online,offset=9,lag=0\r\n"
        b"slave1:ip=cache-3,port=6381,state=send_bulk,offset=4,lag=2\r\n"
    ) in plain("INFO", "replication")
    assert plain("ROLE") == [b"master", 9, [[b"cache-2", b"6380", b"9"], [b"cache-3", b"6381", b"4"]]]
    client = nodes.client()
    nodes.delegate(IDS[2], range(60, 64))
    assert client("ROLE") == [b"master", 9, [[b"cache-2", b"16380", b"9"]]]
    nodes.topology.own_id = IDS[1]
    assert client("ROLE") == [b"slave", b"cache-1", 16379, b"connected", 9]
    nodes.links.disconnected.add(IDS[0])
    assert b"role:slave\r\nmaster_host:cache-1\r\nmaster_port:16379\r\nmaster_link_status:down" in client("INFO")
    assert b"tcp_port:16380\r\n" in client("INFO")


def test_script_flags_restrict_scripts_in_cluster_mode() -> None:
    client = FakeCluster().client()
    two_slots = "redis.call('GET', 'a') return redis.call('EXISTS', 'b')"
    with pytest.raises(CommandError, match=r"^ERR Can not run script on cluster, 'no-cluster' flag is set"):
        client("EVAL", "#!lua flags=no-cluster\nreturn 1", 1, "a")
    with pytest.raises(CommandError, match=r"^ERR Script attempted to access keys that do not hash to the same slot"):
        client("EVAL", f"#!lua\n{two_slots}", 1, "a")
    assert client("EVAL", f"#!lua flags=allow-cross-slot-keys\n{two_slots}", 1, "a") == 0
    assert client("EVAL", two_slots, 1, "a") == 0
