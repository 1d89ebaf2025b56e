"""A minimal RESP client for the real and simulated runtimes. It has no knowledge of the cluster topology."""

import asyncio
from collections.abc import Sequence
from typing import TypeAlias, cast

import hiredis

from net.bearer import INTERNAL_CLIENT, token_of
from net.http.address import split_address
from runtime import Runtime

Reply: TypeAlias = "int | bytes | list[Reply] | Exception | None"


class NoReply(Exception):
    """The connection closed or the request timed out. The command's outcome is unknown."""


class Client(asyncio.Protocol):
    """A Redis client connection that runs one command or transaction at a time."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._reader = hiredis.Reader()
        self._arrived = asyncio.Event()
        self.is_lost = False

    @staticmethod
    async def connect(runtime: Runtime, address: str) -> "Client":
        """Opens a connection to `host:port`, and logs in if the network has a token. Raises OSError."""
        _, client = await runtime.net.connect(Client, *split_address(address))
        assert isinstance(client, Client)
        await client.log_in(token_of(runtime.net))
        return client

    async def log_in(self, token: str, *, is_internal: bool = False) -> None:
        """Logs in with a user's token, unless it is empty. Closes the connection and raises OSError on failure.

        `is_internal` names the connection as one of Orrery's own, which the request log skips.
        """
        reply: Reply = None
        try:
            if token and is_internal:  # After a separate AUTH, the name would be too late for that command.
                reply = await self.execute(("HELLO", 2, "AUTH", "default", token, "SETNAME", INTERNAL_CLIENT))
            elif token:
                reply = await self.execute(("AUTH", token))
            elif is_internal:
                await self.execute(("HELLO", 2, "SETNAME", INTERNAL_CLIENT))  # The next command repeats any error.
        except NoReply as error:
            reply = error
        if isinstance(reply, Exception):
            self.close()
            raise ConnectionError(f"the login failed: {reply}")

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        self._reader.feed(data)
        self._arrived.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_lost = True
        self._arrived.set()

    async def execute(self, *commands: "Sequence[str | int | bytes]", within_s: float = 10.0) -> Reply:
        """Pipelines commands and returns the last reply. Raises NoReply."""
        return (await self.execute_all(*commands, within_s=within_s))[-1]

    async def execute_all(self, *commands: "Sequence[str | int | bytes]", within_s: float = 10.0) -> list[Reply]:
        """Pipelines commands and returns all replies. Raises NoReply."""
        if self._transport is None or self.is_lost:
            raise NoReply("the connection has ended")
        self._transport.write(b"".join(map(_encode_command, commands)))
        replies = list[Reply]()
        try:
            async with asyncio.timeout(within_s):
                for _ in commands:
                    while (found := self._reader.gets()) is False:
                        if self.is_lost:
                            raise NoReply("the connection has ended")
                        self._arrived.clear()
                        await self._arrived.wait()
                    replies.append(found)
        except TimeoutError:
            self.close()
            raise NoReply("no reply in time") from None
        return replies

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()


def _encode_command(command: Sequence[str | int | bytes]) -> bytes:
    argv = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in command]
    return b"*%d\r\n" % len(argv) + b"".join(b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in argv)
