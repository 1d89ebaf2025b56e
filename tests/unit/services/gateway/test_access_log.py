import json

from services.gateway.access_log import AccessLog
from tests.unit.services.gateway.proxy.local_proxy import respond_with, running_proxy
from tests.unit.services.gateway.proxy.test_requests import OK
from tests.unit.services.gateway.stopped_clock import StoppedClock


async def test_log_line_records_request_outcome() -> None:
    written: list[bytes] = []

    async def append(data: bytes) -> None:
        written.append(data)

    async with running_proxy(respond_with(OK)) as run:
        log = run.proxy.access_log = AccessLog(append, StoppedClock())
        await run.request(b"GET /a?b HTTP/1.1\r\nHost: a\r\nUser-Agent: me\r\nConnection: close\r\n\r\n")
        await run.request(b"GET /a/../b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        await log.flush()
        server = run.upstream.servers[0].address
    passed, refused = (json.loads(line) for line in b"".join(written).splitlines())
    assert passed.pop("time").endswith("Z")
    assert passed.pop("ms") >= 0
    assert passed == {
        "client": "127.0.0.1", "user": "", "method": "GET", "host": "a", "target": "/a?b", "status": 200, "bytes": 2,
        "route": "/*", "server": server, "attempts": 1, "why": "", "agent": "me", "request_id": "",
    }  # fmt: skip
    assert (refused["status"], refused["server"], refused["why"]) == (400, "", "the path contains a . or .. segment")


async def test_credentials_in_the_query_are_not_logged() -> None:
    written: list[bytes] = []

    async def append(data: bytes) -> None:
        written.append(data)

    async with running_proxy(respond_with(OK)) as run:
        log = run.proxy.access_log = AccessLog(append, StoppedClock())
        query = b"token=a&next_token=b&X-Amz-Security-Token=c&X-Amz-Signature=d&Signature=e&x-amz-security-token=f"
        query += b"&%74oken=g&t%6Fke%6e=h&X%2DAmz-Signature=i"
        await run.request(b"GET /?%b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n" % query)
        await log.flush()
    logged = json.loads(b"".join(written))["target"]
    version_4 = "X-Amz-Security-Token=...&X-Amz-Signature=..."
    version_2 = "Signature=...&x-amz-security-token=..."
    encoded = "%74oken=...&t%6Fke%6e=...&X%2DAmz-Signature=..."
    assert logged == f"/?token=...&next_token=b&{version_4}&{version_2}&{encoded}"


async def test_log_records_client_address_behind_trusted_proxy() -> None:
    written: list[bytes] = []

    async def append(data: bytes) -> None:
        written.append(data)

    async with running_proxy(respond_with(OK), trusted="127.0.0.0/8") as run:
        log = run.proxy.access_log = AccessLog(append, StoppedClock())
        said = b"X-Forwarded-For: 198.51.100.7\r\nX-Forwarded-Host: shop.example\r\n"
        assert b" 200 " in await run.request(
            b"GET / HTTP/1.1\r\nHost: www.example.com\r\n" + said + b"Connection: close\r\n\r\n"
        )
        await log.flush()
    line = json.loads(b"".join(written))
    assert (line["client"], line["host"]) == ("198.51.100.7", "shop.example")


async def test_full_disk_drops_log_lines_but_not_requests() -> None:
    async def append(data: bytes) -> None:
        raise OSError(28, "No space left on device")

    async with running_proxy(respond_with(OK)) as run:
        log = run.proxy.access_log = AccessLog(append, StoppedClock())
        for lost in (1, 2):
            assert (await run.request(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")).endswith(b"ok")
            await log.flush()
            assert log.dropped_lines == lost
