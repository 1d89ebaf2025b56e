"""Tests the sandbox on the responses of S3, for the routes of a routes file."""

import asyncio

import pytest

from services.gateway.caching.options import CacheOptions
from services.gateway.routing.route import Route
from tests.unit.services.gateway.proxy.local_proxy import running_proxy

SANDBOX = b"content-security-policy: sandbox\r\n"


async def serve_page(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.readuntil(b"\r\n\r\n")
    writer.write(b"HTTP/1.1 200 OK\r\ncache-control: max-age=60\r\ncontent-length: 4\r\n\r\npage")


def get(host: str, lines: str = "") -> bytes:
    return f"GET /bucket/page HTTP/1.1\r\nhost: {host}\r\n{lines}connection: close\r\n\r\n".encode()


@pytest.mark.parametrize(
    ("host", "is_sandboxed"), [("site.localhost", False), ("localhost", True), ("127.0.0.1", True)]
)
async def test_only_a_site_with_its_own_origin_is_not_sandboxed(host, is_sandboxed):
    async with running_proxy(serve_page, Route(path="/*", hosts=(host,), upstream="u"), service="objects") as proxy:
        response = await proxy.request(get(host))
    assert (response.endswith(b"page"), SANDBOX in response) == (True, is_sandboxed)


async def test_cached_responses_are_sandboxed():
    route = Route(path="/*", upstream="u", cache=CacheOptions())
    async with running_proxy(serve_page, route, service="objects") as proxy:
        responses = [await proxy.request(get("localhost", lines)) for lines in ("", "", "range: bytes=0-1\r\n")]
        assert proxy.store.counts["hit"] == 2
    assert [(each[9:12], each.count(SANDBOX)) for each in responses] == [(b"200", 1), (b"200", 1), (b"206", 1)]
