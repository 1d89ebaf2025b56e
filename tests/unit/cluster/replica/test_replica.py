"""Tests of a three-member cluster: acknowledged commands are applied exactly once, and reads are linearizable.

Real hosts run on simulated disks and an in-memory network, with ticks driven by the test. The state machine records all
commands, which exposes loss, duplication and reordering.
"""

import asyncio
import logging
import random
from collections.abc import AsyncIterator, Container, Sequence
from functools import partial

import pytest

from cluster.raft.core.types import EntryKind, LogEntry, MessageKind, RaftMessage
from cluster.raft.driver import GroupMessage, HostOptions, ReplicaCorrupted
from cluster.replica import Leadership, NoLeader, Overloaded, ProposalTimeout, ReadTimeout, ReplicaStopped, Replicated
from cluster.replica import proposals as proposals_module
from cluster.replica.interface import DeferredCommandResult
from runtime import Runtime, SyncFailed
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from tests.unit.cluster.replica.journal_cluster import Cluster, Journal

pytestmark = pytest.mark.usefixtures("instant_snapshots")


class ResetClock(SystemClock):
    """The clock of a machine that rebooted with a dead clock battery."""

    def wall_s(self) -> float:
        return 1_000.0


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    cluster = Cluster()
    await cluster.start()
    yield cluster
    await cluster.stop()


@pytest.mark.parametrize("snapshots", [False, True], ids=["by the log", "by a snapshot"])
async def test_member_can_write_after_disk_loss_and_clock_reset(*, snapshots: bool) -> None:
    options = HostOptions(snapshot_log_bytes=600, snapshot_size_factor=0.01, trailing_entries=3) if snapshots else None
    cluster = Cluster(options=options)
    await cluster.start()
    leader = await cluster.leader()
    lost = next(member for member in (1, 2, 3) if member != leader)
    for number in range(40):
        await cluster.propose(lost, b"before %d" % number)
    await cluster.power_cut(lost)
    empty = SimDisk(random.Random(9))
    cluster._runtimes[lost] = Runtime(ResetClock(), SeededRandomness(random.Random(9)), empty, EventLoopNet())  # type: ignore[index]
    await cluster.boot(lost)
    # Proposals in flight during a snapshot install are indeterminate, so wait for the snapshot first.
    await cluster.drive(cluster.replica(lost).read_barrier(timeout_s=60))
    for number in range(3):
        await cluster.propose(lost, b"after %d" % number)
    journal = await cluster.converge()
    assert journal == [b"before %d" % number for number in range(40)] + [b"after %d" % number for number in range(3)]
    await cluster.stop()


async def test_elects_and_applies_from_every_member(cluster: Cluster) -> None:
    await cluster.leader()
    as_interface: Replicated[int] = cluster.replica(1)
    assert as_interface.member_id == 1
    for member in (1, 2, 3):
        await cluster.propose(member, b"from %d" % member)
    assert await cluster.converge() == [b"from 1", b"from 2", b"from 3"]


async def test_concurrent_proposals_are_batched(cluster: Cluster) -> None:
    leader = await cluster.leader()
    appends = cluster.hosts[leader].raft.log.appends
    replica = cluster.replica(leader)

    async def all_of_them() -> list[int]:
        return await asyncio.gather(*(replica.propose(b"%d" % number, timeout_s=60) for number in range(500)))

    results = await cluster.drive(all_of_them())
    assert sorted(results) == list(range(1, 501))
    assert await cluster.converge() == [b"%d" % number for number in range(500)]
    assert cluster.hosts[leader].raft.log.appends - appends < 50


async def test_any_member_can_crash_and_rejoin(cluster: Cluster) -> None:
    for victim in (1, 2, 3):
        leader = await cluster.leader()
        await cluster.propose(leader, b"before %d" % victim)
        await cluster.power_cut(victim)
        leader = await cluster.leader()
        await cluster.propose(leader, b"without %d" % victim)
        await cluster.boot(victim)
        await cluster.converge()
    expected = [word + b" %d" % victim for victim in (1, 2, 3) for word in (b"before", b"without")]
    assert await cluster.converge() == expected


async def test_full_power_loss_keeps_acknowledged_commands(cluster: Cluster) -> None:
    for start in range(3):
        leader = await cluster.leader()
        for number in range(5):
            await cluster.propose(leader, b"%d.%d" % (start, number))
        await cluster.power_cut(1, 2, 3)
        for member in (1, 2, 3):
            await cluster.boot(member)
        assert await cluster.converge() == [b"%d.%d" % (past, n) for past in range(start + 1) for n in range(5)]


