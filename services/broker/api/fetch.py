"""The Fetch API: returns record batches as stored, immediately or as soon as `min_bytes` are available.

A fetch session (KIP-227) caches a consumer's partitions, so requests and responses list only those that changed.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable, Iterable
from functools import partial

import msgspec

from net.rpc.response_budget import ResponseBudget
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.catalog import Topic
from services.broker.errors import ErrorCode
from services.broker.node import BrokerNode
from services.broker.shard.partitions import Partition
from services.broker.wire.batch import iter_batches
from services.broker.wire.codec import NO_UUID, Buffer
from services.broker.wire.messages.records import READ_COMMITTED, FetchRequest, FetchResponse
from storage.log import LogCorrupted

_log = logging.getLogger(__name__)

SESSIONS_MAX = 1000
"""Maximum fetch sessions. The least recently used is evicted, and its consumer opens a new one."""
SESSION_PARTITIONS_MAX = 250_000
"""Maximum partitions per fetch session, as in one request. A session that grows beyond it is evicted."""
FETCH_BYTES_MAX = 55 << 20
"""Maximum record bytes per response, regardless of the client's limit."""
FINAL_EPOCH = -1
"""The fetch session epoch of a request that uses no fetch session."""

_UNKNOWN = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)
_PartitionRequest = FetchRequest.Topic.Partition
_PartitionResponse = FetchResponse.Response.Partition
_Key = tuple[str, bytes, int]
"""A fetched partition: topic name, topic ID and index. The Fetch version sets either the name or the ID."""


class _FetchSession(msgspec.Struct):
    """A consumer's fetch session."""

    id: int
    epoch: int
    partitions: dict[_Key, _PartitionRequest]
    reported_offsets: dict[_Key, tuple[int, int, int]]
    """The high watermark, last stable offset and log start offset that the last fetch response reported."""
    owner: str = ""
    """The user that opened the fetch session. No other user can continue or close it."""


