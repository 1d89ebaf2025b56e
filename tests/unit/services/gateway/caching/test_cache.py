"""Tests the cache of a running gateway in front of a scripted upstream."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from net.resilience import BreakerOptions
from services.gateway.caching.options import CacheOptions
from services.gateway.proxy.exchange import Exchange, Filter
from services.gateway.routing.route import Route
from services.gateway.upstreams.retries import RetryOptions
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, read_head, running_proxy
from tests.unit.services.gateway.stopped_clock import StoppedClock
from tests.waiting import until

FRESH = b"cache-control: max-age=10"
DEFAULTS = CacheOptions()


def reply(body: bytes = b"", *fields: bytes, status: int = 200) -> bytes:
    lines = b"".join(field + b"\r\n" for field in (*fields, b"content-length: %d" % len(body)))
    return b"HTTP/1.1 %d x\r\n%b\r\n%b" % (status, lines, body)


class ScriptedUpstream:
    """An upstream that responds while `may_answer` is set. An empty response closes the connection."""

    def __init__(self, *replies: bytes) -> None:
        self.replies = list(replies)
        """Each response is sent once, except that the last one repeats."""
        self.seen: list[bytes] = []
        self.may_answer = asyncio.Event()
        self.may_answer.set()

    async def __call__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            head = await read_head(reader)
            self.seen.append(head)
            await self.may_answer.wait()
            answer = self.replies.pop(0) if len(self.replies) > 1 else self.replies[0]
            if not answer:
                return
            writer.write(answer)


@contextlib.asynccontextmanager
async def running_cache(
    server: ScriptedUpstream, options: CacheOptions = DEFAULTS, cache_bytes: int = 1 << 20
) -> AsyncIterator[LocalProxy]:
    route = Route(path="/*", upstream="u", cache=options, timeout_ms=2000)
    async with running_proxy(server, route, clock=StoppedClock(), cache_bytes=cache_bytes) as run:
        yield run
        server.may_answer.set()


def request(*fields: bytes, method: bytes = b"GET", target: bytes = b"/a") -> bytes:
    lines = b"".join(field + b"\r\n" for field in (b"host: localhost", b"connection: close", *fields))
    return b"%b %b HTTP/1.1\r\n%b\r\n" % (method, target, lines)


async def test_fresh_response_is_served_from_cache_with_age() -> None:
    server = ScriptedUpstream(reply(b"one", FRESH, b"set-cookie: a=b"), reply(b"two", FRESH))
    async with running_cache(server) as run:
        first = await run.request(request())
        assert b"cache-status: orrery; fwd=miss; stored\r\n" in first
        assert b"set-cookie: a=b\r\n" in first
        run.advance_clock(3)
        again = await run.request(request())
        assert again.endswith(b"\r\n\r\none")
        assert b"age: 3\r\ncache-status: orrery; hit; ttl=7\r\n" in again
        assert b"set-cookie" not in again
        head = await run.request(request(method=b"HEAD"))
        assert b"content-length: 3\r\n" in head
        assert head.endswith(b"\r\n\r\n")
        part = await run.request(request(b"range: bytes=1-"))
        assert part.startswith(b"HTTP/1.1 206 ")
        assert b"content-range: bytes 1-2/3\r\n" in part
        assert part.endswith(b"\r\n\r\nne")
        assert (await run.request(request(b"range: bytes=3-"))).startswith(b"HTTP/1.1 416 ")
        assert len(server.seen) == 1
        run.advance_clock(8)
        assert (await run.request(request())).endswith(b"\r\n\r\ntwo")


async def test_stale_response_is_revalidated() -> None:
    one = reply(b"one", FRESH, b'etag: "1"', b"last-modified: Sun, 06 Nov 1994 08:49:37 GMT", b"x: old")
    server = ScriptedUpstream(one, reply(b"", b"x: new", b"set-cookie: a=b", FRESH, status=304))
    async with running_cache(server) as run:
        await run.request(request())
        run.advance_clock(11)
        confirmed = await run.request(request(b'if-none-match: "0"'))
        assert b'if-none-match: "1"\r\n' in server.seen[1]
        assert b"if-modified-since: Sun, 06 Nov 1994 08:49:37 GMT\r\n" in server.seen[1]
        assert b"x: new\r\n" in confirmed
        assert b"set-cookie: a=b\r\n" in confirmed
        assert confirmed.endswith(b"\r\n\r\none")
        unchanged = await run.request(request(b'if-none-match: "1"'))
        assert unchanged.startswith(b"HTTP/1.1 304 ")
        assert b'etag: "1"\r\n' in unchanged
        assert b"set-cookie" not in unchanged
        assert len(server.seen) == 2


async def test_revalidated_response_is_not_shared_across_variants() -> None:
    confirmation = reply(b"", b"vary: accept-language", FRESH, status=304)
    server = ScriptedUpstream(reply(b"one", FRESH, b'etag: "1"'), confirmation, reply(b"eins", FRESH))
    async with running_cache(server) as run:
        await run.request(request())
        run.advance_clock(11)
        server.may_answer.clear()
        english = asyncio.create_task(run.request(request(b"accept-language: en")))
        await until(lambda: len(server.seen) == 2)
        german = asyncio.create_task(run.request(request(b"accept-language: de")))
        await until(lambda: run.store.counts["collapsed"] == 1)
        server.may_answer.set()
        assert (await english).endswith(b"\r\n\r\none")
        assert (await german).endswith(b"\r\n\r\neins")


async def test_concurrent_misses_collapse_into_one_request() -> None:
    server = ScriptedUpstream(reply(b"one", FRESH))
    server.may_answer.clear()
    async with running_cache(server) as run:
        clients = [asyncio.create_task(run.request(request())) for _ in range(20)]
        counts = run.store.counts
        await until(lambda: counts["collapsed"] == 19)
        server.may_answer.set()
        assert {(await client).partition(b"\r\n\r\n")[2] for client in clients} == {b"one"}
        assert len(server.seen) == 1


OLD = b"last-modified: Sun, 06 Nov 1994 08:49:37 GMT"


@pytest.mark.parametrize(
    "says",
    [
        [b"cache-control: private, max-age=10"],
        [FRESH, b"vary: x"],
        [],
        [b'etag: "1"'],
        [b'etag: "1"', b"cache-control: no-cache"],
        [b'etag: "1"', b"cache-control: max-age=0, must-revalidate"],
        [b'etag: "1"', b"cache-control: public, no-cache"],
        [OLD],
    ],
)
async def test_unshareable_response_is_not_given_to_collapsed_requests(says: list[bytes]) -> None:
    """Each collapsed request gets its own response."""
    server = ScriptedUpstream(*(reply(b"%d" % number, *says) for number in range(9)))
    server.may_answer.clear()
    async with running_cache(server) as run:
        clients = [asyncio.create_task(run.request(request(b"x: %d" % number))) for number in range(5)]
        await until(lambda: run.store.counts["collapsed"] == 4)
        server.may_answer.set()
        bodies = [(await client).partition(b"\r\n\r\n")[2] for client in clients]
        assert sorted(bodies) == [b"0", b"1", b"2", b"3", b"4"]
        assert len(server.seen) == 5


@pytest.mark.parametrize("says", [b'etag: "1"', OLD, b"expires: Sun, 06 Nov 2094 08:49:37 GMT"])
async def test_response_without_cache_control_is_not_shared_across_cookies(says: bytes) -> None:
    """Covers later requests, a 304 for another user's ETag, and upstream failures."""
    server = ScriptedUpstream(reply(b"ann's", says))
    async with running_cache(server) as run:
        assert (await run.request(request(b"cookie: ann"))).endswith(b"ann's")
        server.replies = [reply(b"eve's", says)]
        assert (await run.request(request(b"cookie: eve"))).endswith(b"eve's")
        assert b"if-" not in server.seen[1]
        await run.request(request())
        asked = len(server.seen)
        run.advance_clock(2)
        server.replies = [reply(b"no", status=503)]
        assert (await run.request(request(b"cookie: bob"))).endswith(b"no")
        assert len(server.seen) > asked


