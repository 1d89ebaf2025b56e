"""Two crawlers index a site on loopback. The results page and `orrery search` then query the same cluster."""

import json
import os
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from tests.conformance.clients import PYTHON, ROOT
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.skipif(bool(orrery_skip_reason()) or not PYTHON.exists(), reason="run `make programs`"),
]

OVERLAP_WINDOW_S = 0.03
LINKS = "mars ./venus#top /copy /private/a /private/open /report.pdf /hidden /missing /moved /away mailto:a@b"
PAGES = {
    "/robots.txt": "User-agent: other\nDisallow: /\n\nUser-agent: *\nDisallow: /private\nAllow: /private/open\n"
    "Disallow: /*.pdf$\n",
    "/": "<title>Home</title>" + "".join(f'<a href="{link}">link</a>' for link in LINKS.split()),
    "/mars": "<title>Planet Mars</title><p>rocky world<script>secret</script>",
    "/copy": "<title>Planet Mars</title><p>rocky  world",
    "/venus": "<title>Planet Venus</title><p>rocky world",
    "/private/open": '<title>Open</title>comet &lt;img src=x&gt; <a href="/moved"></a><a rel=nofollow href="/no"></a>',
    "/hidden": '<meta name="robots" content="noindex">secret',
}


class Site(ThreadingHTTPServer):
    """Serves PAGES, and records the requested paths and whether two requests overlapped."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), SiteHandler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.redirects = {"/moved": "/venus"}
        self.requested: list[str] = []
        self.busy = threading.Lock()
        self.overlap = threading.Event()


class SiteHandler(BaseHTTPRequestHandler):
    server: Site

    def do_GET(self) -> None:
        site = self.server
        site.requested.append(self.path)
        if site.busy.acquire(blocking=False):
            site.overlap.wait(OVERLAP_WINDOW_S)  # Gives a second crawler time to send a concurrent request.
            site.busy.release()
        else:
            site.overlap.set()
        self.send_response(302 if self.path in site.redirects else 200 if self.path in PAGES else 404)
        self.send_header("location", site.redirects.get(self.path, ""))
        self.send_header("content-type", "text/html")
        self.end_headers()
        self.wfile.write(PAGES.get(self.path, "").encode())

    def log_message(self, *_: object) -> None: ...


@contextmanager
def serving_site() -> Iterator[Site]:
    with Site() as site:
        threading.Thread(target=site.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield site
        finally:
            site.shutdown()


def test_a_site_is_crawled_politely_and_ranked(tmp_path: Path) -> None:
    with ExitStack() as stack:
        cluster = OrreryCluster(tmp_path / "data", services="kv,broker,search", options=("--profile", "small"))
        stack.enter_context(closing(cluster))
        site = stack.enter_context(serving_site())
        other_site = stack.enter_context(serving_site())
        site.redirects["/away"] = other_site.url + "/"
        environment = {"PATH": os.environ["PATH"], **json.loads(cluster.command("env", "--json"))}

        def start(*arguments: str) -> subprocess.Popen[str]:
            command = [str(PYTHON), "-m", "examples.crawler", *arguments]
            process = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        server = start()
        for crawler in [start(site.url, "--delay", "0") for _ in range(2)]:
            assert crawler.communicate()[0].endswith("the index has 4 pages of this site\n"), cluster.logs()
        assert set(site.requested) == {*PAGES, "/missing", "/moved", "/away"}
        assert not site.overlap.is_set()
        assert other_site.requested == []

        assert server.stdout is not None
        address = server.stdout.readline().split()[-1]

        def get(path: str) -> Any:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(address + path) as response:
                return json.load(response)

        # Both pages have the same text, but more links lead to Venus.
        assert [each["title"] for each in get("/search?q=worlds")["results"]] == ["Planet Venus", "Planet Mars"]
        assert get("/search?q=secret")["total"] == 0
        assert get("/search?q=comet")["results"][0]["snippet"] == "<em>comet</em> &lt;img src=x&gt;"
        assert get("/suggest?q=pla") == ["Planet Venus", "Planet Mars"]
        assert get("/suggest?q=planet+m") == ["Planet Mars"]

        (file := tmp_path / "moons.csv").write_text('name;radius\r\n"Io\r\nI";1822\r\nPhobos;11\r\n', "utf-16")
        for _ in range(2):
            assert cluster.command("search", "load", "moons", str(file)) == "loaded 2 of 2 documents into moons\n"
        hits = json.loads(cluster.command("search", "query", "moons", "io AND radius:>100", "--json"))["hits"]["hits"]
        assert [hit["_source"] for hit in hits] == [{"name": "Io\r\nI", "radius": 1822}]
