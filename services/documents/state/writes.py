"""The commands that write items: batches of independent writes, and the steps of two-phase commit."""

from enum import Enum

from msgspec import Struct

from cluster.replica.commands import Command, Steps
from runtime.pacing import CooperativeYielder
from services.documents.expressions.evaluation import evaluation_cost_us
from services.documents.expressions.program import count_copies
from services.documents.model.errors import RequestError
from services.documents.model.items import count_values
from services.documents.model.keys import ID_BYTES, ROUTING_BYTES
from services.documents.model.tables import Table
from services.documents.model.values import ITEM_BYTES_MAX
from services.documents.model.writes import Write, evaluate
from services.documents.state import records
from services.documents.state.records import Change, Decision, Lock, Outcome, Receipt, Transaction
from services.documents.state.shard import ItemShard

SUCCESS = Outcome()
IMAGE_BYTES_MAX = 2 << 20
"""The bytes of old and new items after which a batch defers its remaining writes. A small update can read and write a
large item, so only this limit bounds the time to apply a batch, and the size of its receipt and its stream records.
"""
TRANSACTION_VALUES_MAX = 1_000_000
"""The limit on the values in the old and new items of a transaction in one shard. A small request can update 100 large
items, and all replicas store them and update their indexes without yielding.
"""


class NumberedWrite(Struct, frozen=True, array_like=True, omit_defaults=True):
    """A write with its number in a batch or transaction."""

    number: int
    write: Write
    returns_images: bool = False
    is_expiry: bool = False


def find_blocker(state: ItemShard, key: bytes) -> Transaction | None:
    """Returns the transaction whose lock excludes other writes to the item."""
    return state.locks.get(key)


def find_receipt(state: ItemShard, writer: bytes, sequence: int) -> Receipt | None:
    """Returns the writer's receipt if the shard has already applied this batch or a later one."""
    receipt = state.load(records.RECEIPT + writer, Receipt)
    return receipt if receipt is not None and receipt.sequence >= sequence else None


def _evaluate(state: ItemShard, write: Write, old: bytes | None) -> Outcome:
    """Returns the images of a write, or the reason why it cannot be applied."""
    table = state.tables.get(write.key[:ID_BYTES])
    if table is None:
        return Outcome(is_table_dropped=True)
    if (blocker := find_blocker(state, write.key)) is not None:
        return Outcome(blocker=blocker)
    new = evaluate(write, table, old)
    if isinstance(new, RequestError):
        return Outcome(rejection=(new.code, new.message, new.fields))
    return Outcome(old, new)


def _cost_us(write: Write, old: bytes | None) -> int:
    """Returns the estimated time to evaluate a write."""
    steps = len(write.condition) + sum(1 + len(action.operand) for action in write.actions)
    if not steps:
        return 1
    item_bytes = len(old or b"")
    copies = sum(map(count_copies, write.actions))
    copied_bytes = min(copies * item_bytes, ITEM_BYTES_MAX)
    return evaluation_cost_us(steps, item_bytes) + copied_bytes // 8


def _is_plain_put(numbered: NumberedWrite) -> bool:
    return numbered.write.kind == "put" and not numbered.write.condition and not numbered.returns_images


def is_success(outcome: Outcome) -> bool:
    """Returns whether the write was applied or prepared."""
    return not (outcome.rejection or outcome.blocker or outcome.is_table_dropped or outcome.is_deferred)


class WriteBatch(Command[ItemShard, dict[int, Outcome]], tag="WriteBatch"):
    """Applies independent writes in order, and returns the outcomes other than SUCCESS.

    A writer has one batch in flight. If it proposes the batch again, the receipt supplies the original outcomes.
    """

    writer: bytes
    sequence: int
    time_ms: int
    writes: list[NumberedWrite]
    definitions: list[Table]

    def apply(self, state: ItemShard) -> dict[int, Outcome]:
        if (receipt := find_receipt(state, self.writer, self.sequence)) is not None:
            return receipt.outcomes
        for definition in self.definitions:
            state.install(definition)
        state.request_keys += [numbered.write.key[:ROUTING_BYTES] for numbered in self.writes]
        outcomes = {}
        image_bytes = 0
        for numbered in self.writes:
            if image_bytes >= IMAGE_BYTES_MAX:
                outcomes[numbered.number] = Outcome(is_deferred=True)
                continue
            key = numbered.write.key
            old = state.get(records.ITEM + key)
            table = state.tables.get(key[:ID_BYTES])
            if table is not None and _is_plain_put(numbered) and find_blocker(state, key) is None:
                # Fast path: an unconditional put needs no evaluation and no outcome.
                image_bytes += len(old or b"") + len(numbered.write.item)
                state.write_item(table, key, Change(self.time_ms, old, numbered.write.item))
                continue
            outcome = _evaluate(state, numbered.write, old)
            image_bytes += len(old or b"") + len(outcome.new or b"")
            if table is None or not is_success(outcome):
                outcomes[numbered.number] = outcome
                continue
            # An expiry's condition starts with the TTL attribute, which may have changed since it was proposed.
            if numbered.is_expiry and table.ttl_attribute != numbered.write.condition[0].path[0]:
                continue
            state.write_item(table, key, Change(self.time_ms, outcome.old, outcome.new, numbered.is_expiry))
            if numbered.returns_images:
                outcomes[numbered.number] = outcome
        state.store(records.RECEIPT + self.writer, Receipt(self.sequence, self.time_ms, outcomes))
        return outcomes


