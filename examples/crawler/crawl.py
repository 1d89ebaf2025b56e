"""Crawls one site. A queue is the frontier, and kv records each visited URL with its links.

All URLs of a host form one message group, which the broker leases to one consumer at a time. Any number of crawlers
therefore send one request at a time. A visit is recorded before its message is acknowledged, so a crash loses no URL.
"""

import hashlib
import time
from contextlib import suppress
from http.client import HTTPException
from urllib.parse import urlsplit

import msgspec

from examples.crawler.index import PageIndex
from examples.crawler.pages import LINKS_MAX, Page, Response, fetch, normalize
from examples.crawler.ranking import page_rank
from examples.crawler.robots import Robots
from orrery_client import ClientError, Orrery

ATTEMPTS_MAX = 3
CLUSTER_FAILURES_MAX = 10
REDIRECTS_MAX = 5
SEND_MESSAGES = 100
LEASE_S = 120.0
IDLE_S = 0.5


class CrawlError(Exception):
    """The site cannot be crawled."""


class Visit(msgspec.Struct):
    """The result of visiting a URL. `digest` identifies the indexed content, and is empty if nothing was indexed."""

    url: str
    outcome: str
    digest: str = ""
    links: list[str] = []


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


class Crawl:
    """A crawl of the scheme, host and port of a normalized start URL."""

    def __init__(self, orrery: Orrery, index: PageIndex, start: str, delay_s: float) -> None:
        self._kv = orrery.kv
        self._index = index
        self._start = start
        self._delay_s = delay_s
        self._site = normalize("/", start)
        self._prefix = f"crawler/{_digest(self._site)}/"
        self._frontier = orrery.queue(f"crawler-{_digest(self._site)}")
        self._robots: Robots | None = None
        self._enqueued: set[str] = set()
        self._visit_count = 0

    def run(self, pages_max: int, *, restart: bool = False) -> int:
        """Visits up to `pages_max` URLs, ranks the pages, and returns the number of pages in the index."""
        self._index.create()
        if restart:
            self.delete()
        failures = 0
        while True:
            try:
                self._frontier.create(lease_s=LEASE_S, deliveries_max=0)
                while self._visit_count < pages_max and (pending := self._pending()):
                    self._enqueue(pending)
                    self._consume(pages_max)
                return self._rank()
            except ClientError:
                if (failures := failures + 1) == CLUSTER_FAILURES_MAX:
                    raise
                time.sleep(1)

    def delete(self) -> None:
        """Deletes the site's frontier, visits and indexed pages."""
        self._frontier.create(lease_s=LEASE_S, deliveries_max=0)  # Deleting a missing queue is an error.
        self._frontier.delete()
        self._kv.delete(self._prefix, prefix=True, repeat=True)
        self._index.delete_site(self._site)

    def _visits(self) -> dict[str, Visit]:
        visits = (msgspec.json.decode(record.value, type=Visit) for record in self._kv.scan(self._prefix))
        return {visit.url: visit for visit in visits}

    def _pending(self) -> list[str]:
        visits = self._visits()
        links = [self._start, *(link for visit in visits.values() for link in visit.links)]
        return [link for link in dict.fromkeys(links) if link not in visits]

    def _enqueue(self, urls: list[str]) -> None:
        urls = [url for url in urls if url not in self._enqueued]
        for at in range(0, len(urls), SEND_MESSAGES):
            batch = urls[at : at + SEND_MESSAGES]
            self._frontier.send(*map(str.encode, batch), group=urlsplit(self._site).netloc, once=True)
            self._enqueued.update(batch)

    def _consume(self, pages_max: int) -> None:
        with self._frontier.receive(batch=1, lease_s=LEASE_S, wait_s=IDLE_S) as messages:
            for message in messages:
                url = message.body.decode()
                self._enqueued.add(url)
                key = self._prefix + _digest(url)
                if self._kv.get(key) is not None:
                    continue
                visit = self._visit(url)
                visit.links = [link for link in dict.fromkeys(visit.links) if link.startswith(self._site)][:LINKS_MAX]
                self._kv.put(key, msgspec.json.encode(visit), repeat=True)
                print(f"{visit.outcome:<10} {url}", flush=True)
                self._visit_count += 1
                self._enqueue(visit.links)
                if self._visit_count == pages_max:
                    return

    def _fetch(self, url: str) -> Response | None:
        """Returns the response, or None if all attempts fail. The delay elapses while the message is still leased."""
        for attempt in range(ATTEMPTS_MAX):
            response = None
            with suppress(OSError, HTTPException):
                response = fetch(url)
            time.sleep(max(self._delay_s, self._robots.delay_s if self._robots else 0) * 2**attempt)
            if response is not None and response.status < 500 and response.status != 429:
                return response
        return None

    def _read_robots(self) -> Robots:
        url = self._site + "robots.txt"
        for _ in range(REDIRECTS_MAX + 1):
            if (response := self._fetch(url)) is None:
                break
            if not 300 <= response.status < 400:
                robots = Robots(response.text if response.status < 300 else "")
                time.sleep(max(0, robots.delay_s - self._delay_s))
                return robots
            if not (url := normalize(response.headers.get("location", ""), url)).startswith(self._site):
                raise CrawlError(f"robots.txt redirects to another site; start the crawl at {normalize('/', url)}")
        raise CrawlError(f"cannot read {self._site}robots.txt, so the site must not be crawled")

    def _visit(self, url: str) -> Visit:
        self._robots = self._robots or self._read_robots()
        if not self._robots.allows(url):
            return Visit(url, "disallowed")
        if (response := self._fetch(url)) is None or response.status >= 400:
            return Visit(url, "failed")
        if response.status >= 300:
            return Visit(url, "redirect", links=[normalize(response.headers.get("location", ""), url)])
        if response.headers.get_content_type() not in ("text/html", "application/xhtml+xml"):
            return Visit(url, "not HTML")
        page = Page(url, response.text)
        if not page.is_indexable:
            return Visit(url, "noindex", links=page.links)
        digest = _digest(f"{self._site}\n{page.title}\n{page.text}")
        self._index.add(digest, {"site": self._site, "url": url, "title": page.title, "text": page.text})
        return Visit(url, "fetched", digest, page.links)

    def _rank(self) -> int:
        """Computes PageRank. A link to a redirect or to a duplicate counts for the indexed page."""
        visits = self._visits()

        def resolve(url: str) -> str:
            for _ in range(REDIRECTS_MAX + 1):
                if (visit := visits.get(url)) is None:
                    break
                if visit.outcome != "redirect" or not visit.links:
                    return visit.digest
                url = visit.links[0]
            return ""

        graph: dict[str, set[str]] = {}
        for visit in visits.values():
            if visit.digest:
                graph.setdefault(visit.digest, set()).update(map(resolve, visit.links))
        self._index.set_ranks(page_rank(graph))
        return len(graph)
