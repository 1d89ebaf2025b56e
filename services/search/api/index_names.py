"""Finds the index and alias names in a request for the request pipeline, before the request is validated.

Only the start of a large body is examined. An operation records further indexes when it authorizes them.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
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
    path_parameters = ("index", "name") if operation.endswith(("_alias", ".rollover")) else ("index",)

    def find(http: Request, parameters: Parameters) -> Iterator[str]:
        yield from _names(parameters.get(key) for key in path_parameters)
        if find_in_body is not None:
            values = islice(find_in_body(_start_of_body(http)), EXAMINED_ITEMS_MAX)
            yield from islice(_names(values), EXAMINED_ITEMS_MAX)

    return find


def has_names(operation: str, route: str) -> bool:
    """Returns whether `name_finder` can find names in the requests for a path template."""
    has_alias_in_path = "{name}" in route and operation.endswith("_alias")
    return "{index}" in route or has_alias_in_path or operation in _BODY_FINDERS


def _names(values: Iterable[Any]) -> Iterator[str]:
    """Yields the names in values that are comma-separated lists, or arrays of them. It skips all other values."""
    for value in values:
        for expression in as_list(value):
            if isinstance(expression, str):
                yield from expression.split(",")


def _start_of_body(http: Request) -> bytes:
    start = http.body[:EXAMINED_BYTES_MAX]
    encoding = http.headers.get("content-encoding", "identity")
    if encoding == "identity":
        return start
    decompressed = b""
    with suppress(CallDataError):  # The compressed stream is truncated.
        for part in decompress_in_steps(start, encoding.encode(), sys.maxsize):
            decompressed += part
            if len(decompressed) >= EXAMINED_BYTES_MAX:
                break
    return decompressed[:EXAMINED_BYTES_MAX]


def _as_object(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _decode_object(data: bytes) -> dict[str, Any]:
    return _as_object(decode_json_value(data))


def _lines(body: bytes) -> list[bytes]:
    return body.split(b"\n", EXAMINED_ITEMS_MAX)[:EXAMINED_ITEMS_MAX]


def _in_bulk(body: bytes) -> Iterator[Any]:
    lines = iter(_lines(body))
    for line in lines:
        if not line.strip():
            continue
        action = _decode_object(line)
        for metadata in action.values():
            yield _as_object(metadata).get("_index")
        if "delete" not in action:
            next(lines, None)  # Skips the document, which can look like an action.


def _in_msearch(body: bytes) -> Iterator[Any]:
    for line in _lines(body)[::2]:
        header = _decode_object(line.strip() or b"{}")
        yield header.get("index")
        yield header.get("indices")


def _in_mget(body: bytes) -> Iterator[Any]:
    for item in as_list(_decode_object(body).get("docs")):
        yield _as_object(item).get("_index")


def _in_alias_actions(body: bytes) -> Iterator[Any]:
    for action in as_list(_decode_object(body).get("actions")):
        for options in _as_object(action).values():
            for key in ("index", "indices", "alias", "aliases"):
                yield _as_object(options).get(key)


def _in_reindex(body: bytes) -> Iterator[Any]:
    request = _decode_object(body)
    for key in ("source", "dest"):
        yield _as_object(request.get(key)).get("index")


_BODY_FINDERS: dict[str, Callable[[bytes], Iterator[Any]]] = {
    "bulk": _in_bulk,
    "msearch": _in_msearch,
    "mget": _in_mget,
    "reindex": _in_reindex,
    "indices.update_aliases": _in_alias_actions,
}
