"""The console's connection to the cache."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing, suppress
from typing import Any, TypeAlias, cast

from net.http import HttpError
from plugin.connection import create_client_net
from plugin.local.environment import chosen_value
from plugin.service_api import ServiceApiClient
from services.cache.protocol.client import Client, NoReply

REPLY_BYTES_MAX = 256 << 20
"""The limit of the replies to one request. No command returns a part of an element, so the console reads all of it."""
_STATUSES = {"NOAUTH": 401, "NOPERM": 403, "WRONGTYPE": 409, "ERR": 400, "OOM": 507}

Command: TypeAlias = Sequence[str | int | bytes]


class Connection(Client):
    """A client that limits the size of replies, and raises HttpError for error replies."""

    reply_bytes = 0
    """The size of the replies to the last request."""

    def data_received(self, data: bytes) -> None:
        self.reply_bytes += len(data)
        if self.reply_bytes > REPLY_BYTES_MAX:
            self.close()
        else:
            super().data_received(data)

    async def run(self, *command: str | int | bytes) -> Any:
        """Runs one command and returns its reply."""
        return (await self.run_all([command]))[0]

    async def run_all(self, commands: Sequence[Command]) -> list[Any]:
        """Pipelines commands and returns their replies."""
        self.reply_bytes = 0
        try:
            replies = await self.execute_all(*commands)
        except NoReply as error:
            if self.reply_bytes > REPLY_BYTES_MAX:
                message = f"the cache's reply exceeds the console's limit of {REPLY_BYTES_MAX >> 20} MiB; use redis-cli"
                raise HttpError(502, message) from error
            raise HttpError(503, f"the cache did not respond: {error}") from error
        raise_first_error(replies)
        return replies


def raise_first_error(replies: Sequence[object]) -> None:
    """Raises HttpError if one of the replies is an error."""
    for reply in replies:
        if isinstance(reply, Exception):
            status = _STATUSES.get(str(reply).partition(" ")[0], 503)
            if status == 401:
                raise HttpError(401, "the cache has a password: open the full URL that `orrery up` prints")
            raise HttpError(status, str(reply))


def configured_password(api: ServiceApiClient) -> str:
    """Returns `cache.password` of a local cluster, or an empty string."""
    state = api.directory.load()
    return "" if state is None else chosen_value(state, "cache.password")


@asynccontextmanager
async def connect(api: ServiceApiClient, secret: str, database: int = 0) -> AsyncIterator[Connection]:
    """Connects to any node, and logs in with a token or a password unless `secret` is empty. Raises HttpError."""
    problem = "no cache process is running"
    for node in await api.ready_node_first():
        try:
            net = create_client_net(node.client_certificate or ())
            connection = cast("Connection", (await net.connect(Connection, node.host, node.ports["client"]))[1])
        except OSError as error:
            problem = f"{node.name}: {error}"
            continue
        with closing(connection):
            try:
                await connection.log_in(secret, is_internal=True)
            except OSError as error:
                problem = f"{node.name}: {error}"
                continue
            with suppress(HttpError):  # The next command repeats an error that matters.
                await connection.run("CLIENT", "NO-TOUCH", "ON")  # Browsing must not change which keys are evicted.
            if database:
                await connection.run("SELECT", database)
            yield connection
            return
    raise HttpError(503, problem)
