"""The `orrery broker group` commands: list, describe, reset and delete consumer groups."""

import json
from collections.abc import Mapping, Sequence

from plugin.errors import OperatorError
from runtime.terminal import escape_unprintable, print_rows
from services.broker.errors import ErrorCode
from services.broker.groups.consumer_protocol import assigned_partitions
from services.broker.operations.client import (
    BrokerClient,
    fetch_offsets_for_timestamp,
    resolve_offsets,
    retry_transient_errors,
)
from services.broker.wire.messages.groups import (
    DeleteGroupsRequest,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
    ListGroupsRequest,
    ListGroupsResponse,
    OffsetCommitRequest,
    OffsetFetchRequest,
    OffsetFetchResponse,
)
from services.broker.wire.messages.records import EARLIEST, LATEST
from services.broker.wire.messages.topics import ByTopic


async def show_all(client: BrokerClient, *, as_json: bool) -> None:
    """Prints one row per consumer group."""
    groups = sorted(await _list_groups(client), key=lambda group: group.group_id)
    rows = [{"name": group.group_id, "state": group.group_state, "type": group.group_type} for group in groups]
    print_rows(rows, as_json=as_json, heads=("GROUP", "STATE", "TYPE"))


@retry_transient_errors
async def _list_groups(client: BrokerClient) -> list[ListGroupsResponse.Group]:
    """Returns all groups. Each broker lists only the groups that it coordinates."""
    await client.topic_metadata([])
    groups = []
    for broker in client.brokers:
        response = await client.call(ListGroupsRequest(), broker)
        client.raise_for_error(response.error_code)
        groups += response.groups
    return groups


@retry_transient_errors
async def _fetch_group_and_offsets(
    client: BrokerClient, name: str
) -> tuple[DescribeGroupsResponse.Group, OffsetFetchResponse.Group]:
    coordinator = await client.find_coordinator(name)
    (group,) = (await client.call(DescribeGroupsRequest([name]), coordinator)).groups
    client.raise_for_error(group.error_code)
    request = OffsetFetchRequest(groups=[OffsetFetchRequest.Group(name)])
    (offsets,) = (await client.call(request, coordinator)).groups
    client.raise_for_error(offsets.error_code)
    return group, offsets


async def describe(client: BrokerClient, *, as_json: bool, name: str) -> None:
    """Prints a group's members, and its committed offset and lag in each partition."""
    group, offsets = await _fetch_group_and_offsets(client, name)
    owners = {}
    for member in group.members:
        assignment = assigned_partitions(member.member_assignment) or {}
        for topic, partitions in assignment.items():
            for partition in partitions:
                owners[topic, partition] = member.client_id
    committed = {
        (topic.name, partition.partition_index): partition.committed_offset
        for topic in offsets.topics
        for partition in topic.partitions
    }
    topics = {topic for topic, _ in (*owners, *committed)}
    ends = {topic: await fetch_offsets_for_timestamp(client, topic, LATEST) for topic in topics}
    starts = {topic: await fetch_offsets_for_timestamp(client, topic, EARLIEST) for topic in topics}
    partitions_of_topics = [(topic, partition) for topic in topics for partition in ends[topic]]
    rows = []
    for topic, partition in sorted({*owners, *committed, *partitions_of_topics}):
        offset = committed.get((topic, partition), -1)
        end = ends[topic].get(partition, 0)
        position = max(offset, starts[topic].get(partition, 0))
        rows.append(
            {
                "topic": topic,
                "partition": partition,
                "committed": offset if offset >= 0 else None,
                "end": end,
                "lag": max(0, end - position),
                "client": owners.get((topic, partition)),
            }
        )
    if as_json:
        members = [
            {"id": member.member_id, "client": member.client_id, "host": member.client_host} for member in group.members
        ]
        print(json.dumps({"name": name, "state": group.group_state, "members": members, "partitions": rows}))
        return
    print(f"{escape_unprintable(name)}: {group.group_state}, {len(group.members)} members")
    if rows:
        print_rows(rows, as_json=False)


async def reset(client: BrokerClient, *, as_json: bool, name: str, topic: str, to: str) -> None:
    """Resets a consumer group's committed offsets. The broker rejects this while the group has members."""
    offsets = await choose_offsets(client, topic, to)
    await commit_offsets(client, name, topic, offsets)
    await describe(client, as_json=as_json, name=name)


async def choose_offsets(client: BrokerClient, topic: str, to: str, partition: int | None = None) -> dict[int, int]:
    """Returns the offsets of a reset, for one partition or all. Raises OperatorError.

    An offset beyond the end is rejected, because it is usually a time or a typo, and would skip all unread records.
    """
    asked = await resolve_offsets(client, topic, to)
    starts = await fetch_offsets_for_timestamp(client, topic, EARLIEST)
    ends = await fetch_offsets_for_timestamp(client, topic, LATEST)
    offsets = {}
    for index, offset in asked.items():
        if partition not in (None, index):
            continue
        if offset > ends[index]:
            message = f"offset {offset} is beyond the end of partition {index}, which is {ends[index]}"
            raise OperatorError(f"{message}; to skip all records, reset to latest", 2)
        offsets[index] = max(offset, starts[index])
    return offsets


async def commit_offsets(client: BrokerClient, name: str, topic: str, offsets: Mapping[int, int]) -> None:
    """Commits an offset in each given partition for a group without members. Raises BrokerResponseError."""
    commits = [OffsetCommitRequest.Partition(index, offset, committed_metadata="") for index, offset in offsets.items()]
    request = OffsetCommitRequest(name, topics=[ByTopic(topic, commits)])
    messages: dict[int, str] = {
        ErrorCode.GROUP_AUTHORIZATION_FAILED: f"a reset needs the read permission on group {name}",
        ErrorCode.TOPIC_AUTHORIZATION_FAILED: f"a reset needs the read permission on topic {topic}",
        ErrorCode.UNKNOWN_MEMBER_ID: f"cannot reset {name}; check that it has no members",
    }

    @retry_transient_errors
    async def commit() -> None:
        response = await client.call(request, await client.find_coordinator(name))
        for partition in response.topics[0].partitions:
            client.raise_for_error(partition.error_code, messages.get(partition.error_code, f"cannot reset {name}"))

    await commit()


async def delete(client: BrokerClient, *, as_json: bool, names: Sequence[str]) -> None:
    """Deletes consumer groups and their committed offsets."""

    @retry_transient_errors
    async def delete_one(name: str) -> None:
        response = await client.call(DeleteGroupsRequest([name]), await client.find_coordinator(name))
        client.raise_for_error(response.results[0].error_code, name)

    for name in names:
        await delete_one(name)
        if not as_json:
            print(f"Deleted group {escape_unprintable(name)}.")
    if as_json:
        print(json.dumps({"deleted": list(names)}))
