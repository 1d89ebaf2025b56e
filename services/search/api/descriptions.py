"""Selects and encodes the definitions of indexes, for the APIs that describe them."""

from collections.abc import Iterable
from typing import Any

import msgspec

from runtime.pacing import CooperativeYielder
from services.search.api.name_patterns import split_patterns
from services.search.api.rest import Call
from services.search.catalog.model import Index
from services.search.catalog.store import CatalogStore
from services.search.mapping.settings import flatten_settings, nest_settings, public_settings
from services.search.options import matches_any

ENCODED_BYTES_PER_US = 4
"""The approximate speed at which a definition is built and encoded, by which a response yields to the event loop."""


async def find_indexes(store: CatalogStore, call: Call, expression: str) -> list[Index]:
    """Returns the indexes that a request reads, as its client may see them. Raises SearchError and AccessDenied."""
    catalog = await store.read()
    targets = catalog.resolve(expression, call.caller, "read", call.expansion())
    return [target.entry.without_denied_aliases(call.caller, "read") for target in targets]


def shard_keys_of(indexes: Iterable[Index]) -> list[bytes]:
    """Returns the keys of all shards of the indexes."""
    return [key for index in indexes for key in index.shard_keys]


async def encode_definitions(call: Call, definitions: Iterable[tuple[str, Any]]) -> dict[str, msgspec.Raw]:
    """Encodes named definitions, counts their memory, and yields between large ones. Raises SearchError."""
    by_name = {}
    yielder = CooperativeYielder()
    for name, definition in definitions:
        encoded = msgspec.json.encode(definition)
        call.size.add(len(encoded))
        by_name[name] = msgspec.Raw(encoded)
        await yielder.record_work(len(encoded) // ENCODED_BYTES_PER_US)
    return by_name


def dotted_settings(settings: dict[str, Any]) -> dict[str, Any]:
    """Returns the settings of an index by their full names, such as `index.number_of_shards`."""
    return {f"index.{name}": value for name, value in flatten_settings(settings).items()}


def render_settings(call: Call, dotted: dict[str, Any]) -> dict[str, Any]:
    """Returns settings with dotted keys in the form that the parameter `flat_settings` selects."""
    return dotted if call.flag("flat_settings") else nest_settings(dotted)


def select_settings(call: Call, settings: dict[str, Any], names: str) -> dict[str, Any]:
    """Renders the settings that match a comma-separated list of patterns."""
    if names == "_all":
        return dotted_settings(settings) if call.flag("flat_settings") else {"index": settings}
    patterns = split_patterns(names)
    selected = {name: value for name, value in dotted_settings(settings).items() if matches_any(patterns, name)}
    return render_settings(call, selected)


def settings_of(call: Call, index: Index, names: str = "_all") -> dict[str, Any]:
    """Returns the settings of an index that match a comma-separated list of patterns."""
    derived = {"uuid": index.uuid, "provided_name": index.name, "creation_date": str(index.created_ms)}
    return select_settings(call, public_settings(index.settings) | derived, names)
