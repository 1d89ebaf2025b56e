"""Describes the items of all tables. See `plugin.state`."""

import json
from base64 import b64decode
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote

from plugin.service_api import ServiceApiClient
from plugin.state import ServiceState, list_all


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each item."""
    response = await api.request("/v1/documents/tables")
    for table in response["tables"]:
        items = list_all(api, f"/v1/documents/items?table={quote(table['name'])}&limit=1000", "items")
        place = f"dynamodb:{table['name']}"
        for item in await state.collect(place, items):
            state.add(place, _to_fields(json.loads(item)))


def _to_fields(item: Mapping[str, Any]) -> dict[str, object]:
    return {name: _without_type(value) for name, value in item.items()}


def _without_type(value: Mapping[str, Any]) -> object:
    [(kind, content)] = value.items()
    match kind:
        case "M":
            return _to_fields(content)
        case "L":
            return [_without_type(element) for element in content]
        case "SS" | "NS" | "BS":
            return frozenset(content)
        case "B":
            return b64decode(content)
        case "NULL":
            return None
    return content
