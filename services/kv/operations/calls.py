"""The calls of kv's console page. They use the etcd API."""

import time
from base64 import b64decode, b64encode
from contextlib import suppress
from typing import Annotated, Any

from msgspec import Meta, Struct

from cluster.clients.kv.ranges import prefix_end
from net.http import HttpError
from plugin.page_calls import PAGE_ROWS, SEARCH_S, Call, CallContext, ListPage, SearchBytes, Value
from plugin.service_api import ServiceApiClient

SCANNED_KEYS = 2000
"""The keys that a search for a substring reads with one request."""

Key = Annotated[bytes, Meta(min_length=1)]


class _ListKeys(Struct):
    prefix: bytes = b""
    contains: SearchBytes = b""
    cursor: bytes = b""
    limit: Annotated[int, Meta(ge=1, le=PAGE_ROWS)] = PAGE_ROWS


class _KeyRow(Struct):
    key: bytes
    version: str
    revision: str
    has_lease: bool


class _GetKey(Struct):
    key: Key


class _KeyDetails(Struct):
    value: Value
    version: str
    revision: str
    create_revision: str
    lease: str
    """The lease's ID in hexadecimal, as etcdctl prints it, or empty."""
    ttl_s: int | None


class _ChangeKey(Struct):
    key: Key
    revision: Annotated[str, Meta(pattern=r"\A[0-9]{1,18}\Z")]
    """The modification revision that the user has seen, which is 0 for a new key."""
    value: bytes = b""


async def read_range(api: ServiceApiClient, request: object) -> Any:
    """Returns the response to a Range request. A node without a quorum would respond only after a timeout."""
    api.reads_from_ready_node = True
    return await api.query("/v3/kv/range", request)


def _base64(data: bytes) -> str:
    return b64encode(data).decode()


def _key_row(key: bytes, pair: Any) -> _KeyRow:
    return _KeyRow(key, pair["version"], pair["mod_revision"], "lease" in pair)


async def _list_keys(context: CallContext, asked: _ListKeys) -> ListPage[_KeyRow]:
    """Searches a prefix. A user who may not read all of it gets the key whose name is the prefix."""
    try:
        return await _search_keys(context, asked)
    except HttpError as error:
        if error.status != 403:
            raise
        hint = (
            "Listing needs `read` on all keys with the prefix, without a denial. Enter a longer prefix or a full key."
        )
        with suppress(HttpError):
            if asked.prefix and asked.contains in asked.prefix:
                pair = await _read(context, asked.prefix)
                return ListPage([_key_row(asked.prefix, pair)], note=hint)
        raise HttpError(403, f"{error.message}. {hint}") from error


async def _search_keys(context: CallContext, asked: _ListKeys) -> ListPage[_KeyRow]:
    start = max(asked.cursor, asked.prefix, b"\0")
    end = _base64(prefix_end(asked.prefix))
    rows = list[_KeyRow]()
    scanned = 0
    deadline_s = time.monotonic() + SEARCH_S
    while True:
        limit = SCANNED_KEYS if asked.contains else asked.limit
        request = {"key": _base64(start), "range_end": end, "limit": limit, "keys_only": True}
        response = await read_range(context.api, request)
        for pair in response.get("kvs", ()):
            key = b64decode(pair["key"])
            if len(rows) == asked.limit:
                return ListPage(rows, pair["key"], scanned)
            start = key + b"\0"
            scanned = scanned + 1
            if asked.contains in key:
                rows.append(_key_row(key, pair))
        if not response.get("more"):
            return ListPage(rows, "", scanned)
        if len(rows) == asked.limit or time.monotonic() > deadline_s:
            return ListPage(rows, _base64(start), scanned)


async def _read(context: CallContext, key: bytes) -> Any:
    response = await read_range(context.api, {"key": _base64(key)})
    pairs = response.get("kvs")
    if not pairs:
        raise HttpError(404, "the key does not exist")
    return pairs[0]


async def _get_key(context: CallContext, asked: _GetKey) -> _KeyDetails:
    pair = await _read(context, asked.key)
    lease = ""
    ttl_s = None
    if "lease" in pair:
        lease = f"{int(pair['lease']):x}"
        time_to_live = await context.api.query("/v3/lease/timetolive", {"ID": pair["lease"]})
        ttl_s = int(time_to_live.get("TTL", 0))
    value = Value.of(b64decode(pair.get("value", "")), context.value_bytes_max)
    return _KeyDetails(value, pair["version"], pair["mod_revision"], pair["create_revision"], lease, ttl_s)


async def _change_if_unmodified(context: CallContext, asked: _ChangeKey, operation: object) -> None:
    compare = {"key": _base64(asked.key), "target": "MOD", "result": "EQUAL", "mod_revision": asked.revision}
    response = await context.api.request("/v3/kv/txn", {"compare": [compare], "success": [operation]})
    if not response.get("succeeded"):
        is_new = not int(asked.revision)
        raise HttpError(409, "the key already exists" if is_new else "the key has changed; reload it and try again")


async def _put_key(context: CallContext, asked: _ChangeKey) -> None:
    """Creates a key, or replaces its value and keeps its lease."""
    key_exists = int(asked.revision) != 0
    put = {"key": _base64(asked.key), "value": _base64(asked.value), "ignore_lease": key_exists}
    await _change_if_unmodified(context, asked, {"request_put": put})


async def _delete_key(context: CallContext, asked: _ChangeKey) -> None:
    await _change_if_unmodified(context, asked, {"request_delete_range": {"key": _base64(asked.key)}})


CALLS = {
    "list": Call(_list_keys, _ListKeys, for_readers=True),
    "get": Call(_get_key, _GetKey, for_readers=True),
    "put": Call(_put_key, _ChangeKey, changes_data=True),
    "delete": Call(_delete_key, _ChangeKey, changes_data=True),
}
