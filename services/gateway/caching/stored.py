"""A cached response, and the set of variants of one URL."""

from collections.abc import Sequence
from typing import Self

from net.http.dates import parse_http_date
from net.http.writer import has_no_body, http_date
from services.gateway.caching.conditions import Validators
from services.gateway.caching.freshness import ReusePolicy
from services.gateway.caching.variants import selecting_header_values
from services.gateway.proxy.heads import ResponseHead

VARIANTS_MAX = 64
"""Maximum variants per URL. Otherwise responses that vary on client-chosen headers could fill the cache."""
OVERHEAD_BYTES = 2048
"""The bytes of memory per cached response beyond its headers and body, measured with ten headers."""
CHUNK_BYTES = 256 * 1024
"""The chunk size in bytes in which large cached bodies are stored and sent. Slow clients share chunks."""


class StoredResponse:
    """A cached response."""

    __slots__ = ("_age", "_aged_head", "at_s", "backoff_until_s", "chunks", "head", "length", "policy", "validators")

    def __init__(self, head: ResponseHead, terms: ReusePolicy, pieces: Sequence[bytes], at_s: float) -> None:
        """Creates a cache entry. `terms` is its reuse policy, and `at_s` the monotonic time its head arrived."""
        self.head = head
        self.policy = terms
        self.chunks = pieces
        self.length = sum(map(len, pieces))
        self.at_s = at_s
        self.backoff_until_s = 0.0
        """The monotonic time in seconds until which revalidation is suspended after an upstream failure."""
        date_s = parse_http_date(head.get(b"date") or b"") or 0
        self.validators = Validators(head.get(b"etag"), head.get(b"last-modified"), date_s)
        self._age = -1
        """The Age header in `_aged_head`, in seconds, or -1 until that head has been built."""
        self._aged_head = head

    @property
    def size_bytes(self) -> int:
        return self.length + 2 * len(self.head.lines) + OVERHEAD_BYTES

    def age_s(self, now_s: float) -> float:
        return self.policy.age_s + now_s - self.at_s

    def head_with_age(self, age_s: float) -> ResponseHead:
        """Returns the head to send, with Age and Cache-Status. It is rebuilt at most once per second."""
        age = int(age_s)
        if age != self._age:
            status = b"orrery; hit; ttl=%d" % (self.policy.fresh_s - age)
            self._aged_head = self.head.with_changes(add=((b"age", b"%d" % age), (b"cache-status", status)))
            self._age = age
        return self._aged_head

    def merge_validation_head(self, head: ResponseHead) -> ResponseHead:
        """Returns the stored head updated from a validation response (RFC 9111, 3.2). The old Date is
        always dropped.
        """
        fields = [(name, value) for name, value in head.fields if name != b"content-length"]
        replaced = {name for name, _ in fields}
        return self.head.with_changes(remove=replaced | {b"date"}, add=fields)

    @classmethod
    def from_response(
        cls, head: ResponseHead, terms: ReusePolicy, pieces: Sequence[bytes], at_s: float, wall_s: float
    ) -> Self:
        length = sum(map(len, pieces))
        stored_head = _strip_head_for_cache(head, terms, length, wall_s)
        return cls(stored_head, terms, pieces, at_s)


def _strip_head_for_cache(head: ResponseHead, policy: ReusePolicy, length: int, wall_s: float) -> ResponseHead:
    """Returns the response head to cache: without Age and withheld headers, with Date and Content-Length."""
    add: list[tuple[bytes, bytes]] = []
    if head.get(b"date") is None:
        add.append((b"date", http_date(int(wall_s)).encode()))  # RFC 9110, 6.6.1
    if not has_no_body(head.status):
        add.append((b"content-length", b"%d" % length))
    return head.with_changes(remove=policy.withheld | {b"age", b"content-length"}, add=add, length=length)


def split_into_chunks(body: bytes) -> Sequence[bytes]:
    """Splits a body into chunks. An empty body has one empty chunk."""
    if len(body) <= CHUNK_BYTES:
        return (body,)
    return [body[start : start + CHUNK_BYTES] for start in range(0, len(body), CHUNK_BYTES)]


class CachedResource:
    """All cached variants of one URL."""

    __slots__ = ("_only", "_replies", "_varies", "is_shared")

    def __init__(self) -> None:
        self._varies: list[tuple[bytes, ...]] = []
        """The distinct Vary values of the variants, newest last."""
        self._replies: dict[tuple[tuple[bytes, ...], tuple[bytes | None, ...]], StoredResponse] = {}
        """The variants, oldest first, by the names in their Vary header and their request's values of those headers."""
        self._only: StoredResponse | None = None
        """The resource's only stored response if that has no Vary header; otherwise None."""
        self.is_shared = True
        """Whether the last response was shareable. If not, requests for this URL are not collapsed."""

    @property
    def size_bytes(self) -> int:
        return OVERHEAD_BYTES + sum(reply.size_bytes for reply in self._replies.values())

    @property
    def vary_headers(self) -> tuple[bytes, ...]:
        return self._varies[-1] if self._varies else ()

    def find(self, request: bytes) -> StoredResponse | None:
        if self._only is not None:
            return self._only
        for names in reversed(self._varies):
            reply = self._replies.get((names, selecting_header_values(names, request)))
            if reply is not None:
                return reply
        return None

    def add(self, reply: StoredResponse, request: bytes) -> None:
        """Stores a response, replacing the same variant. `request` holds the header lines of its request."""
        names = reply.policy.varies
        if names in self._varies:
            self._varies.remove(names)
        self._varies.append(names)
        key = names, selecting_header_values(names, request)
        self._replies.pop(key, None)
        self._replies[key] = reply
        if len(self._replies) > VARIANTS_MAX:
            oldest = next(iter(self._replies))
            del self._replies[oldest]
        self._rebuild_vary_index()

    def remove(self, reply: StoredResponse) -> None:
        for key, variant in tuple(self._replies.items()):
            if variant is reply:
                del self._replies[key]
        self._rebuild_vary_index()

    def _rebuild_vary_index(self) -> None:
        in_use = {names for names, _ in self._replies}
        self._varies = [names for names in self._varies if names in in_use]
        has_no_vary = self._varies == [()]
        self._only = next(iter(self._replies.values())) if has_no_vary else None
