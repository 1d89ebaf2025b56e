"""Describes the documents of all indexes. See `plugin.state`."""

from collections.abc import Mapping
from urllib.parse import quote

from plugin.service_api import ServiceApiClient
from plugin.state import PLACE_ENTRIES_MAX, ServiceState


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each document. It refreshes each index, because a search would miss the latest writes."""
    for index in (await api.request("/v1/search/indexes"))["indexes"]:
        place = f"opensearch:{index['name']}"
        path = f"/{quote(index['name'], safe='')}"
        await api.request(f"{path}/_refresh")
        response = await api.request(f"{path}/_search?size={PLACE_ENTRIES_MAX + 1}")
        hits = response["hits"]["hits"]
        if len(hits) > PLACE_ENTRIES_MAX:
            state.skip_large_place(place)
            continue
        for hit in hits:
            state.add(place, {"_id": hit["_id"], **hit.get("_source", {})})
