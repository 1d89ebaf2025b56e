"""Tests routing by the service name in an AWS signature."""

import pytest

from services.gateway.routing.defaults import DEFAULTS
from services.gateway.routing.document import parse_routes
from services.gateway.routing.route import Route
from services.gateway.routing.table import RouteTable
from tests.unit.services.gateway.proxy.local_proxy import running_proxy
from tests.unit.services.gateway.proxy.test_requests import OK, respond_with

HEADER = b"AWS4-HMAC-SHA256 Credential=key/20300101/us-east-1/sqs/aws4_request, SignedHeaders=host, Signature=0"


@pytest.mark.parametrize(
    ("name", "upstream"),
    [("s3", ("objects", "s3")), ("sts", ("objects", "s3")), ("sqs", ("broker", "sqs")), ("other", ("kv", ""))],
)
def test_default_routes_follow_the_service_specs(name, upstream):
    file = parse_routes(DEFAULTS)
    table = RouteTable((route, file.upstreams.get(route.upstream)) for route in file.routes)
    found = table.find("localhost", "/kv/key", b"GET", {}, name)
    assert (found.service, found.endpoint) == upstream


async def test_signed_and_unsigned_requests_share_no_cached_route():
    seen = []
    routes = Route(path="/*", upstream="u", aws_service="sqs"), Route(path="/*", upstream="u", rewrite="/unsigned")
    async with running_proxy(respond_with(OK, seen), *routes) as run:
        for line in (b"", b"Authorization: " + HEADER + b"\r\n") * 2:
            await run.request(b"GET /a//b HTTP/1.1\r\nHost: localhost:1\r\n" + line + b"Connection: close\r\n\r\n")
    assert [head.split()[1] for head in seen] == [b"/unsigned", b"/a//b"] * 2
    assert all(b"host: localhost:1\r\n" in head.lower() for head in seen)
