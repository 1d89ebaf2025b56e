"""Steady traffic against one service, and the recorded history of its clients.

The clients are the simulator's, so they issue every operation that the service's checker supports.
"""

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import Any, ClassVar

import grpc.aio

from cluster.deployment.topology import Node
from cluster.spec import AWS_ROOT_ACCESS_KEY
from lab.checkers.history import HistoryRecorder, Invocation, Json
from net.rpc.factories import create_channel
from net.s3.signature import Credentials
from runtime import Net, Runtime

WRITES = frozenset({"put", "delete", "cas", "send", "acquire", "fenced-write", "write", "txn"})
"""The names of the write operations. Only writes prove availability: a partitioned process may serve reads."""


@dataclass(frozen=True, slots=True)
class ClusterAccess:
    """The addresses, secrets and network that workload clients need to reach a cluster."""

    runtime: Runtime
    addresses: Mapping[str, list[str]]
    """`host:port` of all processes, keyed by service, or by `SERVICE.PORT` for ports other than the client port. The
    lists change when processes are added or removed.
    """
    secrets: Mapping[str, str]
    """The variables that `orrery env` exports, including the secret ones."""
    run: str
    """A unique name for the run. It prefixes all keys, locks, topics and buckets."""
    http_net: Net | None = None
    """The network for HTTP/1.1 clients in a secure cluster, where `runtime.net` negotiates HTTP/2."""
    is_temporary: bool = True
    """Whether the cluster exists only for this test. If not, optional workloads that leave data are omitted."""

    @property
    def http_runtime(self) -> Runtime:
        """The runtime for clients that send HTTP/1.1 to a port that also serves gRPC."""
        return self.runtime if self.http_net is None else replace(self.runtime, net=self.http_net)

    @property
    def root_key(self) -> Credentials:
        """The root credentials of the AWS APIs."""
        key_id = self.secrets.get("AWS_ACCESS_KEY_ID", AWS_ROOT_ACCESS_KEY)
        return Credentials(key_id, self.secrets.get("AWS_SECRET_ACCESS_KEY", ""))

    def channel(self, address: str) -> grpc.aio.Channel:
        """Returns a gRPC channel to `host:port`. The caller closes it."""
        return create_channel(address, net=self.runtime.net, random=self.runtime.random)


def client_addresses(nodes: Sequence[Node]) -> dict[str, list[str]]:
    """Returns the nodes' addresses, keyed by `service` for client ports and by `service.port` for the others."""
    addresses: dict[str, list[str]] = {}
    for node in nodes:
        for port in node.ports:
            name = node.service.name if port == "client" else f"{node.service.name}.{port}"
            addresses.setdefault(name, []).append(str(node.address(port)))
    return addresses


class OperationHistoryFile(HistoryRecorder):
    """Records a history in a new file and tracks when writes were acknowledged."""

    def __init__(self, path: Path) -> None:
        """Creates the history file. Raises FileExistsError rather than overwriting an existing history."""
        self.path = path
        self.acknowledged_ns: list[int] = []
        """The times of acknowledged writes, from `time.monotonic_ns`."""
        # Unbuffered, so that a crash of this process loses no line.
        self._file = path.open("xb", buffering=0)
        super().__init__(self._file.write, time.monotonic_ns)

    def ok(self, invocation: Invocation, value: Json = None) -> None:
        super().ok(invocation, value)
        if invocation.f in WRITES:
            self.acknowledged_ns.append(time.monotonic_ns())

    def close(self) -> None:
        self._file.close()

    def longest_write_gap_s(self, since_ns: int, until_ns: int) -> float:
        acknowledged_ns = [time_ns for time_ns in self.acknowledged_ns if since_ns < time_ns < until_ns]
        times = [since_ns, *acknowledged_ns, until_ns]
        return max(after - before for before, after in pairwise(times)) / 1e9


class Traffic(ABC):
    """The workload of one service. Any method may raise Contradiction if the service violates a guarantee."""

    service: ClassVar[str]
    model: ClassVar[str]
    """The name of the consistency model that the history is checked against (docs/checkers.md)."""
    failover_s_max: ClassVar[float] = 0.0
    """The maximum seconds without a write after a kill of the leader, or 0. A service whose leader has a long lease
    sets it, and then also gets faults that last longer.
    """

    def __init__(self, site: ClusterAccess, history: OperationHistoryFile) -> None:
        self.site = site
        self.history = history
        self.stopping = asyncio.Event()

    async def prepare(self) -> None:  # noqa: B027 - some need nothing
        """Creates the resources that the clients need, such as a topic or a bucket."""

    @abstractmethod
    def clients(self) -> Sequence[Coroutine[Any, Any, None]]:
        """Returns the client coroutines, which run until `stop` is called."""

    def stop(self) -> None:
        self.stopping.set()

    @abstractmethod
    async def audit(self) -> None:
        """Writes and reads all data back through every process, retrying until each responds. Runs with no faults and
        no other writers.
        """

    async def clean_up(self) -> None:  # noqa: B027 - some leave nothing
        """Removes the resources that this workload created and that could interfere with a user's own."""
