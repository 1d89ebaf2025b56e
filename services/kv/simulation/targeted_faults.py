"""Targeted fault plans, each of which depends on a single safeguard: without it, clients soon observe an anomaly.

Each plan repeats a sequence from the literature or from an outage. The partitions, restarts and crashes are scripted,
and the seed determines their timing.
"""

import asyncio

from lab.sim.faults.network import IsolateLeader
from lab.sim.faults.processes import PowerLoss
from runtime.sim import SimHost
from services.kv.simulation.cluster import KvCluster
from services.kv.simulation.faults import FaultPlan
from storage.wal.wal import AFTER_WRITE

ELECTION_S_MAX = 3.0
"""The time in seconds allowed for an election and the replication that follows it."""
FIRST_ENTRY_DURABLE_S = 0.005
"""Time after which a new leader's first entry is on its disk, whatever it was writing when it was elected."""
OBSERVER_LATENCY_FRACTION = 0.001
ROUNDS = 6


async def inject_total_power_loss(cluster: KvCluster) -> None:
    """Cuts power to all members while they write to slow disks, to expose acknowledgments sent before a sync."""
    random = cluster.world.random
    for _ in range(ROUNDS):
        await cluster.wait_for_leader()
        await asyncio.sleep(random.uniform(0.5, 1.5))
        async with PowerLoss("all").on(cluster):
            await asyncio.sleep(0.1)


async def inject_stale_candidate(cluster: KvCluster) -> None:
    """Reconnects a member that missed writes just as the leader is partitioned, so that it campaigns."""
    world = cluster.world
    random = cluster.world.random
    net = cluster.world.net
    for _ in range(ROUNDS):
        leader = await _wait_for_leader(cluster)
        behind = random.choice([member for member in cluster.members if member is not leader])
        behind.record_event("falls behind")
        others = [host.name for host in (*cluster.members, *cluster.clients) if host is not behind]
        net.partition([behind.name], others)
        await asyncio.sleep(random.uniform(0.5, 1.5))
        net.heal()
        leader.record_event("is cut off")
        others = [host.name for host in (*cluster.members, *cluster.clients) if host is not leader]
        net.partition([leader.name], others)
        await asyncio.sleep(random.uniform(2.5, 4))
        net.heal()
        world.record_event("healed")
        await asyncio.sleep(random.uniform(0.2, 1))


def isolate_leader_repeatedly(rounds: int, led_s: tuple[float, float], cut_s: tuple[float, float]) -> FaultPlan:
    """Returns a fault plan that repeatedly lets a leader run for `led_s` seconds, then isolates it for `cut_s`."""

    async def inject(cluster: KvCluster) -> None:
        random = cluster.world.random
        for _ in range(rounds):
            await _wait_for_leader(cluster)
            await asyncio.sleep(random.uniform(*led_s))
            async with IsolateLeader().on(cluster):
                await asyncio.sleep(random.uniform(*cut_s))

    return inject


double_vote = isolate_leader_repeatedly(3 * ROUNDS, (0.1, 0.5), (0.2, 0.8))
"""A fault plan that isolates the leader briefly and often, so that several members campaign at once."""
isolate_after_response = isolate_leader_repeatedly(ROUNDS, (0.5, 1.0), (1.5, 3))
"""A fault that isolates the leader just after it responds, before the others learn of its last commit."""


async def uncommitted_log_tail(cluster: KvCluster) -> None:
    """Partitions the leader with all clients, so that it appends entries that it cannot commit. The other members
    change leader twice with almost no entries, and then the old leader rejoins.
    """
    random = cluster.world.random
    net = cluster.world.net
    for _ in range(ROUNDS):
        leader = await _wait_for_leader(cluster)
        await asyncio.sleep(random.uniform(0.2, 0.6))
        inside = [leader, *cluster.clients]
        others = [member for member in cluster.members if member is not leader]
        leader.record_event("is cut off with all clients")
        net.partition([host.name for host in inside], [host.name for host in others])
        await asyncio.sleep(random.uniform(2.0, 2.5))
        second_leader = await _wait_for_leader(cluster, but=leader)
        second_leader.kill()
        await asyncio.sleep(random.uniform(2.0, 2.5))
        net.heal()
        cluster.boot_all()
        await asyncio.sleep(random.uniform(0.2, 1.0))


async def inject_wiped_voter(cluster: KvCluster) -> None:
    """Wipes the follower that acknowledged the last writes, and isolates the leader as that follower restarts. The
    wiped follower could then elect the lagging third member.
    """
    random = cluster.world.random
    net = cluster.world.net
    for _ in range(ROUNDS):
        await cluster.wait_until_recovered()
        leader = await cluster.wait_for_leader()
        wiped, behind = random.sample([member for member in cluster.members if member is not leader], 2)
        behind.record_event("falls behind")
        connected = [host.name for host in (leader, wiped, *cluster.clients)]
        net.partition([behind.name], connected)
        await asyncio.sleep(random.uniform(0.5, 1.5))
        wiped.kill()
        wiped.wipe()
        leader.record_event("is cut off")
        net.partition([leader.name], [host.name for host in (wiped, behind, *cluster.clients)])
        net.heal_link(behind.name, wiped.name)
        for client in cluster.clients:
            net.heal_link(behind.name, client.name)
        cluster.boot(wiped)
        await asyncio.sleep(random.uniform(2.5, 4))
        net.heal()


