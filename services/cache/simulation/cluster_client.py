"""A cluster-mode client for the real and simulated runtimes."""

import asyncio
from collections.abc import Sequence

from runtime import Runtime
from services.cache.keyspace.slots import slot_of
from services.cache.protocol.client import Client, NoReply, Reply

CONNECT_TIMEOUT_S = 5.0
REDIRECTS_MAX = 5


class ClusterClient:
    """Routes each command to the node that serves its key, like a Redis Cluster client."""

    def __init__(self, runtime: Runtime, address: str) -> None:
        self._runtime = runtime
        self._seed_address = address
        self._clients: dict[str, Client] = {}
        self._slot_addresses: dict[int, str] = {}

    @staticmethod
    async def connect(runtime: Runtime, address: str) -> "ClusterClient":
        """Connects to the seed node at `address`. Raises OSError."""
        client = ClusterClient(runtime, address)
        await client._get_or_connect(address)
        return client

    async def _get_or_connect(self, address: str) -> Client:
        if address not in self._clients:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                self._clients[address] = await Client.connect(self._runtime, address)
        return self._clients[address]

    async def execute(self, *commands: "Sequence[str | int]", within_s: float = 10.0) -> Reply:
        """Pipelines commands and returns the last reply. Raises NoReply."""
        keys = [str(command[1]).encode() for command in commands if len(command) > 1]
        slot = slot_of(keys[0]) if keys else 0
        for _ in range(REDIRECTS_MAX):
            try:
                client = await self._get_or_connect(self._slot_addresses.get(slot, self._seed_address))
            except OSError as error:
                raise NoReply(str(error)) from error
            replies = await client.execute_all(*commands, within_s=within_s)
            errors = [str(reply) for reply in replies if isinstance(reply, Exception)]
            redirects = [error for error in errors if "MOVED" in error]
            if not redirects:
                return replies[-1]
            address = redirects[0].split()[2]  # The format is `MOVED slot host:port`.
            self._slot_addresses[slot] = address
        raise NoReply("too many MOVED redirects")

    def close(self) -> None:
        for client in self._clients.values():
            client.close()
