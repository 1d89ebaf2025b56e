"""Range shards stay linearizable while they split, and the removal of each safety mechanism is detected.

`ORRERY_SHARD_SEEDS=100 pytest tests/sim/cluster/test_range_shards.py -k random_faults` runs more seeds.
"""

import asyncio
import logging
import os
import textwrap
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from cluster.deployment.catalog import SERVICES
from cluster.raft.core.types import Configuration, SnapshotMeta
from cluster.raft.driver.startup import GroupOrigin
from cluster.replica import Command, ProposalTimeout, Query, range_machine, range_shards
from cluster.replica.range_machine import RangeMachine
from cluster.replica.range_shards import RangeShards
from cluster.replica.range_state import RangeState, ShardDescriptor, SpansShards
from cluster.replica.record_disk import RecordDisk
from cluster.replica.split_policy import SplitPolicy
from cluster.service.sharded import ShardedService
from lab.sim.cluster import SimCluster
from lab.sim.faults.network import Isolate
from lab.sim.faults.processes import Kill, Pause
from lab.sim.membership_changes import MembershipOperator
from plugin.backup.service import ServiceBackup
from runtime.sim import SimulationFailed, SwarmOptions, World, run
from runtime.tasks import TaskScope
from tests.sim.cluster.shard_service import KEYS, SPEC, Append, ListsCluster, ListsService, Violation
from tests.sim.services.test_backup import back_up_wipe_and_restore
from tests.waiting import until

Scenario = Callable[[ListsCluster], Awaitable[None]]
SPLIT_STEPS = [
    "lsm.checkpoint.before_link",
    "lsm.checkpoint.before_manifest",
    range_shards.CHECKPOINT_OPENED,
    range_shards.CHILD_FLUSHED,
    range_shards.CHILD_OPENED,
    range_machine.PARENT_UPDATED,
]


@pytest.fixture(autouse=True)
def service(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SERVICES, "lists", SPEC)


def simulate(scenario: Scenario, seed: int = 1, *, has_swarm_options: bool = False) -> None:
    async def main(world: World) -> None:
        cluster = ListsCluster(world)
        cluster.boot_all()
        await cluster.settle()
        await asyncio.sleep(1)
        await scenario(cluster)
        await cluster.audit()

    run(seed, main, options=None if has_swarm_options else SwarmOptions())


async def splits_under_load(cluster: ListsCluster) -> None:
    cluster.pause_s = 0.004
    await asyncio.sleep(0.3)
    cluster.errors.clear()
    for key in (b"i", b"e", b"m"):
        await cluster.split(key)
    assert not cluster.errors
    cluster.pause_s = 0.3
    await cluster.settle()
    shards = cluster.shards_on(cluster.members[0])
    assert [shard.state.descriptor.low for shard in shards.shards] == [b"", b"e", b"i", b"m"]
    assert not any(service.host.raft.counters.snapshots_installed for service in cluster.services.values())

    async def propose_two_keys() -> None:
        await shards.propose([b"x", b"y"], Append(b"x", 0))
        with pytest.raises(SpansShards):
            await shards.propose([b"d", b"e"], Append(b"d", 0))

    await cluster.members[0].spawn(propose_two_keys(), name="two keys")


def test_members_stay_ready_during_a_split():
    async def scenario(cluster: ListsCluster) -> None:
        splitting = asyncio.ensure_future(cluster.split(b"i"))
        saw_no_leader = False
        while not splitting.done() or not cluster.is_settled():
            assert all(check.ok for service in cluster.services.values() for check in service.checks())
            replicas = [replica for service in cluster.services.values() for replica in service.host.replicas.values()]
            saw_no_leader |= not all(replica.leadership.leader for replica in replicas)
            await asyncio.sleep(0.001)
        assert saw_no_leader

    simulate(scenario)


def test_the_shards_share_the_memory_for_trailing_entries(monkeypatch):
    monkeypatch.setattr("cluster.replica.shards.TRAILING_BYTES_MAX", 600)

    async def scenario(cluster: ListsCluster) -> None:
        await cluster.split(b"i")
        await asyncio.sleep(8)
        raft = cluster.services[cluster.members[0].name].host.raft
        raft.options = replace(raft.options, trailing_entries=1000)
        before = {group: group.log.snapshot() for group in raft.groups.values()}
        await cluster.compact_logs()
        await cluster.until(lambda: all(group.log.snapshot() != old for group, old in before.items()), "snapshots")
        for log in (group.log for group in before):
            kept = log.entries(log.first_index(), log.snapshot().index + 1, 1 << 30)
            assert 200 < sum(len(entry.data) for entry in kept) <= 300

    simulate(scenario)


