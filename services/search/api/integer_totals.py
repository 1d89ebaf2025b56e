"""The parameter `rest_total_hits_as_int`, with which `hits.total` is a number, as in Elasticsearch 6."""

from typing import Any

import msgspec

from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import as_text

AS_INTEGER = "rest_total_hits_as_int"
_UNTRACKED = -1
_decode_members = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def track_all(body: dict[str, Any]) -> dict[str, Any]:
    """Returns a search body that counts all matches or none, because a number cannot express a lower bound."""
    if (limit := body.get("track_total_hits")) is None:
        return body | {"track_total_hits": True}
    if (text := as_text(limit)).startswith("-") and text != "-1":
        reason = f"[track_total_hits] parameter must be positive or equals to -1, got {text}"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    if text not in ("true", "false", "-1", str(2**31 - 1)):
        reason = f"[{AS_INTEGER}] cannot be used if the tracking of total hits is not accurate, got {text}"
        raise SearchError(ILLEGAL_ARGUMENT, reason)
    return body | {"track_total_hits": text not in ("false", "-1")}


def use_integer_totals(page: dict[str, Any], request: bytes) -> None:
    """Replaces the totals of a response, including those of `top_hits` aggregations and inner hits."""
    _replace_total(page["hits"])
    pending = [page.get("aggregations")] if b"top_hits" in request else []
    while pending:
        if isinstance(value := pending.pop(), list):
            pending += value
        elif isinstance(value, dict):
            if isinstance(value.get("hits"), list) and "max_score" in value and isinstance(value.get("total"), dict):
                _replace_total(value)
            else:
                pending += value.values()


def _replace_total(hits: dict[str, Any]) -> None:
    hits["total"] = hits["total"]["value"] if "total" in hits else _UNTRACKED
    for at, hit in enumerate(hits["hits"]):
        if isinstance(hit, msgspec.Raw) and b'"inner_hits"' in bytes(hit):
            members: dict[str, Any] = _decode_members(hit)
            if "inner_hits" in members:
                inner = _decode_members(members["inner_hits"])
                members["inner_hits"] = {name: encoded_with_integer_totals(each) for name, each in inner.items()}
                hits["hits"][at] = members


def encoded_with_integer_totals(page: bytes | msgspec.Raw) -> dict[str, Any]:
    """Returns an encoded page with integer totals. The sources are not decoded, which would round their numbers."""
    members: dict[str, Any] = _decode_members(page)
    hits: dict[str, Any] = _decode_members(members["hits"])
    hits["hits"] = msgspec.json.decode(hits["hits"], type=list[msgspec.Raw])
    if "total" in hits:
        hits["total"] = msgspec.json.decode(hits["total"])
    _replace_total(hits)
    return members | {"hits": hits}
