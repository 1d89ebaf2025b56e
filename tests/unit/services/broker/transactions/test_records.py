"""Tests the state transitions of a transactional ID and the epoch rules."""

import pytest

from cluster.replica.commands import Command
from services.broker.errors import ErrorCode
from services.broker.transactions import records as module
from services.broker.transactions.records import (
    CLIENT_EPOCH_MAX,
    AbortTransaction,
    AddToTransaction,
    CompleteTransaction,
    DecideTransaction,
    ExpireTransactionalIds,
    InitProducer,
    ProducerEpoch,
    TransactionalIdState,
    TransactionCommandResult,
    TransactionStatus,
    TransactionTable,
)

PRODUCER = ProducerEpoch(7, 3)
NEW_PRODUCER_ID = 99
NONE = ErrorCode.NONE
BUSY = ErrorCode.CONCURRENT_TRANSACTIONS
FENCED = ErrorCode.PRODUCER_FENCED
BAD = ErrorCode.INVALID_TXN_STATE
STATUSES = list(TransactionStatus)
EMPTY, ONGOING, COMMITTING, ABORTING, COMMITTED, ABORTED = STATUSES


def state_in(status: TransactionStatus, producer: ProducerEpoch = PRODUCER) -> TransactionTable:
    """Returns a state in which `x` is in its fifth transaction."""
    record = TransactionalIdState(producer, 1000, 0, status=status, transaction=5)
    unfinished = {"x": 0} if status in (ONGOING, COMMITTING, ABORTING) else {}
    return TransactionTable({"x": record}, unfinished)


def init(expected: ProducerEpoch | None = None) -> InitProducer:
    return InitProducer("x", 1000, NEW_PRODUCER_ID, 1, expected)


def add(producer: ProducerEpoch = PRODUCER, transaction: int = 6) -> AddToTransaction:
    return AddToTransaction("x", producer, transaction, {(b"t", 0): 0}, ["g"], 1)


def decide(committed: bool, producer: ProducerEpoch = PRODUCER, fresh_id: int | None = None) -> DecideTransaction:
    return DecideTransaction("x", producer, committed, fresh_id, 1)


@pytest.mark.parametrize(
    ("command", "outcomes"),
    [
        # In the order of the states: Empty, Ongoing, PrepareCommit, PrepareAbort, CompleteCommit, CompleteAbort.
        (
            init(),
            [(NONE, EMPTY), (BUSY, ABORTING), (BUSY, COMMITTING), (BUSY, ABORTING), (NONE, EMPTY), (NONE, EMPTY)],
        ),
        (
            add(),
            [(NONE, ONGOING), (BUSY, ONGOING), (BUSY, COMMITTING), (BUSY, ABORTING), (NONE, ONGOING), (NONE, ONGOING)],
        ),
        (
            add(transaction=5),
            [(BUSY, EMPTY), (NONE, ONGOING), (BUSY, COMMITTING), (BUSY, ABORTING), (BUSY, COMMITTED), (BUSY, ABORTED)],
        ),
        (
            decide(True),
            [(BAD, EMPTY), (NONE, COMMITTING), (NONE, COMMITTING), (BAD, ABORTING), (NONE, COMMITTED), (BAD, ABORTED)],
        ),
        (
            decide(False),
            [(BAD, EMPTY), (NONE, ABORTING), (BAD, COMMITTING), (NONE, ABORTING), (BAD, COMMITTED), (NONE, ABORTED)],
        ),
        (
            decide(True, fresh_id=NEW_PRODUCER_ID),
            [(BAD, EMPTY), (NONE, COMMITTING), (BUSY, COMMITTING), (BUSY, ABORTING), (BAD, COMMITTED), (BAD, ABORTED)],
        ),
        (
            decide(False, fresh_id=NEW_PRODUCER_ID),
            [(NONE, ABORTED), (NONE, ABORTING), (BUSY, COMMITTING), (BUSY, ABORTING), (NONE, ABORTED), (NONE, ABORTED)],
        ),
        (
            AbortTransaction("x", 5, 1),
            [(BAD, EMPTY), (NONE, ABORTING), (BAD, COMMITTING), (BAD, ABORTING), (BAD, COMMITTED), (BAD, ABORTED)],
        ),
        (AbortTransaction("x", 4, 1), [(BAD, status) for status in STATUSES]),
        (
            CompleteTransaction("x", 5, 1),
            [(None, EMPTY), (None, ONGOING), (None, COMMITTED), (None, ABORTED), (None, COMMITTED), (None, ABORTED)],
        ),
        (CompleteTransaction("x", 4, 1), [(None, status) for status in STATUSES]),
    ],
)
def test_state_table(
    command: Command[TransactionTable, object], outcomes: list[tuple[object, TransactionStatus]]
) -> None:
    found = []
    for status in STATUSES:
        state = state_in(status)
        result = command.apply(state)
        after = state.ids["x"].status
        found.append((result.error if isinstance(result, TransactionCommandResult) else result, after))
        assert ("x" in state.unfinished) == (after in (ONGOING, COMMITTING, ABORTING))
    assert found == outcomes