async def test_public_no_cache_response_is_revalidated_per_request() -> None:
    headers = b"cache-control: public, no-cache"
    server = ScriptedUpstream(
        reply(b"one", headers, b'etag: "1"'), reply(b"", headers, status=304), reply(b"two", headers)
    )
    async with running_cache(server) as run:
        await run.request(request())
        server.may_answer.clear()
        clients = [asyncio.create_task(run.request(request())) for _ in range(2)]
        await until(lambda: len(server.seen) == 3)
        server.may_answer.set()
        assert {(await client)[-3:] for client in clients} == {b"one", b"two"}


async def test_vary_applies_to_headers_added_by_filters() -> None:
    class Naming(Filter):
        def on_request(self, exchange: Exchange) -> None:
            exchange.lines += b"x-user: %b\r\n" % users.pop()

    users = [b"ann", b"eve", b"ann"]
    server = ScriptedUpstream(reply(b"one", FRESH, b"vary: x-user"), reply(b"two", FRESH, b"vary: x-user"))
    async with running_proxy(server, Route(path="/*", upstream="u", cache=DEFAULTS), filters=(Naming(),)) as run:
        assert [(await run.request(request()))[-3:] for _ in range(3)] == [b"one", b"two", b"one"]


async def test_response_streams_to_all_collapsed_clients() -> None:
    may_end = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\n" + FRESH + b"\r\ncontent-length: 6\r\n\r\none")
        await may_end.wait()
        writer.write(b"two")

    route = Route(path="/*", upstream="u", cache=CacheOptions())
    async with running_proxy(serve, route) as run:
        readers = []
        for _ in range(3):
            reader, writer = await run.connect()
            writer.write(request())
            assert b"200" in await read_head(reader)
            assert await reader.readexactly(3) == b"one"
            readers.append((reader, writer))
        readers.pop(0)[1].close()  # The other clients continue after the first one disconnects.
        await until(lambda: len(run.proxy) == 2)
        may_end.set()
        for reader, writer in readers:
            assert await reader.read() == b"two"
            writer.close()
        assert (await run.request(request())).endswith(b"onetwo")


