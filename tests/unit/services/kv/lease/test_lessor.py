"""Tests the lessor on a replica without consensus, with a manual clock."""

import asyncio
from unittest.mock import patch

import pytest

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import LeaseGrantRequest, PutRequest
from cluster.pb.orrery.kv.v1.lessor_pb2 import LeaseTimeLeftResponse as TimeLeft
from cluster.replica.interface import ProposalTimeout
from cluster.replica.local import LocalReplica
from services.kv import commands
from services.kv.errors import NO_LEADER, TIMED_OUT, RequestRejected
from services.kv.lease import lessor as module
from services.kv.lease.lessor import Lessor, NotPrimaryLessor, ttl_min_s
from services.kv.state_machine import KvStateMachine, Result
from tests.unit.net.rpc.virtual_loop import run_virtually

OTHER = 2


class ManualClock:
    """A clock that advances only when the test sets it."""

    def __init__(self) -> None:
        self.now_s = 5000.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


class ScriptedLink:
    """A scripted link to another member's lessor."""

    def __init__(self) -> None:
        self.responses: list[int | NotPrimaryLessor] = []
        self.requests: list[tuple[int, int]] = []

    async def renew(self, member_id: int, lease_id: int) -> int:
        self.requests.append((member_id, lease_id))
        answer = self.responses.pop(0)
        if isinstance(answer, NotPrimaryLessor):
            raise answer
        return answer

    async def time_left(self, member_id: int, lease_id: int, *, keys: bool) -> TimeLeft:
        return TimeLeft(ttl_s=await self.renew(member_id, lease_id), granted_ttl_s=60)


class LessorHarness:
    def __init__(self) -> None:
        self.clock = ManualClock()
        self.link = ScriptedLink()
        self.machine = KvStateMachine()
        self.replica: LocalReplica[Result] = LocalReplica(self.machine)
        self.lessor = Lessor(
            self.replica,
            lambda: self.machine.store.leases,
            self.clock,
            self.link,
            request_timeout_s=0.2,
            grace_s=1.0,
        )
        self.machine.add_observer(self.lessor)

    async def start_expiry(self) -> None:
        while not self.lessor._expiry.is_running:
            await asyncio.sleep(0)
            await self.lessor.tick(self.clock.now_s)

    async def grant(self, lease_id: int, ttl_s: int) -> None:
        request = LeaseGrantRequest(ID=lease_id, TTL=ttl_s)
        await self.replica.propose(commands.encode(commands.LEASE_GRANT, request), timeout_s=1)
        put = PutRequest(key=b"key-%d" % lease_id, lease=lease_id)
        await self.replica.propose(commands.encode(commands.PUT, put), timeout_s=1)

    async def advance(self, seconds: float) -> None:
        self.clock.now_s += seconds
        await self.lessor.tick(self.clock.now_s)

    @property
    def keys(self) -> int:
        return len(self.machine.store.live)


@pytest.fixture
async def setup() -> LessorHarness:
    setup = LessorHarness()
    await setup.start_expiry()
    return setup


async def test_expired_lease_deletes_attached_keys(setup: LessorHarness) -> None:
    await setup.grant(7, 10)
    await setup.advance(9.9)
    assert setup.keys == 1
    await setup.advance(0.1)
    assert setup.keys == 0
    assert await setup.lessor.renew(7) == 0
    assert await setup.lessor.time_left(7, keys=True) == TimeLeft(ttl_s=-1)


async def test_renewal_uses_read_barrier_and_no_log_entry(setup: LessorHarness) -> None:
    await setup.grant(7, 10)
    await setup.advance(9)
    assert await setup.lessor.time_left(7, keys=True) == TimeLeft(ttl_s=1, granted_ttl_s=10, keys=[b"key-7"])
    barriers = setup.replica.read_barriers
    entries = len(setup.replica.log)
    assert await setup.lessor.renew(7) == 10
    assert setup.replica.read_barriers == barriers + 1, "leadership must be proved"
    assert len(setup.replica.log) == entries, "renewing does not go through the log"
    await setup.advance(9.9)
    assert setup.keys == 1


