"""Executes the DynamoDB Streams operations.

A sequence number begins with the record's position in its item shard's log, so it increases for each item across
splits. It ends with the shard's Raft group, which distinguishes it from the numbers of sibling shards.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Callable
from functools import partial
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from cluster.aws.regions import describe_other_regions, qualify, split_reference
from cluster.replica import Query
from cluster.replica.commands import ResultT
from cluster.replica.record_format import decode_record
from services.documents.execution.store import Store
from services.documents.execution.stream_shards import StreamShard, stream_shards
from services.documents.model.descriptions import describe_change, describe_key_schema, table_arn
from services.documents.model.errors import RequestError, invalid, not_found
from services.documents.model.keys import prefix_end
from services.documents.model.operations import PAGE_BYTES_MAX, Response
from services.documents.model.tables import region_of
from services.documents.requests.streams import StreamRequest
from services.documents.state import records
from services.documents.state.catalog import Stream
from services.documents.state.records import Change, first_position, position_key
from services.documents.state.shard import ItemShard

ITERATOR_LIFETIME_MS = 15 * 60 * 1000
POSITION_MAX = (1 << 63) - 1
GROUP_MODULUS = 10**16
"""A power of ten above every Raft group ID."""
FIRST_UNIQUE_NUMBER = 10**35
"""The offset that gives all sequence numbers 36 digits without a leading zero."""
_TTL_IDENTITY = {"userIdentity": {"Type": "Service", "PrincipalId": "dynamodb.amazonaws.com"}}


class Iterator(Struct, frozen=True, array_like=True):
    """The content of a shard iterator. It is not signed, so each use is validated and authorized."""

    table_name: str
    label: str
    group: int
    start_index: Annotated[int, Meta(ge=0, le=POSITION_MAX)]
    position: Annotated[int, Meta(ge=0, le=POSITION_MAX)]
    issued_ms: int

    def encode(self) -> str:
        return urlsafe_b64encode(msgspec.msgpack.encode(self)).decode()

    @staticmethod
    def decode(text: str) -> "Iterator":
        """Decodes an iterator. Raises RequestError."""
        try:
            return msgspec.msgpack.decode(urlsafe_b64decode(text), type=Iterator)
        except (ValueError, msgspec.DecodeError, RecursionError):
            raise invalid("Invalid ShardIterator") from None


def _sequence_number(stream: Stream, group: int, position: int) -> str:
    if not stream.has_unique_numbers:
        return f"{position:025d}"
    return str(FIRST_UNIQUE_NUMBER + position * GROUP_MODULUS + group)


def _position_of(stream: Stream, group: int, sequence_number: int) -> int | None:
    """Returns the position in a sequence number, or None if the number belongs to another Raft group."""
    if not stream.has_unique_numbers:
        return sequence_number
    position, owner = divmod(sequence_number - FIRST_UNIQUE_NUMBER, GROUP_MODULUS)
    return position if owner == group else None


def _stream_arn(stream: Stream) -> str:
    return f"{table_arn(stream.table)}/stream/{stream.table.stream_label}"


class ReadChanges(Query[ItemShard, tuple[list[tuple[int, bytes]], bool] | None], tag="ReadChanges"):
    """Returns a stream shard's changes with their positions, and whether more may follow; None if they are trimmed."""

    stream: Stream
    start_index: int
    position: int
    limit: int

    def answer(self, state: ItemShard) -> tuple[list[tuple[int, bytes]], bool] | None:
        # The next split closes the stream shard. While there is none, `end_index` is 0.
        end_index = next((split.index for split in state.descriptor.splits if split.index > self.start_index), 0)
        end = first_position(end_index or state.index + 1)
        if self.position < min(end, _first_retained(state, self.stream)):
            return None
        prefix = records.CHANGE + records.stream_id(self.stream.table)
        rows: list[tuple[int, bytes]] = []
        size = 0
        low = position_key(prefix, self.position)
        high = position_key(prefix, max(self.position, end))
        for key, value in state.scan(low, high):
            size += len(value)
            if len(rows) >= self.limit or (rows and size > PAGE_BYTES_MAX):
                return rows, True
            position = int.from_bytes(key[len(prefix) :])
            rows.append((position, value))
        is_closed = end_index != 0 or _has_ended(state, self.stream)
        return rows, not is_closed


