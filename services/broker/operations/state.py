"""Describes the messages of queues, the records of topics, and the progress of consumer groups. See `plugin.state`."""

from base64 import b64decode
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from typing import Any

from plugin.service_api import ServiceApiClient
from plugin.state import ServiceState
from services.broker.operations.call_parameters import resource_path
from services.broker.topics.names import INTERNAL_TOPICS

EXCERPT_BYTES = 64 << 10
"""The size at which a value is cut. Its size is compared too."""
_PAGE = {"limit": 1000, "excerpt_bytes": EXCERPT_BYTES}


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each message, also in flight, for each committed record, and for each group's lag."""
    for queue in (await api.request("/v1/broker/queues"))["queues"]:
        await state.add_all(f"sqs:{queue['name']}", _list_messages(api, queue["name"]))
    for topic in (await api.request("/v1/broker/topics"))["topics"]:
        if topic["name"] not in INTERNAL_TOPICS:
            await state.add_all(f"kafka:{topic['name']}", _list_records(api, topic["name"]))
    for name in (await api.request("/v1/broker/groups"))["groups"]:
        group = await api.request(resource_path("groups", name))
        # Unlike the offsets, the lag depends neither on the choice of partitions nor on aborted transactions.
        lags = Counter[str]()
        for offset in group["offsets"]:
            lags[offset["topic"]] += int(offset["lag"])
        for topic_name, lag in lags.items():
            state.add(f"kafka:{topic_name} (group {name})", {"lag": lag})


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


async def _list_records(api: ServiceApiClient, topic: str) -> AsyncIterator[dict[str, object]]:
    positions: dict[str, str] = {}
    while True:
        request = {**_PAGE, "positions": positions, "partitions": list(map(int, positions))}
        page = await api.query(f"{resource_path('topics', topic)}/search", request)
        for record in page["records"]:
            if not record["control"] and record["transaction"] in ("", "committed"):
                yield {
                    "key": _to_value(record.get("key")),
                    "value": _to_value(record.get("value")),
                    "headers": _to_headers(record["headers"]),
                }
        positions = page["positions"]
        if not positions:
            return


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
