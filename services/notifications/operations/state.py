"""Describes the sent mail and the subscriptions. See `plugin.state`."""

from collections.abc import Mapping
from urllib.parse import quote

from plugin.service_api import ServiceApiClient
from plugin.state import ENTRIES_MAX, ServiceState, list_all


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each subscription, and for each message in the inbox. A body is compared by its start."""
    async for topic in list_all(api, "/v1/notifications/topics", "topics"):
        details = await api.request(f"/v1/notifications/topics/{quote(topic['name'], safe='')}")
        for subscription in details["subscriptions"]:
            state.add(f"sns:{topic['name']}", {name: subscription[name] for name in ("endpoint", "confirmed")})
    api.port = "mail"
    inbox = await api.request(f"/api/v1/messages?limit={ENTRIES_MAX + 1}")
    for mail in inbox["messages"]:
        fields: dict[str, object] = {"subject": mail["Subject"], "text": mail["Snippet"]}
        for header in ("To", "Cc", "Bcc"):
            addresses = sorted(recipient["Address"] for recipient in mail[header] or ())
            fields[header.lower()] = " ".join(addresses) or None
        state.add("smtp:inbox", fields)
