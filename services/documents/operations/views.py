"""The console's views of tables, items and shards."""

import json
from typing import Any
from urllib.parse import urlencode

from net.http import HttpError
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, ApiTable, ApiView, Row, RowDetails, RowPage, View, ViewQuery

SUMMARY_CHARACTERS_MAX = 200
FILTERED_PAGE_ITEMS = 1000
"""The number of items that one page examines if there is a condition."""
NO_TABLES = "There are no tables. `aws dynamodb create-table` creates one."


def format_value(value: dict[str, Any]) -> str:
    """Formats an attribute value in the notation of PartiQL. Binary values are shown in Base64."""
    [(kind, content)] = value.items()
    match kind:
        case "S":
            return "'" + str(content).replace("'", "''") + "'"
        case "N":
            return str(content)
        case "B":
            return f"base64({content})"
        case "L":
            return "[" + ", ".join(map(format_value, content)) + "]"
        case "M":
            pairs = (f"{format_value({'S': name})}: {format_value(each)}" for name, each in content.items())
            return "{" + ", ".join(pairs) + "}"
        case "SS" | "NS" | "BS":
            return "<<" + ", ".join(format_value({kind[0]: each}) for each in content) + ">>"
    return "NULL" if kind == "NULL" else str(content).upper()


class ItemsView(View):
    """Lists tables and indexes as folders, and the items in one of them that match a PartiQL condition."""

    title = "Items"
    none = NO_TABLES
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
        rows, details = [Row("..", [""], folder="")], None
        try:
            page = await api.request(f"/v1/documents/items?{urlencode(query)}")
        except HttpError as error:
            if error.status not in (400, 403, 404):
                raise
            return RowPage(rows, note=f"{asked.folder}: {error.message}")  # The user can still leave the folder.
        keys = page["key_attributes"]
        for item in map(json.loads, page["items"]):
            name = ", ".join(format_value(item[key]) for key in keys)
            summary = format_value({"M": {key: value for key, value in item.items() if key not in keys}})
            if len(summary) > SUMMARY_CHARACTERS_MAX:
                summary = summary[:SUMMARY_CHARACTERS_MAX] + "…"
            rows.append(Row(name, [summary]))
            if name == asked.opened:
                details = RowDetails(text=json.dumps(item, indent=2, ensure_ascii=False))
        note = f"{asked.folder}: the filter is a PartiQL condition, such as \"{keys[0]}\" = 'value'"
        return RowPage(rows, page["next_page_token"], note, details)


_SIZES = {"Items": lambda each: int(each["item_count"]), "Bytes": lambda each: int(each["size_bytes"])}
VIEWS = (
    ApiView(
        "Tables",
        "/v1/documents/tables",
        "tables",
        {
            "Table": "name",
            "Status": "status",
            "Key": lambda table: ", ".join(table["key_attributes"]),
            **_SIZES,
            "Stream": "stream_view",
            "TTL attribute": "ttl_attribute",
        },
        none=NO_TABLES,
        details=ApiTable(
            "",
            "indexes",
            {
                "Index": "name",
                "Type": lambda index: "local" if index["is_local"] else "global",
                "Status": "status",
                **_SIZES,
            },
        ),
    ),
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
            "Bytes": _SIZES["Bytes"],
            "Locks": "locks",
            "Index lag": lambda shard: int(shard["index_lag_entries"]),
        },
        none="There are no shards.",
    ),
)
