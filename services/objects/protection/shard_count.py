"""Detects a process whose `objects.shards` is too low. It would take the data of the other shards for orphans."""

import asyncio
import logging
from collections.abc import Callable, Iterable

import grpc.aio

from cluster.service.features import Features

_log = logging.getLogger(__name__)


class ShardCountCheck:
    """Compares the configured number of shards with the shard directories and settings of all reachable members."""

    def __init__(
        self, configured: int, directories: Iterable[str], channels: Callable[[], Iterable[grpc.aio.Channel | None]]
    ) -> None:
        """Creates the check. `directories` has the names of this process's shard directories, which are numbers."""
        self._configured = configured
        self._local = max([configured, *(int(name) + 1 for name in directories if name.isdecimal())])
        self._counts = Features("orrery.objects.v1.ShardCount", "Get", [str(self._local)])
        self._channels = channels

    def register_rpc(self, server: grpc.aio.Server) -> None:
        self._counts.register_rpc(server)

    async def has_all_shards(self) -> bool:
        """Returns whether no member knows of a shard beyond this process's setting, and logs an error otherwise."""
        replies = await asyncio.gather(*(self._counts.query(each) for each in self._channels() if each is not None))
        found = max([self._local, *(int(count) for reply in replies for count in reply or ())])
        if found > self._configured:
            _log.error(
                "objects.shards is lower than the cluster's number of shards, so orphaned fragments are not deleted",
                extra={"configured": self._configured, "found": found},
            )
        return found == self._configured
