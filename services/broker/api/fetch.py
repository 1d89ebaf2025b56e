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
INITIAL_EPOCH = 0
"""The fetch session epoch of a request that opens a fetch session."""
WITHHELD_MS = 50
"""The pause between the fetches of a member that must rejoin its group after a restore."""
_INT32_MAX = (1 << 31) - 1

_UNKNOWN = (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, ErrorCode.UNKNOWN_TOPIC_ID)
_PartitionRequest = FetchRequest.Topic.Partition
_PartitionResponse = FetchResponse.Response.Partition
_Key = tuple[str, bytes, int]
"""A fetched partition: topic name, topic ID and index. The Fetch version sets either the name or the ID."""


class _FetchSession(msgspec.Struct):
    """A consumer's fetch session."""

    id: int
    """The session's ID, or 0 for a request that uses no fetch session."""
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
        if self._node.former_members.must_rejoin(call.client_id):
            # Clients expect a throttled response to be empty (KIP-219).
            await asyncio.sleep(WITHHELD_MS / 1000)
            return FetchResponse(throttle_time_ms=WITHHELD_MS)
        owner = "" if call.session is None else call.session.user_name
        session = await self._resolve_session(request, owner, call.pacer)
        if isinstance(session, ErrorCode):
            return FetchResponse(error_code=session)
        client_request = call.client_request
        if client_request is not None and client_request.operation.pipeline.is_active:
            # An incremental fetch names only the partitions that have changed.
            client_request.add_names(name or topic_id for name, topic_id, _ in session.partitions)
        bytes_max = min(max(request.max_bytes, 0), FETCH_BYTES_MAX)
        requested_bytes = sum(partition.partition_max_bytes for partition in session.partitions.values())
        async with self._budget.reserve(min(bytes_max, requested_bytes)):
            pending = _PendingFetch(self._node, session.partitions, self._topic_names_by_id, request, bytes_max, call)
            await pending.read_until_complete()
        if client_request is not None:
            client_request.may_have_errors = pending.has_errors
            if pending.has_errors:
                client_request.omits_successes = any(not result.error_code for result in pending.responses.values())
        return await self._build_response(session, pending.responses, call.pacer)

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
        session = self._sessions.get(request.session_id)
        if session is not None and session.owner != owner:
            session = None
        if session is not None and request.session_epoch in (FINAL_EPOCH, INITIAL_EPOCH):
            del self._sessions[session.id]
        if request.session_epoch == FINAL_EPOCH:
            return _FetchSession(id=0, epoch=0, partitions=requested, reported_offsets={})
        if request.session_epoch == INITIAL_EPOCH:
            while len(self._sessions) >= SESSIONS_MAX:
                self._sessions.popitem(last=False)
            session_id = self._node.random.integer(1, _INT32_MAX + 1)
            session = _FetchSession(session_id, epoch=1, partitions=requested, reported_offsets={}, owner=owner)
            self._sessions[session.id] = session
            return session
        if session is None:
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        if request.session_epoch != session.epoch:
            return ErrorCode.INVALID_FETCH_SESSION_EPOCH
        self._sessions.move_to_end(session.id)
        session.epoch = session.epoch + 1 if session.epoch < _INT32_MAX else 1
        for forgotten in request.forgotten_topics_data:
            await pacer.count()
            async for number in pacer.each(forgotten.partitions):
                key = forgotten.topic, forgotten.topic_id, number
                session.partitions.pop(key, None)
                session.reported_offsets.pop(key, None)
        session.partitions.update(requested)
        if len(session.partitions) > SESSION_PARTITIONS_MAX:
            self._sessions.pop(session.id, None)
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        return session

    async def _build_response(
        self, session: _FetchSession, results: dict[_Key, _PartitionResponse], pacer: RequestPacer
    ) -> FetchResponse:
        topics: dict[tuple[str, bytes], FetchResponse.Response] = {}
        for key, result in results.items():
            if pacer.should_yield():
                await asyncio.sleep(0)
            offsets = (result.high_watermark, result.last_stable_offset, result.log_start_offset)
            is_empty = not result.records and not result.error_code
            if session.id and is_empty and session.reported_offsets.get(key) == offsets:
                continue  # An incremental response omits the unchanged partitions.
            session.reported_offsets[key] = offsets
            name, topic_id, _ = key
            topic = topics.setdefault((name, topic_id), FetchResponse.Response(topic=name, topic_id=topic_id))
            topic.partitions.append(result)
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
        self._topic_names_by_id = names
        self._node = node
        self._requested = requested
        self._request = request
        self._bytes_left = bytes_max
        self._bytes_read = 0
        self._changed: dict[_Key, None] = {}
        """The partitions that have had appends since the last read, as an ordered set."""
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
                    partition.watchers[watch] = None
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
                partition.watchers.pop(watch, None)

    def _can_complete(self) -> bool:
        return self._bytes_read >= self._request.min_bytes or self.has_errors

    def _on_append(self, key: _Key) -> None:
        self._changed[key] = None
        self._appended.set()

    async def _read_partitions(self, keys: Iterable[_Key]) -> None:
        for key in keys:
            if self._pacer.should_yield():
                await asyncio.sleep(0)
            previous = self.responses.get(key)
            if previous is not None and previous.records:
                continue
            result = await self._read_partition(key, self._requested[key])
            self.responses[key] = result
            size = sum(map(len, result.records))
            self._bytes_read += size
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
        may_read_more = self._bytes_left > 0 or not self._bytes_read
        if offset < end and may_read_more:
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
            partition.throughput.sent_bytes += sum(map(len, result.records))
        if is_committed:
            result.aborted_transactions = _aborted_transactions(partition, offset, result.records)
        return result

    def _find_partition(self, key: _Key) -> Partition | ErrorCode:
        name, topic_id, number = key
        catalog = self._node.catalog
        topic: Topic | None = catalog.topics.get(name or self._topic_names_by_id.get(topic_id, ""))
        if not name and (topic is None or topic.id != topic_id):  # The cached name is missing or stale.
            topic = catalog.topic_by_id(topic_id)
            self._topic_names_by_id.pop(topic_id, None)
            if topic is not None:
                self._topic_names_by_id[topic_id] = topic.name
        # Every read passes this check, so it also covers fetch sessions and fetches that wait during a revocation.
        client = self._client
        topic_name = name if topic is None else topic.name  # Empty for an unknown topic ID.
        if client is not None and topic_name and not client.may_fetch(topic_name):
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
        _PartitionResponse.AbortedTransaction(
            producer_id=transaction.producer_id, first_offset=transaction.first_offset
        )
        for transaction in partition.producers.aborted_transactions(offset, last)
    ]
