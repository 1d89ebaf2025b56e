"""kv's replicated state machine: the multi-version store, the leases and the member attributes.

It is deterministic: the proposer of a command resolves everything that depends on a clock, randomness or local
configuration. Other components learn of changed keys and of granted and ended leases through `ChangeObserver`; key
changes are reported after the entire batch has been applied.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Container, Iterable, Iterator, Sequence
from functools import partial
from typing import Protocol, TypeAlias

from google.protobuf.message import DecodeError, Message

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.orrery.kv.v1.command_pb2 import Command, MemberAttributes
from cluster.replica.interface import DeferredCommandResult
from cluster.telemetry.series import Distribution
from services.kv import errors
from services.kv.checks import check_put, check_txn, validate_delete_range
from services.kv.commands import parse_plain_put
from services.kv.member_table import entries_written_by_change, merge_published_attributes
from services.kv.mvcc import transactions
from services.kv.mvcc.leases import TTL_MAX_S, Lease, LeaseTable
from services.kv.mvcc.responses import KvResponse, Steps, WorkBudget, run_to_completion, sort_incrementally
from services.kv.mvcc.snapshots import read_snapshot, write_snapshot
from services.kv.mvcc.staged_transaction import StagedTransaction
from services.kv.mvcc.store import KvChange, MvccStore, WriteTransaction
from services.kv.mvcc.transactions import DELETION_UNITS
from services.kv.writable_keys import check_writable
from storage.engine import EngineMetric
from storage.memory import MemoryEngine

Result: TypeAlias = Message | KvResponse | errors.EtcdError | None
"""A command's result: an etcd response with `header.revision` set, the parts of one, an error, or None if there is no
local caller.
"""

Begin: TypeAlias = Callable[[], WriteTransaction]
"""A function that starts a write transaction: a direct one, or a staged one for a long-running command."""

KEYS_AT_ONCE_MAX = 1000
"""The most keys that a command changes without yielding to the event loop. Deleting them takes about 10 ms."""
CHANGES_AT_ONCE = 500
"""Number of key changes of a large command that observers receive between yields to the event loop."""
RECLAIM_RECORDS_PER_COMMAND = 8
"""The number of compacted records that the store visits to reclaim space after each applied command."""
_OPERATIONS_UNLIMITED = 1 << 31
MEMBERS_MAX = 1000
"""Maximum number of members whose attributes are stored. A cluster has at most a few dozen."""


class ChangeObserver:
    """An observer of applied commands, with no-op defaults. Methods are called on the event loop and must not block."""

    def on_changes(self, changes: Sequence[KvChange], *, more: bool = False) -> None:
        """Handles key changes in order; the store is at the last one's revision.

        `more` means that further changes of that revision follow in a later event-loop iteration.
        """

    def on_lease_granted(self, lease: Lease) -> None:
        """Called when a lease is granted."""

    def on_lease_ended(self, lease_id: int) -> None:
        """Called when a lease was revoked or has expired, after its keys are deleted."""

    def on_lessor_epoch(self, epoch: int) -> None:
        """Called when the leader of term `epoch` takes over lease expiry."""

    def on_members_changed(self) -> None:
        """Called when the members or their addresses have changed."""

    def on_restored(self) -> None:
        """Called when a snapshot has replaced the entire state, or revisions were skipped."""


class Backend(Protocol):
    """The durable storage of the kv state machine's MVCC store and member attributes."""

    commits: Distribution
    store: MvccStore
    """The MVCC store that was loaded from disk, or an empty store if the backend has no data."""
    members: dict[int, MemberAttributes]

    def metrics(self) -> Iterable[EngineMetric]:
        """Returns the storage metrics."""

    async def read_snapshot(self, chunks: AsyncIterator[bytes]) -> tuple[MvccStore, dict[int, MemberAttributes]]:
        """Replaces the store and members with those of a snapshot. Raises ValueError without changing anything."""

    def mark_lease_dirty(self, lease_id: int) -> None:
        """Marks a lease as changed: granted, ended or checkpointed."""

    def mark_member_dirty(self, member_id: int) -> None:
        """Marks a member's attributes as changed."""