class FetchApi:
    """Handles Fetch requests."""

    def __init__(self, node: BrokerNode, budget: ResponseBudget) -> None:
        self._node = node
        self._budget = budget
        self._sessions: OrderedDict[int, _FetchSession] = OrderedDict()
        self._topic_names_by_id: dict[bytes, str] = {}
        """Topic names by ID. Newer clients fetch by ID, for many topics at a time."""

    async def fetch(self, request: FetchRequest, call: RequestContext) -> FetchResponse:
        owner = "" if call.session is None else call.session.user_name
        session = await self._resolve_session(request, owner, call.pacer)
        if isinstance(session, ErrorCode):
            return FetchResponse(error_code=session)
        client_request = call.client_request
        if client_request is not None and client_request.operation.pipeline.is_active:
            # An incremental fetch names only the partitions that have changed.
            client_request.add_names(name or topic_id for name, topic_id, _ in session.partitions)
        bytes_max = min(max(request.max_bytes, 0), FETCH_BYTES_MAX)
        async with self._budget.reserve(
            min(bytes_max, sum(each.partition_max_bytes for each in session.partitions.values()))
        ):
            reading = _PendingFetch(self._node, session.partitions, self._topic_names_by_id, request, bytes_max, call)
            await reading.read_until_complete()
        if client_request is not None:
            client_request.may_have_errors = reading.has_errors
            if reading.has_errors:
                client_request.omits_successes = not all(each.error_code for each in reading.responses.values())
        return await self._build_response(session, reading.responses, call.pacer)

    async def _resolve_session(
        self, request: FetchRequest, owner: str, pacer: RequestPacer
    ) -> _FetchSession | ErrorCode:
        """Returns the request's session, or FETCH_SESSION_ID_NOT_FOUND or INVALID_FETCH_SESSION_EPOCH."""
        requested: dict[_Key, _PartitionRequest] = {}
        for topic in request.topics:
            await pacer.count()
            for partition in topic.partitions:
                requested[topic.topic, topic.topic_id, partition.partition] = partition
                if pacer.should_yield():
                    await asyncio.sleep(0)
        found = self._sessions.get(request.session_id)
        if found is not None and found.owner != owner:
            found = None
        if found is not None and request.session_epoch in (FINAL_EPOCH, 0):
            del self._sessions[found.id]
        if request.session_epoch == FINAL_EPOCH:
            return _FetchSession(0, 0, requested, {})
        if request.session_epoch == 0:
            while len(self._sessions) >= SESSIONS_MAX:
                self._sessions.popitem(last=False)
            session = _FetchSession(self._node.random.integer(1, 1 << 31), 1, requested, {}, owner)
            self._sessions[session.id] = session
            return session
        if found is None:
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        if request.session_epoch != found.epoch:
            return ErrorCode.INVALID_FETCH_SESSION_EPOCH
        self._sessions.move_to_end(found.id)
        found.epoch = found.epoch + 1 if found.epoch < (1 << 31) - 1 else 1
        for forgotten in request.forgotten_topics_data:
            await pacer.count()
            async for number in pacer.each(forgotten.partitions):
                found.partitions.pop((forgotten.topic, forgotten.topic_id, number), None)
                found.reported_offsets.pop((forgotten.topic, forgotten.topic_id, number), None)
        found.partitions.update(requested)
        if len(found.partitions) > SESSION_PARTITIONS_MAX:
            self._sessions.pop(found.id, None)
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        return found

    async def _build_response(
        self, session: _FetchSession, results: dict[_Key, _PartitionResponse], pacer: RequestPacer
    ) -> FetchResponse:
        topics: dict[tuple[str, bytes], FetchResponse.Response] = {}
        for key, result in results.items():
            if pacer.should_yield():
                await asyncio.sleep(0)
            marks = (result.high_watermark, result.last_stable_offset, result.log_start_offset)
            if (
                session.id
                and not result.records
                and not result.error_code
                and session.reported_offsets.get(key) == marks
            ):
                continue
            session.reported_offsets[key] = marks
            name, topic_id, _ = key
            topics.setdefault(
                (name, topic_id), FetchResponse.Response(topic=name, topic_id=topic_id)
            ).partitions.append(result)
            if result.records and session.id:
                # Move partitions that returned records to the end, so that no partition starves.
                session.partitions[key] = session.partitions.pop(key)
        return FetchResponse(session_id=session.id, responses=list(topics.values()))


