"""The calls that read and change one item. Items travel as texts in DynamoDB JSON, so the browser rounds no number."""

import json
from typing import Any

from msgspec import Struct

from net.http import HttpError
from plugin.page_calls import CallContext
from services.documents.operations.browsing.client import DynamoDb
from services.documents.operations.browsing.notation import format_value, shorten
from services.documents.operations.browsing.queries import item_id
from services.documents.operations.browsing.tables import OfTable, read_indexes

ATTRIBUTES_MAX = 200
"""The most attributes in the summary of an item. Its JSON has all of them."""
EXPECTED_ATTRIBUTES_MAX = 1000
"""The service's limit on the entries of `Expected`."""
_CHANGED = "the item has changed; reload it and try again"


class OfItem(OfTable, kw_only=True):
    """The parameters of a call for one item."""

    key: str


class CreateItem(OfTable):
    """A new item."""

    text: str


class DeleteItem(OfItem):
    """The deletion of an item."""

    original: str
    """The item that the user has seen."""


class UpdateItem(DeleteItem):
    """An edit of an item."""

    text: str


class _ItemDetails(Struct):
    title: str
    text: str
    attributes: list[tuple[str, str, str]]
    """The name, type and shortened value of each attribute."""
    attribute_count: int


def _unique_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError("a name occurs twice in an object")
    return found


def _parse(text: str) -> dict[str, Any]:
    """Parses an item or a key. A number without quotes keeps its digits. Raises HttpError."""
    try:
        item = json.loads(text, parse_int=str, parse_float=str, parse_constant=str, object_pairs_hook=_unique_names)
        json.dumps(item, ensure_ascii=False).encode()  # Rejects escapes of unpaired surrogates.
    except (ValueError, RecursionError) as error:
        raise HttpError(400, f"the item is not valid JSON: {error}") from None
    if not isinstance(item, dict) or not all(isinstance(each, dict) and len(each) == 1 for each in item.values()):
        raise HttpError(400, 'each attribute needs a type, as in {"name": {"S": "Ann"}, "age": {"N": "31"}}')
    return item


async def _write_if_expected(client: DynamoDb, action: str, conflict: str, **fields: object) -> None:
    """Sends a conditional write. Callers use the legacy parameters, because an expression is limited to 4 KB."""
    try:
        await client.request(action, **fields)
    except HttpError as error:
        if error.status == 409:
            raise HttpError(409, conflict) from error
        raise


async def get_item(context: CallContext, asked: OfItem) -> _ItemDetails:
    """Returns a whole item, with the key first and one attribute on each line."""
    key = _parse(asked.key)
    response = await DynamoDb(context).request("GetItem", TableName=asked.table, Key=key, ConsistentRead=True)
    if "Item" not in response:
        raise HttpError(404, "the item does not exist")
    pairs = list((key | dict(sorted(response["Item"].items()))).items())
    lines = ",\n".join(f"  {json.dumps({name: value}, ensure_ascii=False)[1:-1]}" for name, value in pairs)
    attributes = [(shorten(name), next(iter(v)), shorten(format_value(v))) for name, v in pairs[:ATTRIBUTES_MAX]]
    title = ", ".join(value for _, _, value in attributes[: len(key)])
    return _ItemDetails(title, f"{{\n{lines}\n}}", attributes, len(pairs))


async def create_item(context: CallContext, asked: CreateItem) -> str:
    """Stores an item unless its key exists, and returns its ID."""
    client, item = DynamoDb(context), _parse(asked.text)
    table = (await read_indexes(client, asked.table))[0]
    expected = {table.key_names[0]: {"Exists": False}}
    conflict = "an item with this key already exists"
    await _write_if_expected(client, "PutItem", conflict, TableName=asked.table, Item=item, Expected=expected)
    return item_id(item, table)


async def update_item(context: CallContext, asked: UpdateItem) -> None:
    """Writes the attributes that the user has changed, if the item exists and no other client has changed them."""
    key, old, new = _parse(asked.key), _parse(asked.original), _parse(asked.text)
    if any(name not in old or new.get(name) != old[name] for name in key):
        raise HttpError(400, "the key of an item cannot be changed; create a new item instead")
    if not (changed := [name for name in old | new if old.get(name) != new.get(name)]):
        return
    updates = {name: {"Action": "PUT", "Value": new[name]} if name in new else {"Action": "DELETE"} for name in changed}
    expected = {name: {"Value": old[name]} if name in old else {"Exists": False} for name in (*key, *changed)}
    fields = {"TableName": asked.table, "Key": key, "AttributeUpdates": updates, "Expected": expected}
    await _write_if_expected(DynamoDb(context), "UpdateItem", _CHANGED, **fields)


async def delete_item(context: CallContext, asked: DeleteItem) -> None:
    """Deletes an item if the attributes that the user has seen are unchanged, as far as one condition can list them."""
    seen = list(_parse(asked.original).items())[:EXPECTED_ATTRIBUTES_MAX]
    expected = {name: {"Value": value} for name, value in seen}
    fields = {"TableName": asked.table, "Key": _parse(asked.key), "Expected": expected}
    await _write_if_expected(DynamoDb(context), "DeleteItem", _CHANGED, **fields)
