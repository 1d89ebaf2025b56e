"""Active health checks, which probe each server of an upstream periodically, independently of traffic."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Protocol

import grpc.aio
import msgspec
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from msgspec import Meta

from net.http.address import join_address, split_address
from net.http.fetch import FetchFailed, FetchLimits, PreparedRequest, fetch, prepare_request
from net.http.url import parse_url
from net.resilience import HealthCheckState
from net.rpc import create_channel
from runtime import Net, Randomness
from runtime.tasks import report_task_failure

_LIMITS = FetchLimits(body_bytes_max=0)


class HealthOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """An upstream's health check settings (`health`), such as `{path = "/healthz"}`, or `{}` with protocol h2."""

    path: Annotated[str, Meta(pattern="^(/|$)")] = ""
    """The path that HTTP health checks request; 2xx and 3xx responses count as healthy. An empty path, which protocol
    h2 requires, selects the gRPC health checking protocol.
    """
    host: Annotated[str, Meta(pattern=r"^[A-Za-z0-9_.:\[\]-]{0,255}$")] = ""
    """The `Host` header of HTTP checks, for virtual hosts. Empty: the name in `tls`, or the host in the address."""
    interval_ms: Annotated[int, Meta(ge=100, le=3_600_000)] = 5000
    """Milliseconds between two checks of a server."""
    timeout_ms: Annotated[int, Meta(ge=1, le=600_000)] = 1000
    """Timeout of a check in milliseconds."""
    failures: Annotated[int, Meta(ge=1, le=1000)] = 3
    """Consecutive failed checks after which a server receives no requests."""
    successes: Annotated[int, Meta(ge=1, le=1000)] = 2
    """Consecutive successful checks after which a server receives requests again, even if it was ejected as
    an outlier.
    """

    def __post_init__(self) -> None:
        self.build_request("http", "server:80", "server")

    def new_health_state(self) -> HealthCheckState:
        return HealthCheckState(failures=self.failures, successes=self.successes)

    def build_request(self, scheme: str, address: str, name: str) -> PreparedRequest:
        """Returns the HTTP/1.1 check request for a server, with `name` as the default host. Raises ValueError."""
        _, port = split_address(address)
        host = self.host or parse_url(f"{scheme}://{join_address(name, port)}").authority
        return prepare_request(parse_url(f"{scheme}://{address}{self.path}"), headers=(("Host", host),))


class HealthCheckTarget(Protocol):
    """The interface of a server that health checks use."""

    address: str
    name: str
    """The name expected in the server's TLS certificate: the host in its address, or the name that resolved to it."""
    health: HealthCheckState


@dataclass(eq=False)
class HealthChecker:
    """Runs one health check task per upstream server, and records each result in the server's `health`."""

    options: HealthOptions
    net: Net
    random: Randomness
    tls: ssl.SSLContext | None
    told: Callable[[str, bool], None]
    """The callback for each result. It receives the server's address, and whether its health has changed."""
    name: str = ""
    """The TLS name of all servers, or an empty string to use each server's own name."""
    _tasks: dict[str, asyncio.Task[None]] = field(default_factory=dict, init=False)

    def set_servers(self, servers: Sequence[HealthCheckTarget]) -> None:
        """Sets the servers to check. Requires a running event loop."""
        gone = self._tasks.keys() - {server.address for server in servers}
        for address in sorted(gone):
            self._tasks.pop(address).cancel()
        for server in servers:
            if server.address not in self._tasks:
                task = asyncio.get_running_loop().create_task(
                    self._check_server(server), name=f"check/{server.address}"
                )
                task.add_done_callback(report_task_failure)
                self._tasks[server.address] = task

    async def close(self) -> None:
        tasks = list(self._tasks.values())
        self.set_servers(())
        if tasks:
            await asyncio.wait(tasks)

    async def _check_server(self, server: HealthCheckTarget) -> None:
        if not self.options.path:
            await self._check_grpc(server)
            return
        options = self.options
        name = self.name or server.name
        request = options.build_request("http" if self.tls is None else "https", server.address, name)
        send = partial(fetch, self.net, request, within_s=options.timeout_ms / 1000, limits=_LIMITS, tls=self.tls)

        async def probe() -> bool:
            try:
                response = await send(server_hostname=name)
            except FetchFailed:
                return False
            return 200 <= response.status < 400

        await self._run_periodically(server, probe)

    async def _check_grpc(self, server: HealthCheckTarget) -> None:
        """Checks a server with the gRPC health checking protocol."""

        async def probe() -> bool:
            try:
                response = await HealthStub(channel).Check(HealthCheckRequest(), timeout=self.options.timeout_ms / 1000)
            except grpc.aio.AioRpcError:
                return False
            return bool(response.status == HealthCheckResponse.SERVING)

        name = self.name or server.name
        async with create_channel(
            server.address, net=self.net, random=self.random, tls=self.tls, server_hostname=name
        ) as channel:
            await self._run_periodically(server, probe)

    async def _run_periodically(self, server: HealthCheckTarget, probe: Callable[[], Awaitable[bool]]) -> None:
        interval_s = self.options.interval_ms / 1000
        # Jitter, so that gateways that start together do not check at the same time.
        await asyncio.sleep(self.random.random() * interval_s)
        while True:
            is_good = await probe()
            has_changed = server.health.record_check(is_good=is_good)
            self.told(server.address, has_changed)
            await asyncio.sleep(interval_s)
