"""Tests that a member with lost or corrupt storage rejoins under the same id and recovers all data.

Real hosts run on simulated disks, one of which is wiped or corrupted. Any leader elected without that member must have
all acknowledged writes. After it recovers, the member must count toward a quorum again.
"""

import random
from collections.abc import AsyncIterator, Container, Iterator, Sequence
from dataclasses import replace

import pytest

from cluster.raft.core import Safeguards
from cluster.raft.core.configuration import ChangeKind, MemberChange
from cluster.raft.core.types import RecoveryStage
from cluster.raft.driver import HostOptions, ReplicaCorrupted
from cluster.raft.driver.records import RecordKind
from cluster.raft.driver.recovery import LogReplay
from runtime import Runtime
from runtime.real import EventLoopNet, SystemClock
from runtime.sim import SeededRandomness, SimDisk
from storage.wal import wal
from tests.unit.cluster.replica.in_process import InProcessCluster

pytestmark = pytest.mark.usefixtures("instant_snapshots")

SMALL = HostOptions(
    snapshot_log_bytes=600, snapshot_size_factor=0.01, trailing_entries=3, wal_segment_bytes=1_500, pin_bytes_max=3_000
)


class Journal:
    """A state machine that records commands in order."""

    def __init__(self) -> None:
        self.commands: list[bytes] = []

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[int]:
        self.commands += [command for _, command in commands]
        return [0] * len(commands)

    def snapshot(self) -> Iterator[bytes]:
        for command in list(self.commands):
            yield command + b"\n"

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        self.commands = b"".join([chunk async for chunk in chunks]).split(b"\n")[:-1]


class Cluster(InProcessCluster[int]):
    """A cluster of `Journal` replicas on simulated disks that can be wiped."""

    def __init__(self, *, size: int = 3, options: HostOptions = SMALL, groups: Sequence[int] = (1,)) -> None:
        self.disks: dict[int, SimDisk] = {}
        self.runtimes: dict[int, Runtime] = {}
        for member in range(1, size + 1):
            self.wipe(member)
        super().__init__(Journal, self.runtimes, options=options, groups=groups)
        self.written: list[bytes] = []

    def wipe(self, member: int) -> None:
        """Replaces the member's disk with an empty one."""
        disk = self.disks[member] = SimDisk(random.Random(member))
        seeded = SeededRandomness(random.Random(member + 1000 * len(self.runtimes)))
        self.runtimes[member] = Runtime(SystemClock(), seeded, disk, EventLoopNet())

    def journal(self, member: int, group: int = 1) -> list[bytes]:
        machine = self.machines[member, group]
        assert isinstance(machine, Journal)
        return machine.commands

    def stage(self, member: int, group: int = 1) -> RecoveryStage:
        return self.replica(member, group).group.core.recovery_state.stage

    async def write(self, count: int) -> None:
        leader = await self.leader()
        for _ in range(count):
            command = b"%04d" % len(self.written)
            await self.drive(self.replica(leader).propose(command, timeout_s=600))
            self.written.append(command)

    async def follower(self) -> int:
        leader = await self.leader()
        return next(member for member in self.hosts if member != leader)

    async def lose_power(self, member: int) -> None:
        await self.crash(member)
        self.disks[member].crash()

    async def wait_until_recovered(self, member: int) -> None:
        """Waits until the member has recovered and has all acknowledged commands."""
        await self.until(lambda: self.stage(member) is RecoveryStage.SETTLED and self.journal(member) == self.written)

    async def assert_counts_toward_quorum(self, member: int) -> None:
        """Stops another member and writes, which succeeds only if `member` counts toward the quorum."""
        other = next(up for up in self.hosts if up != member)
        await self.lose_power(other)
        await self.write(2)
        await self.wait_until_recovered(member)