def follower(cluster: ListsCluster):
    return next(host for host in cluster.members if not cluster.shards_on(host).shards[0].replica.leadership.is_self)


async def crash_at_each_step(cluster: ListsCluster) -> None:
    for step, key in zip(SPLIT_STEPS, KEYS[:0:-2], strict=False):
        victim = cluster.world.random.choice(cluster.members)
        cluster.world.sites.arm(victim, step)
        await cluster.split(key)
        await cluster.until(lambda victim=victim: victim.process is None, "the crash")
        cluster.world.sites.disarm(step)
        cluster.heal()
        await cluster.settle()


async def power_loss_after_split(cluster: ListsCluster) -> None:
    """All members replay the split, after the child has accepted writes and compacted its log."""
    await cluster.split(b"c")
    await asyncio.sleep(2)
    for host in cluster.members:
        child = cluster.shards_on(host).shards[1].replica.group
        await cluster.call(host, partial(cluster.services[host.name].host.raft.snapshots.take_snapshot, child))
    await asyncio.sleep(0.5)
    for host in cluster.members:
        host.crash()


async def power_loss_before_flush(cluster: ListsCluster) -> None:
    await cluster.split(b"c")
    await asyncio.sleep(0.5)
    for host in cluster.members:
        host.crash()


async def member_misses_splits(cluster: ListsCluster) -> None:
    """Two members split a shard twice and keep serving. The third receives the result as snapshots."""
    absent = follower(cluster)
    absent.kill()
    cluster.errors.clear()
    await cluster.split(b"i")
    await cluster.split(b"e")
    await asyncio.sleep(1)
    assert not cluster.errors
    await cluster.compact_logs()
    await asyncio.sleep(1)
    cluster.boot(absent)
    await cluster.settle()
    assert cluster.services[absent.name].host.raft.counters.snapshots_installed >= 3


async def member_loses_disk(cluster: ListsCluster) -> None:
    """A member that replays the split on a new disk must not vote in the child, whose writes it has lost."""
    lagging = follower(cluster)
    await cluster.split(b"c")
    await cluster.settle()
    wiped, holder = [host for host in cluster.members if host is not lagging]
    # Only the child is cut off, so that the wiped member can replay the parent's log.
    child = cluster.shards_on(lagging).shards[1].group
    hidden = cluster.services[lagging.name].host.raft.groups[child]
    hidden.core.step = lambda message: None
    await asyncio.sleep(4)
    wiped.kill()
    wiped.wipe()
    held = cluster.services[holder.name].host.raft.groups[child]
    held.core.step = held.core.tick = lambda *_, **__: None
    del hidden.core.step
    cluster.boot(wiped)
    await asyncio.sleep(8)
    assert cluster.has_split(wiped, b"c")
    del held.core.step, held.core.tick


async def result_is_lost(cluster: ListsCluster) -> None:
    """A command is applied before a split, but its proposer sees neither until it receives a snapshot."""
    proposer = follower(cluster)
    shards = cluster.shards_on(proposer)
    core = shards.shards[0].replica.group.core
    core.step = lambda message: None
    request = proposer.spawn(cluster.request(shards, b"p", is_write=True), name="request")
    await cluster.split(b"i")
    await cluster.compact_logs()
    await asyncio.sleep(0.3)
    del core.step
    await request


async def two_members_skip_split(cluster: ListsCluster) -> None:
    """Only one member has the child's data, and two open it empty. They must not elect one of themselves."""
    holder = next(host for host in cluster.members if cluster.shards_on(host).shards[0].replica.leadership.is_self)
    others = [host for host in cluster.members if host is not holder]
    await holder.spawn(cluster.request(cluster.shards_on(holder), b"p", is_write=True), name="request")
    groups = [cluster.shards_on(host).shards[0].replica.group for host in others]
    for group in groups:
        group.pause_applying()
    await cluster.split(b"i")
    await cluster.until(lambda: len(cluster.shards_on(holder).shards) == 2, "the child")
    child = cluster.shards_on(holder).shards[1].replica.group.core
    child.step = child.tick = lambda *_, **__: None
    for host, group in zip(others, groups, strict=True):
        # Installing the holder's state directly stands for a snapshot that overtakes the split entry.
        host.spawn(_install_state(cluster.shards_on(holder).shards[0], group), name="install")
    await asyncio.sleep(5)
    del child.step, child.tick


async def _install_state(source, group) -> None:
    status = source.replica.status
    chunks = list(source.replica.snapshot())

    async def stream():
        for chunk in chunks:
            yield chunk

    await asyncio.sleep(0.5)  # The member learns the commit index.
    group.begin_restore()
    await group.machine.restore(stream(), status.applied_index)
    group.end_restore(SnapshotMeta(status.applied_index, status.term, source.replica.configuration))
    group.resume_applying()