async def test_slow_command_does_not_delay_renewal(setup: LessorHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """An example is the deletion of half a million keys."""
    await setup.grant(7, 3)
    await setup.advance(2.9)
    barrier = setup.replica.read_barrier

    async def held_up(*, timeout_s: float, applied: bool = True) -> None:
        if applied:
            await asyncio.Event().wait()
        await barrier(timeout_s=timeout_s, applied=applied)

    monkeypatch.setattr(setup.replica, "read_barrier", held_up)
    async with asyncio.timeout(5):
        assert await setup.lessor.renew(7) == 3
    await setup.advance(2.9)
    assert setup.keys == 1


async def test_batched_renewals_share_one_read_barrier(setup: LessorHarness) -> None:
    for lease_id in (7, 8, 9):
        await setup.grant(lease_id, 10)
    await setup.grant(6, 1000)
    await setup.advance(1)
    setup.clock.now_s += 300
    await setup.lessor.tick(setup.clock.now_s)
    for lease_id in (17, 18):
        await setup.grant(lease_id, 10)
    lease = setup.machine.store.leases.get(6)
    assert lease is not None
    assert lease.remaining_ttl_s
    barriers = setup.replica.read_barriers
    assert await setup.lessor.renew_all((17, 18, 17)) == [10, 10, 10]
    assert setup.replica.read_barriers == barriers + 1
    # Expired and checkpointed leases are handled individually.
    assert await setup.lessor.renew_all((17, 7, 6)) == [10, 0, 1000]
    assert lease.remaining_ttl_s == 0
    setup.replica.set_leader(OTHER)
    setup.link.responses = [10, 0]
    assert await setup.lessor.renew_all((17, 5)) == [10, 0]


async def test_expired_lease_cannot_be_renewed(setup: LessorHarness) -> None:
    await setup.grant(7, 10)
    setup.clock.now_s += 10
    task = asyncio.create_task(setup.lessor.renew_locally(7))
    while 7 not in setup.lessor._revocation_events:
        await asyncio.sleep(0)
    await setup.lessor.tick(setup.clock.now_s)
    assert await task == 0


async def test_new_leader_resets_lease_ttls(setup: LessorHarness) -> None:
    await setup.grant(7, 10)
    await setup.advance(9)
    setup.replica.set_leader(OTHER)
    await asyncio.sleep(0)
    assert not setup.lessor._expiry.is_running
    await setup.advance(100)
    assert setup.keys == 1, "only the leader's clock counts"
    setup.replica.set_leader(setup.replica.member_id)
    await setup.start_expiry()
    await setup.advance(10.9)
    assert setup.keys == 1
    await setup.advance(0.2)
    assert setup.keys == 0


async def test_leader_manages_leases_only_after_its_epoch_commits(setup: LessorHarness) -> None:
    await setup.grant(7, 10)
    setup.replica.set_leader(setup.replica.member_id)
    await asyncio.sleep(0)
    assert setup.replica.leadership.is_self
    with pytest.raises(NotPrimaryLessor):
        await setup.lessor.renew_locally(7)
    setup.replica.fail_next(ProposalTimeout("lost"))
    with pytest.raises(ProposalTimeout):
        await setup.lessor.tick(setup.clock.now_s)
    assert not setup.lessor._expiry.is_running
    await setup.start_expiry()
    assert setup.machine.store.leases.epoch == setup.replica.leadership.term
    assert await setup.lessor.renew_locally(7) == 10


async def test_checkpoints_reach_the_state_and_renewing_clears_them(setup: LessorHarness) -> None:
    await setup.grant(7, 1000)
    await setup.advance(300)
    lease = setup.machine.store.leases.get(7)
    assert lease is not None
    assert lease.remaining_ttl_s == 700
    assert await setup.lessor.renew(7) == 1000
    assert lease.remaining_ttl_s == 0


async def test_failed_expiry_proposal_is_retried(setup: LessorHarness) -> None:
    await setup.grant(7, 10)
    setup.replica.fail_next(ProposalTimeout("lost"))
    with pytest.raises(ProposalTimeout):
        await setup.advance(10)
    assert setup.keys == 1
    await setup.advance(3)
    assert setup.keys == 0


async def test_follower_retries_forwarding_until_leader_responds(setup: LessorHarness) -> None:
    setup.replica.set_leader(OTHER)
    await asyncio.sleep(0)
    setup.link.responses = [NotPrimaryLessor(), 60]
    assert await setup.lessor.renew(7) == 60
    assert setup.link.requests == [(OTHER, 7)] * 2
    setup.link.responses = [NotPrimaryLessor()] * 1000
    with pytest.raises(RequestRejected) as caught:
        await setup.lessor.renew(7)
    assert caught.value.refusal is TIMED_OUT
    setup.replica.set_leader(0)
    with pytest.raises(RequestRejected) as caught:
        await setup.lessor.time_left(7, keys=False)
    assert caught.value.refusal is NO_LEADER


async def test_process_stall_extends_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TICK_S", 0.001)
    setup = LessorHarness()
    task = asyncio.create_task(setup.lessor.run())
    while not setup.lessor._expiry.is_running:
        await asyncio.sleep(0)
    await setup.grant(7, 10)
    forgiven = asyncio.Event()
    forgive = setup.lessor._expiry.extend_all

    def noted(stalled_s: float) -> None:
        forgive(stalled_s)
        forgiven.set()

    monkeypatch.setattr(type(setup.lessor._expiry), "extend_all", lambda _, stalled_s: noted(stalled_s))
    setup.clock.now_s += 60
    await forgiven.wait()
    assert setup.keys == 1
    assert await setup.lessor.renew(7) == 10
    task.cancel()


def test_follower_does_not_poll_and_expires_leases_after_it_becomes_the_leader() -> None:
    async def main() -> None:
        setup = LessorHarness()
        task = asyncio.create_task(setup.lessor.run())
        await asyncio.sleep(1)
        for lease_id in (7, 8):
            await setup.grant(lease_id, 2)
            setup.replica.set_leader(OTHER)
            await asyncio.sleep(1)
            with patch.object(setup.lessor, "tick") as tick:
                setup.clock.now_s += 60
                await asyncio.sleep(60)
            tick.assert_not_called()
            setup.replica.set_leader(setup.replica.member_id)
            await asyncio.sleep(0.001)
            # The lease has its TTL and the grace period. The time as a follower does not count as a stall.
            for _ in range(6):
                assert setup.keys == 1
                setup.clock.now_s += module.TICK_S
                await asyncio.sleep(module.TICK_S)
            assert setup.keys == 0
        task.cancel()

    run_virtually(main())


@pytest.mark.parametrize(("election_s", "ttl_s"), [(1.0, 2), (0.5, 1), (3.0, 5)])
def test_minimum_ttl_matches_etcd(election_s: float, ttl_s: int) -> None:
    assert ttl_min_s(election_s) == ttl_s
