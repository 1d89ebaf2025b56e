"""One process of `bench.replica`: `python -P bench/replica_node.py NODE DIRECTORY PORT_BASE`.

It reads one JSON request per line from standard input, and writes one JSON response per line. `null` requests the
node's status. `[size, writers, seconds]` runs a load, and returns the number of entries that it committed.

A release's interpreter also runs this file, so it may import only names that release 0.6 has.
"""

import asyncio
import json
import os
import sys
import time
from collections.abc import AsyncIterator, Container, Iterator, Mapping, Sequence
from pathlib import Path
from unittest.mock import patch

import uvloop

from cluster.raft.driver.transport import GroupMessage
from cluster.replica import Replica
from cluster.service import run
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.service.replicated import ReplicatedService
from cluster.telemetry.config import AdminSection
from runtime.process import StopSignal
from runtime.tasks import TaskScope
from tests.conformance.clusters import addresses

NODES = ("replica-1", "replica-2", "replica-3")
TIMEOUT_S = 60.0


class Counter:
    """A state machine that only counts its commands."""

    def __init__(self) -> None:
        self.count = 0

    def apply(self, commands: Sequence[tuple[int, bytes]], asked: Container[int] = ()) -> list[int]:
        self.count += len(commands)
        return [0] * len(commands)

    def snapshot(self) -> Iterator[bytes]:
        yield self.count.to_bytes(8, "little")

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        self.count = int.from_bytes(b"".join([chunk async for chunk in chunks]), "little")


class CounterConfig(ReplicatedConfig, frozen=True, kw_only=True):
    """The configuration of a replica without client endpoints."""

    replicas: ReplicationSection

    @property
    def endpoints(self) -> Mapping[str, str]:
        return {}


class CounterService(ReplicatedService[CounterConfig]):
    """Proposes commands at the request of the parent process."""

    name = "replica"

    async def open(self) -> None:
        await super().open()
        self._replica: Replica[int] = await self.host.open_replica(1, Counter())
        self._messages = 0
        self._send = self.transport.send
        patch.object(self.transport, "send", self._count_and_send).start()

    def _count_and_send(self, target: int, messages: Sequence[GroupMessage]) -> None:
        self._messages += len(messages)
        self._send(target, messages)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        scope.spawn(self._serve_requests(), name="load")

    async def _serve_requests(self) -> None:
        while line := await asyncio.to_thread(sys.stdin.readline):
            load = json.loads(line)
            response = self._status() if load is None else await self._run_load(*load)
            print(json.dumps(response), flush=True)
        os._exit(0)  # The parent process has ended.

    def _status(self) -> dict[str, int]:
        raft = self.host.raft
        return {
            "is_leader": self._replica.leadership.is_self,
            "term": self._replica.leadership.term,
            "messages": self._messages,
            "iterations": raft.counters.turns,
            "log_writes": raft.wal.statistics.writes,
        }

    async def _run_load(self, size: int, writers: int, seconds: float) -> int:
        end_s = time.monotonic() + seconds
        counts = await asyncio.gather(*(self._propose(os.urandom(size), end_s) for _ in range(writers)))
        return sum(counts)

    async def _propose(self, command: bytes, end_s: float) -> int:
        """Proposes the command until `end_s`, and at least once. Returns the number of proposals."""
        count = 0
        while not count or time.monotonic() < end_s:
            await self._replica.propose(command, timeout_s=TIMEOUT_S)
            count += 1
        return count


def serve(node: str, folder: Path, base: int) -> None:
    members = tuple(f"{name}={peer}" for name, peer in zip(NODES, addresses(base, "kv", "peer"), strict=True))
    config = CounterConfig(
        node=node,
        data_dir=str(folder / node),
        admin=AdminSection(listen=addresses(base, "kv", "admin")[NODES.index(node)]),
        replicas=ReplicationSection(members=members),
    )
    uvloop.run(run(CounterService, config, StopSignal()))


if __name__ == "__main__":
    serve(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]))
