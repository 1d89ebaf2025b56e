"""The calls that change keys. Each checks its precondition under WATCH, so it cannot overwrite a concurrent change."""

from collections.abc import Awaitable, Callable
from typing import Annotated, Literal
from uuid import uuid4

from msgspec import Meta, Struct

from net.http import HttpError
from plugin.page_calls import VALUE_BYTES_MAX, CallContext
from services.cache.operations.browsing.connection import Command, Connection, raise_first_error
from services.cache.operations.browsing.reads import (
    CollectionType,
    GetElement,
    InDatabase,
    OfKey,
    open_database,
    version_of,
)
from services.cache.operations.browsing.search import digest_of, id_of, resolve
from services.cache.operations.browsing.sources import Collection, Keys
from services.cache.protocol.arguments import parse_float
from services.cache.protocol.reply import CommandError

ATTEMPTS_MAX = 5
"""The attempts of a transaction. WATCH also aborts it when another element of the key changes."""

_Ttl = Annotated[int, Meta(ge=1, le=10**12)] | None

_DELETE_COMMANDS = {"hash": "HDEL", "set": "SREM", "zset": "ZREM", "stream": "XDEL"}


class Content(Struct):
    """The content of a string or an element. Each type uses some of the fields."""

    name: bytes = b""
    """The field of a hash, or the member of a set or a sorted set."""
    value: bytes = b""
    score: str = "0"
    fields: tuple[tuple[bytes, bytes], ...] = ()
    at_head: bool = False


class CreateKey(InDatabase):
    """A new key with its value or first element."""

    name: bytes
    type: CollectionType | Literal["string"]
    content: Content
    ttl_s: _Ttl = None


class SetString(OfKey):
    """A new value for a string."""

    version: str
    value: bytes


class SetTtl(OfKey):
    """A new TTL, or None to remove it."""

    ttl_s: _Ttl


class AddElement(OfKey):
    """A new element of an existing collection."""

    type: CollectionType
    content: Content


class ChangeElement(GetElement):
    """The new content of an element, or None to delete it."""

    version: str
    content: Content | None


async def _transact(
    connection: Connection, key: bytes, kind: str, plan: Callable[[], Awaitable[list[Command]]]
) -> None:
    """Runs the commands that `plan` returns, if the key has the type `kind` and has not changed since `plan` began."""
    for _ in range(ATTEMPTS_MAX):
        _, actual = await connection.run_all([("WATCH", key), ("TYPE", key)])
        _require_type(kind, actual.decode())
        commands = await plan()
        *_, replies = await connection.run_all([("MULTI",), *commands, ("EXEC",)])
        if replies is not None:
            raise_first_error(replies)
            return
    raise HttpError(409, "other clients keep changing the key; try again")


def _require_type(expected: str, actual: str) -> None:
    """Raises HttpError unless two results of TYPE are equal. A missing key has the type `none`."""
    if actual == expected:
        return
    if expected == "none":
        raise HttpError(409, "the key already exists")
    if actual == "none":
        raise HttpError(409, "the key does not exist")
    raise HttpError(409, f"the key is a {actual}")


def _add_command(key: bytes, kind: str, content: Content) -> Command:
    match kind:
        case "string":
            return "SET", key, content.value
        case "list":
            return "LPUSH" if content.at_head else "RPUSH", key, content.value
        case "hash":
            return "HSET", key, content.name, content.value
        case "set":
            return "SADD", key, content.name
        case "zset":
            return "ZADD", key, content.score, content.name
    return "XADD", key, "*", *(word for pair in content.fields for word in pair)


async def _require_absent(source: Collection, name: bytes) -> None:
    if source.type not in ("hash", "set", "zset"):
        return
    if await source.find(name) is not None:
        noun = "field" if source.type == "hash" else "member"
        raise HttpError(409, f"the {noun} already exists")


async def create_key(context: CallContext, request: CreateKey) -> str:
    """Creates a key, and returns its ID."""

    async def plan() -> list[Command]:
        commands = [_add_command(request.name, request.type, request.content)]
        if request.ttl_s:
            commands.append(("EXPIRE", request.name, request.ttl_s))
        return commands

    async with open_database(context, request) as connection:
        await _transact(connection, request.name, "none", plan)
    return id_of(request.name)


async def set_string(context: CallContext, request: SetString) -> None:
    """Replaces a string and keeps its TTL."""

    async def plan() -> list[Command]:
        # This reads one byte more than the viewer receives, so the version of a truncated value never matches.
        current = await connection.run("GETRANGE", key, 0, VALUE_BYTES_MAX)
        if digest_of(current) != request.version:
            raise HttpError(409, "the value has changed; reload it and try again")
        return [("SET", key, request.value, "KEEPTTL")]

    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        await _transact(connection, key, "string", plan)


async def set_ttl(context: CallContext, request: SetTtl) -> None:
    """Sets or removes a key's TTL."""
    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        change: Command = ("EXPIRE", key, request.ttl_s) if request.ttl_s else ("PERSIST", key)
        if await connection.run(*change):
            return
        # PERSIST also returns 0 for a key without a TTL.
        if not await connection.run("EXISTS", key):
            raise HttpError(404, "the key does not exist")


async def delete_key(context: CallContext, request: OfKey) -> None:
    """Deletes a key of any type."""
    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        await connection.run("UNLINK", key)


async def add_element(context: CallContext, request: AddElement) -> None:
    """Adds an element, unless a field or member has its name."""

    async def plan() -> list[Command]:
        await _require_absent(source, request.content.name)
        return [_add_command(source.key, source.type, request.content)]

    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        source = Collection(connection, key, request.type)
        await _transact(connection, source.key, source.type, plan)


def _delete_commands(source: Collection, name: bytes) -> list[Command]:
    if source.type == "list":  # No command deletes by index.
        marker = uuid4().hex
        return [("LSET", source.key, name, marker), ("LREM", source.key, 1, marker)]
    return [(_DELETE_COMMANDS[source.type], source.key, name)]


async def _replace_commands(source: Collection, name: bytes, content: Content) -> list[Command]:
    match source.type:
        case "list":
            return [("LSET", source.key, name, content.value)]
        case "hash":
            return [("HSETEX", source.key, "KEEPTTL", "FIELDS", 1, name, content.value)]
        case "stream":
            raise HttpError(400, "a stream entry cannot be changed")
    add = _add_command(source.key, source.type, content)
    if content.name == name:
        return [add]
    await _require_absent(source, content.name)
    return [add, *_delete_commands(source, name)]  # In the other order, an emptied key would lose its TTL.


def _require_valid_score(content: Content) -> None:
    """Rejects a score that ZADD would reject, because the rest of its transaction would still run."""
    try:
        parse_float(content.score.encode())
    except CommandError:
        raise HttpError(400, "the score is not a number") from None


async def change_element(context: CallContext, request: ChangeElement) -> str:
    """Replaces or deletes an element. Returns its ID, or an empty string after a deletion."""
    content = request.content

    async def plan() -> list[Command]:
        element = await source.find(name)
        if element is None or version_of(element) != request.version:
            raise HttpError(409, "the element has changed; reload it and try again")
        if content is None:
            return _delete_commands(source, name)
        return await _replace_commands(source, name, content)

    if content is not None:
        _require_valid_score(content)
    async with open_database(context, request) as connection:
        key = await resolve(Keys(connection), request.key)
        source = Collection(connection, key, request.type)
        name = await resolve(source, request.element)
        await _transact(connection, source.key, source.type, plan)
    if content is None:
        return ""
    is_renamed = source.type in ("set", "zset")  # The content of a member is its name.
    return id_of(content.name if is_renamed else name)
