"""Static routes, on real sockets and files."""

import asyncio
import gzip
import os
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from services.gateway.compression import CompressionOptions
from services.gateway.header_edits import HeaderEdits
from services.gateway.routing.route import Route
from services.gateway.static import handler
from services.gateway.static.lookup import CHUNK_BYTES
from services.gateway.static.options import StaticOptions
from tests.unit.services.gateway.http2.client import GET, Http2Client, Reply, http2_client
from tests.unit.services.gateway.proxy.local_proxy import LocalProxy, read_head, respond_with, running_proxy
from tests.waiting import until

PAGE = b"<h1>shop</h1>"
SECRET = b"top secret"
LARGE = random.Random(1).randbytes(3 * CHUNK_BYTES + 5)


@pytest.fixture
def site(tmp_path: Path) -> Path:
    files = {
        "site/index.html": PAGE,
        "site/assets/app.js": b"0123456789",
        "site/assets/é 100%.woff2": b"font",
        "site/guide/index.html": b"guide",
        "site/empty.txt": b"",
        "site/large.txt": LARGE,
        "site/.env": SECRET,
        "site/.git/config": SECRET,
        "site-private/key": SECRET,
    }
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    root = tmp_path / "site"
    links = {
        "latest.js": "assets/app.js",
        "key": "../site-private/key",
        "outside": str(tmp_path / "site-private"),
        "env": ".env",
        "git": ".git",
        "loop": "loop",
    }
    for name, target in links.items():
        (root / name).symlink_to(target)
    os.mkfifo(root / "pipe")
    return root


@asynccontextmanager
async def serving(site: Path, fallback: str = "index.html", **options) -> AsyncIterator[tuple[LocalProxy, Http2Client]]:
    route = Route(path="/shop/*", static=StaticOptions(directory=str(site), fallback=fallback), **options)
    async with running_proxy(respond_with(b""), route) as run, http2_client(run.proxy.address) as client:
        yield run, client


def request_fields(path: str, method: bytes = b"GET", **headers: bytes) -> tuple[tuple[bytes, bytes], ...]:
    fields = [(name.replace("_", "-").encode(), value) for name, value in headers.items()]
    return ((b":method", method), *GET[1:3], (b":path", path.encode()), *fields)


async def get(client: Http2Client, path: str, method: bytes = b"GET", **headers: bytes) -> Reply:
    return await client.request(request_fields(path, method, **headers))


def responses_in_progress(run: LocalProxy) -> int:
    return len(run.proxy.routing.chains[0].handler._context.responses)


async def test_files_have_their_content_and_type(site):
    async with serving(site) as (run, client):
        for path, content, content_type in (
            ("/shop/", PAGE, b"text/html; charset=utf-8"),
            ("/shop/guide/", b"guide", b"text/html; charset=utf-8"),
            ("/shop/assets/app.js?v=1", b"0123456789", b"text/javascript; charset=utf-8"),
            ("/shop/latest.js", b"0123456789", b"text/javascript; charset=utf-8"),
            ("/shop/assets/%C3%A9%20100%25.woff2", b"font", b"font/woff2"),
            ("/shop/empty.txt", b"", b"text/plain; charset=utf-8"),
            ("/shop/large.txt", LARGE, b"text/plain; charset=utf-8"),
        ):
            reply = await get(client, path)
            assert (reply.status, reply.body, reply.fields[b"content-type"]) == (b"200", content, content_type)
            head = await run.request(b"HEAD %b HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n" % path.encode())
            assert b"content-length: %d\r\n" % len(content) in head
            assert head.endswith(b"connection: close\r\n\r\n")
        assert (await get(client, "/shop/", b"POST")).status == b"405"


async def test_a_directory_is_redirected_to_its_path_with_a_slash(site):
    async with serving(site, fallback="") as (_, client):
        assert (await get(client, "/shop?a=1")).fields[b"location"] == b"./shop/?a=1"
        assert (await get(client, "/shop/guide")).fields[b"location"] == b"./guide/"
        for path in ("/shop/assets", "/shop/assets/", "/shop/cart"):
            assert (await get(client, path)).status == b"404"


