"""The call that queries or scans a table or an index. It uses PartiQL, so that a filter can contain its values."""

import asyncio
import json
import time
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from cluster.aws.regions import plain_name
from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, SEARCH_S, CallContext, ListPage
from services.documents.operations.browsing.client import DynamoDb
from services.documents.operations.browsing.notation import format_value, shorten, summarize
from services.documents.operations.browsing.tables import Index, OfTable, read_indexes

SCANNED_ITEMS = 1000
"""The most items that one request examines. The service also ends a response at 1 MB."""
ROW_ATTRIBUTES_MAX = 20
"""The most attributes in a row of the list, besides the key."""


class ListItems(OfTable):
    """A query, or a scan if `partition` is empty. The values of keys are texts, numbers or Base64."""

    index: str = ""
    partition: tuple[str, ...] = ()
    operator: Literal["=", "<", "<=", ">", ">=", "between", "begins_with"] = "="
    sort: str = ""
    """The operand of the condition on the first attribute of the sort key, or empty for no condition."""
    sort_end: str = ""
    is_descending: bool = False
    filter: str = ""
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE_ROWS)] = PAGE_ROWS


class _ItemRow(Struct):
    id: str
    """The item's primary key in DynamoDB JSON."""
    keys: list[str]
    """The values of the index's key attributes, followed by those of the table's other key attributes."""
    summary: str
    attributes: list[tuple[str, str]]
    """The names and shortened values of the first other attributes, in name order."""
    attribute_count: int
    """The number of attributes that are not in `keys`."""


def _quote(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _key_conditions(asked: ListItems, index: Index) -> tuple[list[str], list[dict[str, str]]]:
    """Returns the conditions of a query, and the values of their parameters."""
    if len(asked.partition) != len(index.partition_key) or not all(asked.partition):
        raise HttpError(400, "a query needs a value for each attribute of the partition key")
    conditions = [f"{_quote(attribute.name)} = ?" for attribute in index.partition_key]
    values = [{attribute.type: text} for attribute, text in zip(index.partition_key, asked.partition, strict=True)]
    if asked.sort and index.sort_key:
        name = _quote(index.sort_key[0].name)
        kind = index.sort_key[0].type
        forms = {"between": f"{name} BETWEEN ? AND ?", "begins_with": f"begins_with({name}, ?)"}
        conditions.append(forms.get(asked.operator, f"{name} {asked.operator} ?"))
        values.append({kind: asked.sort})
        if asked.operator == "between":
            if not asked.sort_end:
                raise HttpError(400, "the condition `between` needs an upper bound")
            values.append({kind: asked.sort_end})
    return conditions, values


def _select(asked: ListItems, index: Index) -> dict[str, object]:
    """Returns the fields of ExecuteStatement."""
    if not asked.partition and (asked.sort or asked.is_descending):
        raise HttpError(400, "a condition on the sort key and a descending order need a value for the partition key")
    conditions, values = _key_conditions(asked, index) if asked.partition else ([], [])
    if asked.filter.strip():
        # The line break ends a comment. The last term is always true; it prevents `((...))`, which DynamoDB rejects.
        conditions.append(f"({asked.filter}\nAND {_quote(index.key_names[0])} IS NOT MISSING)")
    source = ".".join(_quote(name) for name in (plain_name(asked.table), asked.index) if name)
    statement = f"SELECT * FROM {source}"  # noqa: S608 - quoted
    if conditions:
        statement += " WHERE " + " AND ".join(conditions)
    if asked.is_descending and index.sort_key:
        statement += f" ORDER BY {_quote(index.sort_key[0].name)} DESC"
    fields: dict[str, object] = {"Statement": statement, "ConsistentRead": index.kind != "global index"}
    if values:
        fields["Parameters"] = values
    return fields


def item_id(item: dict[str, Any], table: Index) -> str:
    """Returns the text that identifies an item in URLs and calls."""
    return json.dumps({name: item[name] for name in table.key_names}, ensure_ascii=False, separators=(",", ":"))


def _item_rows(items: list[dict[str, Any]], table: Index, index: Index) -> list[_ItemRow]:
    names = dict.fromkeys(index.key_names + table.key_names)
    rows = []
    for item in items:
        row_id = item_id(item, table)
        keys = [shorten(format_value(item[name])) for name in names]
        others = sorted(item.keys() - names.keys())
        attributes = [(name, shorten(format_value(item[name]))) for name in others[:ROW_ATTRIBUTES_MAX]]
        rows.append(_ItemRow(row_id, keys, summarize(item, names), attributes, len(others)))
    return rows


async def list_items(context: CallContext, asked: ListItems) -> ListPage[_ItemRow]:
    """Returns matching items. A response with too many is requested again, because a token cannot point into it."""
    client = DynamoDb(context, asked.table)
    indexes = await read_indexes(client, asked.table)
    index = next((candidate for candidate in indexes if candidate.name == asked.index), None)
    if index is None:
        raise HttpError(404, "the index does not exist")
    fields = _select(asked, index)
    token = asked.cursor
    scan_limit = asked.limit
    rows = list[_ItemRow]()
    scanned = 0
    end_s = time.monotonic() + SEARCH_S
    while True:
        continuation = {"NextToken": token} if token else {}
        page = await client.request("ExecuteStatement", **fields, Limit=scan_limit, **continuation)
        items = page["Items"]
        room = asked.limit - len(rows)
        if len(items) > room:
            scan_limit = max(room, scan_limit * room // len(items))
            continue
        rows += await asyncio.to_thread(_item_rows, items, indexes[0], index)
        token = page.get("NextToken", "")
        scanned += scan_limit
        if not token or len(rows) == asked.limit or time.monotonic() > end_s:
            return ListPage(rows, token, scanned)
        scan_limit = min(4 * scan_limit, SCANNED_ITEMS)
