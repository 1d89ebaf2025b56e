"""Detects a process whose `objects.shards` is too low. It would treat the data of the other shards as orphaned.

`FixedSettings` rejects a wrong value at startup, but an operator can override its record. This check therefore runs
before each deletion, and also counts the shard directories of all members.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping

import grpc.aio

from cluster.service.features import Features

_log = logging.getLogger(__name__)


class ShardCountCheck:
    """Compares the configured number of shards with the shard directories and settings of all members."""

    def __init__(
        self, configured: int, directories: Iterable[str], channels: Callable[[], Mapping[str, grpc.aio.Channel | None]]
    ) -> None:
        """Creates the check. `directories` has the names of this process's shard directories, which are numbers.
        `channels` returns the channels to the other members, by name.
        """
        self._configured = configured
        stored = max((int(name) + 1 for name in directories if name.isdecimal()), default=0)
        self._local = max(configured, stored)
        """The number of shards that this process knows of."""
        self._counts = Features("orrery.objects.v1.ShardCount", "Get", [str(self._local)])
        self._channels = channels
        self._reported: dict[str, int] = {}
        """The last reply of each member."""

    def register_rpc(self, server: grpc.aio.Server) -> None:
        self._counts.register_rpc(server)

    async def has_all_shards(self) -> bool:
        """Returns false if a member knows of a shard beyond this process's setting, or if none has ever replied."""
        channels = {name: channel for name, channel in self._channels().items() if channel is not None}
        replies = await asyncio.gather(*map(self._counts.query, channels.values()))
        for name, reply in zip(channels, replies, strict=True):
            if reply is not None:
                self._reported[name] = max(map(int, reply), default=0)
        counts = {name: count for name, count in self._reported.items() if name in channels}
        is_confirmed = bool(counts) or not channels
        counts["this node"] = self._local
        if higher := {name: count for name, count in counts.items() if count > self._configured}:
            _log.error(
                "orphan deletion and drains wait: a node's setting or metadata directory exceeds objects.shards",
                extra={"configured": self._configured, "nodes": higher},
            )
            return False
        return is_confirmed