@pytest.mark.parametrize("failing", [reply(b"no", status=503), b"", b"garbage\r\n\r\n"])
async def test_stale_response_is_served_on_upstream_error(failing: bytes) -> None:
    server = ScriptedUpstream(reply(b"one", FRESH), failing)
    async with running_cache(server, CacheOptions(stale_s=60)) as run:
        await run.request(request())
        run.advance_clock(11)
        assert (await run.request(request())).endswith(b"\r\n\r\none")
        asked = len(server.seen)
        assert (await run.request(request())).endswith(b"\r\n\r\none")
        assert len(server.seen) == asked  # The failing upstream is not retried for a second.
        run.advance_clock(60)
        assert not (await run.request(request())).endswith(b"\r\n\r\none")


async def test_stale_while_revalidate() -> None:
    server = ScriptedUpstream(
        reply(b"one", b"cache-control: max-age=10, stale-while-revalidate=5"), reply(b"two", FRESH)
    )
    async with running_cache(server) as run:
        await run.request(request())
        run.advance_clock(12)
        server.may_answer.clear()
        for _ in range(3):
            assert (await run.request(request())).endswith(b"\r\n\r\none")
        server.may_answer.set()
        await until(lambda: not run.store.fetches)
        assert (await run.request(request())).endswith(b"\r\n\r\ntwo")
        assert len(server.seen) == 2


