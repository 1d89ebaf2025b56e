"""Tests that the upstream, the client and the access log see one ID per request, in every protocol."""

import asyncio
import json
import re

import pytest

from runtime.real import SystemClock, SystemRandomness
from services.gateway.access_log import AccessLog
from services.gateway.caching.options import CacheOptions
from services.gateway.header_edits import HeaderEdits
from services.gateway.proxy.request_ids import RequestIds
from services.gateway.routing.route import Route
from structures.ids import parse_uuid7
from tests.unit.services.gateway.http2.client import GET, POST, http2_client
from tests.unit.services.gateway.http2.test_websocket import CONNECT, UPGRADE_REQUEST, Echo, gateway
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, read_head, respond_with, running_proxy
from tests.waiting import until

RESPONSE = b"HTTP/1.1 200 OK\r\nX-Request-ID: upstream\r\ncache-control: max-age=600\r\ncontent-length: 0\r\n\r\n"
REQUEST = b"GET / HTTP/1.1\r\nhost: a\r\n%bconnection: close\r\n\r\n"
PROTOCOLS = pytest.mark.parametrize("protocol", ["http/1.1", "h2"])


class Logged:
    """Enables request IDs on a running proxy and collects its access log."""

    def __init__(self, run: LocalProxy) -> None:
        self._data = b""
        self._log = run.proxy.access_log = AccessLog(self._append, SystemClock())
        run.proxy.request_ids = RequestIds(SystemClock(), SystemRandomness())

    async def _append(self, data: bytes) -> None:
        self._data += data

    async def ids(self) -> list[bytes]:
        await self._log.flush()
        return [json.loads(line)["request_id"].encode() for line in self._data.splitlines()]


def ids_in(*heads: bytes) -> list[bytes]:
    return re.findall(rb"(?i)\nx-request-id: *([^\r]*)", b"".join(heads))


def assert_generated(ids: list[bytes], count: int) -> None:
    assert len(ids) == len({parse_uuid7(each.decode()) for each in ids}) == count


@PROTOCOLS
async def test_identical_requests_get_different_ids(protocol: str) -> None:
    seen: list[bytes] = []
    async with gateway(respond_with(RESPONSE, seen), protocol) as run, http2_client(run.proxy.address) as client:
        log = Logged(run)
        ids = []
        reader, writer = await run.connect()
        for _ in range(5):  # Repeated requests take the cached fast paths.
            writer.write(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            ids += ids_in(await read_head(reader))
            ids.append((await client.request()).fields[b"x-request-id"])
        writer.close()
        assert ids == ids_in(*seen) == await log.ids()
    assert_generated(ids, 10)


@PROTOCOLS
@pytest.mark.parametrize(
    ("values", "is_kept"),
    [
        ([b"job-7/step:2"], True),
        ([b"a" * 126], True),
        ([b"a" * 127], True),
        ([b"a" * 128], True),
        ([b"a" * 129], False),
        ([b""], False),
        ([b'a "b"'], False),
        ([b"\xff"], False),
        ([b"a", b"b"], False),
    ],
)
async def test_only_a_well_formed_id_is_kept(protocol: str, values: list[bytes], is_kept: bool) -> None:
    seen: list[bytes] = []
    async with gateway(respond_with(RESPONSE, seen), protocol) as run, http2_client(run.proxy.address) as client:
        log = Logged(run)
        ids = ids_in(await run.request(REQUEST % b"".join(b"X-Request-Id: %b\r\n" % each for each in values)))
        ids.append(
            (await client.request((*GET, *((b"x-request-id", each) for each in values)))).fields[b"x-request-id"]
        )
        assert ids == ids_in(*seen) == await log.ids()
    if is_kept:
        assert ids == values * 2
    else:
        assert_generated(ids, 2)


async def test_an_id_that_connection_names_is_not_forwarded() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(RESPONSE, seen)) as run:
        Logged(run)
        ids = ids_in(await run.request(REQUEST % b"connection: x-request-id\r\nx-request-id: hop\r\n"))
    assert ids == ids_in(*seen)
    assert_generated(ids, 1)


async def test_cached_and_coalesced_responses_carry_the_id_of_their_own_request() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(RESPONSE, seen), Route(path="/*", upstream="u", cache=CacheOptions())) as run:
        Logged(run)
        responses = await asyncio.gather(
            *(run.request(REQUEST % (b"x-request-id: %d\r\n" % each)) for each in range(4))
        )
        assert ids_in(*responses) == [b"0", b"1", b"2", b"3"]
        assert_generated(ids_in(await run.request(REQUEST % b""), await run.request(REQUEST % b"")), 2)
    assert len(seen) == 1


async def test_the_gateways_own_errors_have_ids() -> None:
    async with running_proxy(respond_with(RESPONSE), Route(path="/a", upstream="u")) as run:
        log = Logged(run)
        ids = ids_in(await run.request(REQUEST % b""), await run.request(REQUEST % b"malformed\r\n"))
        async with http2_client(run.proxy.address) as client:
            malformed = await client.request((*GET[:3], (b":path", b"/a b")))
            call = await client.request((*POST, (b"content-type", b"application/grpc")), b"")
        assert (malformed.status, call.fields[b"grpc-status"]) == (b"400", b"12")
        ids += [malformed.fields[b"x-request-id"], call.fields[b"x-request-id"]]
        assert ids == await log.ids()
    assert_generated(ids, 4)


@PROTOCOLS
async def test_websocket_handshakes_have_ids(protocol: str) -> None:
    echo = Echo()
    async with gateway(echo.serve, protocol) as run, http2_client(run.proxy.address) as client:
        Logged(run)
        reader, writer = await run.connect()
        writer.write(UPGRADE_REQUEST + b"\r\n\r\n")
        ids = ids_in(await read_head(reader))
        reply = client.start_request(CONNECT)
        await until(reply.begun.is_set)
        ids.append(reply.fields[b"x-request-id"])
        writer.close()
    assert ids == ids_in(*echo.heads)
    assert_generated(ids, 2)


@pytest.mark.parametrize(
    ("edits", "expected"),
    [(HeaderEdits(remove=("X-Request-Id",)), []), (HeaderEdits(set={"x-request-id": "fixed"}), [b"fixed"])],
)
async def test_a_route_can_override_the_header(edits: HeaderEdits, expected: list[bytes]) -> None:
    seen: list[bytes] = []
    route = Route(path="/*", upstream="u", request_headers=edits, reply_headers=edits)
    async with running_proxy(respond_with(RESPONSE, seen), route) as run:
        log = Logged(run)
        assert ids_in(await run.request(REQUEST % b"")) == ids_in(*seen) == expected
        assert_generated(await log.ids(), 1)
