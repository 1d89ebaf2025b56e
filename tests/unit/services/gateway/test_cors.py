"""Tests CORS preflight requests and response headers."""

import msgspec
import pytest

from services.gateway.auth.options import AuthOptions
from services.gateway.cors import CorsOptions
from services.gateway.routing.route import Route
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, respond_with, running_proxy

OK = (
    b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nAccess-Control-Allow-Origin: *\r\nVary: accept-encoding\r\n"
    b"Access-Control-Allow-Credentials: true\r\n\r\nok"
)
APP = b"https://app.example.org"
OTHER = b"https://evil.example"


def route(**options: object) -> Route:
    cors = CorsOptions(**({"origins": (APP.decode(), "https://*.pages.example.org:8443")} | options))  # type: ignore[arg-type]
    return Route(path="/*", methods=("PUT",), upstream="u", cors=cors)


async def send_request(proxy: LocalProxy, method: bytes, *lines: bytes) -> tuple[int, dict[str, list[str]]]:
    """Sends a request and returns the response's status and header values."""
    request = b"\r\n".join((method + b" / HTTP/1.1", b"host: x", b"connection: close", *lines, b"", b""))
    head = (await proxy.request(request)).decode().partition("\r\n\r\n")[0].splitlines()
    fields: dict[str, list[str]] = {}
    for name, _, value in (line.partition(": ") for line in head[1:]):
        fields.setdefault(name.lower(), []).append(value)
    return int(head[0].split()[1]), fields


def preflight(origin: bytes, method: bytes = b"PUT", headers: bytes = b"authorization, x-a") -> tuple[bytes, ...]:
    return (
        b"origin: " + origin,
        b"access-control-request-method: " + method,
        b"access-control-request-headers: " + headers,
    )


async def test_forwarded_preflight_needs_no_credentials() -> None:
    guarded = Route(path="/*", upstream="u", auth=AuthOptions(api_keys="x-api-key"))
    async with running_proxy(respond_with(OK), guarded) as proxy:
        status, fields = await send_request(proxy, b"OPTIONS", *preflight(APP))
        assert (status, fields["Access-Control-Allow-Origin".lower()]) == (200, ["*"])
        for more in (b"x-http-method-override: DELETE", b"content-length: 1"):
            assert (await send_request(proxy, b"OPTIONS", *preflight(APP), more))[0] == 401
        assert (await send_request(proxy, b"OPTIONS", b"origin: " + APP))[0] == 401


async def test_gateway_responds_to_preflight() -> None:
    guarded = route(credentials=True, max_age_s=60)
    auth = AuthOptions(api_keys="x-api-key")
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen), msgspec.structs.replace(guarded, auth=auth)) as proxy:
        status, fields = await send_request(proxy, b"OPTIONS", *preflight(APP))
        assert status == 204
        assert fields["access-control-allow-origin"] == [APP.decode()]
        assert fields["access-control-allow-credentials"] == ["true"]
        assert fields["access-control-allow-methods"] == ["PUT"]
        assert fields["access-control-allow-headers"] == ["authorization, x-a"]
        assert fields["access-control-max-age"] == ["60"]
        assert fields["vary"] == ["origin"]
        status, fields = await send_request(proxy, b"OPTIONS", *preflight(OTHER))
        assert "access-control-allow-origin" not in fields
        assert (await send_request(proxy, b"OPTIONS", *preflight(APP, b"DELETE")))[0] == 404
        assert (await send_request(proxy, b"OPTIONS", *preflight(APP, headers=b"a: b")))[0] == 400
        # The page can read the error response.
        status, fields = await send_request(proxy, b"PUT", b"origin: " + APP)
        assert (status, fields["access-control-allow-origin"]) == (401, [APP.decode()])
    assert not seen


@pytest.mark.parametrize(
    ("origin", "is_allowed"),
    [
        (APP, True),
        (b"https://a.pages.example.org:8443", True),
        (b"https://a.b.pages.example.org:8443", True),
        (b"https://a.pages.example.org", False),
        (b"https://pages.example.org:8443", False),
        (b"https://evil.example/.pages.example.org:8443", False),
        (b"https://appXexample.org", False),
        (APP + b".evil.example", False),
        (b"http://app.example.org", False),
        (b"null", False),
        (b"*", False),
        (b"", False),
        (None, False),
    ],
)
async def test_only_allowed_origins_get_cors_headers(origin: bytes | None, is_allowed: bool) -> None:
    async with running_proxy(respond_with(OK), route(exposed_headers=("x-total", "etag"))) as proxy:
        status, fields = await send_request(proxy, b"PUT", *([] if origin is None else [b"origin: " + origin]))
    assert status == 200
    assert fields["vary"] == ["accept-encoding", "origin"]
    assert "access-control-allow-credentials" not in fields
    if is_allowed and origin is not None:
        assert fields["access-control-allow-origin"] == [origin.decode()]
        assert fields["access-control-expose-headers"] == ["x-total, etag"]
    else:
        assert "access-control-allow-origin" not in fields


async def test_wildcard_origin_without_credentials() -> None:
    async with running_proxy(respond_with(OK), route(origins=("*",))) as proxy:
        _, fields = await send_request(proxy, b"PUT", b"origin: " + OTHER)
    assert fields["access-control-allow-origin"] == ["*"]
    assert fields["vary"] == ["accept-encoding"]


@pytest.mark.parametrize(
    "options",
    [
        {"origins": ("*",), "credentials": True},
        {"origins": ("https://a/",)},
        {"origins": ("a.org",)},
        {"origins": ("null",)},
    ],
)
def test_invalid_options_are_rejected(options: dict[str, object]) -> None:
    with pytest.raises(ValueError, match=r"origins|credentials"):
        route(**options)


async def test_preflight_is_forwarded_without_cors_options() -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(OK, seen), Route(path="/*", upstream="u")) as proxy:
        status, fields = await send_request(proxy, b"OPTIONS", *preflight(APP))
    assert (status, fields["access-control-allow-origin"]) == (200, ["*"])
    assert seen[0].startswith(b"OPTIONS / ")
