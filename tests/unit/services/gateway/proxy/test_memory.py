"""Tests that the proxy's parsing caches do not retain large input from untrusted clients."""

import gc
import tracemalloc

import pytest

from net.http import HttpLimits
from services.gateway.auth.options import AuthOptions
from services.gateway.limits.options import RateLimitOptions
from services.gateway.routing.route import Route
from tests.unit.services.gateway.proxy.local_proxy import respond_with, running_proxy

pytestmark = pytest.mark.slow

LARGE = 30_000


async def test_large_heads_are_not_cached() -> None:
    route = Route(
        path="/*",
        upstream="u",
        auth=AuthOptions(api_keys="authorization", headers={"x-user": "sub"}),
        rate_limits=(RateLimitOptions(quota=1000, by="header:x-key"),),
    )
    async with running_proxy(respond_with(b""), route, limits=HttpLimits()) as run:

        async def ask(count: int) -> int:
            for number in range(count):
                fields = b"x-key: %d%b\r\nauthorization: a\r\n" % (number, b"a" * LARGE)
                reply = await run.request(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n%b\r\n" % fields)
                assert reply.startswith(b"HTTP/1.1 401"), reply
            gc.collect()
            return tracemalloc.get_traced_memory()[0]

        tracemalloc.start()
        try:
            before = await ask(5)
            assert await ask(100) - before < 20 * LARGE
        finally:
            tracemalloc.stop()
