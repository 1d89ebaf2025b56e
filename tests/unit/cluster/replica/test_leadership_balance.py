from collections.abc import Collection

from cluster.replica import LocalReplica
from cluster.replica.leadership_balance import STEADY_S, LeadershipBalancer, PreferredLeader
from runtime.real import SystemClock
from tests.unit.cluster.replica.test_local import Journal

OWN = 1
OTHER = 2


def make_balancer(
    *members: int, without_room: Collection[int] = ()
) -> tuple[LeadershipBalancer[int], list[LocalReplica[int]]]:
    """Returns a balancer and replicas that this member leads. `members` are the groups' preferred leaders."""
    replicas = [LocalReplica(Journal(), member_id=OWN) for _ in members]
    preferences = [PreferredLeader(number, replicas[number], member) for number, member in enumerate(members)]
    return LeadershipBalancer(lambda: preferences, SystemClock(), without_room), replicas


async def test_stable_preferred_leader_regains_its_group() -> None:
    balance, replicas = make_balancer(OWN, OTHER, OTHER)

    def due(now_s: float) -> list[int]:
        return [preference.number for preference in balance.due_transfers(now_s)]

    replicas[1].lagging_members = frozenset((OTHER,))
    assert due(0) == []
    # The first group already has its preferred leader. The second stays because its preferred leader lags.
    assert due(STEADY_S) == [2]
    replicas[1].lagging_members = frozenset()
    assert due(STEADY_S + 1) == [2]
    assert due(2 * STEADY_S) == [2]
    assert due(2 * STEADY_S + 1) == [1, 2]
    # A brief lag restarts the member's stability timer.
    replicas[1].lagging_members = frozenset((OTHER,))
    due(2 * STEADY_S + 2)
    replicas[1].lagging_members = frozenset()
    assert 1 not in due(2 * STEADY_S + 3)


async def test_member_with_recently_full_disk_gets_no_leadership() -> None:
    full = {OTHER}
    balance, _ = make_balancer(OTHER, without_room=full)
    assert not [*balance.due_transfers(0), *balance.due_transfers(STEADY_S)]
    full.clear()
    assert not [*balance.due_transfers(STEADY_S), *balance.due_transfers(2 * STEADY_S - 1)]
    assert list(balance.due_transfers(2 * STEADY_S))


async def test_follower_transfers_no_leadership() -> None:
    balance, replicas = make_balancer(OTHER, OTHER)
    for replica in replicas:
        replica.set_leader(OTHER)
    for now_s in (0, STEADY_S):
        assert list(balance.due_transfers(now_s)) == []
