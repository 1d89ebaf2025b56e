"""Idle Raft hosts stop ticking, and fail over as fast and as safely as hosts that tick.

A host that never becomes quiescent behaves like a member of an earlier release, which replies to every heartbeat.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from functools import partial
from typing import Any
from unittest.mock import Mock, patch

import pytest

from cluster.raft.core.types import MessageKind
from cluster.raft.driver import HostOptions
from cluster.raft.driver.host_loop import HostLoop
from cluster.raft.driver.quiescence import QuiescentGroups
from cluster.raft.driver.stream_transport import StreamTransport
from cluster.raft.driver.transport import GroupMessage
from cluster.replica import Replica, ReplicaError
from cluster.replica.host import ReplicaHost
from net.rpc.factories import create_server, listen
from runtime import Runtime
from runtime.sim import SimulationFailed, SwarmOptions, World, run
from tests.unit.cluster.raft.driver.test_host import Journal

MEMBERS = GROUPS = (1, 2, 3)
TICK_S = 0.1
ELECTION_TICKS = 10
OPTIONS = HostOptions(tick_s=TICK_S, election_ticks=ELECTION_TICKS, heartbeat_ticks=3)


class IdleCluster:
    """Three hosts with three groups. After `start`, each member leads the group with its own ID."""

    def __init__(self, world: World, ticking: Collection[int] = ()) -> None:
        self.world = world
        self.machines = {member: world.host(f"m{member}") for member in MEMBERS}
        self.hosts: dict[int, ReplicaHost] = {}
        self.journals: dict[tuple[int, int], Journal] = {}
        self.batches: Counter[tuple[int, int]] = Counter()
        """The number of received batches by (source, target)."""
        self.messages: Counter[tuple[MessageKind, int]] = Counter()
        """The number of received messages by (kind, source)."""
        self.heard_s: dict[tuple[int, int], float] = {}
        """The time of the last heartbeat by (group, target)."""
        self._ticking = ticking

    async def start(self) -> None:
        for member in MEMBERS:
            self.boot(member)
        await self.until(lambda: len(self.hosts) == len(MEMBERS))
        for group in GROUPS:
            while (leader := await self.wait_for_leader(group, MEMBERS)) != group:
                await self.on(leader, partial(self.replica(leader, group).transfer_leadership, group))
                await asyncio.sleep(0.5)
        await self.wait_until_quiescent()
        await asyncio.sleep(1 + self.world.random_stream("phase").random())

    def boot(self, member: int) -> None:
        async def main(runtime: Runtime) -> None:
            server = create_server(net=runtime.net)
            transport = StreamTransport(
                member_id=member,
                cluster_id=1,
                addresses={each: f"m{each}:7000" for each in MEMBERS},
                net=runtime.net,
                server=server,
                random=runtime.random,
            )
            host = await ReplicaHost.open(
                runtime, "raft", member_id=member, voters=MEMBERS, transport=transport, options=OPTIONS
            )
            for group in GROUPS:
                journal = self.journals[member, group] = Journal()
                await host.open_replica(group, journal)
            receive = host.raft.receive

            def record(messages: Sequence[GroupMessage]) -> None:
                self.batches[messages[0].message.source, member] += 1
                for group, message in messages:
                    self.messages[message.kind, message.source] += 1
                    if message.kind is MessageKind.HEARTBEAT:
                        self.heard_s[group, member] = self.world.virtual_s
                receive(messages)

            host.raft.receive = record  # type: ignore[method-assign]
            if member in self._ticking:
                host.raft._may_quiesce = lambda: False  # type: ignore[method-assign]
            await listen(server, "0.0.0.0:7000")
            await server.start()
            self.hosts[member] = host
            await host.run()

        self.hosts.pop(member, None)
        self.machines[member].boot(main)

    def replica(self, member: int, group: int) -> Replica[Any]:
        return self.hosts[member].replicas[group]

    def terms(self) -> list[int]:
        return [self.replica(member, group).status.term for member in MEMBERS for group in GROUPS]

    async def on(self, member: int, action: Callable[[], object]) -> None:
        async def call() -> None:
            action()

        await self.machines[member].spawn(call(), name="action")

    async def write(self, member: int, group: int, command: bytes) -> None:
        await self.machines[member].spawn(self.replica(member, group).propose(command, timeout_s=10), name="write")

    async def until(self, condition: Callable[[], object]) -> None:
        async with asyncio.timeout(60):
            while not condition():
                await asyncio.sleep(0.02)

    async def wait_for_leader(self, group: int, among: Collection[int]) -> int:
        def leaders() -> list[int]:
            return [member for member in among if self.replica(member, group).leadership.is_self]

        await self.until(leaders)
        return leaders()[0]

    async def wait_until_quiescent(self) -> None:
        expected = [member for member in MEMBERS if member not in self._ticking]
        await self.until(lambda: all(each in self.hosts and self.hosts[each].raft.is_quiescent for each in expected))


def simulate(scenario: Callable[[IdleCluster], Awaitable[None]], seed: int = 1, ticking: Collection[int] = ()) -> None:
    async def main(world: World) -> None:
        cluster = IdleCluster(world, ticking)
        await cluster.start()
        await scenario(cluster)

    run(seed, main, options=SwarmOptions())


def test_an_idle_host_runs_no_iterations_and_replies_to_every_third_heartbeat() -> None:
    async def scenario(cluster: IdleCluster) -> None:
        turns = [host.raft.counters.turns for host in cluster.hosts.values()]
        terms = cluster.terms()
        cluster.messages.clear()
        await asyncio.sleep(27)
        assert [host.raft.counters.turns for host in cluster.hosts.values()] == turns
        assert cluster.terms() == terms
        for member in MEMBERS:
            assert cluster.messages[MessageKind.HEARTBEAT, member] == pytest.approx(2 * 90, abs=2)
            assert cluster.messages[MessageKind.HEARTBEAT_REPLY, member] == pytest.approx(2 * 30, abs=2)

    simulate(scenario)


@pytest.mark.parametrize("seed", range(5))
def test_the_leader_of_all_groups_becomes_quiescent_and_sends_one_batch_per_peer_and_interval(seed: int) -> None:
    """The groups' heartbeats are due at different ticks, so there is no tick without work."""

    async def scenario(cluster: IdleCluster) -> None:
        raft = cluster.hosts[1].raft
        with patch.object(raft, "_may_quiesce", return_value=False):
            for group in (2, 3):
                await cluster.on(group, partial(cluster.replica(group, group).transfer_leadership, 1))
            await asyncio.sleep(1)
            for group in GROUPS:
                raft.groups[group].core._core.heartbeat_elapsed = group - 1
        await asyncio.sleep(1)
        turns = raft.counters.turns
        cluster.batches.clear()
        await asyncio.sleep(9)
        assert raft.counters.turns == turns
        assert cluster.batches == pytest.approx({(1, 2): 30, (1, 3): 30, (2, 1): 10, (3, 1): 10}, abs=1)

    simulate(scenario, seed)


