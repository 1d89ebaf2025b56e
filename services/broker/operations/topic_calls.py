"""The console's calls for topics, records and consumer groups."""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Any, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from net.http import HttpError
from plugin.page_calls import (
    PAGE_ROWS,
    PREVIEW_BYTES,
    VALUE_BYTES_MAX,
    Call,
    CallContext,
    ListPage,
    SearchBytes,
    SearchText,
)
from services.broker.operations.call_parameters import (
    Header,
    Limit,
    ListNames,
    Name,
    Number,
    OptionalNumber,
    PartitionNumber,
    list_by_name,
    page_of,
    resource_path,
)
from services.broker.operations.offset_reset import ResetOffsets, reset_offsets
from services.broker.time_seek import LATE_OFFSETS_MAX
from services.broker.wire.partitioner import murmur2_partition

CONCURRENT_GROUPS_MAX = 8
"""The groups of a list that are described at a time."""
READER_RECORDS_MAX = 20


class _ListGroups(ListNames):
    topic: str = ""


class _ListPartitions(Struct):
    topic: Name
    cursor: OptionalNumber = ""
    limit: Limit = PAGE_ROWS


class _ListOffsets(Struct):
    group: str
    topic: SearchText = ""
    contains: SearchText = ""
    cursor: OptionalNumber = ""
    limit: Limit = PAGE_ROWS


class _ListRecords(Struct):
    topic: Name
    partition: PartitionNumber | None = None
    newest_first: bool = True
    offset: OptionalNumber = ""
    timestamp_ms: int | None = None
    key: SearchBytes = b""
    value: SearchBytes = b""
    header: SearchBytes = b""
    start_offsets: dict[Number, Number] = {}
    """The `end_offsets` of an earlier result, to select only newer records."""
    cursor: str = ""
    limit: Limit = PAGE_ROWS


class _RecordPage(ListPage[Any], frozen=True):
    end_offsets: dict[str, str] = msgspec.field(default_factory=dict)


class _GetRecord(Struct):
    topic: Name
    partition: PartitionNumber
    offset: Number


class _Produce(Struct):
    topic: Name
    key: bytes | None = None
    value: bytes | None = None
    headers: list[Header] = []
    partition: PartitionNumber | Literal["murmur2", "crc32"] = "murmur2"
    """The partition, or the hash function that chooses it from the key."""


async def _describe_topic(context: CallContext, name: str) -> Any:
    return await context.api.request(resource_path("topics", name))


async def _list_topics(context: CallContext, params: ListNames) -> ListPage[Any]:
    page = await list_by_name(context, "topics", params, partial(_describe_topic, context))
    rows = [
        {
            "name": topic["name"],
            "partitions": len(topic["partitions"]),
            "offsets": sum(int(partition["end"]) - int(partition["start"]) for partition in topic["partitions"]),
            "configs": topic["configs"],
        }
        for topic in page.rows
    ]
    return replace(page, rows=rows)


async def _list_partitions(context: CallContext, params: _ListPartitions) -> ListPage[Any]:
    topic = await _describe_topic(context, params.topic)
    return page_of(topic["partitions"], params.cursor, params.limit)


async def _search(context: CallContext, topic: str, request: Mapping[str, object]) -> Any:
    return await context.api.query(resource_path("topics", topic) + "/search", request)


async def _preview_records(context: CallContext, params: _ListRecords) -> _RecordPage:
    """Returns the part of a topic that a reader may see: its newest committed records, without their headers."""
    if params != _ListRecords(params.topic, limit=params.limit):
        raise HttpError(403, "searching a topic requires a login with a user name and password, or the admin role")
    request = {"newest_first": True, "limit": min(params.limit, READER_RECORDS_MAX), "excerpt_bytes": PREVIEW_BYTES}
    records = (await _search(context, params.topic, request))["records"]
    rows = [record | {"headers": []} for record in records if record["transaction"] not in ("open", "aborted")]
    return _RecordPage(rows, note="Your role shows only the newest records.")


