"""The console's view of kv: its keys, read through the etcd API."""

from base64 import b64decode, b64encode
from typing import Any

from cluster.clients.kv.ranges import prefix_end
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, Row, RowDetails, RowPage, View, ViewQuery
from runtime.terminal import format_size

SHOWN_BYTES = 4000


async def read_range(api: ServiceApiClient, request: object) -> Any:
    """Returns the response to a Range request. A node without a quorum would respond only after a timeout."""
    api.reads_from_ready_node = True
    return await api.query("/v3/kv/range", request)


class KeysView(View):
    """A console view that lists all kv keys, or those with a prefix."""

    title = "Keys"
    none = "There are no keys."
    heads = ("Key", "Version", "Revision")
    has_details = True

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        prefix = asked.prefix.encode()
        begin = _to_base64(prefix or b"\0")
        end = _to_base64(prefix_end(prefix))
        request = {"key": asked.start or begin, "range_end": end, "limit": PAGE, "keys_only": True}
        answer = await read_range(api, request)
        keys = {_to_display_text(b64decode(each["key"])): each for each in answer.get("kvs", ())}
        last = b64decode(next(reversed(keys.values()))["key"]) if keys else b""
        return RowPage(
            [Row(name, (each["version"], each["mod_revision"])) for name, each in keys.items()],
            _to_base64(last + b"\0") if answer.get("more") else "",
            f"{int(answer.get('count', 0)):,}{' from here on' if asked.start else ''}",
            await _value_details(api, keys[asked.opened]["key"]) if asked.opened in keys else None,
        )


async def _value_details(api: ServiceApiClient, key: str) -> RowDetails:
    found = (await read_range(api, {"key": key})).get("kvs")
    if not found:
        return RowDetails(note="The key was deleted.")
    value = b64decode(found[0].get("value", ""))
    shown = value[:SHOWN_BYTES]
    if len(value) > SHOWN_BYTES:
        while shown and value[len(shown)] & 0xC0 == 0x80 and len(shown) > SHOWN_BYTES - 4:
            shown = shown[:-1]  # Do not split a UTF-8 character.
        return RowDetails(
            text=_to_display_text(shown), note=f"The first {format_size(len(shown))} of {format_size(len(value))}"
        )
    return RowDetails(text=_to_display_text(value) or " ", note=format_size(len(value)))


def _to_base64(data: bytes) -> str:
    return b64encode(data).decode()


def _to_display_text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return "".join(f"\\x{each:02x}" for each in data)


VIEWS = (KeysView(),)