@pytest.mark.parametrize("writes", [3, 60], ids=["from the log", "from a snapshot"])
async def test_member_recovers_from_disk_loss(writes: int) -> None:
    cluster = Cluster()
    await cluster.start()
    await cluster.write(writes)
    lost = await cluster.follower()
    await cluster.lose_power(lost)
    cluster.wipe(lost)
    await cluster.write(2)
    await cluster.boot(lost)
    assert cluster.stage(lost) is RecoveryStage.JOINING
    await cluster.wait_until_recovered(lost)
    await cluster.write(2)
    await cluster.assert_counts_toward_quorum(lost)
    await cluster.stop()


async def test_leader_recovers_from_disk_loss() -> None:
    cluster = Cluster()
    await cluster.start()
    await cluster.write(10)
    lost = await cluster.leader()
    await cluster.lose_power(lost)
    cluster.wipe(lost)
    await cluster.boot(lost)
    await cluster.wait_until_recovered(lost)
    await cluster.assert_counts_toward_quorum(lost)
    await cluster.stop()


async def test_recovering_member_does_not_count_toward_quorum() -> None:
    cluster = Cluster()
    await cluster.start()
    await cluster.write(10)
    away = await cluster.leader()
    lost = await cluster.follower()
    await cluster.lose_power(away)
    await cluster.lose_power(lost)
    cluster.wipe(lost)
    await cluster.boot(lost)
    await cluster.until(lambda: cluster.stage(lost) is RecoveryStage.RECOVERING)
    await cluster.tick(60)
    assert cluster.stage(lost) is RecoveryStage.RECOVERING
    assert "waiting for the other members to elect a leader" in cluster.replica(lost).recovery_status
    assert not any(cluster.replica(member).leadership.is_self for member in cluster.hosts)
    # The recovery stage survives a restart.
    await cluster.lose_power(lost)
    await cluster.boot(lost)
    assert cluster.stage(lost) is RecoveryStage.RECOVERING
    await cluster.boot(away)
    await cluster.wait_until_recovered(lost)
    await cluster.stop()


async def test_two_of_five_members_recover_from_disk_loss() -> None:
    cluster = Cluster(size=5)
    await cluster.start()
    await cluster.write(20)
    lost = [await cluster.follower(), await cluster.leader()]
    for member in lost:
        await cluster.lose_power(member)
        cluster.wipe(member)
    await cluster.write(2)
    for member in lost:
        await cluster.boot(member)
    for member in lost:
        await cluster.wait_until_recovered(member)
    await cluster.stop()


async def test_losing_two_of_three_disks_prevents_election() -> None:
    cluster = Cluster()
    await cluster.start()
    await cluster.write(5)
    for member in (1, 2):
        await cluster.lose_power(member)
        cluster.wipe(member)
        await cluster.boot(member)
    await cluster.until(lambda: cluster.stage(1) is cluster.stage(2) is RecoveryStage.RECOVERING)
    await cluster.tick(100)
    assert not any(cluster.replica(member).leadership.is_self for member in cluster.hosts)
    await cluster.stop()


async def test_the_first_start_waits_for_enough_members() -> None:
    cluster = Cluster()
    await cluster.boot(1)
    await cluster.boot(2)
    await cluster.tick(60)
    assert cluster.stage(1) is cluster.stage(2) is RecoveryStage.JOINING
    assert "1 of 2 responded, 2 required" in cluster.replica(1).recovery_status
    await cluster.boot(3)
    await cluster.write(1)
    assert {cluster.stage(member) for member in (1, 2, 3)} == {RecoveryStage.SETTLED}
    # After bootstrap, a majority is enough.
    for member in (1, 2, 3):
        await cluster.lose_power(member)
    await cluster.boot(3)
    await cluster.boot(1)
    await cluster.write(1)
    await cluster.stop()