async def test_a_page_is_found_without_its_extension(site):
    (site / "blog").mkdir()
    for page in ("about", "blog", "blog/v1.2"):
        (site / f"{page}.html").write_text(page)
    (site / "leak.html").symlink_to("../site-private/key")
    async with serving(site) as (_, client):
        for page in ("about", "blog", "blog/v1.2"):
            reply = await get(client, f"/shop/{page}")
            assert reply.body == page.encode()
            assert reply.fields[b"content-type"] == b"text/html; charset=utf-8"
        assert (await get(client, "/shop/leak")).status == b"404"


async def test_only_pages_get_the_fallback(site):
    async with serving(site) as (_, client):
        for path in ("cart", "orders/7/", "assets", "users/jane.doe", "search/a%2Fb", "a" * 300):
            assert (await get(client, f"/shop/{path}", accept=b"text/html,*/*")).body == PAGE
        assert (await get(client, "/shop/cart")).body == PAGE
        assert (await get(client, "/shop/assets/old.js", accept=b"text/html,*/*")).status == b"404"
        assert (await get(client, "/shop/model.glb", accept=b"*/*")).status == b"404"
        assert (await get(client, "/shop/avatar/7", sec_fetch_dest=b"image")).status == b"404"


async def test_a_missing_file_is_not_cached(site):
    lifetime = HeaderEdits(set={"cache-control": "max-age=3600"})
    request = b"GET /shop/assets/%b HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"
    async with serving(site, reply_headers=lifetime) as (run, _):
        found = await run.request(request % b"app.js")
        missing = await run.request(request % b"old.js")
    assert b"max-age=3600" in found
    assert b"no-store" not in found
    assert b"cache-control: no-store" in missing


async def test_conditional_requests(site):
    os.utime(site / "index.html", (1000, 1000))
    async with serving(site) as (_, client):
        fields = (await get(client, "/shop/")).fields
        etag = fields[b"etag"]
        for headers, status in (
            ({"if_none_match": etag}, b"304"),
            ({"if_modified_since": fields[b"last-modified"]}, b"304"),
            ({"if_match": etag}, b"200"),
            ({"if_match": b'"other"'}, b"412"),
            ({"if_unmodified_since": b"Thu, 01 Jan 1970 00:00:01 GMT"}, b"412"),
        ):
            assert (await get(client, "/shop/", **headers)).status == status
        # A reproducible build changes neither the time nor the size.
        (site / "index.html").write_bytes(PAGE.upper())
        os.utime(site / "index.html", (1000, 1000))
        assert (await get(client, "/shop/", if_none_match=etag)).body == PAGE.upper()


async def test_ranges(site):
    async with serving(site) as (_, client):
        for start, last in ((0, 0), (5, 2 * CHUNK_BYTES), (CHUNK_BYTES + 1, len(LARGE) - 1)):
            reply = await get(client, "/shop/large.txt", range=b"bytes=%d-%d" % (start, last))
            assert (reply.status, reply.body) == (b"206", LARGE[start : last + 1])
            assert reply.fields[b"content-range"] == b"bytes %d-%d/%d" % (start, last, len(LARGE))
        assert (await get(client, "/shop/assets/app.js", range=b"bytes=-3")).body == b"789"
        assert (await get(client, "/shop/assets/app.js", range=b"bytes=10-")).status == b"416"
        assert (await get(client, "/shop/assets/app.js", range=b"bytes=1-", if_range=b'"old"')).status == b"200"


async def test_a_large_file_is_compressed(site):
    async with serving(site, compression=CompressionOptions()) as (_, client):
        reply = await get(client, "/shop/large.txt", accept_encoding=b"gzip")
        assert gzip.decompress(reply.body) == LARGE