class KvStateMachine:
    """The replicated state machine of kv, which applies committed commands to the MVCC store."""

    def __init__(self, *, backend: Backend | None = None) -> None:
        """Creates an empty in-memory state, or uses the one that `backend` loaded."""
        self.backend = backend
        """The durable storage, or None for a purely in-memory state."""
        self.store = MvccStore(MemoryEngine(), LeaseTable()) if backend is None else backend.store
        self.members: dict[int, MemberAttributes] = {} if backend is None else backend.members
        self._observers: list[ChangeObserver] = []
        self._changes: list[KvChange] = []
        """The committed key changes that the observers have not yet received."""
        self._actions: dict[str, Callable[[Command, bool], Result]] = {
            "put": self._put,
            "compact": self._compact,
            "lease_grant": self._lease_grant,
            "lease_checkpoint": self._lease_checkpoint,
            "lessor_epoch": self._apply_lessor_epoch,
            "member_attributes": self._apply_member_attributes,
            "member_change": self._apply_member_change,
            "skip_revisions": self._skip_revisions,
        }
        self._long_actions: dict[str, Callable[[Command, bool, Begin], Steps[Result]]] = {
            "delete_range": self._delete_range,
            "txn": self._txn,
            "lease_revoke": self._lease_revoke,
            "lease_expire": self._apply_lease_expiry,
        }
        """The handlers of the commands that may change many keys, and can therefore be applied in steps."""

    def add_observer(self, observer: ChangeObserver) -> None:
        self._observers.append(observer)

    def apply(
        self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()
    ) -> list[Result | DeferredCommandResult[Result]]:
        """Applies commands in order, with one result each. Costly responses are built only for indexes in `asked`."""
        results: list[Result | DeferredCommandResult[Result]] = []
        puts: list[tuple[bytes, bytes]] = []
        for index, data in commands:
            put = parse_plain_put(data)
            if put is not None:
                # Nearly all commands are plain puts, so they are batched.
                puts.append(put)
                if index in asked:
                    revision = self.store.revision + len(puts)
                    results.append(KvResponse(revision, []))
                else:
                    results.append(None)
                continue
            self._apply_plain_puts(puts)
            result = self._apply_command(data, index in asked)
            results.append(result)
            if isinstance(result, DeferredCommandResult):
                break
        self._apply_plain_puts(puts)
        if self.backend is None:
            # With a backend, garbage is removed only after the batch is written: see BatchedRecords.delete.
            self.store.reclaim_history(RECLAIM_RECORDS_PER_COMMAND * len(commands))
        if self._changes:
            changes, self._changes = self._changes, []
            for observer in self._observers:
                observer.on_changes(changes)
        return results

    def snapshot(self) -> Iterator[bytes]:
        return write_snapshot(self.store, self.members)

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        """Replaces the state with a snapshot. Raises ValueError, changing nothing, if the snapshot is invalid."""
        replaced = self.store
        if self.backend is None:
            self.store, self.members = await read_snapshot(MemoryEngine(), chunks)
        else:
            self.store, self.members = await self.backend.read_snapshot(chunks)
        replaced.is_replaced = True
        for observer in self._observers:
            observer.on_restored()

    def _apply_plain_puts(self, puts: list[tuple[bytes, bytes]]) -> None:
        """Applies and clears the batch of puts that have only a key and a value."""
        if puts:
            transaction = self.store.begin_transaction()
            transaction.put_batch(puts)
            self._changes += transaction.commit()
            puts.clear()

    def _apply_command(self, data: bytes, needs_response: bool) -> Result | DeferredCommandResult[Result]:
        if not data:
            return None
        try:
            command = Command.FromString(data)
        except DecodeError:
            return errors.MALFORMED_COMMAND
        kind = command.WhichOneof("action") or ""
        try:
            long_action = self._long_actions.get(kind)
            if long_action is not None:
                validation = self._validate_and_count_keys(kind, command)
                # A command is applied at once if its validation takes one step and it affects few keys.
                try:
                    next(validation)
                except StopIteration as end:
                    key_count = end.value
                    if key_count <= KEYS_AT_ONCE_MAX:
                        return run_to_completion(long_action(command, needs_response, self.store.begin_transaction))
                work = long_action(command, needs_response, self._begin_staged_transaction)
                return DeferredCommandResult(partial(self._apply_in_steps, validation, work))
            action = self._actions.get(kind)
            return errors.MALFORMED_COMMAND if action is None else action(command, needs_response)
        except errors.RequestRejected as refused:
            return refused.refusal

    async def _apply_in_steps(self, validation: Steps[int], work: Steps[Result]) -> Result:
        """Finishes validating a long command and applies it, yielding to the event loop after each step."""
        result: Result = None
        try:
            for _ in validation:
                await asyncio.sleep(0)
            while True:
                next(work)
                await asyncio.sleep(0)
        except StopIteration as end:
            result = end.value
        except errors.RequestRejected as refused:
            result = refused.refusal
        changes, self._changes = self._changes, []
        for start in range(0, len(changes), CHANGES_AT_ONCE):
            part = changes[start : start + CHANGES_AT_ONCE]
            has_more = start + CHANGES_AT_ONCE < len(changes)
            for observer in self._observers:
                observer.on_changes(part, more=has_more)
            await asyncio.sleep(0)
        return result

    def _begin_staged_transaction(self) -> StagedTransaction:
        return StagedTransaction(self.store)

    def _validate_and_count_keys(self, kind: str, command: Command) -> Steps[int]:
        """Returns the approximate number of keys that a command may compare or delete.

        Raises RequestRejected for an invalid transaction. It yields only for a transaction with many nested operations.
        """
        if kind == "delete_range":
            return transactions.count_keys_in(self.store, [command.delete_range])
        if kind == "txn":
            # The operation limit is the proposer's configuration, so it is not enforced here.
            summary = yield from check_txn(command.txn, operations_max=_OPERATIONS_UNLIMITED)
            ranges = summary.ranges
            if len(ranges) > KEYS_AT_ONCE_MAX:
                return len(ranges)
            return transactions.count_keys_in(self.store, ranges) if ranges else 0
        ids = (command.lease_revoke.ID,) if kind == "lease_revoke" else command.lease_expire.ids
        leases = [self.store.leases.get(lease_id) for lease_id in ids]
        return sum(len(lease.keys) for lease in leases if lease is not None)

    def _put(self, command: Command, needs_response: bool) -> Result:
        request = command.put
        check_put(request)
        if request.lease or request.ignore_value or request.ignore_lease:
            transactions.check_put(self.store, request)
        transaction = self.store.begin_transaction()
        answer = transactions.put(transaction, request, needs_response=needs_response)
        self._changes += transaction.commit()
        return answer

    def _delete_range(self, command: Command, needs_response: bool, begin: Begin) -> Steps[Result]:
        validate_delete_range(command.delete_range)
        transaction = begin()
        answer = yield from transactions.delete_range(
            transaction, command.delete_range, WorkBudget(), needs_response=needs_response
        )
        self._changes += transaction.commit()
        return answer

    def _txn(self, command: Command, needs_response: bool, begin: Begin) -> Steps[Result]:
        transaction = begin()
        try:
            answer = yield from transactions.execute_txn(
                transaction, command.txn, WorkBudget(), needs_response=needs_response
            )
        except errors.RequestRejected:
            transaction.commit()  # It has written nothing.
            raise
        self._changes += transaction.commit()
        return answer

    def _compact(self, command: Command, needs_response: bool) -> Result:
        self.store.compact(command.compact.revision)
        response = pb.CompactionResponse()
        response.header.revision = self.store.revision
        return response

    def _skip_revisions(self, command: Command, needs_response: bool) -> Result:
        self.store.revision += command.skip_revisions.count
        self.store.compact(self.store.revision)
        # A watcher may already be waiting for one of the skipped revisions.
        for observer in self._observers:
            observer.on_restored()
        return None

    def _lease_grant(self, command: Command, needs_response: bool) -> Result:
        request = command.lease_grant
        if request.ID == 0:
            return errors.LEASE_NOT_FOUND
        if request.TTL > TTL_MAX_S:
            return errors.LEASE_TTL_TOO_LARGE
        if self.store.leases.get(request.ID) is not None:
            return errors.LEASE_EXISTS
        lease = Lease(request.ID, max(1, request.TTL))
        self.store.leases.add(lease)
        if self.backend is not None:
            self.backend.mark_lease_dirty(lease.id)
        for observer in self._observers:
            observer.on_lease_granted(lease)
        response = pb.LeaseGrantResponse(ID=lease.id, TTL=lease.ttl_s)
        response.header.revision = self.store.revision
        return response

    def _lease_revoke(self, command: Command, needs_response: bool, begin: Begin) -> Steps[Result]:
        lease = self.store.leases.get(command.lease_revoke.ID)
        if lease is not None and command.HasField("writable_keys"):
            yield from check_writable(lease.keys, command.writable_keys)
        existed = yield from self._end_lease(command.lease_revoke.ID, begin)
        if not existed:
            return errors.LEASE_NOT_FOUND
        response = pb.LeaseRevokeResponse()
        response.header.revision = self.store.revision
        return response

    def _apply_lease_expiry(self, command: Command, needs_response: bool, begin: Begin) -> Steps[Result]:
        if command.lease_expire.epoch == self.store.leases.epoch:
            for lease_id in command.lease_expire.ids:
                yield from self._end_lease(lease_id, begin)
        return None

    def _lease_checkpoint(self, command: Command, needs_response: bool) -> Result:
        if command.lease_checkpoint.epoch == self.store.leases.epoch:
            for checkpoint in command.lease_checkpoint.checkpoints:
                lease = self.store.leases.get(checkpoint.ID)
                if lease is not None:
                    lease.remaining_ttl_s = max(0, min(checkpoint.remaining_TTL, lease.ttl_s))
                    if self.backend is not None:
                        self.backend.mark_lease_dirty(lease.id)
        return None

    def _apply_lessor_epoch(self, command: Command, needs_response: bool) -> Result:
        epoch = command.lessor_epoch.epoch
        if epoch > self.store.leases.epoch:
            self.store.leases.epoch = epoch
            for observer in self._observers:
                observer.on_lessor_epoch(epoch)
        return None

    def _apply_member_attributes(self, command: Command, needs_response: bool) -> Result:
        attributes = command.member_attributes
        if attributes.id in self.members or len(self.members) < MEMBERS_MAX:
            self._store_member(merge_published_attributes(attributes, self.members))
        return None

    def _apply_member_change(self, command: Command, needs_response: bool) -> Result:
        for member in entries_written_by_change(command.member_change, self.members):
            self._store_member(member)
        for observer in self._observers:
            observer.on_members_changed()
        return pb.MemberListResponse()

    def _store_member(self, member: MemberAttributes) -> None:
        self.members[member.id] = member
        if self.backend is not None:
            self.backend.mark_member_dirty(member.id)

    def _end_lease(self, lease_id: int, begin: Begin) -> Steps[bool]:
        """Deletes a lease and its keys in one revision. Returns whether the lease existed."""
        lease = self.store.leases.get(lease_id)
        if lease is None:
            return False
        effort = WorkBudget()
        transaction = begin()
        sorted_keys = yield from sort_incrementally([(key, key) for key in lease.keys], effort)
        for key in sorted_keys:
            transaction.delete(key)
            if effort.should_yield(DELETION_UNITS):
                yield
        self.store.leases.remove(lease_id)
        if self.backend is not None:
            self.backend.mark_lease_dirty(lease_id)
        self._changes += transaction.commit()
        for observer in self._observers:
            observer.on_lease_ended(lease_id)
        return True