@pytest.mark.parametrize("place", [130, 400], ids=["the first frame", "a later one"])
async def test_corrupt_wal_is_quarantined_and_rebuilt(place: int) -> None:
    cluster = Cluster()
    await cluster.start()
    await cluster.write(8)
    lost = await cluster.follower()
    await cluster.lose_power(lost)
    disk = cluster.disks[lost]
    name = (await disk.list("raft/wal"))[0]
    disk.flip_bit(f"raft/wal/{name}", 8 * place)
    before = disk.content(f"raft/wal/{name}")
    await cluster.boot(lost)
    assert cluster.stage(lost) is RecoveryStage.RECOVERING
    assert cluster.hosts[lost].raft.quarantined == ("raft/quarantined-1",)
    assert disk.content(f"raft/quarantined-1/wal/{name}") == before
    assert name.encode() in disk.content("raft/quarantined-1/reason")
    await cluster.wait_until_recovered(lost)
    await cluster.assert_counts_toward_quorum(lost)
    # The next start needs no recovery.
    await cluster.lose_power(lost)
    await cluster.boot(lost)
    assert cluster.stage(lost) is RecoveryStage.SETTLED
    await cluster.wait_until_recovered(lost)
    await cluster.stop()


@pytest.mark.slow
async def test_power_loss_at_every_operation_of_a_rebuild() -> None:
    # Delayed messages wait in real time, which would make the operation count nondeterministic.
    options = replace(SMALL, hold_back_s=0)

    async def prepared() -> tuple[Cluster, int]:
        cluster = Cluster(options=options)
        await cluster.start()
        await cluster.write(8)
        lost = await cluster.follower()
        await cluster.lose_power(lost)
        disk = cluster.disks[lost]
        disk.flip_bit("raft/wal/" + (await disk.list("raft/wal"))[0], 8 * 400)
        return cluster, lost

    cluster, lost = await prepared()
    begun = cluster.disks[lost].operations
    await cluster.boot(lost)
    await cluster.wait_until_recovered(lost)
    operations = cluster.disks[lost].operations - begun
    await cluster.stop()
    for lost_at in range(1, operations + 1):
        cluster, lost = await prepared()
        disk = cluster.disks[lost]
        disk.power_lost_at = disk.operations + lost_at
        try:
            await cluster.boot(lost)
            await cluster.until(lambda disk=disk: disk.power_lost)  # type: ignore[misc]
            await cluster.crash(lost)
        except OSError:
            pass
        disk.crash()
        await cluster.boot(lost)
        await cluster.wait_until_recovered(lost)
        assert len(cluster.hosts[lost].raft.quarantined) == 1, f"power lost at {lost_at}"
        await cluster.stop()


async def test_corrupt_snapshot_is_quarantined_and_group_rebuilt() -> None:
    cluster = Cluster(groups=(1, 2))
    await cluster.start()
    await cluster.leader(2)
    await cluster.drive(cluster.replica(1, 2).propose(b"other", timeout_s=600))
    await cluster.write(60)
    lost = await cluster.follower()
    await cluster.until(lambda: not cluster.replica(lost).group.taking_snapshot)
    await cluster.lose_power(lost)
    disk = cluster.disks[lost]
    names = await disk.list("raft/snapshots/1")
    for name in names:
        disk.flip_bit(f"raft/snapshots/1/{name}", 8 * 200)
    await cluster.boot(lost)
    assert cluster.stage(lost) is RecoveryStage.RECOVERING
    assert cluster.stage(lost, 2) is RecoveryStage.SETTLED, "the other group's log is good"
    assert await disk.list("raft/quarantined-1/snapshots/1") == names
    await cluster.wait_until_recovered(lost)
    await cluster.until(lambda: cluster.journal(lost, 2) == [b"other"])
    await cluster.stop()


async def test_snapshots_without_wal_trigger_recovery() -> None:
    cluster = Cluster()
    await cluster.start()
    await cluster.write(60)
    lost = await cluster.follower()
    await cluster.until(lambda: not cluster.replica(lost).group.taking_snapshot)
    await cluster.lose_power(lost)
    disk = cluster.disks[lost]
    for name in await disk.list("raft/wal"):
        await disk.remove(f"raft/wal/{name}")
    await cluster.boot(lost)
    assert cluster.stage(lost) is RecoveryStage.RECOVERING
    await cluster.wait_until_recovered(lost)
    await cluster.stop()