async def test_successful_unsafe_method_invalidates_cached_responses() -> None:
    changed = reply(b"", b"location: /b", b"content-location: http://localhost/c", status=201)
    server = ScriptedUpstream(reply(b"old", FRESH))
    async with running_cache(server) as run:
        for target in (b"/a", b"/b", b"/c", b"/d"):
            await run.request(request(target=target))
        server.replies = [reply(status=500)]
        await run.request(request(method=b"POST"))
        assert (await run.request(request())).endswith(b"old")
        server.replies = [changed, reply(b"new", FRESH)]
        await run.request(request(method=b"POST"))
        for target in (b"/a", b"/b", b"/c"):
            assert (await run.request(request(target=target))).endswith(b"new")
        assert (await run.request(request(target=b"/d"))).endswith(b"old")


async def test_response_requested_before_invalidation_is_not_stored() -> None:
    server = ScriptedUpstream(reply(b"old", FRESH))
    server.may_answer.clear()
    async with running_cache(server) as run:
        asking = asyncio.create_task(run.request(request()))
        await until(lambda: len(server.seen) == 1)
        (fetches,) = run.store.fetches.values()
        run.store.invalidate(next(iter(run.store.fetches)))
        assert fetches[0].is_outdated
        server.may_answer.set()
        assert (await asking).endswith(b"old")
        server.replies = [reply(b"new", FRESH)]
        assert (await run.request(request())).endswith(b"new")


async def test_purging() -> None:
    server = ScriptedUpstream(reply(b"old", FRESH))
    async with running_cache(server, CacheOptions(purges=True)) as run:
        for target in (b"/a", b"/a/1", b"/a/2", b"/b"):
            await run.request(request(target=target))
        assert b"1 URLs" in await run.request(request(method=b"PURGE", target=b"/a"))
        assert b"2 URLs" in await run.request(request(method=b"PURGE", target=b"/a/*"))
        assert b"0 URLs" in await run.request(request(method=b"PURGE", target=b"/a/*"))
        assert len(run.store.resources) == 1


async def test_only_if_cached() -> None:
    server = ScriptedUpstream(reply(b"one", FRESH))
    async with running_cache(server) as run:
        only = request(b"cache-control: only-if-cached")
        assert (await run.request(only)).startswith(b"HTTP/1.1 504 ")
        await run.request(request())
        assert (await run.request(only)).endswith(b"one")


async def test_oversized_response_bypasses_cache() -> None:
    chunks = b"".join(b"%x\r\n%b\r\n" % (1000, bytes([65 + each]) * 1000) for each in range(20))
    head = b"HTTP/1.1 200 x\r\n" + FRESH + b"\r\ntransfer-encoding: chunked\r\n\r\n"
    server = ScriptedUpstream(head + chunks + b"0\r\n\r\n", reply(bytes(20_000), FRESH))
    async with running_cache(server, CacheOptions(object_bytes_max=9999)) as run:
        found = await run.request(request())
        assert all(bytes([65 + each]) * 1000 in found for each in range(20))
        assert (await run.request(request())).endswith(bytes(20_000))
        await run.request(request())
        assert len(server.seen) == 3
        assert run.store.arriving_bytes == 0


@pytest.mark.parametrize("is_stored", [True, False])
async def test_large_response_respects_slow_client_backpressure(is_stored: bool) -> None:
    body = bytes(range(256)) * 32_768
    server = ScriptedUpstream(reply(body, FRESH))
    async with running_cache(server, CacheOptions(object_bytes_max=16 << 20), cache_bytes=64 << 20) as run:
        if is_stored:
            await run.request(request())
        slow = [await run.connect() for _ in range(3)]
        for _, writer in slow:
            writer.write(request())
        await until(lambda: run.proxy.is_congested)
        assert (await run.request(request())).endswith(body)
        slow.pop()[1].close()
        for reader, writer in slow:
            assert (await reader.read()).endswith(body)
            writer.close()
        assert len(server.seen) == 1


async def test_fetch_is_cancelled_when_last_client_disconnects() -> None:
    server = ScriptedUpstream(reply(b"one", FRESH))
    server.may_answer.clear()
    async with running_cache(server) as run:
        clients = [await run.connect() for _ in range(2)]
        for _, writer in clients:
            writer.write(request())
        await until(lambda: run.store.counts["collapsed"] == 1)
        for _, writer in clients:
            assert run.store.fetches
            writer.close()
            await until(lambda: len(run.proxy) <= 1)
        await until(lambda: not run.store.fetches and not run.upstream.servers[0].in_flight)


