"""The calls that list and describe tables."""

from typing import Annotated, Any

from msgspec import Meta, Struct

from plugin.page_calls import PAGE_ROWS, CallContext, ListPage
from services.documents.operations.browsing.client import DynamoDb


class ListTables(Struct):
    """A search for tables."""

    contains: str = ""
    cursor: str = ""
    limit: Annotated[int, Meta(ge=1, le=PAGE_ROWS)] = PAGE_ROWS


class OfTable(Struct, kw_only=True):
    """The parameters of a call for one table."""

    table: str


class KeyAttribute(Struct):
    """An attribute of a key, whose type is `S`, `N` or `B`."""

    name: str
    type: str


class Index(Struct):
    """A table, whose name is then empty, or one of its indexes. A compound index has several attributes in a key."""

    name: str
    kind: str
    status: str
    partition_key: list[KeyAttribute]
    sort_key: list[KeyAttribute]
    projection: str
    item_count: int

    @property
    def key_names(self) -> list[str]:
        return [each.name for each in (*self.partition_key, *self.sort_key)]


async def list_tables(context: CallContext, asked: ListTables) -> ListPage[object]:
    """Returns the tables that the caller may read, as the administration API describes them."""
    tables = (await context.api.request("/v1/documents/tables"))["tables"]
    found = [each for each in tables if asked.contains in each["name"] and each["name"] >= asked.cursor]
    return ListPage(found[: asked.limit], found[asked.limit]["name"] if found[asked.limit :] else "")


def _parse_index(description: Any, kind: str, types: dict[str, str]) -> Index:
    keys: dict[str, list[KeyAttribute]] = {"HASH": [], "RANGE": []}
    for each in description["KeySchema"]:
        keys[each["KeyType"]].append(KeyAttribute(each["AttributeName"], types[each["AttributeName"]]))
    projection = description.get("Projection", {"ProjectionType": "ALL"})
    return Index(
        name=description.get("IndexName", ""),
        kind=kind,
        status=description.get("TableStatus") or description.get("IndexStatus", "ACTIVE"),
        partition_key=keys["HASH"],
        sort_key=keys["RANGE"],
        projection=" ".join([projection["ProjectionType"], *projection.get("NonKeyAttributes", ())]),
        item_count=description.get("ItemCount", 0),
    )


async def read_indexes(client: DynamoDb, table: str) -> list[Index]:
    """Returns a table, followed by its indexes."""
    description = (await client.request("DescribeTable", TableName=table))["Table"]
    types = {each["AttributeName"]: each["AttributeType"] for each in description["AttributeDefinitions"]}
    return [
        _parse_index(description, "table", types),
        *(_parse_index(each, "local index", types) for each in description.get("LocalSecondaryIndexes", ())),
        *(_parse_index(each, "global index", types) for each in description.get("GlobalSecondaryIndexes", ())),
    ]


async def describe_table(context: CallContext, asked: OfTable) -> list[Index]:
    """Returns the keys of a table and its indexes."""
    return await read_indexes(DynamoDb(context), asked.table)