@pytest.mark.parametrize("ticking", [(), (2,)])
def test_an_idle_leader_steps_down_within_two_election_timeouts_of_the_last_reply(ticking: Collection[int]) -> None:
    async def scenario(cluster: IdleCluster) -> None:
        start_s = cluster.world.virtual_s
        cut_replies(cluster)
        await cluster.until(lambda: not cluster.replica(1, 1).leadership.is_self)
        assert 0.9 <= cluster.world.virtual_s - start_s <= 2 * ELECTION_TICKS * TICK_S + 0.02

    for seed in range(10):
        simulate(scenario, seed, ticking)


def test_an_idle_leader_outlasts_pauses_of_all_its_followers() -> None:
    async def scenario(cluster: IdleCluster) -> None:
        terms = cluster.terms()
        for _ in range(12):
            for member in (2, 3):
                cluster.machines[member].pause()
            await asyncio.sleep(0.6)
            for member in (2, 3):
                cluster.machines[member].resume()
            await asyncio.sleep(1.3)
        assert cluster.terms() == terms

    simulate(scenario)


def test_heartbeats_stay_on_time_when_requests_end_quiescence() -> None:
    async def scenario(cluster: IdleCluster) -> None:
        async def write_occasionally() -> None:
            for number in range(40):
                await asyncio.sleep(0.47)
                await cluster.write(2, 2, b"%d" % number)

        writes = asyncio.create_task(write_occasionally())
        while not writes.done():
            await asyncio.sleep(0.005)
            assert cluster.world.virtual_s - cluster.heard_s[1, 3] < 3 * TICK_S + 0.02

    for seed in range(3):
        simulate(scenario, seed)


@pytest.mark.parametrize("ticking", [(), (1,), (2, 3)])
def test_requests_on_an_idle_cluster_wait_for_no_timer(ticking: Collection[int]) -> None:
    async def scenario(cluster: IdleCluster) -> None:
        terms = cluster.terms()
        for member in MEMBERS:
            for request in (
                partial(cluster.replica(member, 1).propose, b"%d" % member),
                cluster.replica(member, 1).read_barrier,
            ):
                await asyncio.sleep(2.03)
                await cluster.wait_until_quiescent()
                start_s = cluster.world.virtual_s
                await cluster.machines[member].spawn(request(timeout_s=1), name="request")
                assert cluster.world.virtual_s - start_s < TICK_S / 2
        assert all(cluster.journals[member, 1].commands == [b"1", b"2", b"3"] for member in MEMBERS)
        assert cluster.terms() == terms

    simulate(scenario, ticking=ticking)


