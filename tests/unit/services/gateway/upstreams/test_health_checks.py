import asyncio

import msgspec
import pytest

from net.resilience import HealthCheckState
from net.rpc import create_server, listen
from net.rpc.standard_services import add_standard_services
from runtime import Runtime
from runtime.real import EventLoopNet, SystemRandomness
from runtime.sim import SwarmOptions, World, run
from services.gateway.upstreams.health_checks import HealthChecker, HealthOptions
from tests.waiting import until


class Server:
    def __init__(self, name: str) -> None:
        self.address = f"{name}:80"
        self.name = name
        self.health = HealthCheckState(failures=2, successes=2)


def test_health_check_sends_configured_host() -> None:
    def host(options: HealthOptions) -> bytes:
        head = options.build_request("http", "10.0.0.1:8080", "shop.test").head
        return head.partition(b"Host: ")[2].partition(b"\r\n")[0]

    assert host(HealthOptions(path="/up")) == b"shop.test:8080"
    assert host(HealthOptions(path="/up", host="www.shop.test")) == b"www.shop.test"


def test_servers_are_checked_periodically() -> None:
    """One server is healthy, one returns 503 for a while, and one never responds and is later removed."""
    replies = {"good": b"204 No Content", "bad": b"503 No", "silent": b""}
    seen: list[bytes] = []
    told: list[tuple[str, bool]] = []

    def boot(world: World, name: str) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            seen.append(await reader.readuntil(b"\r\n\r\n"))
            if replies[name]:
                writer.write(b"HTTP/1.1 " + replies[name] + b"\r\n\r\n")
            else:
                await reader.read()
            writer.close()

        async def listen(runtime: Runtime) -> None:
            await (await asyncio.start_server(serve, "0.0.0.0", 80)).serve_forever()

        world.host(name).boot(listen)

    async def scenario(world: World) -> None:
        for name in replies:
            boot(world, name)

        async def check(runtime: Runtime) -> None:
            options = HealthOptions(path="/up?deep", interval_ms=1000, timeout_ms=500)
            checker = HealthChecker(options, runtime.net, runtime.random, None, lambda *change: told.append(change))
            servers = {name: Server(name) for name in replies}
            checker.set_servers(list(servers.values()))
            await asyncio.sleep(4)
            assert [each.health.is_healthy for each in servers.values()] == [True, False, False]
            replies["bad"] = b"200 OK"
            checker.set_servers([servers["good"], servers["bad"]])
            asked = len(told)
            await asyncio.sleep(4)
            assert [each.health.is_healthy for each in servers.values()] == [True, True, False]
            assert "silent:80" not in {address for address, _ in told[asked:]}
            await checker.close()

        await world.host("gateway").boot(check)

    run(1, scenario, options=SwarmOptions())
    assert [address for address, has_changed in told if has_changed].count("bad:80") == 2
    assert b"GET /up?deep HTTP/1.1\r\n" in seen[0]
    assert b"Host: bad\r\n" in b"".join(seen)


@pytest.mark.parametrize("path", ["healthz", "/a b", "/a\r\nb: c"])
def test_invalid_path_is_rejected(path: str) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert({"path": path}, HealthOptions)


async def test_grpc_servers_use_grpc_health_protocol() -> None:
    grpc = create_server(net=EventLoopNet())
    health = await add_standard_services(grpc, [])
    server = Server("a")
    server.address = f"127.0.0.1:{await listen(grpc, '127.0.0.1:0')}"
    server.name = "127.0.0.1"
    checker = HealthChecker(
        HealthOptions(interval_ms=100), EventLoopNet(), SystemRandomness(), None, lambda address, has_changed: None
    )
    checker.set_servers([server])
    await until(lambda: not server.health.is_healthy)
    await health.set_serving(ready=True)
    await until(lambda: server.health.is_healthy)
    await checker.close()
    await grpc.stop(None)
