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
        self._holds = 0

    async def acquire(self, request: Acquire) -> Granted:
        """Acquires a lock, waiting until it is granted. Raises LockRequestError."""
        started_s = self.context.clock.monotonic_s()
        wanted = validation.parse_acquire(request, self.owner)
        mode = wanted.mode if wanted is not None else "campaign"
        outcomes = self.context.counters.acquires
        try:
            own, hold, waited = await self._acquire(request, wanted)
        except LockRequestError as refused:
            late = refused.code is StatusCode.DEADLINE_EXCEEDED
            outcomes[mode, "timed_out" if late else "refused"] += 1
            raise
        waited_s = self.context.clock.monotonic_s() - started_s
        outcomes[mode, "granted"] += 1
        self.context.counters.waits.add(waited_s)
        self.context.counters.handovers += waited
        self.context.counters.holders += 1
        hold.is_told = True
        return Granted(
            token=own.create_revision, oldest_token=own.oldest_token, key=own.key, waited_ms=int(waited_s * 1000)
        )

    async def release(self, request: Release) -> None:
        """Releases a held lock or cancels its pending acquisition. Raises LockRequestError."""
        validation.check_release(request)
        key = session_entry_key(request.name, self._lease, request.hold_id if request.semaphore else 0)
        own = self._entries.get(key)
        try:
            if own is None:
                own = await self._load_entry(request.name, key, request.hold_id)
            async with own.write_turn():
                hold = own.holds.get(request.hold_id)
                # A hold unknown to this stream may still be in kv, if an earlier stream acquired it.
                is_known = hold is not None or (own.record is not None and request.hold_id in own.record.holds)
                if not is_known or own.state == "gone":
                    raise _not_held_error(request)
                if request.token not in (0, own.create_revision):
                    raise LockRequestError(
                        StatusCode.NOT_FOUND,
                        f"token {request.token} of {request.name!r} is stale: it is now {own.create_revision}",
                    )
                was_there = await self._remove_hold(own, request.hold_id)
        except KvError as error:
            if own is None or not own.create_revision or request.token in (0, own.create_revision):
                self.context.remove_later(key, self.version, request.hold_id)
                error.definite = False  # The removal continues in the background.
            raise to_request_error(error) from error
        if hold is not None and not hold.done.done():
            hold.fail(LockRequestError(StatusCode.CANCELLED, "the hold was released while it was waiting for the lock"))
        if not was_there:
            raise _not_held_error(request)
        self.context.counters.releases += 1

    async def proclaim(self, request: Proclaim) -> None:
        """Changes the value that an election leader publishes. Raises LockRequestError."""
        validation.check_proclaim(request)
        own = self._entries.get(session_entry_key(request.name, self._lease))
        if own is None or not own.is_election_candidate or not own.is_granted or own.create_revision != request.token:
            raise LockRequestError(
                StatusCode.FAILED_PRECONDITION, f"this session does not lead {request.name!r} with that token"
            )
        async with own.write_turn():
            await self._update_entry(own, lambda: request.value)

    def drop_lost_entry(self, own: SessionEntry) -> list[LockAcquisition]:
        """Drops a queue entry lost in kv. Returns the holds already reported as granted, and fails the others."""
        own.mark_removed()
        if self._entries.get(own.key) is own:
            del self._entries[own.key]
        notified = []
        for hold in own.holds.values():
            if hold.is_told:
                notified.append(hold)
            else:
                hold.fail(LockRequestError(StatusCode.ABORTED, f"the entry in the queue of {own.name!r} was removed"))
        self._holds -= len(own.holds)
        self.context.counters.holders -= len(notified)
        own.holds.clear()
        return notified

    def drop_all_entries(self) -> list[tuple[SessionEntry, LockAcquisition]]:
        """Drops all entries because the session has ended. Returns the holds whose grant the client has received."""
        return [(own, hold) for own in tuple(self._entries.values()) for hold in self.drop_lost_entry(own)]

    def detach(self) -> None:
        """Forgets the session's lock queue entries. They stay in kv until the session resumes or its lease ends."""
        for own in self._entries.values():
            own.unsubscribe()
            self.context.counters.holders -= sum(hold.is_told for hold in own.holds.values())
        self._entries.clear()

    # ---- acquiring

    async def _acquire(
        self, request: Acquire, wanted: EntryRecord | None
    ) -> tuple[SessionEntry, LockAcquisition, bool]:
        is_semaphore = wanted is not None and wanted.mode == "semaphore"
        key = session_entry_key(request.name, self._lease, request.hold_id if is_semaphore else 0)
        own = self._entries.get(key)
        if own is None:
            own = self._entries[key] = SessionEntry(request.name, key, self._lease, wanted, self.tell_gone)
        if not own.is_compatible(wanted):
            raise LockRequestError(
                StatusCode.FAILED_PRECONDITION,
                f"this session is already queued for that lock as {own.mode}: release it first",
            )
        self._check_hold_limits(own, request)
        hold = own.holds[request.hold_id] = LockAcquisition(request.hold_id, asyncio.get_running_loop().create_future())
        self._holds += 1
        may_have_written = False
        try:
            async with own.write_turn():
                may_have_written = not request.held_token  # The client still relies on a hold that it reattaches.
                if own.state == "gone":
                    raise LockRequestError(StatusCode.ABORTED, "the queue entry was lost during the request")
                await self._enter_queue(own, request)
            waited = not own.is_granted
            if waited:
                await self._wait_for_grant(own, hold, request)
            if request.hold_ms_max and wanted is not None:
                await self._schedule_revocation(own, request.hold_ms_max)
            if not own.is_granted:
                raise LockRequestError(StatusCode.ABORTED, "the lock was lost immediately after it was granted")
        except KvError as error:
            self._untrack_hold(own, hold)
            if may_have_written:
                self.context.remove_later(key, self.version, hold.id)
            raise to_request_error(error) from error
        except LockRequestError:
            self._untrack_hold(own, hold)
            raise
        if own.view is None and "watch" not in own.timers:
            loop = asyncio.get_running_loop()
            own.timers["watch"] = loop.call_later(WATCH_AFTER_S, self._watch_entry, own)
        return own, hold, waited

    def _check_hold_limits(self, own: SessionEntry, request: Acquire) -> None:
        known = own.holds.get(request.hold_id)
        if known is not None:
            raise LockRequestError(StatusCode.ALREADY_EXISTS, f"hold {request.hold_id} of {request.name!r} exists")
        if own.is_election_candidate and own.holds:
            raise LockRequestError(
                StatusCode.ALREADY_EXISTS, f"this session is already a candidate for {request.name!r}"
            )
        if len(own.holds) >= HOLDS_PER_KEY_MAX:
            raise LockRequestError(StatusCode.RESOURCE_EXHAUSTED, f"more than {HOLDS_PER_KEY_MAX} holds of one lock")
        if self._holds >= HOLDS_PER_SESSION_MAX:
            raise LockRequestError(
                StatusCode.RESOURCE_EXHAUSTED, f"more than {HOLDS_PER_SESSION_MAX} holds of one session"
            )

    async def _enter_queue(self, own: SessionEntry, request: Acquire) -> None:
        """Creates or reuses the session's key in the lock queue, and watches the queue if it must wait."""
        is_try = request.HasField("wait_ms_max") and request.wait_ms_max == 0
        if own.state == "absent":
            enqueued = await self._create_entry(own, request, is_try=is_try)
            own.load_from_kv(enqueued.pair)
            await self._add_hold(own, request)
            await self._grant_or_reject_new_entry(own, request, enqueued.keys, is_try=is_try)
        else:
            await self._add_hold(own, request)
            if is_try and not own.is_granted:
                own.grant_if_holder(await self.context.store.read_entries(own.name, with_modes=own.is_shareable))
        if own.is_granted:
            return
        if is_try:
            await self._remove_hold(own, request.hold_id)
            raise _timeout_error(request)
        self._watch_entry(own)

    async def _grant_or_reject_new_entry(self, own: SessionEntry, request: Acquire, keys: int, *, is_try: bool) -> None:
        """Grants the lock if the new queue entry `own` holds it.

        Raises LockRequestError if the queue is full or the semaphore limits conflict. `keys` counts all kv keys under
        the lock's name, including those that are not queue entries.
        """
        waiters_max = self.context.waiters_max
        entries: Sequence[QueueEntry] = ()
        if keys == 1:
            entries = [QueueEntry(own.key, own.create_revision, own.mod_revision, own.lease, "exclusive")]
        elif is_try or request.held_token or own.is_shareable or keys > waiters_max:
            view = self.context.views.find(request.name)
            if is_try or request.held_token or view is None or not view.is_loaded(with_modes=own.is_shareable):
                entries = await self.context.store.read_entries(request.name, with_modes=own.is_shareable)
            else:
                entries = view.entries()
        own.grant_if_holder(entries)
        if own.wanted is not None and own.has_limit_conflict(entries):
            await self._remove_hold(own, request.hold_id)
            raise LockRequestError(
                StatusCode.FAILED_PRECONDITION,
                f"other clients use {request.name!r} with a limit other than {own.wanted.limit}",
            )
        if not own.is_granted and sum(entry.key != own.key for entry in entries) >= waiters_max:
            await self._remove_hold(own, request.hold_id)
            raise LockRequestError(
                StatusCode.RESOURCE_EXHAUSTED, f"the queue of {request.name!r} is full: the limit is {waiters_max}"
            )

    async def _create_entry(self, own: SessionEntry, request: Acquire, *, is_try: bool) -> EnqueueResult:
        """Creates the session's key in the lock queue, or returns the existing one."""
        store = self.context.store
        name = request.name
        key = own.key
        if request.held_token:
            enqueued = await store.find(name, key)
            record = decode_entry(enqueued.pair.value) if enqueued is not None else None
            if (
                enqueued is None
                or enqueued.pair.create_revision != request.held_token
                or (record is not None and request.hold_id not in record.holds)
            ):
                raise LockRequestError(StatusCode.ABORTED, f"the grant {request.held_token} of {name!r} has ended")
            return enqueued
        value = (
            request.campaign.value
            if own.wanted is None
            else encode_entry(msgspec.structs.replace(own.wanted, holds=(request.hold_id,)))
        )
        if is_try:
            enqueued = await store.enqueue_if_empty(name, key, self.version, value)
            if enqueued is not None:
                return enqueued
            entries = await store.read_entries(name, with_modes=own.is_shareable)
            if not any(entry.key == key for entry in entries) and not own.would_be_granted(entries):
                raise _timeout_error(request)
        return await store.enqueue(name, key, self.version, value)

    async def _add_hold(self, own: SessionEntry, request: Acquire) -> None:
        if own.is_election_candidate:
            if own.value != request.campaign.value and not request.held_token:
                await self._update_entry(own, lambda: request.campaign.value)
            return
        if own.record is not None and request.hold_id not in own.record.holds:
            await self._update_entry(own, lambda: own.encode_with_hold_ids(own.live_holds() | {request.hold_id}))

    async def _wait_for_grant(self, own: SessionEntry, hold: LockAcquisition, request: Acquire) -> None:
        wait_s = request.wait_ms_max / 1000 if request.HasField("wait_ms_max") else None
        try:
            async with asyncio.timeout(wait_s):
                await hold.done
        except TimeoutError:
            async with own.write_turn():
                if own.state != "gone":
                    await self._remove_hold(own, request.hold_id)
            raise _timeout_error(request) from None

    async def _schedule_revocation(self, own: SessionEntry, hold_ms_max: int) -> None:
        """Schedules revocation of the lock. The deadline is stored in kv, so it survives a move to another process."""
        now_ms = int(self.context.clock.wall_s() * 1000)
        async with own.writing:
            record = own.record
            assert record is not None
            until_ms = record.until_ms or now_ms + hold_ms_max
            if not record.until_ms:
                await self._update_entry(own, lambda: encode_entry(msgspec.structs.replace(record, until_ms=until_ms)))
        if "limit" not in own.timers:
            after_s = max(0, until_ms - now_ms) / 1000
            loop = asyncio.get_running_loop()
            own.timers["limit"] = loop.call_later(after_s, self._on_hold_timeout, own)

    def _on_hold_timeout(self, own: SessionEntry) -> None:
        self.spawn(self._revoke(own), "hold limit")

    async def _revoke(self, own: SessionEntry) -> None:
        async with own.writing:
            if own.state == "gone":
                return
            own.unsubscribe()
            try:
                await self._delete_entry(own)
            except KvError:
                for hold_id in own.holds:
                    self.context.remove_later(own.key, self.version, hold_id)
        self.tell_too_long(own)

    def _watch_entry(self, own: SessionEntry) -> None:
        own.timers.pop("watch", None)
        if own.view is None:
            own.subscribe(self.context.views.get_or_create(own.name))

    # ---- changing and removing

    async def _update_entry(self, own: SessionEntry, value: Callable[[], bytes]) -> None:
        """Updates the session's lock queue key to `value()` by compare-and-swap. Raises LockRequestError, KvError."""
        for _ in range(CAS_ATTEMPTS_MAX):
            wanted = value()
            changed = await self.context.store.compare_and_swap(own.key, own.lease, wanted, own.mod_revision)
            if isinstance(changed, CasSuccess):
                own.mod_revision = changed.mod_revision
                own.value = wanted
                own.record = decode_entry(wanted)
                return
            self._reload_after_conflict(own, changed)
            if own.value == wanted:
                return
        raise LockRequestError(StatusCode.ABORTED, f"too many concurrent changes to {own.name!r}")

    async def _remove_hold(self, own: SessionEntry, hold_id: int) -> bool:
        """Removes a hold, and its lock queue key if no hold remains. Returns False if that key was already gone."""
        was_there = True
        if any(other != hold_id for other in own.live_holds()):
            await self._update_entry(own, lambda: own.encode_with_hold_ids(own.live_holds() - {hold_id}))
        else:
            own.unsubscribe()
            was_there = await self._delete_entry(own)
            if len(own.holds) > (hold_id in own.holds):
                own.reset()
            else:
                own.mark_removed()
        hold = own.holds.get(hold_id)
        if hold is not None:
            if hold.is_told:
                self.context.counters.holders -= 1
            self._untrack_hold(own, hold)
        return was_there

    async def _delete_entry(self, own: SessionEntry) -> bool:
        for _ in range(CAS_ATTEMPTS_MAX):
            removed = await self.context.store.compare_and_delete(own.key, own.mod_revision)
            if isinstance(removed, CasSuccess):
                return True
            if removed.pair is None or removed.pair.create_revision != own.create_revision:
                return removed.is_repeated
            own.mod_revision = removed.pair.mod_revision
        raise LockRequestError(StatusCode.ABORTED, f"too many concurrent changes to {own.name!r}")

    def _reload_after_conflict(self, own: SessionEntry, moved: CasConflict) -> None:
        if moved.pair is None or moved.pair.create_revision != own.create_revision:
            raise LockRequestError(StatusCode.ABORTED, f"the entry in the queue of {own.name!r} was lost")
        own.load_from_kv(moved.pair)

    def _untrack_hold(self, own: SessionEntry, hold: LockAcquisition) -> None:
        if own.holds.pop(hold.id, None) is not None:
            self._holds -= 1
        if not own.holds and self._entries.get(own.key) is own:
            own.mark_removed()
            del self._entries[own.key]

    async def _load_entry(self, name: str, key: bytes, hold_id: int) -> SessionEntry:
        """Loads the queue entry of a lock acquired on an earlier stream. Raises LockRequestError or KvError."""
        pair = await self.context.store.read(key)
        if pair is None:
            raise LockRequestError(StatusCode.NOT_FOUND, f"this session does not hold {name!r}")
        record = decode_entry(pair.value)
        if record is not None and hold_id not in record.holds:
            raise LockRequestError(StatusCode.NOT_FOUND, f"this session has no hold {hold_id} of {name!r}")
        wanted = msgspec.structs.replace(record, holds=(), until_ms=0) if record is not None else None
        own = self._entries.setdefault(key, SessionEntry(name, key, self._lease, wanted, self.tell_gone))
        if own.state == "absent":
            own.load_from_kv(pair)
        if hold_id not in own.holds:
            own.holds[hold_id] = LockAcquisition(hold_id, asyncio.get_running_loop().create_future())
            self._holds += 1
        return own


def _timeout_error(request: Acquire) -> LockRequestError:
    return LockRequestError(
        StatusCode.DEADLINE_EXCEEDED, f"{request.name!r} was not free within {request.wait_ms_max} ms"
    )


def _not_held_error(request: Release) -> LockRequestError:
    return LockRequestError(StatusCode.NOT_FOUND, f"this session has no hold {request.hold_id} of {request.name!r}")
