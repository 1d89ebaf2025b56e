"""The console's view of the cache's keys, based on SCAN."""

from collections.abc import Sequence
from typing import cast

from net.http import HttpError
from plugin.connection import create_client_net
from plugin.local.environment import secret_env_variables
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, Row, RowDetails, RowPage, View, ViewQuery
from runtime.terminal import format_size
from services.cache.operations.login import password_of
from services.cache.protocol.client import Client, NoReply, Reply

SCAN_COUNT = 1000
"""The number of keys scanned per page when filtering by prefix."""
ELEMENTS_MAX = 100
READ_COMMANDS: dict[str, tuple[str, ...]] = {
    "string": ("GETRANGE", "0", "4000"),
    "list": ("LRANGE", "0", str(ELEMENTS_MAX)),
    "hash": ("HSCAN", "0", "COUNT", str(ELEMENTS_MAX)),
    "set": ("SSCAN", "0", "COUNT", str(ELEMENTS_MAX)),
    "zset": ("ZRANGE", "0", str(ELEMENTS_MAX), "WITHSCORES"),
    "stream": ("XREVRANGE", "+", "-", "COUNT", str(ELEMENTS_MAX)),
}


class KeysView(View):
    """The console view that lists all keys, or those with a given prefix."""

    title = "Keys"
    none = "There are no keys."
    heads = ("Key", "Type", "TTL", "Memory")
    has_details = True

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        client = await _connect_to_any_node(api)
        try:
            pattern = "".join(f"\\{each}" if each in "*?[]\\" else each for each in asked.prefix) + "*"
            scan = ("SCAN", asked.start or "0", "MATCH", pattern, "COUNT", SCAN_COUNT if asked.prefix else PAGE)
            found = await client.execute(scan)
            if isinstance(found, Exception):  # A script is busy, or authentication is required.
                raise HttpError(503, str(found))
            cursor, names = cast("tuple[bytes, list[bytes]]", found)
            rows = [await _key_row(client, name.decode(errors="replace")) for name in names]
            total = cast("int", await client.execute(("DBSIZE",)))
            opened = next((row for row in rows if row.name == asked.opened), None)
            details = None if opened is None else await _value_details(client, opened)
            return RowPage(rows, "" if cursor == b"0" else cursor.decode(), f"{total:,} in database 0", details)
        except NoReply as error:
            raise HttpError(503, str(error)) from error
        finally:
            client.close()


async def _connect_to_any_node(api: ServiceApiClient) -> Client:
    password = password_of(secret_env_variables(api.directory, api.directory.require_state()))
    for node in api.live_nodes():
        try:
            _, client = await create_client_net(node.client_certificate or ()).connect(
                Client, node.host, node.ports["client"]
            )
            await cast("Client", client).log_in(node.token or password, is_internal=True)
        except OSError:
            continue
        return cast("Client", client)
    raise HttpError(503, "no cache process responds")


async def _key_row(client: Client, name: str) -> Row:
    kind, left_s, used = [
        await client.execute(command) for command in (("TYPE", name), ("TTL", name), ("MEMORY", "USAGE", name))
    ]
    ends = f"{left_s:,} s" if isinstance(left_s, int) and left_s >= 0 else ""
    return Row(name, (_format_reply(kind), ends, format_size(used) if isinstance(used, int) else ""))


async def _value_details(client: Client, row: Row) -> RowDetails:
    command, *rest = READ_COMMANDS.get(row.cells[0], ("EXISTS",))
    found = await client.execute((command, row.name, *rest))
    if isinstance(found, list) and command.endswith("SCAN"):
        found = found[1]
    return RowDetails(text="\n".join(map(_format_reply, found)) if isinstance(found, list) else _format_reply(found))


def _format_reply(reply: Reply) -> str:
    if isinstance(reply, Sequence) and not isinstance(reply, bytes | str):
        return " ".join(map(_format_reply, reply))
    return reply.decode(errors="backslashreplace") if isinstance(reply, bytes) else str(reply)


VIEWS = (KeysView(),)
