"""A gateway, its upstream servers and a client on separate simulated hosts, in virtual time."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field

from cluster.discovery import Endpoint, EndpointSource, HostNameSource
from net.http import HttpLimits
from net.http.fetch import FetchLimits, FetchResponse, fetch, prepare_request
from net.http.url import parse_url
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.gateway.auth.providers import AuthProviders
from services.gateway.chain import ChainContext
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.reloading import RouteReloader
from services.gateway.route_files import UpstreamFiles
from services.gateway.routing.route import UpstreamSpec


@dataclass
class Server:
    """A configurable upstream server that records its requests."""

    name: str
    status: int = 200
    delay_s: float = 0.0
    """Delay before each response."""
    resets: bool = False
    """Whether the server closes the connection instead of responding."""
    reads: bool = True
    """Whether the server reads request bodies."""
    echoes: bool = False
    """Whether to respond with the request target instead of the server's name. Request bodies are then discarded."""
    keeps_s: float | None = None
    """Idle timeout of a connection."""
    heads: list[bytes] = field(default_factory=list)
    body: bytes = b""
    """The concatenated bodies of all requests."""
    left: int = 0
    """Number of requests whose client disconnected before the response."""
    open: int = 0
    """Number of open connections."""
    accepted: int = 0
    """Total number of accepted connections."""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.open += 1
        self.accepted += 1
        try:
            while True:
                async with asyncio.timeout(self.keeps_s):
                    head = await reader.readuntil(b"\r\n\r\n")
                self.heads.append(head)
                if not self.reads:
                    await asyncio.Event().wait()
                length = head.lower().partition(b"content-length: ")[2].partition(b"\r\n")[0]
                body = await reader.readexactly(int(length or 0))
                if not self.echoes:
                    self.body += body
                if self.delay_s:
                    with contextlib.suppress(TimeoutError):
                        async with asyncio.timeout(self.delay_s):
                            await reader.read(1)
                            self.left += 1
                if self.resets:
                    break
                text = head.split()[1] if self.echoes else b"%-2b" % self.name.encode()
                writer.write(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%b" % (self.status, len(text), text))
        except (asyncio.IncompleteReadError, ConnectionError, TimeoutError):
            pass
        finally:
            self.open -= 1
            writer.transport.abort()


class SimDeployment:
    """The simulated deployment. The gateway (host `gateway`) and each server listen on port 80 of their own host."""

    def __init__(self, world: World, routes: str, servers: Sequence[str]) -> None:
        self.world = world
        self.routes = routes
        self.servers = {name: Server(name) for name in servers}
        self.services: defaultdict[str, EndpointSource] = defaultdict(EndpointSource)
        """The endpoints of the upstreams that name a service of the registry."""
        self.proxy: Proxy | None = None

    def __getitem__(self, name: str) -> Server:
        return self.servers[name]

    @property
    def upstreams(self) -> dict[str, Upstream]:
        assert self.proxy is not None
        return dict(self.proxy.routing.upstreams)

    async def start(self) -> None:
        for name in self.servers:
            self.boot(name)
        self.world.host("gateway").boot(self._run_gateway)
        await asyncio.sleep(0.1)

    def boot(self, name: str) -> None:
        async def listen(runtime: Runtime) -> None:
            await (await asyncio.start_server(self.servers[name].serve, "0.0.0.0", 80)).serve_forever()

        self.world.host(name).boot(listen)

    async def _run_gateway(self, runtime: Runtime) -> None:
        self.proxy = Proxy(runtime.net, runtime.clock, "gateway:80", HttpLimits())

        def make(name: str, spec: UpstreamSpec, files: UpstreamFiles) -> Upstream:
            source = HostNameSource([Endpoint(address, spec.weights.get(address, 1)) for address in spec.addresses])
            return Upstream(
                name, spec, self.services[spec.service] if spec.service else source, runtime.net, runtime.random
            )

        async def read() -> str:
            return self.routes

        trust = AuthProviders(runtime.net, runtime.clock)
        context = ChainContext(runtime.clock, runtime.random, trust)
        reloader = RouteReloader(self.proxy, "routes", read, make, context)
        await reloader.open()
        self._reloader = reloader
        await self.proxy.start()
        await trust.run()

    async def reload(self) -> None:
        """Makes the gateway reload `routes`."""
        await self.world.host("gateway").spawn(self._reloader.reload_if_changed(), name="reload")

    async def request(
        self,
        path: str = "/",
        method: str = "GET",
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        from_host: str = "client",
    ) -> FetchResponse:
        """Sends a request to the gateway. Each host can have one request in flight."""
        host = self.world.host(from_host)
        replies: list[FetchResponse] = []

        async def ask(runtime: Runtime) -> None:
            url = parse_url(f"http://gateway{path}")
            request = prepare_request(url, method, tuple((headers or {}).items()), body)
            replies.append(await fetch(runtime.net, request, within_s=100, limits=FetchLimits()))

        await host.boot(ask)
        return replies[0]


def run_scenario(routes: str, servers: Sequence[str], scenario: Callable[[SimDeployment], Awaitable[None]]) -> None:
    """Runs a scenario in a simulation without injected faults."""

    async def main(world: World) -> None:
        deployment = SimDeployment(world, routes, servers)
        await deployment.start()
        await scenario(deployment)

    run(1, main, options=SwarmOptions())