async def test_a_leader_change_neither_loses_nor_repeats_a_command(cluster: Cluster) -> None:
    """A forwarded command is applied once, even if it is lost with the old leader or proposed twice."""
    leader = await cluster.leader()
    follower = next(member for member in (1, 2, 3) if member != leader)
    third = ({1, 2, 3} - {leader, follower}).pop()
    await cluster.propose(leader, b"first")
    # The leader commits the command, but the forwarding follower does not receive it.
    cluster.network.cut(leader, follower)
    work = asyncio.create_task(cluster.replica(follower).propose(b"moved", timeout_s=60))
    await cluster.tick(3)
    assert not work.done()
    assert b"moved" in cluster.journal(third)
    await cluster.power_cut(leader)
    cluster.network.heal()
    await cluster.until(work.done)
    await work
    await cluster.boot(leader)
    assert await cluster.converge() == [b"first", b"moved"]
    assert cluster.replica(follower).reproposals > 0


async def test_lost_and_duplicated_messages_are_tolerated() -> None:
    cluster = Cluster(seed=5)
    await cluster.start()
    chance = random.Random(7)
    cluster.network.lose = lambda source, target, message: chance.random() < 0.2
    cluster.network.repeat = lambda source, target, message: chance.random() < 0.2
    work = [
        asyncio.create_task(cluster.replica(1 + number % 3).propose(b"%d" % number, timeout_s=60))
        for number in range(60)
    ]
    await cluster.until(lambda: all(task.done() for task in work))
    for task in work:
        await task
    cluster.network.lose = None
    journal = await cluster.converge()
    assert sorted(journal) == sorted(b"%d" % number for number in range(60))
    assert sum(cluster.replica(member).duplicates for member in (1, 2, 3)) > 0
    await cluster.stop()


async def test_read_barrier_blocks_on_deposed_leader(cluster: Cluster) -> None:
    old = await cluster.leader()
    await cluster.propose(old, b"old")
    others = {1, 2, 3} - {old}
    cluster.network.partition({old}, others)
    barrier = asyncio.create_task(cluster.replica(old).read_barrier(timeout_s=60))
    new_leader = 0

    def moved() -> bool:
        nonlocal new_leader
        new_leader = next((member for member in others if cluster.replica(member).leadership.is_self), 0)
        return new_leader != 0

    await cluster.until(moved)
    await cluster.propose(new_leader, b"new")
    await cluster.tick(10)
    assert not barrier.done()
    cluster.network.heal()
    await cluster.until(barrier.done)
    await barrier
    assert cluster.journal(old) == [b"old", b"new"]


async def test_read_barriers_share_rounds_and_work_on_followers(cluster: Cluster) -> None:
    leader = await cluster.leader()
    for member in (1, 2, 3):
        await cluster.propose(leader, b"for %d" % member)
        replica = cluster.replica(member)

        async def many() -> None:
            await asyncio.gather(*(replica.read_barrier(timeout_s=60) for _ in range(200)))  # noqa: B023

        rounds = replica._reads.rounds
        await cluster.drive(many())
        assert cluster.journal(member)[-1] == b"for %d" % member
        assert replica._reads.rounds - rounds <= 2