async def test_pipelined_requests_of_http_1(site):
    async with serving(site) as (run, _):
        first = b"GET /shop/large.txt HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\nab"
        received = await run.request(first + b"GET /shop/ HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
        assert b"\r\n\r\n" + LARGE + b"HTTP/1.1 200" in received
        assert received.endswith(PAGE)


async def test_hidden_files_and_files_outside_the_directory_are_not_served(site):
    paths = (
        *(".env", "%2eenv", ".git/config", "env", "git/config", "key", "outside/key", "outside/", "loop", "pipe"),
        *("../site-private/key", "%2e%2e/site-private/key", "..%2fsite-private%2fkey", "..%5csite-private%5ckey"),
    )
    # With `dot_segments`, the router lets all of these paths reach the handler.
    async with serving(site, dot_segments=True) as (_, client):
        for path in paths:
            assert (await get(client, f"/shop/{path}")).status == b"404", path


async def test_no_path_reveals_a_secret(site):
    draw = random.Random(1)
    names = ["..", ".", "%2e%2e", "%252e%252e", "assets", "outside", "site-private", "key", "env", ".env", str(site)]
    names += ["", "%00", "%ff", "%c0%ae", "%", "git", "config"]
    separators = ["/", "/", "/", "%2f", "%5c", "\\", ";"]
    async with serving(site, dot_segments=True) as (_, client):
        for _ in range(200):
            parts = [draw.choice(separators) + draw.choice(names) for _ in range(draw.randint(1, 4))]
            reply = await get(client, "/shop/" + "".join(parts))
            assert reply.status in (b"200", b"308", b"400", b"404")
            assert SECRET not in reply.body


async def test_a_switched_link_to_the_directory_takes_effect(site):
    current = site.with_name("current")
    current.symlink_to(site)
    async with serving(current) as (_, client):
        assert (await get(client, "/shop/")).body == PAGE
        current.unlink()
        assert (await get(client, "/shop/")).status == b"404"
        current.symlink_to(site / "guide")
        assert (await get(client, "/shop/")).body == b"guide"


async def test_a_slow_client_pauses_the_download_and_counts_against_the_limit(site, monkeypatch):
    monkeypatch.setattr(handler, "RESPONSES_MAX", 1)
    os.truncate(site / "large.txt", 1 << 30)
    async with serving(site) as (run, client):
        reader, writer = await run.connect()
        writer.write(b"GET /shop/large.txt HTTP/1.1\r\nhost: a\r\n\r\n")
        await read_head(reader)
        await until(lambda: run.proxy.is_congested)
        assert (await get(client, "/shop/")).status == b"503"
        writer.transport.abort()
        await until(lambda: responses_in_progress(run) == 0)
        assert (await get(client, "/shop/")).body == PAGE


async def test_a_truncated_file_aborts_its_response(site):
    os.truncate(site / "large.txt", 1 << 30)
    async with serving(site) as (_, client):
        reply = client.start_request(request_fields("/shop/large.txt"), ends=True)
        async with asyncio.timeout(10):
            await reply.begun.wait()
            os.truncate(site / "large.txt", 0)
            await reply.whole.wait()
        assert reply.code


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
async def test_a_file_is_not_served_once_env_file_lists_it(site, encoding):
    (site / "app.cfg").write_bytes(SECRET)
    async with serving(site) as (_, client):
        for listed, status in ("other.cfg", b"200"), ("app.cfg", b"404"):
            (site.parent / "orrery.toml").write_text(f'env_file = ["{site.name}/{listed}"]', encoding)
            assert (await get(client, "/shop/app.cfg")).status == status


async def test_a_projects_secrets_are_not_served(site):
    private = ["orrery.toml", "api.env", "saved/orrery-copies/1.json", "saved/orrery-chunks/a", "saved/orrery-data/a"]
    private += ["other/state.json", "other/secrets/membership.keys", "other/logs/kv-1.log"]
    private += ["node/identity.json", "node/lock", "node/wal/1"]
    public = ["data/state.json", "data/identity.json", "other/page.html"]
    for name in (*private, *public):
        (site / name).parent.mkdir(parents=True, exist_ok=True)
        (site / name).write_bytes(SECRET)
    (site / "alias.txt").symlink_to("orrery.toml")
    async with serving(site) as (_, client):
        served = [
            name for name in (*private, "alias.txt", *public) if (await get(client, f"/shop/{name}")).body == SECRET
        ]
    assert served == public
