"""A member reads the table from the others whenever its own replica may have been removed."""

from types import SimpleNamespace

import pytest

from cluster.raft.core.types import Configuration, RecoveryStage
from cluster.replica.table_view import TableView


@pytest.mark.parametrize("stage", RecoveryStage)
def test_a_recovering_voter_does_not_rely_on_its_last_leader(stage):
    replica = SimpleNamespace(
        member_id=1,
        recovery_stage=stage,
        leadership=SimpleNamespace(leader=2),
        configuration=Configuration(frozenset({1, 2, 3})),
    )
    host = SimpleNamespace(replicas={1: replica}, first_group=1, on_replica_opened=[])
    view = TableView("table", host, [1, 2, 3], lambda _: None)
    view.is_movable = True
    assert view.is_remote is (stage is not RecoveryStage.SETTLED)