async def members_change(cluster: ListsCluster) -> None:
    operator = MembershipOperator(cluster, "lists")
    await cluster.split(b"i")
    await cluster.settle()
    cluster.add_member("lists-4", await operator.add("lists-4"))
    await cluster.split(b"e")
    await cluster.settle()
    await asyncio.gather(operator.remove("lists-1"), cluster.split(b"m"))
    cluster.remove_member("lists-1")
    await cluster.split(b"c")


async def random_faults(cluster: ListsCluster) -> None:
    random = cluster.world.random
    operator = MembershipOperator(cluster, "lists")
    for round_number in range(6):
        if round_number == 3:
            await cluster.settle()
            cluster.add_member("lists-4", await operator.add("lists-4"))
        step = random.choice(SPLIT_STEPS)
        cluster.world.sites.arm(random.choice(cluster.members), step)
        await cluster.try_split(random.choice(KEYS))
        async with random.choice((Kill, Pause, Isolate))().on(cluster):
            await asyncio.sleep(random.uniform(0, 2))
            await cluster.try_split(random.choice(KEYS))
            await asyncio.sleep(random.uniform(0, 1))
            if random.random() < 0.5:
                await cluster.compact_logs()
        cluster.world.sites.disarm(step)
        cluster.heal()
        await asyncio.sleep(random.uniform(0, 2))
    await cluster.settle()
    await asyncio.gather(operator.remove("lists-1"), cluster.try_split(random.choice(KEYS)))
    cluster.remove_member("lists-1")


@pytest.mark.parametrize(
    "scenario",
    [
        splits_under_load,
        crash_at_each_step,
        power_loss_after_split,
        power_loss_before_flush,
        member_misses_splits,
        member_loses_disk,
        two_members_skip_split,
        result_is_lost,
        members_change,
    ],
)
def test_scenario(scenario: Scenario) -> None:
    simulate(scenario)


@pytest.mark.parametrize("seed", range(int(os.environ.get("ORRERY_SHARD_SEEDS", "1"))))
def test_random_faults(seed: int) -> None:
    simulate(random_faults, seed, has_swarm_options=True)


_propose = RangeShards.propose


async def _retry_unknown_outcome(shards, key, command):
    try:
        return await _propose(shards, key, command)
    except ProposalTimeout:
        return await _propose(shards, key, command)


async def _skip_flush(disk, index):
    disk.index = index
    disk.replica_metadata = b""


async def _open_nothing(shards):
    pass


async def _open_child_as_voter(shards, parent, split):
    origin = GroupOrigin(SnapshotMeta(0, 0, Configuration(frozenset(split.log_ids))), is_first_log=True)
    path = shards._path(split.child)
    make_machine = shards._make_machine
    shard = await shards._store.open(split.child, path, shards._kind, origin=origin, make_machine=make_machine)
    shard.state.descriptor = ShardDescriptor(split.child, split.key, None, parent.group, split.index)
    shards._add(shard)


MUTATIONS = {
    "empty_child_cannot_campaign": (RangeShards, "_open_child", _open_child_as_voter, two_members_skip_split),
    "range_check": (RangeMachine, "owns", lambda *_: True, splits_under_load),
    "redirect_only_rejected_commands": (RangeShards, "propose", _retry_unknown_outcome, result_is_lost),
    "flush_child_before_its_log": (RecordDisk, "reset_replica_metadata", _skip_flush, power_loss_before_flush),
    "keep_child_on_replay": (RangeShards, "_has_log", lambda *_: False, power_loss_after_split),
    "recover_before_voting": (RangeShards, "_is_first_log", lambda *_: True, member_loses_disk),
    "open_children_of_snapshots": (RangeShards, "_open_missing_children", _open_nothing, member_misses_splits),
}
MUTATION_SEEDS = range(1, 13)
"""The seeds of which one must detect a mutation. Unrelated changes alter every run."""