class Prepare(Command[ItemShard, dict[int, Outcome]], tag="PrepareTransaction"):
    """Evaluates a transaction's writes in this shard, and locks their items if all of them succeed."""

    transaction: Transaction
    writes: list[NumberedWrite]
    definitions: list[Table]

    def apply(self, state: ItemShard) -> Steps[dict[int, Outcome]]:
        for table in self.definitions:
            state.install(table)
        state.request_keys += [numbered.write.key[:ROUTING_BYTES] for numbered in self.writes]
        outcomes = {numbered.number: SUCCESS for numbered in self.writes}
        values = 0
        yielder = CooperativeYielder()
        for numbered in self.writes:
            old = state.get(records.ITEM + numbered.write.key)
            outcome = _evaluate(state, numbered.write, old)
            outcomes[numbered.number] = outcome
            values += count_values(old) + count_values(outcome.new)
            if values > TRANSACTION_VALUES_MAX:
                message = f"The items of the transaction contain more than {TRANSACTION_VALUES_MAX} values"
                outcomes[numbered.number] = Outcome(rejection=("ValidationException", message, {}))
                break
            # No item or lock has changed yet, so reads may run between the evaluations.
            if yielder.should_yield(_cost_us(numbered.write, old)):
                yield
        if all(map(is_success, outcomes.values())):
            for numbered in self.writes:
                state.lock(numbered.write.key, Lock(self.transaction, outcomes[numbered.number].new))
        return outcomes


class Verdict(Enum):
    """The result of an attempt to commit."""

    COMMITTED = "committed"
    ABORTED = "aborted"
    DUPLICATE = "duplicate"
    """An earlier attempt with the same token and request committed. This attempt is aborted."""
    MISMATCH = "mismatch"
    """Another request with the same token committed. This attempt is aborted."""
    PAUSED = "paused"
    """A backup is running. This attempt is aborted."""
    EXPIRED = "expired"
    """The attempt is so old that its decision may have been deleted. It can no longer commit."""


def is_expired(state: ItemShard, transaction: Transaction) -> bool:
    """Returns whether the shard may have deleted a decision for this transaction."""
    return transaction.started_ms < (state.load(records.HORIZON, int) or 0)


def check_token(earlier: Decision | None, fingerprint: bytes) -> Verdict | None:
    """Returns DUPLICATE or MISMATCH if an `earlier` transaction with the same home key has committed."""
    if earlier is None:
        return None
    return Verdict.DUPLICATE if earlier.fingerprint == fingerprint else Verdict.MISMATCH


class Decide(Command[ItemShard, Verdict], tag="DecideTransaction"):
    """Records the decision for a transaction in its home shard. The first decision is final."""

    transaction: Transaction
    commit: bool
    fingerprint: bytes = b""
    time_ms: int = 0

    def apply(self, state: ItemShard) -> Verdict:
        transaction = self.transaction
        if (committed := state.has_committed(transaction)) is not None:
            return Verdict.COMMITTED if committed else Verdict.ABORTED
        if is_expired(state, transaction):
            return Verdict.EXPIRED
        earlier = state.load(records.DECISION + transaction.home, Decision)
        verdict = check_token(earlier, self.fingerprint) if self.commit else Verdict.ABORTED
        if verdict is None:
            verdict = Verdict.PAUSED if state.check_paused(self.time_ms) else Verdict.COMMITTED
        suffix = b"" if verdict is Verdict.COMMITTED else transaction.id
        state.store(records.DECISION + transaction.home + suffix, Decision(transaction, self.fingerprint))
        return verdict


class Finish(Command[ItemShard, None], tag="FinishTransaction"):
    """Releases a decided transaction's locks, and applies its writes if it committed. The command is idempotent."""

    transaction_id: bytes
    commit: bool
    keys: list[bytes]
    time_ms: int

    def apply(self, state: ItemShard) -> None:
        for key in self.keys:
            lock = state.load(records.LOCK + key, Lock) if key in state.locks else None
            if lock is None or lock.transaction.id != self.transaction_id:
                continue
            state.unlock(key)
            if not self.commit:
                continue
            table = state.tables.get(key[:ID_BYTES])
            if table is not None:
                state.write_item(table, key, Change(self.time_ms, state.get(records.ITEM + key), lock.new))
