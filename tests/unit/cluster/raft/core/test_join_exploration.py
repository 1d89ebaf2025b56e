"""Seeded exploration of the join protocol, from the first start of a group.

A run has three phases. First, members start in any order, restart and lose up to f disks, while messages are lost,
delayed and reordered. Then the faults end, and every member must settle. Last, the member that the most peers would
vouch for loses its disk again, in the worst circumstances that the protocol tolerates, and must not settle as new.
"""

import random
from collections.abc import Collection

import pytest

from cluster.raft.core import JoinQuorum, RaftConfig
from cluster.raft.core.types import Configuration, RaftMessage, RecoveryStage
from tests.unit.cluster.raft.core.testing.network import Network

SEEDS = {3: 45, 5: 65, 7: 10}
"""The number of seeds for each group size."""
FAULT_PERIODS_MAX = 8
SETTLE_TICKS_MAX = 400


class JoinExploration:
    """One seeded run."""

    def __init__(self, voters: int, seed: int) -> None:
        self.random = random.Random(seed)
        self.ids = list(range(1, voters + 1))
        self.quorum = JoinQuorum.for_voters(voters)
        configs = [RaftConfig(member, election_ticks=4) for member in self.ids]
        self.network = Network(configs, Configuration(frozenset(self.ids)), self.random.randrange, first_start=True)
        self.members = self.network.members
        self.participants: set[int] = set()
        """The members that have been SETTLED with any log."""
        self.new_logs: set[int] = set(self.ids)
        """The members whose log has not been RECOVERING, and that must be new if they settle."""
        self.former_participants: set[int] = set()
        """The members that have lost a log with which they were SETTLED."""
        self.had_records: set[int] = set()
        """The members that have lost a log with records of other members."""

    def run(self) -> None:
        self._inject_faults()
        if self._settle():
            self._lose_least_known_log()

    def _in_stage(self, stage: RecoveryStage) -> set[int]:
        return {number for number, member in self.members.items() if member.standing.stage is stage}

    def _lost(self) -> set[int]:
        """Returns the members that count towards f, including those that lost records and then settled as new."""
        return {number for number, member in self.members.items() if member.lost} | (self.had_records & self.new_logs)

    def _wipe(self, number: int) -> None:
        if number in self.participants:
            self.former_participants.add(number)
        if self.members[number].standing.known:
            self.had_records.add(number)
        self.new_logs.add(number)
        self.members[number].wipe(self.network.next_log_id())

    def _tick(self, running: Collection[int], *, loss: float = 0.0, delay: float = 0.0) -> None:
        """Advances the `running` members by one tick, in which a message can make three hops."""
        network = self.network
        for number in running:
            self.members[number].raft.tick()
        for _ in range(3):
            for number in running:
                network.run_member(self.members[number])
            self._check_settled_members()
            batch: list[RaftMessage] = network.messages
            network.messages = []
            self.random.shuffle(batch)
            for message in batch:
                if self.random.random() < delay:
                    network.messages.append(message)
                elif message.target in running and self.random.random() >= loss:
                    network.deliver(message)

    def _check_settled_members(self) -> None:
        self.new_logs -= self._in_stage(RecoveryStage.RECOVERING)
        settled = self._in_stage(RecoveryStage.SETTLED)
        undetected = settled & self.new_logs & self.former_participants
        assert not undetected, f"members {sorted(undetected)} lost their logs, but settled as new"
        self.participants |= settled

    def _inject_faults(self) -> None:
        draw = self.random
        # Most faults concern one member, because they matter only in combination.
        target, *others = draw.sample(self.ids, len(self.ids))
        for _ in range(draw.randint(1, FAULT_PERIODS_MAX)):
            everyone = draw.sample(self.ids, len(self.ids))
            running = draw.choice([[target, others[0]], [target, others[0]], others, everyone[1:], everyone])
            loss = draw.choice([0.0, 0.1, 0.5])
            delay = draw.choice([0.0, 0.3])
            for _ in range(draw.choice([1, 1, 2, 8])):
                self._tick(running, loss=loss, delay=delay)
            number = draw.choice([target, target, draw.choice(running)])
            if draw.random() < 0.5 and len(self._lost() | {number}) <= self.quorum.spares:
                self._wipe(number)
            elif draw.random() < 0.3:
                self.members[number].crash()

    def _settle(self) -> bool:
        """Runs all members until they have settled. Returns False if more than f are RECOVERING, which is permanent."""
        for _ in range(SETTLE_TICKS_MAX):
            self._tick(self.ids)
            if len(self._in_stage(RecoveryStage.SETTLED)) == len(self.ids):
                return True
            if len(self._in_stage(RecoveryStage.RECOVERING)) > self.quorum.spares:
                return False
        raise AssertionError(f"not settled: {[member.raft.recovery_status for member in self.members.values()]}")

    def _vouchers(self, number: int) -> set[int]:
        """Returns the peers that would vouch for a new log of a member."""
        states = {peer: member.standing for peer, member in self.members.items() if peer != number}
        return {peer for peer, state in states.items() if state.complete and number not in dict(state.known)}

    def _lose_least_known_log(self) -> None:
        victim = max(self.ids, key=lambda number: len(self._vouchers(number) - self._lost()))
        # A group of three must also stop after the loss of two disks.
        losses_max = 2 if len(self.ids) == 3 else self.quorum.spares
        spare = losses_max - len(self._lost() | {victim})
        if spare < 0:
            return
        vouchers = self._vouchers(victim)
        wiped = [victim, *sorted(set(self.ids) - vouchers - {victim})[:spare]]
        self.network.messages.clear()
        for number in wiped:
            self._wipe(number)
        for _ in range(4):
            self._tick(sorted(vouchers.union(wiped)))


@pytest.mark.slow
@pytest.mark.parametrize("voters", SEEDS)
def test_loss_of_a_log_that_participated_is_detected(voters: int) -> None:
    for seed in range(SEEDS[voters]):
        try:
            JoinExploration(voters, seed).run()
        except AssertionError as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.parametrize(("voters", "down"), [(3, 0), (5, 1), (7, 1)])
def test_member_recovers_while_others_are_down(voters: int, down: int) -> None:
    exploration = JoinExploration(voters, seed=1)
    network = exploration.network
    network.tick(20)
    for number in exploration.ids[voters - down :]:
        network.isolate(number)
    network.members[1].wipe(network.next_log_id())
    network.tick(50)
    assert network.members[1].standing.stage is RecoveryStage.SETTLED