class _PendingFetch:
    """One fetch in progress. It reads all partitions, then rereads those with appends until it has enough data."""

    def __init__(
        self,
        node: BrokerNode,
        requested: dict[_Key, _PartitionRequest],
        names: dict[bytes, str],
        request: FetchRequest,
        bytes_max: int,
        call: RequestContext,
    ) -> None:
        self._client = call.session
        self._pacer = call.pacer
        self.responses: dict[_Key, _PartitionResponse] = {}
        self.has_errors = False
        """Whether any of `responses` has an error code."""
        self._names = names
        self._node = node
        self._requested = requested
        self._request = request
        self._bytes_left = bytes_max
        self._size = 0
        self._changed: dict[_Key, None] = {}
        self._appended = asyncio.Event()

    async def read_until_complete(self) -> None:
        await self._read_partitions(tuple(self._requested))
        if self.has_errors and any(result.error_code in _UNKNOWN for result in self.responses.values()):
            # Another broker may have just created the topic.
            await self._node.refresh_catalog()
            await self._read_partitions(tuple(self._requested))
            self.has_errors = any(result.error_code for result in self.responses.values())
        if self._can_complete():
            return
        watched: list[tuple[Partition, Callable[[], None]]] = []
        try:
            for key in tuple(self._requested):
                if self._pacer.should_yield():
                    await asyncio.sleep(0)
                partition = self._find_partition(key)
                if isinstance(partition, Partition):
                    watch: Callable[[], None] = partial(self._on_append, key)
                    partition.watchers.add(watch)
                    watched.append((partition, watch))
            # Records may have been appended before the watchers were registered.
            await self._read_partitions(tuple(self._requested))
            async with asyncio.timeout(max(self._request.max_wait_ms, 0) / 1000):
                while not self._can_complete():
                    await self._appended.wait()
                    self._appended.clear()
                    changed, self._changed = self._changed, {}
                    await self._read_partitions(changed)
        except TimeoutError:
            pass
        finally:
            for partition, watch in watched:
                partition.watchers.discard(watch)

    def _can_complete(self) -> bool:
        return self._size >= self._request.min_bytes or self.has_errors

    def _on_append(self, key: _Key) -> None:
        self._changed[key] = None
        self._appended.set()

    async def _read_partitions(self, keys: Iterable[_Key]) -> None:
        for key in keys:
            if self._pacer.should_yield():
                await asyncio.sleep(0)
            before = self.responses.get(key)
            if before is not None and before.records:
                continue
            result = self.responses[key] = await self._read_partition(key, self._requested[key])
            size = sum(map(len, result.records))
            self._size += size
            self._bytes_left -= size

    async def _read_partition(self, key: _Key, requested: _PartitionRequest) -> _PartitionResponse:
        number = requested.partition
        offset = requested.fetch_offset
        partition = self._find_partition(key)
        if isinstance(partition, ErrorCode):
            self.has_errors = True
            return _PartitionResponse(partition_index=number, error_code=partition, high_watermark=-1)
        log = partition.log
        is_committed = self._request.isolation_level == READ_COMMITTED
        stable = partition.last_stable_offset
        result = _PartitionResponse(
            partition_index=number, high_watermark=log.end, last_stable_offset=stable, log_start_offset=log.start
        )
        if not log.start <= offset <= log.end:
            self.has_errors = True
            result.error_code = ErrorCode.OFFSET_OUT_OF_RANGE
            return result
        end = stable if is_committed else log.end
        # The first batch is returned regardless of its size, or a consumer with small limits would stall.
        if offset < end and (self._bytes_left > 0 or not self._size):
            limit = min(requested.partition_max_bytes, self._bytes_left)
            try:
                result.records = list(await log.read(offset, limit, before=end))
            except LogCorrupted as damage:
                _log.error("records are damaged", extra={"log": log.name, "reason": str(damage)})
                self.has_errors = True
                # Leadership will move to a broker that has intact records.
                return _PartitionResponse(
                    partition_index=number, error_code=ErrorCode.NOT_LEADER_OR_FOLLOWER, high_watermark=-1
                )
        if is_committed:
            result.aborted_transactions = _aborted_transactions(partition, offset, result.records)
        return result

    def _find_partition(self, key: _Key) -> Partition | ErrorCode:
        name, topic_id, number = key
        catalog = self._node.catalog
        topic: Topic | None = catalog.topics.get(name or self._names.get(topic_id, ""))
        if not name and (topic is None or topic.id != topic_id):
            topic = catalog.topic_by_id(topic_id)
            self._names.pop(topic_id, None)
            if topic is not None:
                self._names[topic_id] = topic.name
        # Every read passes this check, so it also covers fetch sessions and fetches that wait during a revocation.
        client = self._client
        if client is not None and (topic or name) and not client.may_fetch(name if topic is None else topic.name):
            return ErrorCode.TOPIC_AUTHORIZATION_FAILED
        if topic is None:
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION if topic_id == NO_UUID else ErrorCode.UNKNOWN_TOPIC_ID
        return self._node.get_led_partition(topic, number, self._requested[key].current_leader_epoch)


def _aborted_transactions(
    partition: Partition, offset: int, records: list[Buffer]
) -> list[_PartitionResponse.AbortedTransaction]:
    """Returns the aborted transactions that overlap `records`, which start at `offset`."""
    if not records or not partition.producers.aborts:
        return []
    last = max(header.base_offset + header.last_offset_delta for header, _ in iter_batches(b"".join(records)))
    return [
        _PartitionResponse.AbortedTransaction(producer_id=each.producer_id, first_offset=each.first_offset)
        for each in partition.producers.aborted_transactions(offset, last)
    ]
