"""The broker's views in the console."""

import asyncio
from base64 import b64decode
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote

import msgspec

from plugin.service_api import ServiceApiClient
from plugin.views import ApiTable, ApiView, RowDetails

MESSAGES_MAX = 20
PARTITIONS_MAX = 32
"""Maximum number of non-empty partitions from which the console reads a topic's messages."""
SHOWN_BYTES_MAX = 300
TIMESTAMP_MS_MAX = 253_402_300_799_000


class TopicDetails(ApiTable):
    """A topic's partitions, followed by its newest messages."""

    async def read(self, api: ServiceApiClient, name: str, row: Any) -> RowDetails:
        path = f"/v1/broker/topics/{quote(name, safe='')}/records?until_end=true"
        partitions = [each for each in row["partitions"] if each["end"] != each["start"]][:PARTITIONS_MAX]
        # Transaction markers take offsets too, so each partition is read a little further back than needed.
        depth = max(4, 2 * MESSAGES_MAX // max(1, len(partitions)))
        reads = (f"{path}&partitions={each['number']}&offset={max(0, int(each['end']) - depth)}" for each in partitions)
        messages = [message for found in await asyncio.gather(*map(api.stream, reads)) for message in found]
        messages.sort(key=lambda message: (int(message["timestamp_ms"]), int(message["offset"])), reverse=True)
        details = await super().read(api, name, row)
        note = "Latest committed messages, newest first." if messages else "No recent committed messages."
        text = "\n\n".join(map(_format_message, messages[:MESSAGES_MAX]))
        return msgspec.structs.replace(details, text=text, note=f"{details.note} {note}".strip())


def _format_message(message: Any) -> str:
    time = datetime.fromtimestamp(min(max(0, int(message["timestamp_ms"])), TIMESTAMP_MS_MAX) // 1000, UTC)
    key = f", key {_preview_text(message['key'])}" if "key" in message else ""
    value = _preview_text(message["value"]) if "value" in message else "(tombstone)"
    return f"{time:%F %T} UTC, partition {message['partition']}, offset {message['offset']}{key}\n{value}"


def _preview_text(encoded: str) -> str:
    data = b64decode(encoded)
    text = data[:SHOWN_BYTES_MAX].decode(errors="backslashreplace")
    return f"{text}… (cut: the first {SHOWN_BYTES_MAX} of {len(data):,} bytes)" if len(data) > SHOWN_BYTES_MAX else text


VIEWS = (
    ApiView(
        "Topics",
        "/v1/broker/topics?prefix={prefix}",
        "topics",
        {
            "Topic": "name",
            "Partitions": lambda topic: len(topic["partitions"]),
            "Records": lambda topic: sum(int(each["end"]) - int(each["start"]) for each in topic["partitions"]),
        },
        none="There are no topics.",
        details=TopicDetails(
            "",
            "partitions",
            {
                "Partition": "number",
                "Leader": lambda partition: partition["leader"] or "none",
                "Offsets": lambda partition: f"{partition['start']} – {partition['end']}",
            },
        ),
    ),
    ApiView(
        "Consumer groups",
        "/v1/broker/groups?prefix={prefix}",
        "groups",
        {
            "Group": "name",
            "State": lambda group: group["state"].lower(),
            "Members": lambda group: len(group["members"]),
            "Lag": lambda group: sum(int(each["lag"]) for each in group["offsets"]),
        },
        none="No consumer group has committed anything.",
        each="/v1/broker/groups/{name}",
        details=ApiTable("", "offsets", {"Topic": "topic", "Partition": "partition", "Offset": "offset", "Lag": "lag"}),
    ),
    ApiView(
        "Queues",
        "/v1/broker/queues?prefix={prefix}",
        "queues",
        {
            "Queue": "name",
            "Ready": lambda queue: int(queue["ready"]),
            "Leased": lambda queue: int(queue["leased"]),
            "Delayed": lambda queue: int(queue["delayed"]),
            "Dead": lambda queue: int(queue["dead"]),
        },
        none="There are no queues.",
    ),
)
