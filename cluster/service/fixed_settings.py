"""Keeps a member from running with other values of the settings that determine where its service stores data.

A data directory records the values once another member has confirmed them. A wrong value on a new disk is therefore
not recorded, unless a second member has the same one or there is no other member. A restore records the values that
its backup requires, and a directory of release 0.4 records those that its Raft groups imply.
"""

import asyncio
import json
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
UNCONFIRMED_POLL_S = 2.0
"""The interval while members reply without confirming the values."""
_RECORDED = "recorded:{}"
"""The word with which a member states that it has recorded a setting."""


def _as_word(value: object) -> str:
    """Returns the value as JSON without any spaces."""
    return json.dumps(value, separators=(",", ":")).replace(" ", r"\u0020")


def _with_sorted_lists(values: Mapping[str, object]) -> dict[str, object]:
    return {key: sorted(value, key=str) if isinstance(value, tuple | list) else value for key, value in values.items()}


async def record_fixed_settings(disk: Disk, values: Mapping[str, object]) -> None:
    """Records some or all of the values in a data directory. Raises OSError."""
    await replace_file(disk, FILE, msgspec.json.encode(values))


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
        self._values = _with_sorted_lists(values)
        self._disk = disk
        self._addresses = addresses
        self._connect = connect
        self._words = [f"{key}={_as_word(value)}" for key, value in self._values.items()]
        """The list that the RPC serves, updated in place: `key=value` for each setting, and `recorded:key` for each
        setting that the data directory records.
        """
        self._rpc = Features("orrery.service.v1.FixedSettings", "List", self._words)

    def register_rpc(self, server: grpc.aio.Server) -> None:
        self._rpc.register_rpc(server)

    async def open(self, implied: Mapping[str, object]) -> None:
        """Verifies the recorded values, and tries once to confirm any others. Raises FatalError, OSError.

        `implied` has the values that the stored Raft groups imply. They apply only to a directory without a record,
        because this release can move groups away, or open them with an unconfirmed value.
        """
        has_file = await self._disk.exists(FILE)
        recorded = await self._read() if has_file else implied
        for key, value in self._values.items():
            if recorded.get(key, value) != value:
                source = f"{FILE} in the data directory records" if has_file else "the data directory was used with"
                raise FatalError(
                    f"{key} determines where data is stored and cannot be changed: it is {value},"
                    f" but {source} {recorded[key]!r}; see docs/operating.md#fixed-settings"
                )
        recorded_keys = self._values.keys() & recorded.keys()
        self._words.extend(map(_RECORDED.format, recorded_keys))
        if not self._is_recorded():
            await self._try_confirm()
        if not await self._disk.exists(FILE):
            await record_fixed_settings(self._disk, implied)

    async def run(self) -> None:
        """Returns once the values are recorded. Raises FatalError, OSError."""
        has_replies = False
        while not self._is_recorded():
            await asyncio.sleep(UNCONFIRMED_POLL_S if has_replies else POLL_S)
            has_replies = await self._try_confirm()

    async def _read(self) -> Mapping[str, object]:
        try:
            recorded = msgspec.json.decode(await self._disk.read(FILE), type=dict[str, object])
        except DECODE_ERRORS as error:
            raise FatalError(f"{FILE} in the data directory cannot be read: {error}") from error
        # A later release may record more settings.
        if recorded and recorded.keys().isdisjoint(self._values):
            raise FatalError(f"{FILE} in the data directory has none of the keys {', '.join(self._values)}")
        return _with_sorted_lists(recorded)

    def _is_recorded(self) -> bool:
        return all(_RECORDED.format(key) in self._words for key in self._values)

    async def _try_confirm(self) -> bool:
        """Records the values if another member has the same. Returns whether any member replied."""
        addresses = list(self._addresses())
        is_confirmed = not addresses
        replies = await asyncio.gather(*map(self._query, addresses))
        for address, reply in zip(addresses, replies, strict=True):
            if reply is None:
                continue
            peer_values = dict(word.split("=", 1) for word in reply if "=" in word)
            common_keys = [key for key in self._values if key in peer_values]
            differing = [key for key in common_keys if f"{key}={peer_values[key]}" not in self._words]
            for key in differing:
                if _RECORDED.format(key) in reply:
                    values = f"it is {self._values[key]}, but {peer_values[key]} at {address}"
                    raise FatalError(f"{key} must be the same on every member: {values}")
            has_all_keys = self._values.keys() <= peer_values.keys()
            if has_all_keys and not differing:
                is_confirmed = True
        if is_confirmed:
            await record_fixed_settings(self._disk, self._values)
            self._words.extend(map(_RECORDED.format, self._values))
        return any(reply is not None for reply in replies)

    async def _query(self, address: str) -> frozenset[str] | None:
        """Returns a member's list of settings, or None if it does not reply."""
        # A shared channel would delay its next attempt after a failed connection.
        channel = self._connect(address)
        try:
            return await self._rpc.query(channel)
        finally:
            await channel.close()
