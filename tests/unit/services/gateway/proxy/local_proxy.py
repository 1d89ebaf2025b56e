"""A proxy on real sockets in front of a scripted upstream."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from ipaddress import ip_network

from cluster.discovery import StaticSource
from cluster.oidc.options import IssuerOptions, LoginOptions
from cluster.pipeline import Pipeline
from net.http import HttpLimits
from net.resilience import BreakerOptions, BulkheadOptions, PoolOptions
from runtime import Clock
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.gateway.auth.browser_tokens import token_parameter_pattern
from services.gateway.auth.providers import AuthProviders
from services.gateway.caching.store import ResponseStore
from services.gateway.chain import ChainContext, RouteChain, build_route_chains
from services.gateway.proxy.compiled_routes import CompiledRoutes
from services.gateway.proxy.exchange import Filter
from services.gateway.proxy.server import Proxy
from services.gateway.proxy.upstream import Upstream
from services.gateway.routing.route import Route, RouteFile, UpstreamSpec
from services.gateway.routing.table import RouteTable
from services.gateway.upstreams.balancing import BalancingOptions
from tests.waiting import until

LIMITS = HttpLimits(header_bytes_max=2000, headers_max=20, body_bytes_max=1 << 30, receive_s_max=0.5, idle_s_max=5.0)
POOL = PoolOptions()
BALANCING = BalancingOptions()
SYSTEM_CLOCK = SystemClock()
ConnectionHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class LocalProxy:
    """A running proxy with its upstream and response cache."""

    def __init__(self, proxy: Proxy, upstream: Upstream, store: ResponseStore) -> None:
        self.proxy = proxy
        self.store = store
        self.upstream = upstream

    def advance_clock(self, seconds: float) -> None:
        """Advances the proxy's manual clock, and checks the timeouts immediately.

        The proxy reads its clock only in that check. A later check would charge the jump to a request in flight.
        """
        self.proxy.clock.now_s += seconds
        self.proxy._sweep_timer.cancel()
        self.proxy._check_timeouts()

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        host, port = self.proxy.address.rsplit(":", 1)
        return await asyncio.open_connection(host, int(port))

    async def request(self, request: bytes) -> bytes:
        """Sends a request and reads until the proxy closes the connection."""
        reader, writer = await self.connect()
        writer.write(request)
        try:
            async with asyncio.timeout(10):
                return await reader.read()
        finally:
            writer.close()


@contextlib.asynccontextmanager
async def running_proxy(
    serve: ConnectionHandler,
    *routes: Route,
    limits: HttpLimits = LIMITS,
    filters: tuple[Filter, ...] = (),
    addresses: tuple[str, ...] = (),
    service: str = "",
    connections_max: int = 100,
    trusted: str = "10.0.0.0/8",
    clock: Clock = SYSTEM_CLOCK,
    breaker: BreakerOptions | None = None,
    bulkhead: BulkheadOptions | None = None,
    pool: PoolOptions = POOL,
    tls: ssl.SSLContext | None = None,
    issuers: dict[str, IssuerOptions] | None = None,
    logins: dict[str, LoginOptions] | None = None,
    api_keys_file: str = "",
    cache_bytes: int = 1 << 20,
    held_bytes_max: int = 0,
    balancing: BalancingOptions = BALANCING,
    receives_credentials: bool | None = None,
    others: dict[str, Upstream] | None = None,
    pipeline: Pipeline | None = None,
) -> AsyncIterator[LocalProxy]:
    """Runs a proxy in front of a server that calls `serve` for each connection.

    `addresses` precede that server in the upstream's list. `service` is the upstream's name in the registry.
    Routes refer to that upstream as `u`, and can also use the running upstreams in `others`.
    """

    open_: set[asyncio.StreamWriter] = set()

    async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        open_.add(writer)
        with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            await serve(reader, writer)
        writer.close()
        open_.discard(writer)

    server = await asyncio.start_server(handle_connection, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    addresses = (*addresses, f"127.0.0.1:{port}")
    spec = UpstreamSpec(
        service=service,
        addresses=() if service else addresses,
        connections_max=connections_max,
        breaker=breaker,
        bulkhead=bulkhead,
        pool=pool,
        held_bytes_max=held_bytes_max,
        balancing=balancing,
        receives_credentials=receives_credentials,
    )
    net = EventLoopNet()
    upstream = Upstream("u", spec, StaticSource(addresses), net, SystemRandomness())
    upstream.start()
    proxy = Proxy(net, clock, "127.0.0.1:0", limits, trusted=[ip_network(trusted)], tls=tls, pipeline=pipeline)
    upstreams = {"u": upstream, **(others or {})}
    specs = {name: each.spec for name, each in upstreams.items()}
    file = RouteFile(routes or (Route(path="/*", upstream="u"),), specs, issuers or {}, logins=logins or {})
    trust = AuthProviders(net, clock, api_keys_file)
    store = ResponseStore(cache_bytes)
    made = build_route_chains(file, upstreams, ChainContext(clock, SystemRandomness(), trust, replies=store))
    chains = [
        RouteChain(each.route, each.handler, (*each.filters, *filters), each.watching, speaks_json=each.speaks_json)
        for each in made
    ]
    table = RouteTable((chain.route, chain) for chain in chains)
    proxy.routing = CompiledRoutes(table, chains, upstreams, token_parameter_pattern(file))
    await proxy.start()
    trusting = asyncio.create_task(trust.run())
    try:
        yield LocalProxy(proxy, upstream, store)
    finally:
        await proxy.stop(0.2)
        trusting.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await trusting
        await upstream.close()
        upstream.abort()
        server.close()
        await until(lambda: not open_)


async def read_head(reader: asyncio.StreamReader) -> bytes:
    return await reader.readuntil(b"\r\n\r\n")


def respond_with(reply: bytes, seen: list[bytes] | None = None) -> ConnectionHandler:
    """Returns a handler that sends `reply` to each bodyless request, and appends the request head to `seen`."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await read_head(reader)
            if seen is not None:
                seen.append(head)
            writer.write(reply)

    return serve
