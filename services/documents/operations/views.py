"""The console's views of items and shards."""

import json
import time
from typing import Any
from urllib.parse import urlencode

from net.http import HttpError
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, ApiView, Row, RowDetails, RowPage, View, ViewQuery
from services.documents.operations.browsing.notation import format_value, summarize

SEARCH_S_MAX = 10.0
FILTERED_PAGE_ITEMS = 1000
"""The number of items that one request examines if there is a condition."""


class ItemsView(View):
    """Lists tables and indexes as folders, and the items in one of them that match a PartiQL condition.

    The page of items needs the secret key. This view serves the visitors and consoles that lack it.
    """

    title = "Items"
    none = "There are no tables. `aws dynamodb create-table` creates one."
    heads = ("Key", "Attributes")
    has_details = True
    filter_label = "Filter"

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        return await (self._list_items(api, asked) if asked.folder else self._list_folders(api, asked))

    async def _list_folders(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        names = []
        for table in (await api.request("/v1/documents/tables"))["tables"]:
            names += [table["name"], *(f"{table['name']}/{index['name']}" for index in table["indexes"])]
        names = sorted(name for name in names if name.startswith(asked.prefix) and name >= asked.start)
        rows = [Row(name, [""], folder=name) for name in names[:PAGE]]
        return RowPage(rows, names[PAGE] if len(names) > PAGE else "", "Open a table or an index to query it.")

    async def _list_items(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        table, _, index = asked.folder.partition("/")
        limit = FILTERED_PAGE_ITEMS if asked.prefix else PAGE
        query = {"table": table, "index": index, "condition": asked.prefix, "limit": limit, "page_token": asked.start}
        rows = [Row("..", [""], folder="")]
        details = None
        try:
            page = await _find_items(api, query)
        except HttpError as error:
            if error.status not in (400, 403, 404):
                raise
            return RowPage(rows, note=f"{asked.folder}: {error.message}")  # The user can still leave the folder.
        keys = page["key_attributes"]
        for item in map(json.loads, page["items"]):
            name = ", ".join(format_value(item[key]) for key in keys)
            rows.append(Row(name, [summarize(item, keys)]))
            if name == asked.opened:
                details = RowDetails(text=json.dumps(item, indent=2, ensure_ascii=False))
        note = f"{asked.folder}: the filter is a PartiQL condition, such as \"{keys[0]}\" = 'value'"
        if page["next_page_token"] and not page["items"]:
            note = f"{asked.folder}: the search is incomplete, and continues on the next page"
        return RowPage(rows, page["next_page_token"], note, details)


async def _find_items(api: ServiceApiClient, query: dict[str, object]) -> Any:
    """Returns the first page that has items, or the last page that was read within SEARCH_S_MAX."""
    end_s = time.monotonic() + SEARCH_S_MAX
    while True:
        page = await api.request(f"/v1/documents/items?{urlencode(query)}")
        if page["items"] or not page["next_page_token"] or time.monotonic() > end_s:
            return page
        query = query | {"page_token": page["next_page_token"]}


VIEWS = (
    ItemsView(),
    ApiView(
        "Shards",
        "/v1/documents/shards",
        "shards",
        {
            "Group": lambda shard: str(shard["group"]),
            "From": lambda shard: shard["low"] or "start",
            "To": lambda shard: shard["high"] or "end",
            "Leader": lambda shard: shard["leader"] or "none",
            "Bytes": lambda shard: int(shard["size_bytes"]),
            "Locks": "locks",
            "Index lag": lambda shard: int(shard["index_lag_entries"]),
        },
        none="There are no shards.",
    ),
)