class StreamBounds(Struct, frozen=True):
    """The records that a Raft group has of a stream."""

    log_index: int
    first_retained: int
    last_position: int
    has_ended: bool


class ReadBounds(Query[ItemShard, StreamBounds], tag="ReadStreamBounds"):
    """Returns the bounds of a stream's records."""

    stream: Stream

    def answer(self, state: ItemShard) -> StreamBounds:
        prefix = records.CHANGE + records.stream_id(self.stream.table)
        newest_first = state.scan(prefix, prefix_end(prefix), reverse=True)
        last_key, _ = next(newest_first, (prefix, b""))
        last_position = int.from_bytes(last_key[len(prefix) :])  # 0 if there are no records.
        first = _first_retained(state, self.stream)
        has_ended = _has_ended(state, self.stream)
        return StreamBounds(state.index, first, last_position, has_ended)


class StreamExecutor:
    """Serves the streams. The caller refreshes the catalog first. Methods raise RequestError or ReplicaError."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def execute(self, request: StreamRequest, region: str, may_read: Callable[[str], bool]) -> Response:
        if request.action == "ListStreams":
            return self._list(request, region, may_read)
        if request.action == "GetRecords":
            return await self._get_records(Iterator.decode(request.iterator), request.limit)
        stream = self._find(request.table_name, request.label)
        shards = await stream_shards(self._store, stream)
        if request.action == "DescribeStream":
            return {"StreamDescription": await self._describe(stream, shards, request)}
        shard = next((shard for shard in shards if shard.id == request.shard), None)
        if shard is None:
            raise not_found("Shard does not exist")
        position = await self._start_position(stream, shard, request)
        now_ms = self._store.now_ms()
        iterator = Iterator(stream.table.name, request.label, shard.group, shard.start_index, position, now_ms)
        return {"ShardIterator": iterator.encode()}

    def _find(self, reference: str, label: str) -> Stream:
        streams = self._store.catalog.streams

        def stream_region(table_name: str) -> str | None:
            stream = streams.get(f"{table_name}/stream/{label}")
            return None if stream is None else stream.table.region

        name = self._store.regions.find(reference, stream_region)
        if (stream := streams.get(f"{name}/stream/{label}")) is None:
            elsewhere = describe_other_regions(reference, stream_region, self._store.catalog.tables)
            raise not_found(f"Stream not found{elsewhere}")
        return stream

    def _list(self, request: StreamRequest, region: str, may_read: Callable[[str], bool]) -> Response:
        catalog = self._store.catalog
        regions = self._store.regions
        named_region, name = split_reference(request.table_name)
        region = named_region or region
        reference = qualify(region, name)
        table_region = partial(region_of, catalog.tables)
        if name and regions.find(reference, table_region) not in catalog.tables:
            elsewhere = describe_other_regions(reference, table_region, catalog.tables)
            raise not_found(f"Table: {name} not found{elsewhere}")
        tables = {}
        for stream in catalog.streams.values():
            table = stream.table
            is_selected = name in ("", table.plain_name) and regions.lists(region, table.region)
            if is_selected and may_read(table.plain_name):
                tables[_stream_arn(stream)] = table
        remaining = sorted(arn for arn in tables if arn > request.after)
        page = [
            {"StreamArn": arn, "TableName": tables[arn].plain_name, "StreamLabel": tables[arn].stream_label}
            for arn in remaining[: request.limit]
        ]
        response: Response = {"Streams": page}
        if len(remaining) > len(page):
            response["LastEvaluatedStreamArn"] = page[-1]["StreamArn"]
        return response

    async def _query_group(self, group: int, query: Query[ItemShard, ResultT], *, fresh: bool) -> ResultT:
        shards = self._store.shards
        if group not in shards.low_key_by_group:
            await self._store.all_shards(fresh=True)
        if (low := shards.low_key_by_group.get(group)) is None:
            raise not_found("Shard does not exist")
        return await self._store.query(low, query, fresh=fresh)

    async def _bounds(self, stream: Stream, shard: StreamShard) -> StreamBounds:
        # The list of shards came from the same replica, unless replicas move.
        return await self._query_group(shard.group, ReadBounds(stream), fresh=self._store.shards.is_sparse)

    async def _describe(self, stream: Stream, shards: list[StreamShard], request: StreamRequest) -> Response:
        remaining = [shard for shard in shards if shard.id > request.after]
        if request.children_of:
            remaining = [shard for shard in remaining if shard.parent == request.children_of]
        page: list[Response] = []
        for shard in remaining[: request.limit]:
            positions = {"StartingSequenceNumber": first_position(shard.start_index)}
            if shard.end_index:
                positions["EndingSequenceNumber"] = first_position(shard.end_index) - 1
            else:
                bounds = await self._bounds(stream, shard)
                if bounds.has_ended:
                    positions["EndingSequenceNumber"] = max(first_position(shard.start_index), bounds.last_position)
            numbers = {name: _sequence_number(stream, shard.group, position) for name, position in positions.items()}
            parent = {"ParentShardId": shard.parent} if shard.parent else {}
            page.append({"ShardId": shard.id, "SequenceNumberRange": numbers, **parent})
        description: Response = {
            "StreamArn": _stream_arn(stream),
            "StreamLabel": stream.table.stream_label,
            "StreamStatus": "DISABLED" if stream.closed_ms else "ENABLED",
            "StreamViewType": stream.table.stream_view,
            "CreationRequestDateTime": stream.created_ms / 1000,
            "TableName": stream.table.plain_name,
            "KeySchema": describe_key_schema(stream.table),
            "Shards": page,
        }
        if len(remaining) > len(page):
            description["LastEvaluatedShardId"] = page[-1]["ShardId"]
        return description

    async def _start_position(self, stream: Stream, shard: StreamShard, request: StreamRequest) -> int:
        bounds = await self._bounds(stream, shard)
        first = first_position(shard.start_index)
        end = first_position(shard.end_index or bounds.log_index + 1)
        if request.iterator_type == "LATEST":
            return end
        if request.sequence is None:
            return max(first, bounds.first_retained)
        position = _position_of(stream, shard.group, request.sequence)
        if position is None or not first <= position < end:
            raise invalid("Invalid SequenceNumber for the shard")
        if request.iterator_type == "AFTER_SEQUENCE_NUMBER":
            return position + 1
        return position

    async def _get_records(self, iterator: Iterator, limit: int) -> Response:
        stream = self._find(iterator.table_name, iterator.label)
        now_ms = self._store.now_ms()
        if now_ms - iterator.issued_ms > ITERATOR_LIFETIME_MS:
            raise RequestError("ExpiredIteratorException", "The shard iterator has expired")
        read = ReadChanges(stream, iterator.start_index, iterator.position, limit)
        page = await self._query_group(iterator.group, read, fresh=True)
        if page is None:
            raise RequestError("TrimmedDataAccessException", "The records at this position have been trimmed")
        rows, has_more = page
        stream_records: list[Response] = []
        next_position = iterator.position
        table = stream.table
        for position, value in rows:
            change = decode_record(value, Change)
            images = (change.old, change.new)
            number = _sequence_number(stream, iterator.group, position)
            record = describe_change(table, table.stream_view or "", images, number, change.time_ms)
            record["eventID"] += f"{iterator.group:x}"
            if change.is_expiry:
                record |= _TTL_IDENTITY
            stream_records.append(record)
            next_position = position + 1
        response: Response = {"Records": stream_records}
        if has_more:
            next_iterator = msgspec.structs.replace(iterator, position=next_position, issued_ms=now_ms)
            response["NextShardIterator"] = next_iterator.encode()
        return response


def _first_retained(state: ItemShard, stream: Stream) -> int:
    trimmed = state.load(records.TRIMMED + records.stream_id(stream.table), int)
    return 0 if trimmed is None else trimmed + 1


def _has_ended(state: ItemShard, stream: Stream) -> bool:
    """Returns whether the shard has applied the change that disabled the stream, and so adds no more records."""
    table = state.tables.get(stream.table.id)
    if table is None:
        return state.is_dropped(stream.table.id)
    is_open = table.stream_view and table.stream_label == stream.table.stream_label
    return table.version > stream.table.version and not is_open