def cut_replies(cluster: IdleCluster) -> None:
    for follower in ("m2", "m3"):
        cluster.world.net.cut(follower, "m1", both=False)


def cut_heartbeats(cluster: IdleCluster) -> None:
    for follower in ("m2", "m3"):
        cluster.world.net.cut("m1", follower, both=False)


FAULTS: dict[str, Callable[[IdleCluster], None]] = {
    "crash": lambda cluster: cluster.machines[1].crash(),
    "kill": lambda cluster: cluster.machines[1].kill(),
    "pause": lambda cluster: cluster.machines[1].pause(),
    "cut heartbeats": cut_heartbeats,
    "cut replies": cut_replies,
}


async def measure_failure_detection(cluster: IdleCluster, fault: str) -> float:
    """Fails the leader of group 1, and returns the seconds until a follower campaigns. Checks that each follower
    campaigns at the tick that its election timeout prescribes, and that a new leader is elected.
    """
    cores = {member: cluster.replica(member, 1).group.core for member in (2, 3)}
    timeouts_s = {member: core._core.election_timeout * TICK_S for member, core in cores.items()}
    start_s = cluster.world.virtual_s
    FAULTS[fault](cluster)
    await cluster.until(lambda: any(core.leader != 1 for core in cores.values()))
    now_s = cluster.world.virtual_s
    due_s = min(cluster.heard_s[1, member] + timeouts_s[member] for member in cores)
    assert due_s - TICK_S <= now_s, "the follower campaigned during the leader's lease"
    assert now_s <= due_s + 0.03, "the follower campaigned late"
    await cluster.write(await cluster.wait_for_leader(1, cores), 1, b"after")
    return now_s - start_s


@pytest.mark.parametrize("fault", FAULTS)
def test_followers_detect_the_failure_of_an_idle_leader_at_their_election_timeout(fault: str) -> None:
    durations_s: list[float] = []

    async def scenario(cluster: IdleCluster) -> None:
        durations_s.append(await measure_failure_detection(cluster, fault))

    for seed, ticking in enumerate([(), (), (1,), (2,), (2, 3)]):
        simulate(scenario, seed, ticking)
    # A leader that receives nothing first steps down, after at most two quorum checks.
    election_timeouts = 4 if fault == "cut replies" else 2
    assert max(durations_s) < election_timeouts * ELECTION_TICKS * TICK_S


def test_counting_earlier_ticks_after_a_heartbeat_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(cluster: IdleCluster) -> None:
        await measure_failure_detection(cluster, "crash")

    def simulate_seeds() -> None:
        for seed in range(10):
            simulate(scenario, seed)

    monkeypatch.setattr(HostLoop, "_skip_elapsed_ticks", lambda host, quiescent: True)
    with pytest.raises(SimulationFailed, match="during the leader's lease"):
        simulate_seeds()


@pytest.mark.parametrize("fault", ["pause", "cut heartbeats", "cut replies"])
def test_a_deposed_idle_leader_serves_no_stale_read(fault: str) -> None:
    async def scenario(cluster: IdleCluster) -> None:
        await measure_failure_detection(cluster, fault)
        cluster.world.net.isolate("m1")
        cluster.machines[1].resume()
        with pytest.raises(ReplicaError):
            await cluster.machines[1].spawn(cluster.replica(1, 1).read_barrier(timeout_s=3), name="read")
        assert not cluster.replica(1, 1).leadership.is_self
        cluster.world.net.heal()
        await cluster.until(lambda: cluster.journals[1, 1].commands == [b"after"])
        await cluster.wait_until_quiescent()

    simulate(scenario)


@pytest.mark.parametrize("seed", range(3))
def test_a_pause_of_all_processes_causes_no_election(seed: int) -> None:
    async def scenario(cluster: IdleCluster) -> None:
        terms = cluster.terms()
        for pause_s in (0.45, 1.2, 3.0):
            for machine in cluster.machines.values():
                machine.pause()
            await asyncio.sleep(pause_s)
            for machine in cluster.machines.values():
                machine.resume()
            await asyncio.sleep(2.5)
        assert cluster.terms() == terms
        await cluster.wait_until_quiescent()

    simulate(scenario, seed)


