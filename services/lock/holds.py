"""Acquires and releases locks for one session, and tracks its held and pending locks."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass

import msgspec
from grpc import StatusCode

from cluster.clients.kv import KvError
from cluster.pb.orrery.lock.v1.lock_pb2 import Acquire, Granted, Proclaim, Release
from runtime import Clock
from services.lock import validation
from services.lock.entry import LockAcquisition, SessionEntry
from services.lock.limits import (
    CAS_ATTEMPTS_MAX,
    HOLDS_PER_KEY_MAX,
    HOLDS_PER_SESSION_MAX,
    LockRequestError,
    to_request_error,
)
from services.lock.metrics import LockCounters
from services.lock.queue import QueueEntry
from services.lock.records import EntryRecord, decode_entry, encode_entry, session_entry_key
from services.lock.store import CasConflict, CasSuccess, EnqueueResult, EntryStore, SessionVersion
from services.lock.view import LockQueueCaches

WATCH_AFTER_S = 0.02
"""Seconds that a lock is held before the service watches its key to report a loss immediately. Most locks are released
sooner, and watching them all would account for half of the work.
"""

Spawn = Callable[[Coroutine[object, object, None], str], object]


@dataclass(frozen=True, slots=True)
class LockServiceContext:
    """The state shared by all sessions of a process."""

    store: EntryStore
    views: LockQueueCaches
    counters: LockCounters
    clock: Clock
    waiters_max: int
    remove_later: Callable[[bytes, SessionVersion, int], None]
    """A callback that schedules the removal of a lock entry that an indeterminate kv write may still create."""


@dataclass(eq=False)
class SessionLocks:
    """The locks that one session holds or waits for, while its stream is connected to this process."""

    context: LockServiceContext
    version: SessionVersion
    owner: str
    spawn: Spawn
    tell_gone: Callable[[SessionEntry], None]
    """Called when a lock is lost because its key was removed."""
    tell_too_long: Callable[[SessionEntry], None]
    """The callback for a lock that is revoked because it exceeded its maximum hold time."""

    def __post_init__(self) -> None:
        self._lease = self.version.lease
        self._entries: dict[bytes, SessionEntry] = {}
        self._hold_count = 0

    async def acquire(self, request: Acquire) -> Granted:
        """Acquires a lock, waiting until it is granted. Raises LockRequestError."""
        started_s = self.context.clock.monotonic_s()
        wanted = validation.parse_acquire(request, self.owner)
        mode = wanted.mode if wanted is not None else "campaign"
        outcomes = self.context.counters.acquires
        try:
            entry, hold, waited = await self._acquire(request, wanted)
        except LockRequestError as refused:
            timed_out = refused.code is StatusCode.DEADLINE_EXCEEDED
            outcomes[mode, "timed_out" if timed_out else "refused"] += 1
            raise
        waited_s = self.context.clock.monotonic_s() - started_s
        outcomes[mode, "granted"] += 1
        self.context.counters.waits.add(waited_s)
        if waited:
            self.context.counters.handovers += 1
        self.context.counters.holders += 1
        hold.is_told = True
        return Granted(
            token=entry.create_revision, oldest_token=entry.oldest_token, key=entry.key, waited_ms=int(waited_s * 1000)
        )

    async def release(self, request: Release) -> None:
        """Releases a held lock or cancels its pending acquisition. Raises LockRequestError."""
        validation.check_release(request)
        key_hold_id = request.hold_id if request.semaphore else 0
        key = session_entry_key(request.name, self._lease, key_hold_id)
        entry = self._entries.get(key)
        try:
            if entry is None:
                entry = await self._load_entry(request.name, key, request.hold_id)
            async with entry.write_turn():
                hold = entry.holds.get(request.hold_id)
                # A hold unknown to this stream may still be in kv, if an earlier stream acquired it.
                is_known = hold is not None or (entry.record is not None and request.hold_id in entry.record.holds)
                if not is_known or entry.state == "gone":
                    raise _not_held_error(request)
                if request.token not in (0, entry.create_revision):
                    raise LockRequestError(
                        StatusCode.NOT_FOUND,
                        f"token {request.token} of {request.name!r} is stale: it is now {entry.create_revision}",
                    )
                key_existed = await self._remove_hold(entry, request.hold_id)
        except KvError as error:
            current_token = 0 if entry is None else entry.create_revision  # 0 if it is unknown.
            is_stale = current_token != 0 and request.token not in (0, current_token)
            if not is_stale:
                self.context.remove_later(key, self.version, request.hold_id)
                error.definite = False  # The removal continues in the background.
            raise to_request_error(error) from error
        if hold is not None and not hold.done.done():
            hold.fail(LockRequestError(StatusCode.CANCELLED, "the hold was released while it was waiting for the lock"))
        if not key_existed:
            raise _not_held_error(request)
        self.context.counters.releases += 1

    async def proclaim(self, request: Proclaim) -> None:
        """Changes the value that an election leader publishes. Raises LockRequestError."""
        validation.check_proclaim(request)
        entry = self._entries.get(session_entry_key(request.name, self._lease))
        if entry is None or not _leads_election(entry, request.token):
            raise LockRequestError(
                StatusCode.FAILED_PRECONDITION, f"this session does not lead {request.name!r} with that token"
            )
        async with entry.write_turn():
            await self._update_entry(entry, lambda: request.value)

    def drop_lost_entry(self, entry: SessionEntry) -> list[LockAcquisition]:
        """Drops a queue entry lost in kv. Returns the holds already reported as granted, and fails the others."""
        entry.mark_removed()
        if self._entries.get(entry.key) is entry:
            del self._entries[entry.key]
        notified = []
        for hold in entry.holds.values():
            if hold.is_told:
                notified.append(hold)
            else:
                hold.fail(LockRequestError(StatusCode.ABORTED, f"the entry in the queue of {entry.name!r} was removed"))
        self._hold_count -= len(entry.holds)
        self.context.counters.holders -= len(notified)
        entry.holds.clear()
        return notified

    def drop_all_entries(self) -> list[tuple[SessionEntry, LockAcquisition]]:
        """Drops all entries because the session has ended. Returns the holds whose grant the client has received."""
        notified = []
        for entry in tuple(self._entries.values()):
            holds = self.drop_lost_entry(entry)
            notified += [(entry, hold) for hold in holds]
        return notified

    def detach(self) -> None:
        """Forgets the session's lock queue entries. They stay in kv until the session resumes or its lease ends."""
        for entry in self._entries.values():
            entry.unsubscribe()
            for hold in entry.holds.values():
                if hold.is_told:
                    self.context.counters.holders -= 1
        self._entries.clear()

    # ---- acquiring

    async def _acquire(
        self, request: Acquire, wanted: EntryRecord | None
    ) -> tuple[SessionEntry, LockAcquisition, bool]:
        """Queues a hold and waits for its grant. Returns the entry, the hold, and whether it had to wait."""
        is_semaphore = wanted is not None and wanted.mode == "semaphore"
        key = session_entry_key(request.name, self._lease, request.hold_id if is_semaphore else 0)
        entry = self._entries.get(key)
        if entry is None:
            entry = self._entries[key] = SessionEntry(request.name, key, self._lease, wanted, self.tell_gone)
        if not entry.is_compatible(wanted):
            raise LockRequestError(
                StatusCode.FAILED_PRECONDITION,
                f"this session is already queued for that lock as {entry.mode}: release it first",
            )
        self._check_hold_limits(entry, request)
        hold = LockAcquisition(request.hold_id, asyncio.get_running_loop().create_future())
        entry.holds[request.hold_id] = hold
        self._hold_count += 1
        may_have_written = False
        try:
            async with entry.write_turn():
                may_have_written = not request.held_token  # The client still relies on a hold that it reattaches.
                if entry.state == "gone":
                    raise LockRequestError(StatusCode.ABORTED, "the queue entry was lost during the request")
                await self._enter_queue(entry, request)
            waited = not entry.is_granted
            if waited:
                await self._wait_for_grant(entry, hold, request)
            if request.hold_ms_max and wanted is not None:
                await self._schedule_revocation(entry, request.hold_ms_max)
            if not entry.is_granted:
                raise LockRequestError(StatusCode.ABORTED, "the lock was lost immediately after it was granted")
        except KvError as error:
            self._untrack_hold(entry, hold)
            if may_have_written:
                self.context.remove_later(key, self.version, hold.id)
            raise to_request_error(error) from error
        except LockRequestError:
            self._untrack_hold(entry, hold)
            raise
        if entry.view is None and "watch" not in entry.timers:
            loop = asyncio.get_running_loop()
            entry.timers["watch"] = loop.call_later(WATCH_AFTER_S, self._watch_entry, entry)
        return entry, hold, waited

    def _check_hold_limits(self, entry: SessionEntry, request: Acquire) -> None:
        if request.hold_id in entry.holds:
            raise LockRequestError(StatusCode.ALREADY_EXISTS, f"hold {request.hold_id} of {request.name!r} exists")
        if entry.is_election_candidate and entry.holds:
            raise LockRequestError(
                StatusCode.ALREADY_EXISTS, f"this session is already a candidate for {request.name!r}"
            )
        if len(entry.holds) >= HOLDS_PER_KEY_MAX:
            raise LockRequestError(StatusCode.RESOURCE_EXHAUSTED, f"more than {HOLDS_PER_KEY_MAX} holds of one lock")
        if self._hold_count >= HOLDS_PER_SESSION_MAX:
            raise LockRequestError(
                StatusCode.RESOURCE_EXHAUSTED, f"more than {HOLDS_PER_SESSION_MAX} holds of one session"
            )

    async def _enter_queue(self, entry: SessionEntry, request: Acquire) -> None:
        """Creates or reuses the session's key in the lock queue, and watches the queue if it must wait."""
        is_try = request.HasField("wait_ms_max") and request.wait_ms_max == 0
        if entry.state == "absent":
            enqueued = await self._create_entry(entry, request, is_try=is_try)
            entry.load_from_kv(enqueued.pair)
            await self._add_hold(entry, request)
            await self._grant_or_reject_new_entry(entry, request, enqueued.keys, is_try=is_try)
        else:
            await self._add_hold(entry, request)
            if is_try and not entry.is_granted:
                queue = await self.context.store.read_entries(entry.name, with_modes=entry.is_shareable)
                entry.grant_if_holder(queue)
        if entry.is_granted:
            return
        if is_try:
            await self._remove_hold(entry, request.hold_id)
            raise _timeout_error(request)
        self._watch_entry(entry)

    async def _grant_or_reject_new_entry(
        self, entry: SessionEntry, request: Acquire, keys: int, *, is_try: bool
    ) -> None:
        """Grants the lock if the new queue entry holds it.

        Raises LockRequestError if the queue is full or the semaphore limits conflict. `keys` counts all kv keys under
        the lock's name, including those that are not queue entries.
        """
        waiters_max = self.context.waiters_max
        # A try and a reattached hold need a decision now, which a lagging view cannot give.
        needs_current_queue = is_try or bool(request.held_token)
        queue: Sequence[QueueEntry] = ()  # Stays empty if the entry can simply wait for the watch.
        if keys == 1:
            queue = [QueueEntry(entry.key, entry.create_revision, entry.mod_revision, entry.lease, "exclusive")]
        elif needs_current_queue or entry.is_shareable or keys > waiters_max:
            view = None if needs_current_queue else self.context.views.find(request.name)
            if view is not None and view.is_loaded(with_modes=entry.is_shareable):
                queue = view.entries()
            else:
                queue = await self.context.store.read_entries(request.name, with_modes=entry.is_shareable)
        entry.grant_if_holder(queue)
        if entry.wanted is not None and entry.has_limit_conflict(queue):
            await self._remove_hold(entry, request.hold_id)
            raise LockRequestError(
                StatusCode.FAILED_PRECONDITION,
                f"other clients use {request.name!r} with a limit other than {entry.wanted.limit}",
            )
        if entry.is_granted:
            return
        other_entries = [other for other in queue if other.key != entry.key]
        if len(other_entries) >= waiters_max:
            await self._remove_hold(entry, request.hold_id)
            raise LockRequestError(
                StatusCode.RESOURCE_EXHAUSTED, f"the queue of {request.name!r} is full: the limit is {waiters_max}"
            )

    async def _create_entry(self, entry: SessionEntry, request: Acquire, *, is_try: bool) -> EnqueueResult:
        """Creates the session's key in the lock queue, or returns the existing one."""
        store = self.context.store
        name = request.name
        key = entry.key
        if request.held_token:
            enqueued = await store.find(name, key)
            if enqueued is not None and enqueued.pair.create_revision == request.held_token:
                record = decode_entry(enqueued.pair.value)
                if record is None or request.hold_id in record.holds:  # An election's value lists no holds.
                    return enqueued
            raise LockRequestError(StatusCode.ABORTED, f"the grant {request.held_token} of {name!r} has ended")
        if entry.wanted is None:
            value = request.campaign.value
        else:
            value = encode_entry(msgspec.structs.replace(entry.wanted, holds=(request.hold_id,)))
        if is_try:
            enqueued = await store.enqueue_if_empty(name, key, self.version, value)
            if enqueued is not None:
                return enqueued
            queue = await store.read_entries(name, with_modes=entry.is_shareable)
            is_queued = any(queued.key == key for queued in queue)
            if not is_queued and not entry.would_be_granted(queue):
                raise _timeout_error(request)
        return await store.enqueue(name, key, self.version, value)

    async def _add_hold(self, entry: SessionEntry, request: Acquire) -> None:
        if entry.is_election_candidate:
            if entry.value != request.campaign.value and not request.held_token:
                await self._update_entry(entry, lambda: request.campaign.value)
            return
        if entry.record is not None and request.hold_id not in entry.record.holds:
            await self._update_entry(entry, lambda: entry.encode_with_hold_ids(entry.live_holds() | {request.hold_id}))

    async def _wait_for_grant(self, entry: SessionEntry, hold: LockAcquisition, request: Acquire) -> None:
        wait_s = request.wait_ms_max / 1000 if request.HasField("wait_ms_max") else None
        try:
            async with asyncio.timeout(wait_s):
                await hold.done
        except TimeoutError:
            async with entry.write_turn():
                if entry.state != "gone":
                    await self._remove_hold(entry, request.hold_id)
            raise _timeout_error(request) from None

    async def _schedule_revocation(self, entry: SessionEntry, hold_ms_max: int) -> None:
        """Schedules revocation of the lock. The deadline is stored in kv, so it survives a move to another process."""
        now_ms = int(self.context.clock.wall_s() * 1000)
        async with entry.writing:
            record = entry.record
            assert record is not None
            until_ms = record.until_ms or now_ms + hold_ms_max
            if not record.until_ms:
                await self._update_entry(
                    entry, lambda: encode_entry(msgspec.structs.replace(record, until_ms=until_ms))
                )
        if "limit" not in entry.timers:
            self._start_hold_timer(entry, until_ms - now_ms)

    def _start_hold_timer(self, entry: SessionEntry, remaining_ms: int) -> None:
        loop = asyncio.get_running_loop()
        entry.timers["limit"] = loop.call_later(max(0, remaining_ms) / 1000, self._on_hold_timeout, entry)

    async def catch_up(self) -> None:
        """Applies an advance of the clock to the maximum hold times."""
        now_ms = int(self.context.clock.wall_s() * 1000)
        for entry in list(self._entries.values()):
            if "limit" not in entry.timers or entry.record is None:
                continue
            entry.timers["limit"].cancel()
            remaining_ms = entry.record.until_ms - now_ms
            if remaining_ms > 0:
                self._start_hold_timer(entry, remaining_ms)
            else:
                await self._revoke(entry)

    def _on_hold_timeout(self, entry: SessionEntry) -> None:
        self.spawn(self._revoke(entry), "hold limit")

    async def _revoke(self, entry: SessionEntry) -> None:
        async with entry.writing:
            if entry.state == "gone":
                return
            entry.unsubscribe()
            try:
                await self._delete_entry(entry)
            except KvError:
                for hold_id in entry.holds:
                    self.context.remove_later(entry.key, self.version, hold_id)
        self.tell_too_long(entry)

    def _watch_entry(self, entry: SessionEntry) -> None:
        entry.timers.pop("watch", None)
        if entry.view is None:
            entry.subscribe(self.context.views.get_or_create(entry.name))

    # ---- changing and removing

    async def _update_entry(self, entry: SessionEntry, value: Callable[[], bytes]) -> None:
        """Updates the session's lock queue key to `value()` by compare-and-swap. Raises LockRequestError, KvError."""
        for _ in range(CAS_ATTEMPTS_MAX):
            new_value = value()
            result = await self.context.store.compare_and_swap(entry.key, entry.lease, new_value, entry.mod_revision)
            if isinstance(result, CasSuccess):
                entry.mod_revision = result.mod_revision
                entry.value = new_value
                entry.record = decode_entry(new_value)
                return
            self._reload_after_conflict(entry, result)
            if entry.value == new_value:
                return
        raise LockRequestError(StatusCode.ABORTED, f"too many concurrent changes to {entry.name!r}")

    async def _remove_hold(self, entry: SessionEntry, hold_id: int) -> bool:
        """Removes a hold, and its lock queue key if no hold remains. Returns False if that key was already gone."""
        key_existed = True
        has_other_stored_holds = any(other != hold_id for other in entry.live_holds())
        if has_other_stored_holds:
            await self._update_entry(entry, lambda: entry.encode_with_hold_ids(entry.live_holds() - {hold_id}))
        else:
            entry.unsubscribe()
            key_existed = await self._delete_entry(entry)
            remaining_holds = len(entry.holds)
            if hold_id in entry.holds:
                remaining_holds -= 1
            if remaining_holds:
                entry.reset()  # They are not in kv yet, and will create a new key.
            else:
                entry.mark_removed()
        hold = entry.holds.get(hold_id)
        if hold is not None:
            if hold.is_told:
                self.context.counters.holders -= 1
            self._untrack_hold(entry, hold)
        return key_existed

    async def _delete_entry(self, entry: SessionEntry) -> bool:
        """Deletes an entry's key. Returns False if it was already gone, unless an earlier attempt may have done it."""
        for _ in range(CAS_ATTEMPTS_MAX):
            result = await self.context.store.compare_and_delete(entry.key, entry.mod_revision)
            if isinstance(result, CasSuccess):
                return True
            if result.pair is None or result.pair.create_revision != entry.create_revision:
                return result.is_repeated
            entry.mod_revision = result.pair.mod_revision
        raise LockRequestError(StatusCode.ABORTED, f"too many concurrent changes to {entry.name!r}")

    def _reload_after_conflict(self, entry: SessionEntry, conflict: CasConflict) -> None:
        if conflict.pair is None or conflict.pair.create_revision != entry.create_revision:
            raise LockRequestError(StatusCode.ABORTED, f"the entry in the queue of {entry.name!r} was lost")
        entry.load_from_kv(conflict.pair)

    def _untrack_hold(self, entry: SessionEntry, hold: LockAcquisition) -> None:
        if entry.holds.pop(hold.id, None) is not None:
            self._hold_count -= 1
        if not entry.holds and self._entries.get(entry.key) is entry:
            entry.mark_removed()
            del self._entries[entry.key]

    async def _load_entry(self, name: str, key: bytes, hold_id: int) -> SessionEntry:
        """Loads the queue entry of a lock acquired on an earlier stream. Raises LockRequestError or KvError."""
        pair = await self.context.store.read(key)
        if pair is None:
            raise LockRequestError(StatusCode.NOT_FOUND, f"this session does not hold {name!r}")
        record = decode_entry(pair.value)
        if record is not None and hold_id not in record.holds:
            raise LockRequestError(StatusCode.NOT_FOUND, f"this session has no hold {hold_id} of {name!r}")
        wanted = msgspec.structs.replace(record, holds=(), until_ms=0) if record is not None else None
        entry = self._entries.setdefault(key, SessionEntry(name, key, self._lease, wanted, self.tell_gone))
        if entry.state == "absent":
            entry.load_from_kv(pair)
        if hold_id not in entry.holds:
            entry.holds[hold_id] = LockAcquisition(hold_id, asyncio.get_running_loop().create_future())
            self._hold_count += 1
        return entry


def _leads_election(entry: SessionEntry, token: int) -> bool:
    return entry.is_election_candidate and entry.is_granted and entry.create_revision == token


def _timeout_error(request: Acquire) -> LockRequestError:
    return LockRequestError(
        StatusCode.DEADLINE_EXCEEDED, f"{request.name!r} was not free within {request.wait_ms_max} ms"
    )


def _not_held_error(request: Release) -> LockRequestError:
    return LockRequestError(StatusCode.NOT_FOUND, f"this session has no hold {request.hold_id} of {request.name!r}")
