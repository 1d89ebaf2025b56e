"""The console's calls for topics, records and consumer groups."""

import asyncio
from functools import partial
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct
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
    list_by_name,
    page_of,
    request_search,
    resource_path,
)
from services.broker.time_seek import LATE_OFFSETS_MAX
from services.broker.wire.partitioner import murmur2_partition

CONCURRENT_GROUPS_MAX = 8
"""The groups of a list that are described at a time."""

PartitionNumber = Annotated[int, Meta(ge=0, lt=1 << 31)]


class _ListGroups(ListNames):
    topic: str = ""


class _ListPartitions(Struct):
    topic: Name
    cursor: OptionalNumber = ""
    limit: Limit = PAGE_ROWS


class _ListOffsets(Struct):
    group: str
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


async def _list_topics(context: CallContext, asked: ListNames) -> ListPage[Any]:
    page = await list_by_name(context, "topics", asked, partial(_describe_topic, context))
    rows = [
        {
            "name": topic["name"],
            "partitions": len(topic["partitions"]),
            "offsets": sum(int(each["end"]) - int(each["start"]) for each in topic["partitions"]),
            "configs": topic["configs"],
        }
        for topic in page.rows
    ]
    return replace(page, rows=rows)


async def _list_partitions(context: CallContext, asked: _ListPartitions) -> ListPage[Any]:
    return page_of((await _describe_topic(context, asked.topic))["partitions"], asked.cursor, asked.limit)


async def _search(context: CallContext, topic: str, request: dict[str, object]) -> Any:
    return await request_search(context, resource_path("topics", topic) + "/search", request)


async def _list_records(context: CallContext, asked: _ListRecords) -> _RecordPage:
    if asked.offset and asked.timestamp_ms is not None:
        raise HttpError(400, "enter either an offset or a time")
    try:
        positions = msgspec.json.decode(asked.cursor or "{}", type=dict[Number, Number])
    except msgspec.DecodeError:
        raise HttpError(400, "the cursor is invalid") from None
    request: dict[str, object] = {
        "partitions": [] if asked.partition is None else [asked.partition],
        "newest_first": asked.newest_first,
        "positions": positions,
        "start_offsets": asked.start_offsets,
        "key_contains": asked.key,
        "value_contains": asked.value,
        "header_contains": asked.header,
        "limit": asked.limit,
        "excerpt_bytes": PREVIEW_BYTES,
    }
    if asked.offset:
        request["offset"] = asked.offset
    elif asked.timestamp_ms is not None:
        request["timestamp_ms"] = asked.timestamp_ms
    found = await _search(context, asked.topic, request)
    cursor = msgspec.json.encode(found["positions"]).decode() if found["positions"] else ""
    note = ""
    is_backward_seek = asked.newest_first and asked.timestamp_ms is not None
    if is_backward_seek and any(int(end) > LATE_OFFSETS_MAX for end in found["end_offsets"].values()):
        note = (
            f"A record can be missing if it was written over {LATE_OFFSETS_MAX:,} offsets after one with a later time."
        )
    return _RecordPage(found["records"], cursor, int(found["scanned"]), note, end_offsets=found["end_offsets"])


async def _get_record(context: CallContext, asked: _GetRecord) -> Any:
    request = {"partitions": [asked.partition], "offset": asked.offset, "limit": 1, "excerpt_bytes": VALUE_BYTES_MAX}
    records = (await _search(context, asked.topic, request))["records"]
    if not records or int(records[0]["offset"]) != int(asked.offset):
        where = f"partition {asked.partition} has no record at offset {asked.offset}"
        raise HttpError(404, f"{where}; retention or compaction may have deleted it")
    return records[0]


async def _produce(context: CallContext, asked: _Produce) -> Any:
    """Appends a record, and returns its partition and offset. Without a partition, the broker uses CRC-32."""
    partition = asked.partition if isinstance(asked.partition, int) else None
    if asked.partition == "murmur2" and asked.key is not None:
        partitions = len((await _describe_topic(context, asked.topic))["partitions"])
        partition = await asyncio.to_thread(murmur2_partition, asked.key, partitions)
    fields = {"key": asked.key, "value": asked.value, "headers": asked.headers, "partition": partition}
    body = msgspec.json.encode({name: value for name, value in fields.items() if value is not None})
    status, lines = await context.api.forward(resource_path("topics", asked.topic) + "/records", "POST", body)
    response = msgspec.json.decode(lines.partition(b"\n")[0])
    if "result" not in response:
        raise HttpError(502 if status == 200 else status, response.get("error", response)["message"])
    return response["result"]


async def _describe_group(context: CallContext, name: str) -> Any:
    return await context.api.request(resource_path("groups", name) if name else "/v1/broker/groups:describe")


async def _list_groups(context: CallContext, asked: _ListGroups) -> ListPage[Any]:
    async def find_name(name: str) -> str:
        return str((await _describe_group(context, name))["name"])

    async def summarize(name: str) -> dict[str, object] | None:
        try:
            async with turns:
                group = await _describe_group(context, name)
        except HttpError as error:
            if error.status not in (403, 404):
                raise
            return None  # The group has been deleted, or the user may only see its name.
        offsets = [each for each in group["offsets"] if asked.topic in ("", each["topic"])]
        if asked.topic and not offsets:
            return None
        return {
            "name": name,
            "state": group["state"],
            "members": len(group["members"]),
            "partitions": len(offsets),
            "lag": sum(int(each["lag"]) for each in offsets),
        }

    turns = asyncio.Semaphore(CONCURRENT_GROUPS_MAX)
    page = await list_by_name(context, "groups", asked, find_name, topic=asked.topic)
    return replace(page, rows=list(filter(None, await asyncio.gather(*map(summarize, page.rows)))))


async def _list_offsets(context: CallContext, asked: _ListOffsets) -> ListPage[Any]:
    group = await _describe_group(context, asked.group)
    offsets = [each for each in group["offsets"] if asked.contains in each["topic"]]
    lag = sum(int(each["lag"]) for each in offsets)
    note = f"State: {group['state']}. Members: {len(group['members']):,}. Total lag: {lag:,}."
    return page_of(offsets, asked.cursor, asked.limit, note)


TOPIC_CALLS = {
    "topics": Call(_list_topics, ListNames),
    "partitions": Call(_list_partitions, _ListPartitions),
    "records": Call(_list_records, _ListRecords),
    "record": Call(_get_record, _GetRecord),
    "produce": Call(_produce, _Produce, changes_data=True),
    "groups": Call(_list_groups, _ListGroups),
    "offsets": Call(_list_offsets, _ListOffsets),
}