def test_a_follower_that_cannot_hear_the_idle_leader_does_not_depose_it() -> None:
    async def scenario(cluster: IdleCluster) -> None:
        term = cluster.replica(1, 1).status.term
        cluster.world.net.cut("m1", "m2", both=False)
        await asyncio.sleep(10)
        assert cluster.replica(1, 1).leadership.is_self
        assert cluster.replica(1, 1).status.term == term

    simulate(scenario)


@pytest.mark.parametrize("has_lost_disk", [False, True])
def test_a_restarted_member_catches_up_without_a_request(has_lost_disk: bool) -> None:
    async def scenario(cluster: IdleCluster) -> None:
        await cluster.write(1, 1, b"x")
        await asyncio.sleep(1)
        cluster.machines[3].crash()
        if has_lost_disk:
            cluster.machines[3].wipe()
        cluster.boot(3)
        await cluster.wait_until_quiescent()
        await cluster.until(lambda: cluster.journals[3, 1].commands == [b"x"])
        cluster.machines[1].crash()
        await cluster.write(3, 1, b"y")

    simulate(scenario)


def test_an_idle_leader_can_transfer_its_leadership_at_any_tick() -> None:
    async def scenario(cluster: IdleCluster) -> None:
        for ticks in range(ELECTION_TICKS):
            leader = await cluster.wait_for_leader(1, MEMBERS)
            await asyncio.sleep(1 + ticks * TICK_S)
            transfer = cluster.hosts[leader].raft.transfer_leadership(timeout_s=TICK_S, group_id=1)
            await cluster.machines[leader].spawn(transfer, name="transfer")
            assert not cluster.replica(leader, 1).leadership.is_self

    simulate(scenario)


def test_a_removed_group_sends_no_more_heartbeats() -> None:
    async def scenario(cluster: IdleCluster) -> None:
        raft = cluster.hosts[1].raft

        async def remove() -> None:
            await raft.tombstones.write(1, "")
            await raft.remove_group(1)

        await cluster.machines[1].spawn(remove(), name="remove")
        await cluster.wait_for_leader(1, (2, 3))

    simulate(scenario)


def test_a_busy_idle_leader_repeats_overdue_heartbeats_at_the_first_check() -> None:
    """A process with a small share of the CPU may not reach its second check within the election timeout."""

    async def scenario(cluster: IdleCluster) -> None:
        raft = cluster.hosts[1].raft
        raft.options = replace(OPTIONS, busy_s_max=60)

        def count_repeated_messages(blocked_s: float) -> None:
            assert raft.is_quiescent
            now_s = asyncio.get_running_loop().time() + blocked_s
            clock = Mock(monotonic_s=lambda: now_s)
            with patch.object(raft, "_clock", clock), patch.object(raft._transport, "send") as send:
                raft._resend_heartbeats_if_busy()
            counts.append(send.call_count)

        counts: list[int] = []
        for blocked_s in (0.0, 0.5):
            await asyncio.sleep(1)
            await cluster.wait_until_quiescent()
            await cluster.on(1, partial(count_repeated_messages, blocked_s))
        assert counts == [0, 4]  # Two heartbeats of group 1, and one reply each for groups 2 and 3.

    simulate(scenario)


def test_followers_elect_a_leader_after_they_lose_the_idle_leader_one_at_a_time() -> None:
    """TiKV issues 16429 and 8216: only the follower that was cut off last has the newest entry, and it was idle."""

    async def scenario(cluster: IdleCluster) -> None:
        cluster.world.net.cut("m1", "m2")
        await cluster.write(1, 1, b"x")
        await asyncio.sleep(5)
        cluster.world.net.cut("m1", "m3")
        start_s = cluster.world.virtual_s
        assert await cluster.wait_for_leader(1, (2, 3)) == 3
        assert cluster.world.virtual_s - start_s < 2.5 * ELECTION_TICKS * TICK_S
        await cluster.until(lambda: cluster.journals[2, 1].commands == [b"x"])

    simulate(scenario)


def test_heartbeats_of_one_group_do_not_keep_the_former_leader_of_another() -> None:
    """CockroachDB issue 315: member 1 keeps sending batches to member 3 after it has stopped leading group 2."""

    async def scenario(cluster: IdleCluster) -> None:
        await cluster.on(2, partial(cluster.replica(2, 2).transfer_leadership, 1))
        await cluster.until(lambda: cluster.replica(3, 2).leadership.leader == 1)
        await cluster.wait_until_quiescent()
        cluster.world.net.cut("m2", "m3")
        await cluster.on(1, partial(cluster.replica(1, 2).transfer_leadership, 2))
        await cluster.until(lambda: cluster.replica(3, 2).leadership.leader != 1)

    simulate(scenario)