async def test_unresponsive_upstream_times_out_all_clients() -> None:
    server = ScriptedUpstream(reply(b"one", FRESH))
    server.may_answer.clear()
    async with running_cache(server) as run:
        clients = [asyncio.create_task(run.request(request())) for _ in range(3)]
        await until(lambda: run.store.counts["collapsed"] == 2)
        run.advance_clock(3)
        assert {(await client)[:13] for client in clients} == {b"HTTP/1.1 504 "}


async def test_stale_response_is_served_while_circuit_is_open() -> None:
    server = ScriptedUpstream(reply(b"one", FRESH), reply(status=500))
    breaker = BreakerOptions(failure_share=0.5, calls_min=2, open_s=30)
    clock = StoppedClock()
    route = Route(path="/*", upstream="u", cache=CacheOptions(), retries=RetryOptions(attempts=1))
    async with running_proxy(server, route, clock=clock, breaker=breaker) as run:
        await run.request(request())
        run.advance_clock(11)
        for number in range(5):
            assert (await run.request(request(target=b"/%d" % number)))[9:12] in (b"500", b"503")
        asked = len(server.seen)
        assert asked < 6
        assert (await run.request(request())).endswith(b"\r\n\r\none")
        assert len(server.seen) == asked


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (b"x-forwarded-proto: http", b"x-forwarded-proto: https"),
        (b"x-forwarded-host: a.example", b"x-forwarded-host: b.example, a.example"),
        (b"x-forwarded-prefix: /a", b"x-forwarded-prefix: /b"),
        (b"forwarded: for=1.2.3.4;proto=http;host=a", b'forwarded: for=1.2.3.4; proto=https;host="a"'),
    ],
)
async def test_trusted_forwarded_headers_are_part_of_cache_key(first: bytes, second: bytes) -> None:
    for trusted, bodies in (("127.0.0.0/8", [b"one", b"two", b"one"]), ("10.0.0.0/8", [b"one"] * 3)):
        server = ScriptedUpstream(reply(b"one", FRESH), reply(b"two", FRESH))
        async with running_proxy(server, Route(path="/*", upstream="u", cache=DEFAULTS), trusted=trusted) as run:
            found = [(await run.request(request(field)))[-3:] for field in (first, second, first)]
        assert found == bodies


async def test_absolute_form_target_shares_cache_entry() -> None:
    server = ScriptedUpstream(reply(b"one", FRESH))
    async with running_cache(server) as run:
        await run.request(request())
        await run.request(request(target=b"http://localhost/a"))
        assert len(server.seen) == 1


async def test_requests_for_private_response_collapse_only_once() -> None:
    server = ScriptedUpstream(reply(b"one", b"cache-control: private"))
    async with running_cache(server) as run:
        counts = run.store.counts
        for number in range(30):
            await run.request(request(target=b"/%d" % number))
        assert len(run.store.resources) == 0
        for _ in range(2):
            server.may_answer.clear()
            clients = [asyncio.create_task(run.request(request())) for _ in range(3)]
            await until(lambda: counts["miss"] + counts["collapsed"] - 30 in (3, 8))
            server.may_answer.set()
            for client in clients:
                await client
        assert counts["collapsed"] == 2


async def test_hop_by_hop_header_does_not_select_variant() -> None:
    server = ScriptedUpstream(reply(b"default", FRESH, b"vary: x-lang"), reply(b"english", FRESH, b"vary: x-lang"))
    async with running_cache(server) as run:
        hidden = b"GET /a HTTP/1.1\r\nhost: localhost\r\nconnection: close, x-lang\r\nx-lang: en\r\n\r\n"
        assert (await run.request(hidden)).endswith(b"default")
        assert (await run.request(request(b"x-lang: en"))).endswith(b"english")
