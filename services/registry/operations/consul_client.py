"""A client of Consul's keys and sessions for the workloads of `orrery chaos`."""

import asyncio
from base64 import b64decode
from contextlib import closing
from typing import Any, NamedTuple

import msgspec

from net.http import HttpClient, HttpError, parse_url
from net.http.body import IncompleteBody
from plugin.chaos.traffic import ClusterAccess
from plugin.service_api import read_response

REQUEST_S_MAX = 3.0
FAILURES = (OSError, HttpError, IncompleteBody)
"""The exceptions of a failed request."""


def is_definite(error: Exception) -> bool:
    """Returns whether a failed write was not applied."""
    if isinstance(error, HttpError):
        return error.message == "No cluster leader"
    return isinstance(error, ConnectionRefusedError)


class Entry(NamedTuple):
    """The state of a key. The defaults are those of a missing key."""

    value: str | None = None
    modify_index: int = 0
    session: str | None = None


class ConsulClient:
    """Sends each request once, to one registry process or to a random one. Methods raise FAILURES."""

    def __init__(self, site: ClusterAccess, address: str = "") -> None:
        self._site = site
        self._address = address

    async def get(self, key: str) -> Entry:
        entries = await self.request("GET", f"kv/{key}?consistent")
        if entries is None:
            return Entry()
        (entry,) = entries
        value = b64decode(entry["Value"] or "").decode()
        return Entry(value, entry["ModifyIndex"], entry.get("Session"))

    async def put(self, key: str, value: str, condition: str = "") -> bool:
        """Returns whether the key was written. `condition` is a query parameter, such as `cas=0`."""
        return bool(await self.request("PUT", f"kv/{key}?{condition}", value.encode()))

    async def create_session(self, name: str) -> str:
        """Returns the ID of a session that has no TTL, checks or lock delay, so that only a request can end it."""
        definition = {"Name": name, "NodeChecks": [], "LockDelay": "0s"}
        session = await self.request("PUT", "session/create", msgspec.json.encode(definition))
        return str(session["ID"])

    async def destroy_session(self, session: str) -> None:
        await self.request("PUT", f"session/destroy/{session}")

    async def delete_all(self, name: str) -> None:
        """Destroys the sessions with this name, and deletes the keys in the folder with this name."""
        for session in await self.request("GET", "session/list?consistent"):
            if session["Name"] == name:
                await self.destroy_session(session["ID"])
        await self.request("DELETE", f"kv/{name}/?recurse")

    async def request(self, method: str, path: str, body: bytes = b"") -> Any:
        """Returns the JSON response, or None if a read has the status 404."""
        addresses = self._site.addresses["registry"]
        address = self._address or addresses[self._site.runtime.random.integer(0, len(addresses))]
        url = parse_url(f"http://{address}/v1/{path}")
        with closing(HttpClient(self._site.http_runtime.net)) as http:
            async with asyncio.timeout(REQUEST_S_MAX):
                status, content = await read_response(http, url, method, body)
        if status == 404 and method == "GET":
            return None
        if status != 200:
            raise HttpError(status, content.decode(errors="replace"))
        return msgspec.json.decode(content)