@pytest.mark.rotating
@pytest.mark.parametrize("name", MUTATIONS)
def test_mutation_is_detected(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    owner, attribute, replacement, scenario = MUTATIONS[name]
    monkeypatch.setattr(owner, attribute, replacement)
    monkeypatch.setattr("tests.sim.cluster.shard_service.WAIT_S", 15)
    with pytest.raises(SimulationFailed) as failure:
        [simulate(scenario, seed) for seed in MUTATION_SEEDS]
    assert isinstance(failure.value.__cause__, Violation)


@pytest.mark.parametrize(
    "policy", [SplitPolicy(size_bytes_max=1000, shards_max=3), SplitPolicy(requests_per_s_max=4, shards_max=3)]
)
def test_large_and_hot_shards_split_and_leaders_spread(policy: SplitPolicy, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ListsService, "policy", policy)
    monkeypatch.setattr("cluster.replica.leadership_balance.STEADY_S", 1.0)

    async def scenario(cluster: ListsCluster) -> None:
        host = cluster.members[0]
        shards = cluster.shards_on(host)
        if policy.size_bytes_max == 1000:
            for key in KEYS:
                await host.spawn(shards.propose(key, Append(key + b"padding", 10**18)), name="fill")
                for number in range(4):
                    await host.spawn(shards.propose(key, Append(key + b"%d" % number, 10**18)), name="fill")
        await cluster.until(lambda: len(shards.shards) == 3, "two splits")
        services = cluster.services.values()
        await cluster.until(lambda: all(len(each.leader_tasks) == 1 for each in services), "one leader per member")
        assert Counter(group for each in services for group in each.leader_tasks) == Counter(shards.by_group.keys())
        assert all(shards.statistics(shard).size_bytes for shard in shards.shards)

    simulate(scenario)


@pytest.mark.parametrize("splits_first", [False, True])
def test_backup_during_splits(splits_first: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """A shard splits after the groups were listed, either before or after its own snapshot is read."""
    back_up_group = ServiceBackup.back_up_group

    async def main(world: World) -> None:
        cluster = ListsCluster(world)
        cluster.boot_all()
        await cluster.split(b"i")
        await cluster.settle()
        await asyncio.sleep(2)
        # The backup kills the first member. A leader that has never heard from it would postpone the split.
        await cluster.call(
            cluster.members[0],
            partial(
                cluster.shards_on(cluster.members[0]).shards[0].replica.transfer_leadership,
                cluster.services["lists-2"].identity.member.id,
            ),
        )
        await asyncio.sleep(1)
        cluster.is_stopping = True
        await asyncio.sleep(0.5)
        expected = await cluster.read_all(cluster.members[1])

        async def back_up_group_and_split(backup, source, group, store):
            if group == 1 and splits_first:
                await cluster.split(b"e")
            record = await back_up_group(backup, source, group, store)
            await cluster.split(b"e")
            return record

        monkeypatch.setattr(ServiceBackup, "back_up_group", back_up_group_and_split)
        await back_up_wipe_and_restore(cluster, "lists", partial(asyncio.sleep, 0))
        await cluster.settle()
        for host in cluster.members:
            assert await cluster.read_all(host) == expected
            assert len(cluster.shards_on(host).shards) == 2 + splits_first
        await cluster.split(b"c")
        await cluster.audit()

    run(1, main, options=SwarmOptions())


def test_documented_example(monkeypatch: pytest.MonkeyPatch) -> None:
    page = (Path(__file__).parents[3] / "docs/service-state.md").read_text()
    code = page[page.index("    class Votes(RangeState)") :].partition("\n|")[0]
    names = {kind.__name__: kind for kind in (Command, Query, RangeState, ShardedService, TaskScope)}
    exec(textwrap.dedent(code), names)
    monkeypatch.setattr(names["VotesService"], "name", "lists", raising=False)
    monkeypatch.setattr("tests.sim.cluster.shard_service.ListsService", names["VotesService"])
    monkeypatch.setattr("cluster.replica.shards.LOG_BYTES_MAX", 1)

    async def main(world: World) -> None:
        cluster = SimCluster(world, {"lists": 1})
        cluster.boot_all()
        await until(lambda: cluster.services)
        service = cluster.services["lists-1"]

        async def vote() -> None:
            assert [await service.vote(topic) for topic in (b"cats", b"dogs", b"dogs")] == [1, 1, 2]
            assert service.votes.try_split(b"d")
            assert await service.vote(b"dogs") == 3
            assert [await service.total(topic) for topic in (b"cats", b"dogs")] == [1, 3]
            assert [len(list(shard.state.scan(b"v", b"w"))) for shard in service.votes.shards] == [1, 1]
            await until(lambda: service.host.raft.snapshots.completed_count == 2)

        await cluster.members[0].spawn(vote(), name="vote")

    run(1, main, options=SwarmOptions())


def test_declined_split_logs_its_reason(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(cluster: ListsCluster) -> None:
        shards = cluster.shards_on(follower(cluster))
        assert not shards.try_split(b"")
        assert not shards.try_split(b"i")

    with caplog.at_level(logging.DEBUG, range_shards.__name__):
        simulate(scenario)
    assert [vars(record)["reason"] for record in caplog.records if record.message == "declined a split"] == [
        "the key is already the lowest key of its shard",
        "this member does not lead the shard",
    ]
