"""The console's view of kv: its keys, read through the etcd API."""

from base64 import b64decode, b64encode
from typing import Any

from cluster.clients.kv.ranges import prefix_end
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, Row, RowDetails, RowPage, View, ViewQuery
from runtime.terminal import format_size

SHOWN_BYTES = 4000
_UTF8_CHARACTER_BYTES_MAX = 4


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
        response = await read_range(api, request)
        pairs_by_name = {}
        for pair in response.get("kvs", ()):
            name = _to_display_text(b64decode(pair["key"]))
            pairs_by_name[name] = pair
        last_key = b""
        if pairs_by_name:
            last_pair = list(pairs_by_name.values())[-1]
            last_key = b64decode(last_pair["key"])
        rows = [Row(name, (pair["version"], pair["mod_revision"])) for name, pair in pairs_by_name.items()]
        next_start = _to_base64(last_key + b"\0") if response.get("more") else ""
        total = f"{int(response.get('count', 0)):,}"
        if asked.start:
            total += " from here on"
        details = None
        if asked.opened in pairs_by_name:
            details = await _value_details(api, pairs_by_name[asked.opened]["key"])
        return RowPage(rows, next_start, total, details)


async def _value_details(api: ServiceApiClient, key: str) -> RowDetails:
    response = await read_range(api, {"key": key})
    pairs = response.get("kvs")
    if not pairs:
        return RowDetails(note="The key was deleted.")
    value = b64decode(pairs[0].get("value", ""))
    if len(value) <= SHOWN_BYTES:
        return RowDetails(text=_to_display_text(value) or " ", note=format_size(len(value)))
    end = SHOWN_BYTES
    while _is_utf8_continuation(value[end]) and end > SHOWN_BYTES - _UTF8_CHARACTER_BYTES_MAX:
        end -= 1  # Do not split a UTF-8 character.
    note = f"The first {format_size(end)} of {format_size(len(value))}"
    return RowDetails(text=_to_display_text(value[:end]), note=note)


def _is_utf8_continuation(byte: int) -> bool:
    return byte & 0xC0 == 0x80


def _to_base64(data: bytes) -> str:
    return b64encode(data).decode()


def _to_display_text(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return "".join(f"\\x{byte:02x}" for byte in data)


VIEWS = (KeysView(),)
