"""The parameter `rest_total_hits_as_int`, with which `hits.total` is a number, as in Elasticsearch 6."""

from typing import Any

import msgspec

from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import as_text

AS_INTEGER = "rest_total_hits_as_int"
_UNTRACKED = -1
_COUNTS_ALL = ("true", str(2**31 - 1))
_COUNTS_NONE = ("false", "-1")
_decode_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def track_all(body: dict[str, Any]) -> dict[str, Any]:
    """Returns a search body that counts all matches or none, because a number cannot express a lower bound."""
    tracking = body.get("track_total_hits")
    text = "true" if tracking is None else as_text(tracking)
    if text in _COUNTS_ALL:
        return body | {"track_total_hits": True}
    if text in _COUNTS_NONE:
        return body | {"track_total_hits": False}
    if text.startswith("-"):
        reason = f"[track_total_hits] parameter must be positive or equals to -1, got {text}"
    else:
        reason = f"[{AS_INTEGER}] cannot be used if the tracking of total hits is not accurate, got {text}"
    raise SearchError(ILLEGAL_ARGUMENT, reason)


def use_integer_totals(page: dict[str, Any], request: bytes) -> None:
    """Replaces the totals of a response, including those of `top_hits` aggregations and inner hits."""
    _replace_total(page["hits"])
    if b"top_hits" not in request:
        return
    pending = [page.get("aggregations")]
    while pending:
        value = pending.pop()
        if isinstance(value, list):
            pending += value
        elif isinstance(value, dict):
            if _is_hits_section(value):
                _replace_total(value)
            else:
                pending += value.values()


def encoded_with_integer_totals(page: bytes | msgspec.Raw) -> dict[str, Any]:
    """Returns an encoded page with integer totals. The sources are not decoded, which would round their numbers."""
    members: dict[str, Any] = _decode_members(page)
    section: dict[str, Any] = _decode_members(members["hits"])
    section["hits"] = msgspec.json.decode(section["hits"], type=list[msgspec.Raw])
    if "total" in section:
        section["total"] = msgspec.json.decode(section["total"])
    _replace_total(section)
    return members | {"hits": section}


def _is_hits_section(value: dict[str, Any]) -> bool:
    return isinstance(value.get("hits"), list) and "max_score" in value and isinstance(value.get("total"), dict)


def _replace_total(section: dict[str, Any]) -> None:
    """Replaces the total of a `hits` section, and the totals of its inner hits."""
    section["total"] = section["total"]["value"] if "total" in section else _UNTRACKED
    for position, hit in enumerate(section["hits"]):
        may_have_inner_hits = isinstance(hit, msgspec.Raw) and b'"inner_hits"' in bytes(hit)
        if not may_have_inner_hits:
            continue
        members: dict[str, Any] = _decode_members(hit)
        if "inner_hits" in members:
            pages = _decode_members(members["inner_hits"])
            members["inner_hits"] = {name: encoded_with_integer_totals(page) for name, page in pages.items()}
            section["hits"][position] = members
