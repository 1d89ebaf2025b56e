"""Randomized group tests: members join, time out, leave and restart, and the coordinator fails over at any time.

No partition may have two owners in one generation. Once faults stop, the live members must own all partitions.
"""

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from services.broker.errors import ErrorCode
from services.broker.groups.group import GroupState
from tests.unit.services.broker.groups.members import REBALANCE_MS, GroupHarness, Member, name_of

PARTITIONS = "012345"
NAMES = st.sampled_from("abcd")


class GroupMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.harness = GroupHarness()
        self.owners: dict[tuple[int, str], str] = {}

    @rule(name=NAMES, is_static=st.booleans())
    def start(self, name: str, is_static: bool) -> None:
        if name not in self.harness.members:
            self.harness.members[name] = Member(name, f"instance-{name}" if is_static else None)

    @rule(name=NAMES)
    def kill(self, name: str) -> None:
        """Stops a member without leaving. A static member may restart before the group notices."""
        member = self.harness.members.pop(name, None)
        for ticket, each in tuple(self.harness.waiting.items()):
            if each is member:
                self.harness.group.cancel_request(self.harness.now_ms, ticket)

    @rule(name=NAMES)
    def leave(self, name: str) -> None:
        member = self.harness.members.get(name)
        if member is not None and member not in self.harness.waiting.values():
            self.harness.leave(name)

    @rule(ms=st.sampled_from([10, 100, 3000, 9999, 30000]))
    def wait(self, ms: int) -> None:
        self.harness.advance_clock(ms)

    @rule(is_lost=st.booleans())
    def fail_over(self, is_lost: bool) -> None:
        """Fails over the coordinator. With `is_lost`, the old coordinator's pending effects are dropped."""
        if not is_lost:
            self.apply_effects()
        self.harness.fail_over()

    @rule(name=NAMES)
    def send_next_request(self, name: str) -> None:
        """Sends the request that the member's last response calls for."""
        harness = self.harness
        member = self.harness.members.get(name)
        if member is None or member in harness.waiting.values():
            return
        if member.needs == "join":
            harness.join(name, asks_for_id=not member.id and member.instance is None, skips=True)
        elif member.needs == "sync":
            names = [name_of(each) for each in member.members]
            shares = {each: PARTITIONS[number :: len(names)] for number, each in enumerate(names)}
            harness.sync(name, **shares)
        elif (error := harness.heartbeat(name)) is not ErrorCode.NONE:
            harness.handle_error(member, error)

    @rule()
    def apply_effects(self) -> None:
        self.harness.apply_effects()
        for name, member in self.harness.members.items():
            if member.needs == "heartbeat":
                for partition in member.assignment:
                    owner = self.owners.setdefault((member.generation, partition), name)
                    assert owner == name, f"two owners of {partition} in generation {member.generation}"

    @invariant()
    def empty_group_has_no_members(self) -> None:
        group = self.harness.group
        assert (group.state is GroupState.EMPTY) <= (not group.members)

    @rule(rounds=st.integers(1, 5))
    def run_without_faults(self, rounds: int) -> None:
        """Runs all clients without faults for `rounds` seconds."""
        for _ in range(rounds):
            for name in tuple(self.harness.members):
                for _ in range(3):
                    self.send_next_request(name)
                    self.apply_effects()
            self.wait(1000)
            self.apply_effects()

    def teardown(self) -> None:
        self.run_without_faults(3 * REBALANCE_MS // 1000)
        group = self.harness.group
        alive = self.harness.members
        if not alive:
            assert group.is_idle
            return
        assert group.state is GroupState.STABLE
        assert {each.id for each in group.members} == {each.id for each in alive.values()}
        assert sorted("".join(each.assignment for each in alive.values())) == list(PARTITIONS)


TestRandomGroups = GroupMachine.TestCase
TestRandomGroups.settings = settings(max_examples=100, stateful_step_count=30, deadline=None)
