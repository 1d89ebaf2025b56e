"""Keeps a member from running with other values of the settings that determine where its service stores data.

A data directory records the values once another member has confirmed them. A wrong value on a new disk is therefore
rejected at every start, and never recorded.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping

import grpc.aio
import msgspec

from cluster.service.features import Features
from runtime import Disk
from runtime.decode_errors import DECODE_ERRORS
from runtime.process import FatalError
from storage.atomic_file import replace_file

FILE = "fixed-settings.json"
POLL_S = 0.2
_RECORDED = "recorded"


class FixedSettings:
    """Compares the configured values with the recorded ones, or with those of the other members."""

    def __init__(
        self,
        values: Mapping[str, object],
        disk: Disk,
        addresses: Callable[[], Iterable[str]],
        connect: Callable[[str], grpc.aio.Channel],
    ) -> None:
        """Creates the check. `addresses` are those of the other members, and `connect` returns a new channel."""
        self._values = {key: sorted(value) if isinstance(value, tuple) else value for key, value in values.items()}
        self._disk = disk
        self._addresses = addresses
        self._connect = connect
        self._words = [f"{key}={msgspec.json.encode(value).decode()}" for key, value in self._values.items()]
        self._rpc = Features("orrery.service.v1.FixedSettings", "List", self._words)

    def register_rpc(self, server: grpc.aio.Server) -> None:
        self._rpc.register_rpc(server)

    async def open(self) -> None:
        """Verifies the recorded values, or tries once to confirm new ones. Raises FatalError, OSError."""
        if not await self._disk.exists(FILE):
            await self._try_confirm()
            return
        try:
            recorded = msgspec.json.decode(await self._disk.read(FILE), type=dict[str, object])
        except DECODE_ERRORS as error:
            raise FatalError(f"{FILE} in the data directory cannot be read: {error}") from error
        for key, value in self._values.items():
            if recorded.get(key, value) != value:
                raise FatalError(
                    f"{key} determines where data is stored and cannot be changed: it is {value},"
                    f" but {FILE} in the data directory records {recorded[key]}"
                )
        self._words.append(_RECORDED)

    async def run(self) -> None:
        """Returns once the values are recorded. Raises FatalError, OSError."""
        while _RECORDED not in self._words:
            await asyncio.sleep(POLL_S)
            await self._try_confirm()

    async def _try_confirm(self) -> None:
        addresses = list(self._addresses())
        is_confirmed = not addresses
        for address, reply in zip(addresses, await asyncio.gather(*map(self._query, addresses)), strict=True):
            if reply is None:
                continue
            theirs = dict(word.split("=", 1) for word in reply if "=" in word)  # Release 0.4 reports none.
            differing = [key for key in self._values if key in theirs and f"{key}={theirs[key]}" not in self._words]
            if differing and _RECORDED in reply:
                key = differing[0]
                raise FatalError(
                    f"{key} must be the same on every member: it is {self._values[key]}, but {theirs[key]} at {address}"
                )
            is_confirmed |= not differing
        if is_confirmed:
            await replace_file(self._disk, FILE, msgspec.json.encode(self._values))
            self._words.append(_RECORDED)

    async def _query(self, address: str) -> frozenset[str] | None:
        """Uses a new channel, because a shared one would delay its next attempt after a failed connection."""
        channel = self._connect(address)
        try:
            return await self._rpc.query(channel)
        finally:
            await channel.close()