async def test_errors_distinguish_definite_and_indefinite_failures(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = await cluster.leader()
    replica = cluster.replica(leader)
    cluster.network.partition({leader}, {1, 2, 3} - {leader})
    with pytest.raises(ProposalTimeout):
        await replica.propose(b"lost?", timeout_s=0.01)
    with pytest.raises(ReadTimeout):
        await replica.read_barrier(timeout_s=0.01)
    await cluster.until(lambda: replica.leadership.leader == 0)
    with pytest.raises(NoLeader):
        await replica.propose(b"never", timeout_s=0.01)
    monkeypatch.setattr(proposals_module, "PENDING_BYTES_MAX", 10)
    with pytest.raises(Overloaded):
        await replica.propose(b"far too long", timeout_s=1)
    proposing = asyncio.create_task(replica.propose(b"short", timeout_s=60))
    reading = asyncio.create_task(replica.read_barrier(timeout_s=60))
    await asyncio.sleep(0)
    replica.reject_requests("the disk is full")
    for refused in (proposing, reading, replica.propose(b"short", timeout_s=60), replica.read_barrier(timeout_s=60)):
        with pytest.raises((NoLeader, ReadTimeout), match="the disk is full"):
            await refused
    replica.reject_requests("")
    waiting = asyncio.create_task(replica.propose(b"short", timeout_s=60))
    await asyncio.sleep(0)
    await cluster.hosts[leader].stop(hand_over_s=0)
    with pytest.raises(ReplicaStopped):
        await waiting


async def test_leadership_changes_are_reported_in_order(cluster: Cluster) -> None:
    seen: list[Leadership] = []
    cluster.replica(1).on_leadership(seen.append)
    leader = await cluster.leader()
    await cluster.tick(5)
    assert seen[-1].leader == leader
    assert seen[-1].is_self == (leader == 1)
    assert [item.term for item in seen] == sorted(item.term for item in seen)
    target = next(member for member in (1, 2, 3) if member != leader)
    cluster.replica(leader).transfer_leadership(target)
    await cluster.until(lambda: seen[-1].leader == target)


async def test_leader_loss_and_election_are_logged(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO)
    old = await cluster.leader()
    await cluster.crash(old)
    caplog.clear()
    new = await cluster.leader()
    await cluster.propose(new, b"x")
    told = [record.message for record in caplog.records if record.name.endswith("leadership_log")]
    assert f"{old:x} was the leader and is unreachable" in told
    assert told[-1] == f"{new:x} is the leader"


async def test_graceful_stop_transfers_leadership(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await cluster.tick(2)
    host = cluster.hosts.pop(leader)
    # No ticks pass, so only a leadership transfer can produce a new leader.
    await host.stop(hand_over_s=10)
    for _ in range(100):
        await asyncio.sleep(0)
    assert any(cluster.replica(member).leadership.is_self for member in cluster.hosts)


@pytest.mark.slow
async def test_large_forwarded_batch_is_split(cluster: Cluster) -> None:
    leader = await cluster.leader()
    follower = next(member for member in (1, 2, 3) if member != leader)
    sizes: list[int] = []

    def measure(source: int, target: int, message: GroupMessage) -> bool:
        if message.message.kind is MessageKind.PROPOSE:
            sizes.append(sum(len(entry.data) for entry in message.message.entries))
        return False

    cluster.network.lose = measure
    replica = cluster.replica(follower)

    async def all_of_them() -> None:
        await asyncio.gather(*(replica.propose(bytes(1_000_000), timeout_s=60) for _ in range(20)))

    await cluster.drive(all_of_them())
    assert len(await cluster.converge()) == 20
    assert max(sizes) < proposals_module.PROPOSE_BYTES_MAX + 10_000


SMALL = HostOptions(snapshot_log_bytes=2_000, snapshot_size_factor=0.1, trailing_entries=5)


async def fill(cluster: Cluster, first: int, count: int) -> None:
    leader = await cluster.leader()
    for number in range(first, first + count):
        await cluster.propose(leader, b"%05d" % number)


async def test_lagging_member_installs_durable_snapshot() -> None:
    cluster = Cluster(options=SMALL)
    await cluster.start()
    await fill(cluster, 0, 20)
    leader = await cluster.leader()
    away = next(member for member in (1, 2, 3) if member != leader)
    await cluster.power_cut(away)
    await fill(cluster, 20, 200)
    log = cluster.replica(leader).group.log
    assert log.first_index() > 50
    await cluster.boot(away)
    expected = [b"%05d" % number for number in range(220)]
    assert await cluster.converge() == expected
    assert cluster.hosts[away].raft.counters.snapshots_installed == 1
    await cluster.power_cut(1, 2, 3)
    for member in (1, 2, 3):
        await cluster.boot(member)
    assert await cluster.converge() == expected
    for disk in cluster.disks.values():
        names = await disk.list("raft/snapshots/1")
        assert len(names) == 1
        assert names[0].endswith(".snap")
    await cluster.stop()


async def test_snapshot_includes_deduplication_table() -> None:
    """A member must detect a late duplicate of a command that it received only through a snapshot."""
    cluster = Cluster(options=SMALL)
    await cluster.start()
    leader = await cluster.leader()
    away = next(member for member in (1, 2, 3) if member != leader)
    await cluster.power_cut(away)
    await fill(cluster, 0, 100)
    await cluster.boot(away)
    journal = list(await cluster.converge())
    group = cluster.replica(leader).group
    old = group.log.entries(group.log.last_index(), group.log.last_index() + 1, 1000)
    assert cluster.hosts[away].raft.counters.snapshots_installed == 1
    group.core.propose([old[0].data])
    cluster.hosts[leader].raft.schedule(group)
    await cluster.tick(3)
    assert await cluster.converge() == journal
    assert cluster.replica(away).duplicates == 1
    await cluster.power_cut(1, 2, 3)
    for member in (1, 2, 3):
        await cluster.boot(member)
    group = cluster.replica(await cluster.leader()).group
    group.core.propose([old[0].data])
    assert await cluster.converge() == journal
    await cluster.stop()


async def test_interrupted_snapshot_transfer_resumes() -> None:
    cluster = Cluster(options=SMALL)
    await cluster.start()
    leader = await cluster.leader()
    away = next(member for member in (1, 2, 3) if member != leader)
    await cluster.power_cut(away)
    big = bytes(200_000)
    for _ in range(12):
        await cluster.propose(leader, big)
    cluster.network.break_snapshots_after_bytes = 600_000
    await cluster.until(lambda: not cluster.replica(leader).group.taking_snapshot)
    await cluster.boot(away)
    assert len(await cluster.converge()) == 12
    file_bytes = cluster.replica(leader).group.since_snapshot.snapshot_bytes
    assert file_bytes > 2_000_000
    assert cluster.network.snapshot_bytes < 1.3 * file_bytes
    await cluster.stop()


async def test_groups_share_a_host_and_its_log() -> None:
    cluster = Cluster(groups=(1, 2, 9), options=SMALL)
    await cluster.start()
    for group in (1, 2, 9):
        leader = await cluster.leader(group)
        for number in range(30):
            await cluster.propose(leader, b"%d in %d" % (number, group), group=group)
    await cluster.power_cut(1, 2, 3)
    for member in (1, 2, 3):
        await cluster.boot(member)
    for group in (1, 2, 9):
        assert await cluster.converge(group) == [b"%d in %d" % (number, group) for number in range(30)]
    await cluster.stop()


async def test_a_failed_sync_stops_the_host(cluster: Cluster) -> None:
    leader = await cluster.leader()
    cluster.disks[leader].fail_syncs = 1
    work = asyncio.create_task(cluster.replica(leader).propose(b"x", timeout_s=60))
    await cluster.until(cluster.runs[leader].done)
    with pytest.raises(SyncFailed):
        await cluster.runs[leader]
    with pytest.raises(ReplicaStopped):
        await work


async def test_state_machine_exception_stops_host() -> None:
    class Broken(Journal):
        def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[int]:
            raise ZeroDivisionError("a bug")

    cluster = Cluster(factory=Broken, size=1)
    await cluster.start()
    await cluster.leader()
    work = asyncio.create_task(cluster.replica(1).propose(b"x", timeout_s=60))
    await cluster.until(cluster.runs[1].done)
    with pytest.raises(ZeroDivisionError):
        await cluster.runs[1]
    with pytest.raises(ReplicaStopped):
        await work


async def test_snapshot_corruption_error_names_file() -> None:
    cluster = Cluster(options=SMALL, size=1)
    await cluster.start()
    await fill(cluster, 0, 100)
    await cluster.until(lambda: not cluster.replica(1).group.taking_snapshot)
    await cluster.stop()
    (name,) = await cluster.disks[1].list("raft/snapshots/1")
    path = f"raft/snapshots/1/{name}"
    cluster.disks[1].crash()
    cluster.disks[1].flip_bit(path, 8 * 300)
    with pytest.raises(ReplicaCorrupted) as caught:
        await cluster.boot(1)
    assert caught.value.file == path


def _is_append(source: int, target: int, message: GroupMessage) -> bool:
    return message.message.kind is MessageKind.APPEND


async def test_cancelled_proposal_is_not_reproposed(cluster: Cluster) -> None:
    leader = await cluster.leader()
    cluster.network.lose = _is_append
    work = asyncio.create_task(cluster.replica(leader).propose(b"x", timeout_s=60))
    await cluster.tick()
    work.cancel()
    await asyncio.wait([work])
    assert work.cancelled()
    reproposals = cluster.replica(leader).reproposals
    await cluster.tick(30)
    assert cluster.replica(leader).reproposals == reproposals


async def test_malformed_entries_are_skipped_consistently(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await cluster.propose(leader, b"before")
    for data in (b"", b"short", b"\xff" * 50):
        cluster.replica(leader).group.core.propose([data])
    await cluster.propose(leader, b"after")
    assert await cluster.converge() == [b"before", b"after"]
    assert [cluster.replica(member).malformed for member in (1, 2, 3)] == [2, 2, 2]
    await cluster.power_cut(1, 2, 3)
    await cluster.start()
    assert await cluster.converge() == [b"before", b"after"]


async def test_leader_drops_malformed_forwarded_proposal(cluster: Cluster) -> None:
    leader = await cluster.leader()
    follower = next(member for member in (1, 2, 3) if member != leader)
    before = cluster.replica(leader).status.last_index
    entries = (LogEntry(0, 0, EntryKind.COMMAND, b"short"),)
    host = cluster.hosts[leader].raft
    dropped = host.counters.messages_dropped
    host.receive([GroupMessage(1, RaftMessage(MessageKind.PROPOSE, follower, leader, entries=entries))])
    await cluster.until(lambda: host.counters.messages_dropped > dropped)
    assert cluster.replica(leader).status.last_index == before


class SlowJournal(Journal):
    """A journal that takes several event-loop iterations for commands that start with `slow`."""

    def apply(  # type: ignore[override]
        self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()
    ) -> list[int | DeferredCommandResult[int]]:
        results: list[int | DeferredCommandResult[int]] = []
        for entry in commands:
            if entry[1].startswith(b"slow"):
                return [*results, DeferredCommandResult(partial(self._apply_slowly, entry))]
            results += super().apply([entry])
        return results

    async def _apply_slowly(self, entry: tuple[int, bytes]) -> int:
        for _ in range(100):
            await asyncio.sleep(0)
        (result,) = super().apply([entry])
        return result


async def test_slow_command_keeps_order_and_blocks_reads() -> None:
    options = HostOptions(snapshot_log_bytes=600, snapshot_size_factor=0.01, trailing_entries=3)
    cluster = Cluster(options=options, factory=SlowJournal)
    await cluster.start()
    leader = await cluster.leader()
    away = next(member for member in (1, 2, 3) if member != leader)
    await cluster.power_cut(away)
    replica = cluster.replica(leader)

    async def propose(number: int) -> int:
        return await replica.propose(b"slow %d" % number if number % 4 == 0 else b"%d" % number, timeout_s=60)

    async def read_after(number: int) -> bool:
        place = await propose(number)
        await replica.read_barrier(timeout_s=60)
        return len(cluster.journal(leader)) >= place

    async def all_of_them() -> list[int]:
        return await asyncio.gather(*map(propose, range(60)))

    results = await cluster.drive(all_of_them())
    assert sorted(results) == list(range(1, 61))
    assert await cluster.drive(read_after(100))
    await cluster.boot(away)
    journal = await cluster.converge()
    assert len(journal) == len(set(journal)) == 61
    assert [journal[place - 1].split()[-1] for place in results] == [b"%d" % number for number in range(60)]
    await cluster.stop()


class BlockingJournal(SlowJournal):
    """A journal that blocks slow commands until `may_go_on` is set."""

    applying = 0
    may_go_on: asyncio.Event

    async def _apply_slowly(self, entry: tuple[int, bytes]) -> int:
        BlockingJournal.applying += 1
        await self.may_go_on.wait()
        return await super()._apply_slowly(entry)


async def test_proposal_being_applied_does_not_time_out() -> None:
    """Otherwise the caller would get an indeterminate result."""
    BlockingJournal.may_go_on = asyncio.Event()
    cluster = Cluster(factory=BlockingJournal)
    await cluster.start()
    replica = cluster.replica(await cluster.leader())
    asked = asyncio.create_task(replica.propose(b"slow", timeout_s=60))
    await cluster.until(lambda: BlockingJournal.applying == 3)
    (sequence,) = replica._proposals.pending
    replica._proposals._on_timeout(sequence, 60)
    BlockingJournal.may_go_on.set()
    assert await asked == 1
    await cluster.stop()


@pytest.mark.parametrize(("accepts_views", "kind"), [(False, bytes), (True, memoryview)])
async def test_commands_are_views_only_if_the_state_machine_accepts_them(kind: type, *, accepts_views: bool) -> None:
    cluster = Cluster(factory=type("ViewJournal", (Journal,), {"accepts_views": accepts_views}))
    await cluster.start()
    try:
        await cluster.propose(await cluster.leader(), b"command")
        (command,) = await cluster.converge()
        assert type(command) is kind
        assert command == b"command"
    finally:
        await cluster.stop()
