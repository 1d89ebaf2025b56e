"""The calls that read and change one item. Items travel as JSON texts, so the browser rounds no number."""

import asyncio
import json
from typing import Annotated, Any

from msgspec import Meta, Struct

from cluster.aws.regions import plain_name
from net.http import HttpError
from plugin.page_calls import CallContext
from services.documents.operations.browsing.client import DynamoDb
from services.documents.operations.browsing.notation import format_value, shorten
from services.documents.operations.browsing.plain_json import Number, format_members, to_attributes
from services.documents.operations.browsing.queries import item_id
from services.documents.operations.browsing.tables import OfTable, read_indexes

ATTRIBUTES_MAX = 200
"""The most attributes in the summary of an item. Its JSON has all of them."""
TEXT_CHARACTERS_MAX = 4 << 20
"""The longest text that is parsed. The JSON of an item of 400 KB can be about ten times as long as the item."""
KEY_CHARACTERS_MAX = 32 << 10
_CHANGED = "the item has changed; reload it and try again"


class OfItem(OfTable, kw_only=True):
    """The parameters of a call for one item."""

    key: Annotated[str, Meta(max_length=KEY_CHARACTERS_MAX)]


class CreateItem(OfTable):
    """A new item."""

    text: str
    is_plain: bool = False
    """Whether `text` is plain JSON instead of DynamoDB JSON."""


class DeleteItem(OfItem):
    """The deletion of an item."""

    original: str
    """The item that the user has seen."""


class UpdateItem(DeleteItem):
    """An edit of an item."""

    text: str
    is_plain: bool = False
    """Whether `text` is plain JSON. `original` is always DynamoDB JSON."""


class _ItemDetails(Struct):
    title: str
    text: str
    plain_text: str
    attributes: list[tuple[str, str, str]]
    """The name, type and shortened value of each attribute."""
    attribute_count: int


