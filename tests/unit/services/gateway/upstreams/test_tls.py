"""Tests TLS upstreams behind a complete gateway process."""

import asyncio
import json
from pathlib import Path

import pytest

from cluster.service import run
from cluster.telemetry.config import AdminSection
from runtime.process import StopSignal
from services.gateway.config import GatewayConfig, GatewaySection
from services.gateway.main import GatewayService
from services.gateway.upstreams.tls import UpstreamTls
from tests.unit.free_ports import free_port
from tests.unit.net.http.scripted_servers import certificate, serving
from tests.unit.services.gateway.test_main import get
from tests.waiting import until

ROUTES = """
[upstreams.right]
addresses = ["localhost:{port}"]
tls = {{ca_file = "{file}", name = "right"}}
health = {{path = "/healthz", interval_ms = 100, failures = 1}}
[upstreams.wrong]
addresses = ["localhost:{port}"]
tls = {{ca_file = "{file}"}}
[upstreams.strange]
addresses = ["localhost:{port}"]
tls = {{name = "right"}}
[[routes]]
path = "/right"
upstream = "right"
[[routes]]
path = "/wrong"
upstream = "wrong"
[[routes]]
path = "/strange"
upstream = "strange"
"""


async def test_only_servers_with_the_right_certificate_get_requests(tmp_path: Path) -> None:
    listens, file = certificate(tmp_path, name="right", address=None)
    listen = f"127.0.0.1:{free_port()}"
    admin = f"127.0.0.1:{free_port()}"
    stop = StopSignal()

    async def status(path: str) -> int:
        try:
            reader, writer = await asyncio.open_connection(*listen.split(":"))
        except OSError:
            return 0
        writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        reply = await reader.read()
        writer.close()
        return int(reply.split()[1])

    async def passes() -> bool:
        return await status("/right") == 200

    async def is_checked() -> bool:
        state = json.loads(await get(admin, "/upstreams"))["right"]["servers"][0]["state"]
        assert state == "well"
        return checks.count(b"/healthz") > 1

    checks: list[bytes] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        checks.append((await reader.readuntil(b"\r\n\r\n")).split()[1])
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        writer.close()
        await writer.wait_closed()

    async with serving(answer, listens) as port:
        routes = tmp_path / "routes.toml"
        routes.write_text(ROUTES.format(port=port, file=file))
        section = GatewaySection(listen=listen, routes_file=str(routes))
        config = GatewayConfig(admin=AdminSection(admin), gateway=section)
        process = asyncio.create_task(run(GatewayService, config, stop))
        await until(passes)
        assert [await status(path) for path in ("/right", "/wrong", "/strange")] == [200, 502, 502]
        await until(is_checked)
        stop.set("the test is over")
        await process


def test_error_names_unusable_ca_file(tmp_path: Path) -> None:
    with pytest.raises(OSError, match=r"nowhere\.pem"):
        UpstreamTls(ca_file=str(tmp_path / "nowhere.pem")).context("http/1.1")
    (tmp_path / "empty.pem").write_text("nothing")
    with pytest.raises(ValueError, match=r"empty\.pem"):
        UpstreamTls(ca_file=str(tmp_path / "empty.pem")).context("http/1.1")