@pytest.mark.parametrize("ticking", [(), (2,)])
def test_idle_hosts_with_different_clock_rates_hold_no_election(ticking: Collection[int]) -> None:
    """CockroachDB issue 9372 and TiKV issue 7747. The drift moves the heartbeats through every phase."""

    async def main(world: World) -> None:
        cluster = IdleCluster(world, ticking)
        await cluster.start()
        assert len({machine.initial_rate for machine in cluster.machines.values()}) == len(MEMBERS)
        terms = cluster.terms()
        await asyncio.sleep(60)
        assert cluster.terms() == terms

    run(1, main, options=SwarmOptions(clock_drift_max=0.15))


@pytest.mark.parametrize("seed", range(3))
def test_known_batches_have_the_same_effect_as_stepping_each_message(seed: int) -> None:
    def run_and_record(step: Any) -> list[object]:
        observed: list[object] = []

        async def scenario(cluster: IdleCluster) -> None:
            for number in range(3):
                await asyncio.sleep(2.17)
                await cluster.write(2, 1, b"%d" % number)
            await asyncio.sleep(2)
            observed.extend([await measure_failure_detection(cluster, "pause"), cluster.messages, cluster.heard_s])

        with patch.object(QuiescentGroups, "step", step):
            simulate(scenario, seed)
        return observed

    assert run_and_record(QuiescentGroups.step) == run_and_record(QuiescentGroups._step_each)


def stall_disk(cluster: IdleCluster, member: int) -> None:
    cluster.hosts[member].raft.log._wal.sync_policy.is_inline = False
    cluster.machines[member].disk.sync_latency_s = 600


def test_an_isolated_leader_with_a_stalled_disk_steps_down() -> None:
    """etcd issue 13527: the stalled write blocked the ticks, and with them the quorum check."""

    async def scenario(cluster: IdleCluster) -> None:
        stall_disk(cluster, 1)
        cluster.world.net.isolate("m1")
        start_s = cluster.world.virtual_s
        with pytest.raises(ReplicaError):
            await cluster.machines[1].spawn(cluster.replica(1, 1).propose(b"x", timeout_s=0.5), name="write")
        assert cluster.hosts[1].raft.groups[1].writes_in_flight
        await cluster.until(lambda: not cluster.replica(1, 1).leadership.is_self)
        assert cluster.world.virtual_s - start_s <= 2 * ELECTION_TICKS * TICK_S + 0.02

    simulate(scenario)


def test_followers_commit_writes_after_the_disk_of_an_idle_leader_stalls() -> None:
    """TiKV issue 18916: hibernating regions were unavailable for ten minutes."""

    async def scenario(cluster: IdleCluster) -> None:
        stall_disk(cluster, 1)
        for command in (b"x", b"y"):
            await cluster.write(2, 1, command)
            await asyncio.sleep(3)
        assert cluster.hosts[1].raft.groups[1].writes_in_flight
        assert cluster.journals[3, 1].commands == [b"x", b"y"]

    simulate(scenario)


def test_an_idle_leader_reports_only_a_stopped_follower_as_lagging() -> None:
    """TiKV issue 10017 and TiFlash issue 1218: idle or restarted followers were reported as down."""

    async def scenario(cluster: IdleCluster) -> None:
        leader = cluster.replica(1, 1)
        for _ in range(100):
            await asyncio.sleep(0.07)
            assert not leader.lagging_members
        cluster.machines[3].kill()
        await cluster.until(lambda: leader.lagging_members == {3})
        cluster.boot(3)
        await cluster.until(lambda: not leader.lagging_members)

    simulate(scenario)


@pytest.mark.parametrize("ticking", [(), (3,)])
def test_restarted_followers_serve_reads_and_keep_the_idle_leader(ticking: Collection[int]) -> None:
    """TiKV issue 12166 and pull requests 6648 and 19219: a restarted follower lacks the leader and its commit index."""

    async def scenario(cluster: IdleCluster) -> None:
        term = cluster.replica(1, 1).status.term
        for member in (2, 3):
            await cluster.write(1, 1, b"%d" % member)
            await cluster.wait_until_quiescent()
            cluster.machines[member].crash()
            cluster.boot(member)
            await cluster.until(lambda: len(cluster.hosts) == len(MEMBERS))
            await cluster.machines[member].spawn(cluster.replica(member, 1).read_barrier(timeout_s=2), name="read")
            assert cluster.journals[member, 1].commands[-1] == b"%d" % member
        assert cluster.replica(1, 1).status.term == term

    simulate(scenario, ticking=ticking)