def _unique_names(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    members = dict(pairs)
    if len(members) < len(pairs):
        raise ValueError("a name occurs twice in an object")
    return members


async def _parse_item(text: str, *, is_plain: bool = False) -> dict[str, Any]:
    """Parses an item in a thread, because it can have 400,000 values. Raises HttpError."""
    if len(text) > TEXT_CHARACTERS_MAX:
        raise HttpError(413, f"the text has more than {TEXT_CHARACTERS_MAX:,} characters; an item is limited to 400 KB")
    return await asyncio.to_thread(_parse_plain if is_plain else _parse, text)


def _load_json(text: str, number: type[str]) -> Any:
    """Parses JSON, and keeps the digits of each number in the type `number`. Raises HttpError."""
    try:
        document = json.loads(text, parse_int=number, parse_float=number, object_pairs_hook=_unique_names)
        json.dumps(document, ensure_ascii=False).encode()  # Rejects escapes of unpaired surrogates.
    except (ValueError, RecursionError) as error:
        raise HttpError(400, f"the item is not valid JSON: {error}") from None
    return document


def _parse_plain(text: str) -> dict[str, Any]:
    """Parses an item in plain JSON, and returns it in DynamoDB JSON. Raises HttpError."""
    document = _load_json(text, Number)
    if not isinstance(document, dict):
        raise HttpError(400, 'an item must be an object: {"name": "Ann", "age": 31}')
    try:
        return to_attributes(document)
    except (ValueError, RecursionError) as error:
        raise HttpError(400, f"the item is invalid: {error}") from None


def _parse(text: str) -> dict[str, Any]:
    """Parses an item or a key. A number without quotes keeps its digits. Raises HttpError."""
    item = _load_json(text, str)
    if not isinstance(item, dict) or not _has_single_types(item):
        raise HttpError(400, 'each attribute needs a type, and only one: {"name": {"S": "Ann"}, "age": {"N": "31"}}')
    return item


def _has_single_types(item: dict[str, Any]) -> bool:
    """Returns whether each value, at any depth, has one member. The service would ignore the unknown ones."""
    pending = [*item.values()]
    while pending:
        value = pending.pop()
        if not isinstance(value, dict) or len(value) != 1:
            return False
        if isinstance(value.get("M"), dict):
            pending += value["M"].values()
        elif isinstance(value.get("L"), list):
            pending += value["L"]
    return True


async def _write_if_expected(client: DynamoDb, action: str, conflict: str, **fields: object) -> None:
    """Sends a conditional write. Callers use the legacy parameters, because an expression is limited to 4 KB."""
    try:
        await client.request(action, **fields)
    except HttpError as error:
        if error.status == 409:
            raise HttpError(409, conflict) from error
        raise


async def _read_item(client: DynamoDb, table: str, key: dict[str, Any]) -> dict[str, Any] | None:
    response: dict[str, dict[str, Any]] = await client.request(
        "GetItem", TableName=plain_name(table), Key=key, ConsistentRead=True
    )
    return response.get("Item")


async def get_item(context: CallContext, asked: OfItem) -> _ItemDetails:
    """Returns a whole item, with the key first and one attribute on each line."""
    key = _parse(asked.key)
    item = await _read_item(DynamoDb(context, asked.table), asked.table, key)
    if item is None:
        raise HttpError(404, "the item does not exist")
    return await asyncio.to_thread(_describe_item, key, item)


def _describe_item(key: dict[str, Any], item: dict[str, Any]) -> _ItemDetails:
    key_first = key | dict(sorted(item.items()))
    pairs = list(key_first.items())
    members = [json.dumps({name: value}, ensure_ascii=False)[1:-1] for name, value in pairs]  # Without the braces.
    attributes = []
    for name, value in pairs[:ATTRIBUTES_MAX]:
        kind = next(iter(value))
        attributes.append((shorten(name), kind, shorten(format_value(value))))
    title = ", ".join(value for _, _, value in attributes[: len(key)])
    return _ItemDetails(title, _join_lines(members), _join_lines(format_members(key_first)), attributes, len(pairs))


def _join_lines(members: list[str]) -> str:
    lines = ",\n".join(f"  {member}" for member in members)
    return f"{{\n{lines}\n}}"


async def create_item(context: CallContext, asked: CreateItem) -> str:
    """Stores an item unless its key exists, and returns its ID."""
    client = DynamoDb(context, asked.table)
    item = await _parse_item(asked.text, is_plain=asked.is_plain)
    table, *_ = await read_indexes(client, asked.table)
    expected = {table.key_names[0]: {"Exists": False}}
    conflict = "an item with this key already exists"
    await _write_if_expected(
        client, "PutItem", conflict, TableName=plain_name(asked.table), Item=item, Expected=expected
    )
    return item_id(item, table)


async def update_item(context: CallContext, asked: UpdateItem) -> None:
    """Writes the attributes that the user has changed, if the item exists and no other client has changed them."""
    key = _parse(asked.key)
    old = await _parse_item(asked.original)
    new = await _parse_item(asked.text, is_plain=asked.is_plain)
    if any(name not in old or new.get(name) != old[name] for name in key):
        raise HttpError(400, "the key of an item cannot be changed; create a new item instead")
    changed = [name for name in old | new if old.get(name) != new.get(name)]
    if not changed:
        return
    updates = {name: {"Action": "PUT", "Value": new[name]} if name in new else {"Action": "DELETE"} for name in changed}
    expected = {name: {"Value": old[name]} if name in old else {"Exists": False} for name in (*key, *changed)}
    fields = {"TableName": plain_name(asked.table), "Key": key, "AttributeUpdates": updates, "Expected": expected}
    await _write_if_expected(DynamoDb(context, asked.table), "UpdateItem", _CHANGED, **fields)


async def delete_item(context: CallContext, asked: DeleteItem) -> None:
    """Deletes an item if it is the one that the user has seen."""
    seen = await _parse_item(asked.original)
    fields = {"TableName": plain_name(asked.table), "Key": _parse(asked.key), "OrreryExpectedItem": seen}
    await _write_if_expected(DynamoDb(context, asked.table), "DeleteItem", _CHANGED, **fields)
