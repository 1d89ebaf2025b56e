"""Key-value store client: reads, conditional writes, watches and leases."""

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import TypeVar

import grpc

from cluster.clients.kv import KvClient, KvError, KvUnavailable, Watch, prefix_end
from cluster.clients.openable import OpenableClient
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import Event, KeyValue
from orrery_client.errors import Conflict
from orrery_client.graph import ITEMS_MAX, AsyncGraph
from orrery_client.reach import reach
from orrery_client.records import ALWAYS, Condition, Delete, Lease, Put, Record, to_bytes, to_record, to_text
from orrery_client.records import equals as equals  # The four conditions are re-exported.
from orrery_client.records import held as held
from orrery_client.records import missing as missing
from orrery_client.records import unchanged as unchanged
from orrery_client.transaction import AsyncTransaction, retry_delays
from runtime import Clock

VARIABLE = "ETCDCTL_ENDPOINTS"
EVENTS_MAX = 10_000
"""Maximum number of events buffered for a watch. Later events are fetched after the buffer has drained."""
PAUSE_S = 0.5
RENEWALS_PER_TTL = 3

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Change:
    """A key that was written or deleted."""

    key: str
    record: Record | None
    """None when the key is deleted."""


class AsyncKv(OpenableClient):
    """Client of the key-value store, for `async with AsyncKv() as kv:`.

    Requests are retried for up to 7 seconds. A write is retried only if the retry cannot overwrite a concurrent write;
    otherwise `Unavailable` is raised with `definite=False`. A write is retried if it has a `missing` or `unchanged`
    condition for each key that it writes. With `missing`, it can thus create a key that was deleted since the first
    attempt. `repeat=True` allows retries regardless. Every method can raise Refused and Unavailable.
    """

    def __init__(self, address: str | None = None, *, clock: Clock | None = None) -> None:
        """`address` is a comma-separated list of `host:port` of gateways or kv members. It defaults to the value that
        `orrery env` exports. Raises ValueError if there is no address. `clock` replaces the system clock in tests.
        """
        self._at = reach(address, VARIABLE)
        if clock is not None:
            self._at = replace(self._at, clock=clock)

    def open(self) -> None:
        """Starts the client, as `async with` does."""
        at = self._at
        self._client = KvClient(at.addresses, net=at.net, random=at.random, clock=at.clock)
        self._running = asyncio.create_task(self._client.run(), name="kv")

    async def close(self) -> None:
        self._running.cancel()
        await asyncio.gather(self._running, return_exceptions=True)
        await self._client.close()

    async def get(self, key: str) -> Record | None:
        """Reads a key. Returns None if it does not exist."""
        response = await self._client.range(pb.RangeRequest(key=to_bytes(key)))
        return to_record(response.kvs[0]) if response.kvs else None

    async def scan(self, prefix: str = "", *, after: str = "", limit: int | None = None) -> list[Record]:
        """Returns the keys that start with `prefix`, in key order and at one revision. `after` skips keys up to and
        including that key, and `limit` caps the number of results.
        """
        request = _range_request(prefix, prefix=True)
        if after:
            request.key = max(request.key, to_bytes(after) + b"\0")
        if limit is None:
            pairs, _ = await self._read_range(request)
            return [to_record(pair) for pair in pairs.values()]
        records: list[Record] = []
        is_valid_range = not request.range_end or request.key < request.range_end
        if limit > 0 and is_valid_range:
            async for page in self._client.pages(request):
                records += map(to_record, page.kvs)
                if len(records) >= limit:
                    break
        return records[:limit]

    async def put(
        self,
        key: str,
        value: str | bytes,
        *,
        when: Condition = ALWAYS,
        lease: Lease | None = None,
        repeat: bool = False,
    ) -> Record:
        """Writes a key. Raises Conflict when `when` does not hold."""
        response = await self._commit((Put(key, value, lease),), when, repeat=repeat)
        return Record(key, to_bytes(value), response.header.revision)

    async def delete(self, key: str, *, prefix: bool = False, when: Condition = ALWAYS, repeat: bool = False) -> int:
        """Deletes a key, or with `prefix` all keys that start with it. Returns the number deleted. Raises Conflict."""
        response = await self._commit((Delete(key, prefix),), when, repeat=repeat)
        return int(response.responses[0].response_delete_range.deleted)

    async def transact(self, writes: Iterable[Put | Delete], *, when: Condition = ALWAYS, repeat: bool = False) -> int:
        """Applies all writes atomically and returns the revision. Raises Conflict if `when` does not hold."""
        response = await self._commit(tuple(writes), when, repeat=repeat)
        return int(response.header.revision)

    async def change(self, function: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """Runs `function` in a serializable transaction and returns its result.

        `function` reads and writes through the transaction passed to it. It is called again if a key that it read was
        modified concurrently, so it should have no other side effects.
        """
        delays = retry_delays(self._at.random)
        while True:
            transaction = AsyncTransaction(self._client)
            result = await function(transaction)
            if not transaction.writes:
                return result
            try:
                await self._commit(transaction.writes, transaction.condition, repeat=False)
            except Conflict:
                await asyncio.sleep(next(delays))
            else:
                return result

    async def once(self, key: str, function: Callable[[AsyncTransaction], Awaitable[str | bytes]]) -> bytes:
        """Runs a transaction at most once per `key`. The result of `function` is stored in `key` and returned by later
        calls, so the call is safe to retry after any error.
        """

        async def unless_done(transaction: AsyncTransaction) -> bytes:
            done = await transaction.get(key)
            if done is not None:
                return done.value
            result = to_bytes(await function(transaction))
            transaction.put(key, result)
            return result

        try:
            return await self.change(unless_done)
        except KvUnavailable as error:
            if error.definite:
                raise
            return await self.change(unless_done)

    def graph(self, name: str, *, items_max: int = ITEMS_MAX) -> AsyncGraph:
        """Returns a property graph without sending a request. `items_max` limits the size of each query."""
        return AsyncGraph(self._client, self.transact, self._at.random, name, items_max)

    async def watch(self, key: str, *, prefix: bool = False) -> AsyncGenerator[Change, None]:
        """Yields the current value of `key` (with `prefix`, of each key that starts with it), then every change.

        The watch survives failures of kv members. If kv has compacted the missed revisions, which takes hours of
        disconnection, several writes to one key are reported as one change.
        """
        request = _range_request(key, prefix=prefix)
        mod_revisions: dict[bytes, int] = {}
        has_begun = False
        while True:
            try:
                present, revision = await self._read_range(request)
            except KvError:
                if not has_begun:
                    raise
                await asyncio.sleep(PAUSE_S)
                continue
            has_begun = True
            for name in mod_revisions.keys() - present.keys():
                del mod_revisions[name]
                yield Change(to_text(name), None)
            for name, pair in present.items():
                if mod_revisions.get(name) != pair.mod_revision:
                    mod_revisions[name] = pair.mod_revision
                    yield Change(to_text(name), to_record(pair))
            buffer = _WatchBuffer()
            while not buffer.has_gap:
                watch = buffer.follow(self._client, request, revision + 1)
                try:
                    async for event in buffer.events():
                        revision = event.kv.mod_revision
                        if event.type == Event.PUT:
                            mod_revisions[event.kv.key] = revision
                            yield Change(to_text(event.kv.key), to_record(event.kv))
                        elif mod_revisions.pop(event.kv.key, None):
                            yield Change(to_text(event.kv.key), None)
                finally:
                    watch.cancel()

    @asynccontextmanager
    async def lease(self, ttl_s: int = 10) -> AsyncIterator[Lease]:
        """Grants a lease and renews it while the block runs. It expires `ttl_s` after the last renewal."""
        requested_s = self._at.clock.monotonic_s()
        response = await self._client.grant(ttl_s)
        lease = Lease(response.ID, expires_s=requested_s + ttl_s)
        renewing = asyncio.create_task(self._keep_lease_alive(lease, ttl_s), name="kv-lease")
        try:
            yield lease
        finally:
            renewing.cancel()
            await asyncio.gather(renewing, return_exceptions=True)
            lease.is_live = False
            with contextlib.suppress(KvError):
                # A lease that cannot be revoked now expires on its own.
                await self._client.revoke(lease.id)

    async def _read_range(self, request: pb.RangeRequest) -> tuple[dict[bytes, KeyValue], int]:
        """Returns the key-value pairs in a range and the revision at which they were read."""
        present: dict[bytes, KeyValue] = {}
        revision = 0
        async for page in self._client.pages(request):
            revision = revision or page.header.revision
            present |= {pair.key: pair for pair in page.kvs}
        return present, revision

    async def _keep_lease_alive(self, lease: Lease, ttl_s: int) -> None:
        while self._at.clock.monotonic_s() < lease.expires_s:
            await asyncio.sleep(ttl_s / RENEWALS_PER_TTL)
            requested_s = self._at.clock.monotonic_s()
            with contextlib.suppress(KvError):
                if not await self._client.renew(lease.id):
                    break
                lease.expires_s = requested_s + ttl_s
        lease.is_live = False
        lease.expires_s = float("-inf")

    async def _commit(self, writes: Sequence[Put | Delete], when: Condition, *, repeat: bool) -> pb.TxnResponse:
        request = pb.TxnRequest(compare=when.compares, success=[_to_request_op(write) for write in writes])
        is_safe_to_retry = all(to_bytes(write.key) in when.settled and not _is_prefix_delete(write) for write in writes)
        result = await self._client.txn(request, repeat=repeat or is_safe_to_retry)
        if not result.response.succeeded:
            if result.is_repeated:
                message = "a condition does not hold, possibly because an earlier attempt succeeded"
                raise KvUnavailable(grpc.StatusCode.UNKNOWN, message, definite=False)
            raise Conflict("a condition does not hold: " + ", ".join(to_text(compare.key) for compare in when.compares))
        return result.response


class _WatchBuffer:
    """Buffer of events for the consumer of a watch."""

    def __init__(self) -> None:
        self.has_gap = False
        """Whether events were lost to compaction, so the consumer must read the range again."""
        self._is_full = False
        """Whether the watch was cancelled at EVENTS_MAX. It restarts after the last buffered event."""
        self._waiting: deque[Event] = deque()
        self._changed = asyncio.Event()

    def follow(self, client: KvClient, request: pb.RangeRequest, revision: int) -> Watch:
        """Starts a watch at `revision`."""
        self._is_full = False
        self._watch = client.watch(request.key, request.range_end, revision, self)
        return self._watch

    def on_events(self, events: Sequence[Event], revision: int) -> None:
        self._waiting.extend(events)
        if len(self._waiting) > EVENTS_MAX:
            self._is_full = True
            self._watch.cancel()
        self._changed.set()

    def on_gap(self) -> None:
        self.has_gap = True
        self._changed.set()

    async def events(self) -> AsyncIterator[Event]:
        """Yields buffered events. Stops when the buffer is drained and the watch must be restarted."""
        while True:
            while self._waiting:
                yield self._waiting.popleft()
            if self.has_gap or self._is_full:
                return
            self._changed.clear()
            await self._changed.wait()


def _range_request(key: str, *, prefix: bool) -> pb.RangeRequest:
    name = to_bytes(key)
    if not prefix:
        return pb.RangeRequest(key=name)
    # The empty key is invalid: "\0" is the smallest valid key.
    return pb.RangeRequest(key=name or b"\0", range_end=prefix_end(name))


def _is_prefix_delete(write: Put | Delete) -> bool:
    return isinstance(write, Delete) and write.prefix


def _to_request_op(write: Put | Delete) -> pb.RequestOp:
    if isinstance(write, Put):
        lease = write.lease.id if write.lease is not None else 0
        return pb.RequestOp(
            request_put=pb.PutRequest(key=to_bytes(write.key), value=to_bytes(write.value), lease=lease)
        )
    span = _range_request(write.key, prefix=write.prefix)
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=span.key, range_end=span.range_end))
