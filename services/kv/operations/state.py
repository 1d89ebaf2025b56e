"""Describes the keys, which include the lock service's locks and elections. See `plugin.state`."""

from base64 import b64decode, b64encode
from collections.abc import Mapping

from plugin.service_api import ServiceApiClient
from plugin.state import ENTRIES_MAX, ServiceState
from services.kv.operations.calls import read_range


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each key."""
    all_keys = b64encode(b"\0").decode()
    response = await read_range(api, {"key": all_keys, "range_end": all_keys, "limit": ENTRIES_MAX + 1})
    for pair in response.get("kvs", ()):
        name = b64decode(pair["key"]).decode(errors="backslashreplace")
        fields: dict[str, object] = {"value": b64decode(pair.get("value", ""))}
        if "lease" in pair:
            fields["has_lease"] = True
        state.add(f"etcd:{name}", fields)
