"""The calls that list and describe tables."""

from typing import Annotated, Any

from msgspec import Meta, Struct

from cluster.aws.regions import plain_name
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
    """A table or one of its indexes. `name` is empty for the table. A compound index has several attributes per key."""

    name: str
    kind: str
    status: str
    partition_key: list[KeyAttribute]
    sort_key: list[KeyAttribute]
    projection: str
    item_count: int

    @property
    def key_names(self) -> list[str]:
        return [attribute.name for attribute in (*self.partition_key, *self.sort_key)]


async def list_tables(context: CallContext, asked: ListTables) -> ListPage[object]:
    """Returns the tables that the caller may read, as the administration API describes them."""
    tables = (await context.api.request("/v1/documents/tables"))["tables"]
    matches = [table for table in tables if asked.contains in table["name"] and table["name"] >= asked.cursor]
    next_cursor = matches[asked.limit]["name"] if len(matches) > asked.limit else ""
    return ListPage(matches[: asked.limit], next_cursor)


def _parse_index(description: Any, kind: str, types: dict[str, str]) -> Index:
    keys: dict[str, list[KeyAttribute]] = {"HASH": [], "RANGE": []}
    for element in description["KeySchema"]:
        name = element["AttributeName"]
        keys[element["KeyType"]].append(KeyAttribute(name, types[name]))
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
    description = (await client.request("DescribeTable", TableName=plain_name(table)))["Table"]
    types = {each["AttributeName"]: each["AttributeType"] for each in description["AttributeDefinitions"]}
    return [
        _parse_index(description, "table", types),
        *(_parse_index(index, "local index", types) for index in description.get("LocalSecondaryIndexes", ())),
        *(_parse_index(index, "global index", types) for index in description.get("GlobalSecondaryIndexes", ())),
    ]


async def describe_table(context: CallContext, asked: OfTable) -> list[Index]:
    """Returns the keys of a table and its indexes."""
    return await read_indexes(DynamoDb(context, asked.table), asked.table)