async def raft_figure_8_faults(cluster: KvCluster) -> None:
    """Figure 8 of Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014, with five members.

    The leader and one follower hold an entry that no other member has (a). The rest elect another leader, which crashes
    with its first entry only on its own disk (b). One of the first two is elected, replicates the old entry to a
    majority (c), and is partitioned before its new entry gets there. The crashed member returns, wins with its newer
    term, and overwrites the old entry (d), so treating that entry as committed was wrong.
    """
    for member in cluster.members:
        # The observer must see a commit before the members' next messages arrive.
        cluster.world.net.set_latency_factor(cluster.observer.host.name, member.name, OBSERVER_LATENCY_FRACTION)
        cluster.world.net.set_latency_factor(member.name, cluster.observer.host.name, OBSERVER_LATENCY_FRACTION)
    for _ in range(ROUNDS // 2):
        await _run_raft_figure_8(cluster)


async def _run_raft_figure_8(cluster: KvCluster) -> None:
    world = cluster.world
    random = cluster.world.random
    net = cluster.world.net
    leader = await cluster.wait_for_leader()
    follower, *rest = random.sample([member for member in cluster.members if member is not leader], 4)
    minority_side = [leader.name, follower.name, *(client.name for client in cluster.clients)]
    majority_side = [member.name for member in rest]
    world.record_event(f"{leader.name} and {follower.name} are alone")
    net.partition(minority_side, majority_side)
    # Let in-flight entries be written. No member campaigns before this time has passed.
    await asyncio.sleep(cluster.shape.election_ms / 1000 * 0.9)
    crashed = await _crash_next_leader(cluster, rest)
    if crashed is None:
        crashed = rest[0]
    committed = await _highest_commit_index(cluster, [leader, follower])
    for name in majority_side:
        # Drop the messages that the crashed member sent.
        if name != crashed.name:
            net.reset_connections(crashed.name, name)
            net.heal_link(crashed.name, name)
    _restore_links(cluster, minority_side, majority_side)
    try:
        async with asyncio.timeout(ELECTION_S_MAX):
            while True:
                commit_index = await _highest_commit_index(cluster, [leader, follower])
                if commit_index > committed:
                    break
                await asyncio.sleep(world.options.latency_s / 5)
    except TimeoutError:
        world.record_event("no member replicates the old entry")
    world.record_event(f"{leader.name} and {follower.name} are alone again")
    net.partition(minority_side, majority_side)
    if crashed.process is None:
        cluster.boot(crashed)
    await asyncio.sleep(random.uniform(1.0, 1.5))
    _restore_links(cluster, minority_side, majority_side)
    cluster.boot_all()
    await asyncio.sleep(random.uniform(0.5, 1.0))


def _restore_links(cluster: KvCluster, side: list[str], other: list[str]) -> None:
    for one in side:
        for another in other:
            cluster.world.net.heal_link(one, another)


async def _highest_commit_index(cluster: KvCluster, members: list[SimHost]) -> int:
    statuses = await cluster.observer.statuses(members)
    return max(0 if status is None else status.raftIndex for status in statuses)


async def _crash_next_leader(cluster: KvCluster, members: list[SimHost]) -> SimHost | None:
    """Waits until one of `members` is elected, and cuts its power when its first entry is stored but not replicated.

    Returns it, or None if none is elected in time.
    """
    elected: asyncio.Future[SimHost] = asyncio.get_running_loop().create_future()

    def on_log_write(host: SimHost) -> None:
        if host not in members or elected.done():
            return
        role, *_ = cluster.services[host.name].role()
        if role != "leader":
            return
        for other in members:
            if other is not host:
                cluster.world.net.cut(host.name, other.name, both=False)
        elected.set_result(host)

    cluster.world.sites.watch(AFTER_WRITE, on_log_write)
    try:
        async with asyncio.timeout(ELECTION_S_MAX):
            new_leader = await elected
    except TimeoutError:
        return None
    finally:
        cluster.world.sites.disarm(AFTER_WRITE)
    await asyncio.sleep(FIRST_ENTRY_DURABLE_S)
    new_leader.crash()
    return new_leader


async def _wait_for_leader(cluster: KvCluster, *, but: SimHost | None = None) -> SimHost:
    """Waits for a leader and returns it. If the leader is the host `but`, returns a random other live member."""
    leader = await cluster.wait_for_leader()
    if leader is not but:
        return leader
    others = [member for member in cluster.members if member is not but and member.process is not None]
    return cluster.world.random.choice(others)
