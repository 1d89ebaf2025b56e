"""Two-phase commit across shards.

1. Each shard evaluates its writes and locks their items, or rejects them. Nothing waits for a lock.
2. The home shard records the decision. This is the commit point, and the client is answered now.
3. Each shard applies the writes and releases the locks.

A request that meets a lock looks up the decision, so it never observes the gap between steps 2 and 3. If the
coordinator dies, the leader of each locked shard aborts the transaction unless it has committed, and then finishes it.
Timeouts affect only when that happens, never the outcome.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from hashlib import blake2b

from cluster.aws.regions import split_reference
from cluster.replica.interface import ReplicaError
from runtime.failpoints import failpoint, register
from runtime.tasks import TaskScope
from services.documents.execution.store import RETRY_INTERVAL_S, StaleCatalog, Store, Unavailable, gather_all
from services.documents.model.errors import RequestError, invalid, transaction_canceled
from services.documents.model.keys import ROUTING_BYTES
from services.documents.model.operations import Images, WriteItems
from services.documents.model.writes import (
    CONDITION_FAILED,
    Write,
    check_missing,
    client_error,
    found_no_item,
    if_present,
    skips_missing_item,
)
from services.documents.state.queries import HasCommitted, ReadHome
from services.documents.state.records import Outcome, Transaction
from services.documents.state.writes import Decide, Finish, NumberedWrite, Prepare, Verdict, check_token, is_success

ATTEMPTS_MAX = 5
BACKUP_WAIT_S_MAX = 20.0
INDEX_BYTES_MAX = 256 << 20
"""The limit on the index entries that a transaction may write. A small request can copy 100 large items into 25 indexes
each, and a replica holds all copies in memory. The coordinator enforces it, so `Prepare` is the same in all releases.
"""
PREPARED = register("documents.transaction_prepared")
DECIDED = register("documents.transaction_decided")


def conflict() -> RequestError:
    """Returns the error for an item that an undecided transaction has locked."""
    return RequestError("TransactionConflictException", "Transaction is ongoing for the item")


class Coordinator:
    """Runs transactions, and resolves the locks of other coordinators. Methods raise ReplicaError."""

    def __init__(self, store: Store, scope: TaskScope) -> None:
        self._store = store
        self._scope = scope

    async def execute(self, operation: WriteItems, user: str) -> list[Images]:
        """Commits a transaction, and returns its images; none for a repeated request. Raises RequestError."""
        store = self._store
        # A token belongs to its user, who could otherwise block the transactions of other users.
        owner = user + _qualifying_region(operation)
        name = store.new_id() if operation.token is None else f"{owner}\0{operation.token}".encode()
        home = blake2b(name, digest_size=ROUTING_BYTES).digest()
        keys = [action.write.key for action in operation.writes]
        writes = [
            if_present(action.write, action.table) if skips_missing_item(action.write) else action.write
            for action in operation.writes
        ]
        for retries_left in reversed(range(ATTEMPTS_MAX)):
            transaction = await self._begin(home)
            outcomes = await self._prepare(transaction, operation, writes)
            verdict: Verdict | None = None
            is_prepared = all(map(is_success, outcomes))
            is_too_large = is_prepared and _index_bytes(operation, outcomes) > INDEX_BYTES_MAX
            if is_prepared and not is_too_large:
                failpoint(PREPARED)
                verdict = await self._commit(transaction, operation.fingerprint)
                failpoint(DECIDED)
            if verdict is Verdict.COMMITTED:
                self._finish_later(transaction, keys, commit=True)
                store.metrics.transactions.labels("committed").inc()
                return [(outcome.old, outcome.new) for outcome in outcomes]
            store.metrics.transactions.labels("aborted").inc()
            # There may be no decision, so the client's next request would conflict with the remaining locks.
            await self._try_finish(transaction, keys, commit=False)
            if verdict is None and operation.token is not None:
                # An earlier attempt may have committed, and made this attempt's conditions false.
                home_state = await store.query(home, ReadHome(home), fresh=True)
                verdict = check_token(home_state.decision, operation.fingerprint)
            if verdict is Verdict.DUPLICATE:
                return []
            if verdict is Verdict.MISMATCH:
                message = "The client request token was already used with different parameters"
                raise RequestError("IdempotentParameterMismatchException", message)
            if verdict is not None:  # The attempt was prepared, but a recovery or a backup has aborted it.
                continue
            if is_too_large:
                raise invalid(f"The items of the transaction, counted once per index, exceed {INDEX_BYTES_MAX} bytes")
            has_revised = _revise_removals(operation, writes, outcomes)
            if not has_revised:
                await self._raise_unless_unblocked(transaction, operation, outcomes, retries_left)
        raise Unavailable("the transaction was aborted repeatedly")

    async def _begin(self, home: bytes) -> Transaction:
        """Returns a new attempt once no backup is running."""
        store = self._store
        deadline_s = store.clock.monotonic_s() + BACKUP_WAIT_S_MAX
        while True:
            home_state = await store.query(home, ReadHome(home), fresh=False)
            now_ms = store.now_ms()
            if home_state.paused_until_ms <= now_ms:
                return Transaction(store.new_id(), home, max(now_ms, home_state.horizon_ms))
            if store.clock.monotonic_s() >= deadline_s:
                raise Unavailable("transactions are paused while a backup is running")
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def _prepare(self, transaction: Transaction, operation: WriteItems, writes: list[Write]) -> list[Outcome]:
        store = self._store
        actions = operation.writes

        def make_command(part: list[NumberedWrite]) -> Prepare:
            tables = [actions[numbered.number].table for numbered in part]
            return Prepare(transaction, part, store.missing_definitions(part[0].write.key, tables))

        numbered_writes = [NumberedWrite(number, write) for number, write in enumerate(writes)]
        try:
            results = await store.propose_by_shard(numbered_writes, lambda numbered: numbered.write.key, make_command)
        except ReplicaError as error:
            self._finish_later(transaction, [action.write.key for action in actions], commit=False)
            raise Unavailable(f"the transaction was aborted: {error}") from error
        outcomes = {number: outcome for result in results for number, outcome in result.items()}
        return [outcomes[number] for number in range(len(actions))]

    async def _commit(self, transaction: Transaction, fingerprint: bytes) -> Verdict:
        store = self._store
        verdict = await store.resolve_outcome(
            lambda: store.shards.propose(transaction.home, Decide(transaction, True, fingerprint, store.now_ms()))
        )
        if verdict is Verdict.EXPIRED:
            raise ReplicaError("the decision for the transaction is no longer known")
        return verdict

    async def _raise_unless_unblocked(
        self, attempt: Transaction, operation: WriteItems, outcomes: list[Outcome], retries: int
    ) -> None:
        """Raises the error of a rejected attempt, unless only locks of decided transactions were in its way."""
        if any(outcome.is_table_dropped for outcome in outcomes):
            raise StaleCatalog
        pairs = [(action.write, outcome) for action, outcome in zip(operation.writes, outcomes, strict=True)]
        blockers = {write.key: outcome.blocker for write, outcome in pairs if outcome.blocker is not None}
        if blockers and retries:
            are_all_decided = await self.release_decided(blockers)
            if are_all_decided:
                return
        if any(blocker.home == attempt.home for blocker in blockers.values()):
            raise RequestError("TransactionInProgressException", "A transaction with this token is in progress")
        reasons: list[RequestError | None] = []
        for write, outcome in pairs:
            if outcome.blocker is not None:
                reasons.append(conflict())
            elif outcome.error is not None:
                reasons.append(client_error(write, outcome.error))
            else:
                reasons.append(None)
        raise transaction_canceled(reasons)

    def _finish_later(self, transaction: Transaction, keys: list[bytes], *, commit: bool) -> None:
        self._scope.spawn(self._try_finish(transaction, keys, commit=commit), name="finish transaction")

    async def _try_finish(self, transaction: Transaction, keys: list[bytes], *, commit: bool) -> None:
        with suppress(ReplicaError):  # The leaders of the shards recover the remaining locks.
            await self._finish(transaction, keys, commit=commit)

    async def _finish(self, transaction: Transaction, keys: list[bytes], *, commit: bool) -> None:
        now_ms = self._store.now_ms()
        await self._store.propose_by_shard(keys, bytes, lambda part: Finish(transaction.id, commit, part, now_ms))

    async def has_committed(self, transaction: Transaction, *, fresh: bool = True) -> bool | None:
        """Returns the decision for a transaction, or None if there is none yet."""
        return await self._store.query(transaction.home, HasCommitted(transaction), fresh=fresh)

    async def release_decided(self, locks: Mapping[bytes, Transaction], *, fresh: bool = True) -> bool:
        """Finishes the decided transactions among the holders of `locks`. Returns whether all were decided."""

        async def release(transaction: Transaction, keys: list[bytes]) -> bool:
            committed = await self.has_committed(transaction, fresh=fresh)
            if committed is not None:
                await self._finish(transaction, keys, commit=committed)
            return committed is not None

        releases = [release(holder, keys) for holder, keys in _keys_by_holder(locks).items()]
        return all(await gather_all(releases))

    async def recover(self, locks: Mapping[bytes, Transaction]) -> None:
        """Aborts the holders of `locks` unless they have committed, and finishes them."""

        async def recover(transaction: Transaction, keys: list[bytes]) -> None:
            verdict = await self._store.shards.propose(transaction.home, Decide(transaction, False))
            await self._finish(transaction, keys, commit=verdict is Verdict.COMMITTED)
            self._store.metrics.recovered_transactions.inc()

        await gather_all([recover(holder, keys) for holder, keys in _keys_by_holder(locks).items()])


def _index_bytes(operation: WriteItems, outcomes: list[Outcome]) -> int:
    """Returns an upper bound on the size of the projections that the prepared writes add to indexes."""
    total = 0
    for action, outcome in zip(operation.writes, outcomes, strict=True):
        if outcome.new is not None and outcome.new != outcome.old:
            copies = sum(1 for index in action.table.indexes if index.projection != "KEYS_ONLY")
            total += len(outcome.new) * copies
    return total


def _revise_removals(operation: WriteItems, writes: list[Write], outcomes: list[Outcome]) -> bool:
    """Replaces the removals from missing items with checks, and the reverse. Returns whether `writes` has changed."""
    has_changed = False
    for number, (action, outcome) in enumerate(zip(operation.writes, outcomes, strict=True)):
        error = outcome.error
        has_failed_condition = error is not None and error.code == CONDITION_FAILED
        if not has_failed_condition or not skips_missing_item(action.write):
            continue
        if writes[number].kind == "check":
            writes[number] = if_present(action.write, action.table)
            has_changed = True
        elif found_no_item(error):
            writes[number] = check_missing(action.write, action.table)
            has_changed = True
    return has_changed


def _keys_by_holder(locks: Mapping[bytes, Transaction]) -> dict[Transaction, list[bytes]]:
    keys: dict[Transaction, list[bytes]] = {}
    for key, transaction in locks.items():
        keys.setdefault(transaction, []).append(key)
    return keys


def _qualifying_region(operation: WriteItems) -> str:
    """Returns a suffix that keeps a token apart from its use on another region's tables of the same names."""
    regions = {split_reference(action.table.name)[0] for action in operation.writes}
    return "".join(f"\0{region}" for region in sorted(regions) if region)
