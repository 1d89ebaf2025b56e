"""Describes the messages of queues, the records of topics, and the progress of consumer groups. See `plugin.state`."""

from base64 import b64decode
from collections.abc import AsyncIterator, Mapping
from typing import Any

from plugin.service_api import ServiceApiClient
from plugin.state import ServiceState
from services.broker.operations.call_parameters import resource_path
from services.broker.topics.names import INTERNAL_TOPICS

EXCERPT_BYTES = 64 << 10
"""The size at which a value is cut. Its size is compared too."""


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each message, also in flight, for each committed record, and for each group's lag."""
    for queue in (await api.request("/v1/broker/queues"))["queues"]:
        place = f"sqs:{queue['name']}"
        for fields in await state.collect(place, _list_messages(api, queue["name"])):
            state.add(place, fields)
    names = (await api.request("/v1/broker/groups"))["groups"]
    groups = [await api.request(resource_path("groups", name)) for name in names]
    for topic in (await api.request("/v1/broker/topics"))["topics"]:
        if topic["name"] not in INTERNAL_TOPICS:
            await _read_topic(api, topic["name"], groups, state)


async def _read_topic(api: ServiceApiClient, topic: str, groups: list[Any], state: ServiceState) -> None:
    place = f"kafka:{topic}"
    records = await state.collect(place, _list_records(api, topic))
    for record in records:
        fields = {name: _to_value(record.get(name)) for name in ("key", "value")}
        state.add(place, {**fields, "headers": _to_headers(record["headers"])})
    for group in groups:
        offsets = {each["partition"]: int(each["offset"]) for each in group["offsets"] if each["topic"] == topic}
        # Unlike the offsets, this count depends neither on the choice of partitions nor on aborted transactions.
        lag = sum(int(record["offset"]) >= offsets.get(record["partition"], 0) for record in records)
        if offsets:
            state.add(place, {"group": group["name"], "lag": lag})


async def _list_messages(api: ServiceApiClient, queue: str) -> AsyncIterator[dict[str, object]]:
    path = f"{resource_path('queues', queue)}/messages?limit=1000&excerpt_bytes={EXCERPT_BYTES}"
    first_id = "0"
    while first_id:
        page = await api.request(f"{path}&first_id={first_id}")
        for message in page["messages"]:
            yield {
                "body": _to_value(message.get("body")),
                "attributes": _to_headers(message["headers"]),
                "group": message["group"] or None,
                "is_dead_letter": message["state"] == "dead" or None,
            }
        first_id = page.get("next_id", "")


async def _list_records(api: ServiceApiClient, topic: str) -> AsyncIterator[Any]:
    """Yields the committed records."""
    request: dict[str, object] = {"limit": 1000, "excerpt_bytes": EXCERPT_BYTES}
    while True:
        page = await api.query(f"{resource_path('topics', topic)}/search", request)
        for record in page["records"]:
            if not record["control"] and record["transaction"] in ("", "committed"):
                yield record
        if not page["positions"]:
            return
        request["positions"] = page["positions"]
        request["partitions"] = list(map(int, page["positions"]))


def _to_headers(headers: list[Any]) -> dict[str, object]:
    fields = {}
    for header in headers:
        name = b64decode(header["name"]["data"]).decode(errors="backslashreplace")
        fields[name] = _to_value(header.get("value"))
    return fields


def _to_value(excerpt: Any) -> object:
    if excerpt is None:
        return None
    data = b64decode(excerpt["data"])
    return data if len(data) == excerpt["size"] else {"start": data, "size": excerpt["size"]}