@pytest.mark.parametrize(
    "command", [init(ProducerEpoch(7, 2)), add(ProducerEpoch(7, 2)), decide(True, ProducerEpoch(7, 2))]
)
def test_an_old_epoch_is_fenced_in_every_state(command: InitProducer | AddToTransaction | DecideTransaction) -> None:
    for status in STATUSES:
        state = state_in(status)
        assert command.apply(state).error is FENCED
        assert state == state_in(status)


def test_retried_epoch_bump_is_idempotent() -> None:
    state = state_in(EMPTY)
    assert init(PRODUCER).apply(state) == TransactionCommandResult(NONE, ProducerEpoch(7, 4))
    assert init(PRODUCER).apply(state) == TransactionCommandResult(NONE, ProducerEpoch(7, 4))
    assert init().apply(state) == TransactionCommandResult(NONE, ProducerEpoch(7, 5))
    assert init(PRODUCER).apply(state).error is FENCED


def test_reinitializing_producer_aborts_its_transaction_first() -> None:
    state = state_in(ONGOING)
    assert init(PRODUCER).apply(state).error is BUSY
    CompleteTransaction("x", 5, 1).apply(state)
    assert init(PRODUCER).apply(state) == TransactionCommandResult(NONE, ProducerEpoch(7, 4))


def test_late_end_does_not_affect_next_transaction() -> None:
    state = state_in(ONGOING)
    assert decide(True, fresh_id=NEW_PRODUCER_ID).apply(state) == TransactionCommandResult(NONE, ProducerEpoch(7, 4))
    assert decide(True, fresh_id=NEW_PRODUCER_ID).apply(state) == TransactionCommandResult(NONE, ProducerEpoch(7, 4))
    assert state.ids["x"].marker == ProducerEpoch(7, 4)
    CompleteTransaction("x", 5, 1).apply(state)
    assert decide(True, fresh_id=NEW_PRODUCER_ID).apply(state) == TransactionCommandResult(NONE, ProducerEpoch(7, 4))
    assert add(ProducerEpoch(7, 4)).apply(state).error is NONE
    assert decide(True, fresh_id=NEW_PRODUCER_ID).apply(state).error is FENCED
    assert state.ids["x"].status is ONGOING


def test_epoch_exhaustion_assigns_new_producer_id() -> None:
    last = ProducerEpoch(7, CLIENT_EPOCH_MAX)
    for command in (init(), init(last), decide(False, last, NEW_PRODUCER_ID)):
        assert command.apply(state_in(EMPTY, last)) == TransactionCommandResult(NONE, ProducerEpoch(NEW_PRODUCER_ID, 0))
    state = state_in(ONGOING, last)
    assert decide(True, last, NEW_PRODUCER_ID).apply(state) == TransactionCommandResult(
        NONE, ProducerEpoch(NEW_PRODUCER_ID, 0)
    )
    assert state.ids["x"].marker == ProducerEpoch(7, CLIENT_EPOCH_MAX + 1)
    # The fencing epoch is never assigned to a producer.
    state = state_in(ONGOING, last)
    assert init(last).apply(state).error is BUSY
    CompleteTransaction("x", 5, 1).apply(state)
    assert init(last).apply(state) == TransactionCommandResult(NONE, ProducerEpoch(NEW_PRODUCER_ID, 0))


@pytest.mark.parametrize("command", [add(), decide(True)])
def test_an_unknown_id_has_no_transactions(command: InitProducer | AddToTransaction | DecideTransaction) -> None:
    assert command.apply(TransactionTable()).error is ErrorCode.INVALID_PRODUCER_ID_MAPPING


def test_transactional_id_count_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TRANSACTIONAL_IDS_MAX", 1)
    state = TransactionTable()
    assert init().apply(state) == TransactionCommandResult(NONE, ProducerEpoch(NEW_PRODUCER_ID, 0))
    assert InitProducer("y", 1000, NEW_PRODUCER_ID, 1).apply(state).error is ErrorCode.POLICY_VIOLATION


def test_unused_transactional_ids_expire() -> None:
    for status in STATUSES:
        state = state_in(status)
        ExpireTransactionalIds(0).apply(state)
        assert "x" in state.ids
        ExpireTransactionalIds(1).apply(state)
        assert ("x" in state.ids) == ("x" in state.unfinished)