@pytest.mark.parametrize("size", [1, 2])
async def test_group_without_redundancy_rejects_corrupt_wal(size: int) -> None:
    cluster = Cluster(size=size)
    await cluster.start()
    await cluster.write(8)
    await cluster.lose_power(1)
    disk = cluster.disks[1]
    disk.flip_bit("raft/wal/" + (await disk.list("raft/wal"))[0], 8 * 400)
    with pytest.raises(ReplicaCorrupted):
        await cluster.boot(1)
    assert not [name for name in await disk.list("raft") if name.startswith("quarantined")]


async def test_without_the_safeguard_a_damaged_log_is_refused() -> None:
    cluster = Cluster(options=replace(SMALL, safeguards=Safeguards(recover_before_voting=False)))
    await cluster.start()
    await cluster.write(8)
    await cluster.lose_power(1)
    disk = cluster.disks[1]
    disk.flip_bit("raft/wal/" + (await disk.list("raft/wal"))[0], 8 * 400)
    with pytest.raises(ReplicaCorrupted):
        await cluster.boot(1)
    await cluster.stop()


async def test_legacy_wal_without_recovery_state_starts_active(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def record(replay: LogReplay, lsn: int, payload: bytes) -> None:
        if payload[0] != RecordKind.STANDING:
            read(replay, lsn, payload)

    read = LogReplay.apply_record
    cluster = Cluster()
    await cluster.start()
    await cluster.write(5)
    for member in (1, 2, 3):
        await cluster.lose_power(member)
    with monkeypatch.context() as patched:
        patched.setattr(LogReplay, "apply_record", record)
        await cluster.start()
    assert {cluster.stage(member) for member in (1, 2, 3)} == {RecoveryStage.SETTLED}
    await cluster.write(2)
    # The peers report that they have no record of log ids, so a joining member must assume that it lost its log.
    lost = await cluster.follower()
    await cluster.lose_power(lost)
    cluster.wipe(lost)
    await cluster.boot(lost)
    await cluster.wait_until_recovered(lost)
    assert "it will not vote until it has rebuilt it" in caplog.text
    await cluster.stop()


async def test_member_catches_up_after_power_loss_before_voting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Entries count once written, before the sync. This tolerates killing all processes, or power loss on
    one member.
    """
    monkeypatch.setattr(wal, "SYNC_DELAY_S", 3600.0)
    # The default thresholds are too high to trigger snapshots or new segments here, both of which sync.
    cluster = Cluster(options=HostOptions(counts_unsynced=True))
    await cluster.start()
    await cluster.write(30)
    syncs = [disk.syncs for disk in cluster.disks.values()]
    await cluster.write(3)
    assert [disk.syncs for disk in cluster.disks.values()] == syncs, "no task waits for a disk"
    for member in (1, 2, 3):
        await cluster.crash(member)
        cluster.disks[member].simulate_process_exit()
    for member in (1, 2, 3):
        await cluster.boot(member)
        assert cluster.stage(member) is RecoveryStage.SETTLED
    await cluster.write(3)
    lost = await cluster.follower()
    await cluster.lose_power(lost)
    await cluster.boot(lost)
    assert cluster.stage(lost) is RecoveryStage.BEHIND
    await cluster.wait_until_recovered(lost)
    await cluster.assert_counts_toward_quorum(lost)
    await cluster.stop()


async def test_full_power_loss_resumes_from_synced_entries() -> None:
    cluster = Cluster(options=replace(SMALL, counts_unsynced=True))
    await cluster.start()
    await cluster.write(30)
    for member in (1, 2, 3):
        await cluster.hosts[member].raft.log.wait_durable()
    await cluster.write(5)
    for member in (1, 2, 3):
        await cluster.lose_power(member)
    for member in (1, 2, 3):
        await cluster.boot(member)
    await cluster.leader()
    await cluster.drive(cluster.replica(1).read_barrier(timeout_s=600))
    assert len(cluster.journal(1)) >= 30
    del cluster.written[len(cluster.journal(1)) :]
    await cluster.write(1)
    for member in (1, 2, 3):
        await cluster.wait_until_recovered(member)
    await cluster.stop()


async def test_clean_shutdown_needs_no_recovery_after_power_loss() -> None:
    cluster = Cluster(options=replace(SMALL, counts_unsynced=True))
    await cluster.start()
    await cluster.write(5)
    await cluster.stop()
    for disk in cluster.disks.values():
        disk.crash()
    await cluster.boot(1)
    assert cluster.stage(1) is RecoveryStage.SETTLED
    await cluster.crash(1)


async def test_empty_initial_members_form_no_group_once_members_were_added() -> None:
    cluster = Cluster(options=replace(SMALL, has_added_members=True))
    # The second start also opens group 2, as if a crash had interrupted the first start.
    for groups in ((1,), (1, 2)):
        cluster.groups = groups
        await cluster.start()
        await cluster.tick(30)
        assert {cluster.stage(member, group) for member in (1, 2, 3) for group in groups} == {RecoveryStage.RECOVERING}
        for member in (1, 2, 3):
            await cluster.lose_power(member)


async def test_members_with_data_form_a_new_group_after_members_were_added() -> None:
    cluster = Cluster()
    await cluster.start()
    await cluster.write(1)
    for member in (1, 2, 3):
        await cluster.lose_power(member)
    cluster.options = replace(cluster.options, has_added_members=True)
    cluster.groups = (1, 2)
    await cluster.start()
    await cluster.until(lambda: all(cluster.replica(member, 2).leadership.leader for member in (1, 2, 3)))
    await cluster.stop()


async def test_members_that_started_without_the_added_members_form_no_group_later() -> None:
    cluster = Cluster()
    for member in (1, 2, 3):
        await cluster.boot(member)
        await cluster.tick(3)
        assert cluster.stage(member) is RecoveryStage.JOINING
        await cluster.lose_power(member)
    cluster.options = replace(cluster.options, has_added_members=True)
    await cluster.start()
    await cluster.tick(60)
    assert {cluster.stage(member) for member in (1, 2, 3)} == {RecoveryStage.RECOVERING}
    await cluster.stop()


async def test_an_idle_group_keeps_its_new_configuration_through_a_power_loss() -> None:
    cluster = Cluster(size=4, options=HostOptions())
    await cluster.start()
    await cluster.write(1)
    leader = await cluster.leader()
    others = {1, 2, 3, 4} - {leader}
    removed = others.pop()
    voters = others | {leader}
    cluster.replica(leader).propose_member_change(MemberChange(ChangeKind.REMOVE, removed))
    await cluster.until(lambda: all(cluster.replica(member).configuration.voters == voters for member in voters))
    await cluster.tick(2)
    for member in (1, 2, 3, 4):
        await cluster.lose_power(member)
    for member in others:  # They are a quorum of three, but not of four.
        await cluster.boot(member)
    await cluster.until(lambda: all(cluster.replica(member).leadership.leader for member in others))
    await cluster.stop()


async def test_the_only_initial_member_keeps_a_corrupt_wal_although_members_were_added() -> None:
    cluster = Cluster(size=1)
    await cluster.start()
    await cluster.write(8)
    await cluster.lose_power(1)
    cluster.disks[1].flip_bit("raft/wal/" + (await cluster.disks[1].list("raft/wal"))[0], 8 * 400)
    cluster.options = replace(cluster.options, has_added_members=True)
    with pytest.raises(ReplicaCorrupted):  # They may have been removed again.
        await cluster.boot(1)