async def _list_records(context: CallContext, params: _ListRecords) -> _RecordPage:
    if context.is_reader:
        return await _preview_records(context, params)
    if params.offset and params.timestamp_ms is not None:
        raise HttpError(400, "enter either an offset or a time")
    try:
        positions = msgspec.json.decode(params.cursor or "{}", type=dict[Number, Number])
    except msgspec.DecodeError:
        raise HttpError(400, "the cursor is invalid") from None
    request: dict[str, object] = {
        "partitions": [] if params.partition is None else [params.partition],
        "newest_first": params.newest_first,
        "positions": positions,
        "start_offsets": params.start_offsets,
        "key_contains": params.key,
        "value_contains": params.value,
        "header_contains": params.header,
        "limit": params.limit,
        "excerpt_bytes": PREVIEW_BYTES,
    }
    if params.offset:
        request["offset"] = params.offset
    elif params.timestamp_ms is not None:
        request["timestamp_ms"] = params.timestamp_ms
    response = await _search(context, params.topic, request)
    cursor = msgspec.json.encode(response["positions"]).decode() if response["positions"] else ""
    note = ""
    is_backward_seek = params.newest_first and params.timestamp_ms is not None
    if is_backward_seek and any(int(end) > LATE_OFFSETS_MAX for end in response["end_offsets"].values()):
        note = (
            f"A record can be missing if it was written over {LATE_OFFSETS_MAX:,} offsets after one with a later time."
        )
    return _RecordPage(response["records"], cursor, int(response["scanned"]), note, end_offsets=response["end_offsets"])


async def _get_record(context: CallContext, params: _GetRecord) -> Any:
    request = {"partitions": [params.partition], "offset": params.offset, "limit": 1, "excerpt_bytes": VALUE_BYTES_MAX}
    records = (await _search(context, params.topic, request))["records"]
    if not records or int(records[0]["offset"]) != int(params.offset):
        where = f"partition {params.partition} has no record at offset {params.offset}"
        raise HttpError(404, f"{where}; retention or compaction may have deleted it")
    return records[0]


async def _produce(context: CallContext, params: _Produce) -> Any:
    """Appends a record, and returns its partition and offset. Without a partition, the broker uses CRC-32."""
    partition = params.partition if isinstance(params.partition, int) else None
    if params.partition == "murmur2" and params.key is not None:
        topic = await _describe_topic(context, params.topic)
        partition = await asyncio.to_thread(murmur2_partition, params.key, len(topic["partitions"]))
    fields = {"key": params.key, "value": params.value, "headers": params.headers, "partition": partition}
    body = msgspec.json.encode({name: value for name, value in fields.items() if value is not None})
    status, lines = await context.api.forward(resource_path("topics", params.topic) + "/records", "POST", body)
    first_line, _, _ = lines.partition(b"\n")
    response = msgspec.json.decode(first_line)
    if "result" not in response:
        # A stream reports an error in a line of its body, even with the status 200.
        error = response.get("error", response)
        raise HttpError(502 if status == 200 else status, error["message"])
    return response["result"]


async def _describe_group(context: CallContext, name: str) -> Any:
    return await context.api.request(resource_path("groups", name) if name else "/v1/broker/groups:describe")


async def _list_groups(context: CallContext, params: _ListGroups) -> ListPage[Any]:
    async def find_name(name: str) -> str:
        return str((await _describe_group(context, name))["name"])

    async def summarize(name: str) -> dict[str, object] | None:
        try:
            async with concurrency_limit:
                group = await _describe_group(context, name)
        except HttpError as error:
            if error.status not in (403, 404):
                raise
            return None  # The group has been deleted, or the user may only see its name.
        offsets = [offset for offset in group["offsets"] if params.topic in ("", offset["topic"])]
        if params.topic and not offsets:
            return None
        return {
            "name": name,
            "type": group["type"],
            "state": group["state"],
            "members": len(group["members"]),
            "partitions": len(offsets),
            "lag": sum(int(offset["lag"]) for offset in offsets),
        }

    concurrency_limit = asyncio.Semaphore(CONCURRENT_GROUPS_MAX)
    page = await list_by_name(context, "groups", params, find_name, topic=params.topic)
    summaries = await asyncio.gather(*map(summarize, page.rows))
    return replace(page, rows=[summary for summary in summaries if summary is not None])


async def _list_offsets(context: CallContext, params: _ListOffsets) -> ListPage[Any]:
    group = await _describe_group(context, params.group)
    offsets = [offset for offset in group["offsets"] if params.topic in ("", offset["topic"])]
    offsets = [offset for offset in offsets if params.contains in offset["topic"]]
    lag = sum(int(offset["lag"]) for offset in offsets)
    note = f"State: {group['state']}. Members: {len(group['members']):,}. Total lag: {lag:,}."
    return page_of(offsets, params.cursor, params.limit, note)


TOPIC_CALLS = {
    "topics": Call(_list_topics, ListNames, for_readers=True),
    "partitions": Call(_list_partitions, _ListPartitions, for_readers=True),
    "records": Call(_list_records, _ListRecords, for_readers=True),
    "record": Call(_get_record, _GetRecord),
    "produce": Call(_produce, _Produce, changes_data=True),
    "groups": Call(_list_groups, _ListGroups, for_readers=True),
    "offsets": Call(_list_offsets, _ListOffsets, for_readers=True),
    "reset_offsets": Call(reset_offsets, ResetOffsets, changes_data=True),
}
