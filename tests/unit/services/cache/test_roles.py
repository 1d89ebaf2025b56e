"""The replication state machine keeps its invariants on every path through its table."""

import random

import pytest

from services.cache.replication.roles import TRANSITIONS, Action, Event, InvalidTransition, Role, RoleStateMachine

JOURNAL_ROLES = {Role.PRIMARY, Role.DELEGATE, Role.RETURNING}


def test_random_walks_keep_the_role_and_its_resources_in_step():
    source = random.Random(1)
    seen = set()
    machine = RoleStateMachine()
    has_journal = False
    has_offline_log = False
    for stream in range(1, 20_000):
        before = machine.role
        if has_journal and source.random() < 0.3:
            machine.last_local_sequence += 1
        if source.random() < 0.5:
            machine.last_committed_sequence = machine.last_local_sequence
        machine.has_diverged |= has_offline_log and source.random() < 0.3
        has_unproposed = has_journal and source.random() < 0.1
        was_ahead = machine.has_uncommitted_writes or has_unproposed
        event = source.choice(list(TRANSITIONS[before]))
        seen.add((before, event))
        actions = machine.handle(event, stream, has_unproposed=has_unproposed)
        for action in actions:
            if action in {Action.OPEN_JOURNAL, Action.CLOSE_JOURNAL, Action.ABORT_JOURNAL}:
                assert has_journal != (action is Action.OPEN_JOURNAL)
                has_journal = not has_journal
            if action in {Action.OPEN_OFFLINE_LOG, Action.CLOSE_OFFLINE_LOG}:
                assert has_offline_log != (action is Action.OPEN_OFFLINE_LOG)
                has_offline_log = not has_offline_log
        assert has_journal == (machine.role in JOURNAL_ROLES)
        assert has_offline_log == (machine.role is Role.PARTITIONED)
        if was_ahead and before is not Role.REBUILDING:
            assert machine.role is not Role.REPLICA
        if machine.role is Role.REBUILDING and before is not Role.REBUILDING:
            assert (Action.REBUILD in actions) != (event is Event.RESTORE_STARTED)
    assert seen == {(role, event) for role, events in TRANSITIONS.items() for event in events}


@pytest.mark.parametrize(("committed", "role"), [(2, Role.REPLICA), (1, Role.REBUILDING)])
def test_a_former_primary_rebuilds_only_if_it_has_uncommitted_writes(committed, role):
    machine = RoleStateMachine()
    machine.handle(Event.EPOCH_GRANTED, 7)
    machine.last_local_sequence = 2
    machine.handle(Event.LEADERSHIP_CHANGED)
    assert (machine.role, machine.stream) == (Role.DEMOTED, 7)
    machine.last_committed_sequence = committed
    machine.handle(Event.EPOCH_BEGAN)
    assert (machine.role, machine.stream) == (role, 0)


def test_an_event_outside_the_table_is_reported_with_the_history():
    machine = RoleStateMachine()
    machine.handle(Event.EPOCH_GRANTED, 7)
    with pytest.raises(InvalidTransition, match="DELEGATED in role PRIMARY, after: EPOCH_GRANTED -> PRIMARY"):
        machine.handle(Event.DELEGATED, -1)
