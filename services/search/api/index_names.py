"""Finds the index and alias names in a request for the request pipeline, before the request is validated.

Only the start of a large body is examined. An operation records further indexes when it authorizes them.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Any

from cluster.pipeline.rest import NameFinder, Parameters
from net.http import Request
from net.rpc.grpc.framing import CallDataError, decompress_in_steps
from services.search.options import as_list
from structures.json_values import decode_json_value

EXAMINED_BYTES_MAX = 64 << 10
EXAMINED_ITEMS_MAX = 1000
"""The maximum number of lines, and of names, that are examined. A few compressed bytes can hold many more."""


def name_finder(operation: str) -> NameFinder:
    """Returns the function that finds the names in the requests of an operation."""
    find_in_body = _BODY_FINDERS.get(operation)
    has_name = operation.endswith(("_alias", ".rollover"))

    def find(http: Request, parameters: Parameters) -> Iterator[str]:
        yield from _split([parameters.get("index"), parameters.get("name") if has_name else None])
        if find_in_body is not None:
            fields = islice(find_in_body(_start_of_body(http)), EXAMINED_ITEMS_MAX)
            yield from islice((name for each in fields for name in _split(as_list(each))), EXAMINED_ITEMS_MAX)

    return find


def has_names(operation: str, route: str) -> bool:
    """Returns whether `name_finder` can find names in the requests for a path template."""
    return "{index}" in route or operation in _BODY_FINDERS or ("{name}" in route and operation.endswith("_alias"))


def _split(expressions: list[Any]) -> Iterator[str]:
    return (name for each in expressions if isinstance(each, str) for name in each.split(","))


def _start_of_body(http: Request) -> bytes:
    if (encoding := http.headers.get("content-encoding", "identity")) == "identity":
        return http.body[:EXAMINED_BYTES_MAX]
    start = b""
    with suppress(CallDataError):
        for part in decompress_in_steps(http.body[:EXAMINED_BYTES_MAX], encoding.encode(), 1 << 30):
            if len(start := start + part) >= EXAMINED_BYTES_MAX:
                break
    return start[:EXAMINED_BYTES_MAX]


def _fields(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _lines(body: bytes) -> list[bytes]:
    return body.split(b"\n", EXAMINED_ITEMS_MAX)[:EXAMINED_ITEMS_MAX]


def _in_bulk(body: bytes) -> Iterator[Any]:
    for line in (lines := iter(_lines(body))):
        if line.strip():
            action = _fields(decode_json_value(line))
            yield from (_fields(metadata).get("_index") for metadata in action.values())
            if "delete" not in action:
                next(lines, None)  # A document can look like an action.


def _in_msearch(body: bytes) -> Iterator[Any]:
    for line in _lines(body)[::2]:
        yield from map(_fields(decode_json_value(line.strip() or b"{}")).get, ("index", "indices"))


def _in_mget(body: bytes) -> Iterator[Any]:
    return (_fields(each).get("_index") for each in as_list(_fields(decode_json_value(body)).get("docs")))


def _in_alias_actions(body: bytes) -> Iterator[Any]:
    for action in as_list(_fields(decode_json_value(body)).get("actions")):
        for options in _fields(action).values():
            yield from map(_fields(options).get, ("index", "indices", "alias", "aliases"))


def _in_reindex(body: bytes) -> Iterator[Any]:
    return (_fields(_fields(decode_json_value(body)).get(key)).get("index") for key in ("source", "dest"))


_BODY_FINDERS: dict[str, Callable[[bytes], Iterator[Any]]] = {
    "bulk": _in_bulk,
    "msearch": _in_msearch,
    "mget": _in_mget,
    "reindex": _in_reindex,
    "indices.update_aliases": _in_alias_actions,
}
