"""Request collapsing: one upstream request serves all clients that request the same resource.

A client joins a matching fetch in progress. Whether the response can be shared is known only when its head arrives. If
it cannot, the first client receives it and the other requests are forwarded individually.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Protocol

from runtime import Clock
from services.gateway.caching.directives import join_repeated_headers
from services.gateway.caching.freshness import ReusePolicy, compute_reuse_policy, may_serve_stale
from services.gateway.caching.options import CacheOptions
from services.gateway.caching.request_directives import RequestDirectives
from services.gateway.caching.store import ResponseStore
from services.gateway.caching.stored import StoredResponse, split_into_chunks
from services.gateway.caching.variants import selecting_header_values
from services.gateway.proxy.exchange import Exchange, Handler, ObservingHandler, Responder
from services.gateway.proxy.heads import CREDENTIAL_HEADERS, Fields, ResponseHead
from services.gateway.upstreams.request_copy import ExchangeCopy

FAILURES = frozenset({500, 502, 503, 504})
"""The upstream error statuses for which a stale response may be served instead (RFC 5861, 4)."""
REVALIDATION_BACKOFF_S = 1.0
"""Seconds after an upstream failure during which the stale response is served without revalidation. Otherwise every
client would wait for the upstream to fail again.
"""


class FetchClient(Responder):
    """A `Responder` that delivers an arriving or stored response to one client, with flow control."""

    def __init__(self, exchange: Exchange, directives: RequestDirectives, fetch: "Fetch | None" = None) -> None:
        self.exchange = exchange
        self.demands = directives
        """The cache directives and conditions of the client's request."""
        self.is_paused = exchange.client.is_congested
        self._fetch = fetch
        self._buffered: deque[bytes] = deque()
        self._has_ended = False
        """Whether the response has ended while chunks are buffered. The client gets the end after those chunks."""
        exchange.responder = self

    def write(self, data: bytes) -> None:
        """Forwards a response body chunk to the client, or buffers it while the client is paused."""
        if self.is_paused or self._buffered:
            self._buffered.append(data)
        else:
            self.exchange.reply.write(data)

    def end(self) -> None:
        if self._buffered:
            self._has_ended = True
        else:
            self.exchange.reply.end()

    def set_reading(self, *, reads: bool) -> None:
        self.is_paused = not reads
        while self._buffered and not self.is_paused:
            self.exchange.reply.write(self._buffered.popleft())
        if self._has_ended and not self._buffered:
            self._has_ended = False
            self.exchange.reply.end()
        elif self._fetch is not None:
            self._fetch.update_flow_control()

    def cancel(self) -> None:
        self._buffered.clear()
        self._has_ended = False
        if self._fetch is not None:
            self._fetch.remove_client(self)

    def on_timeout(self) -> None:
        if self._fetch is not None:
            self._fetch.check_timeout(self.exchange)


class FetchOwner(Protocol):
    """The interface of `CacheHandler` that an upstream `Fetch` uses."""

    options: CacheOptions
    store: ResponseStore
    next_handler: Handler
    watching: Sequence[ObservingHandler]
    """The handlers that are notified when a fetch ends."""
    clock: Clock

    def start_or_join_fetch(
        self, exchange: Exchange, demands: RequestDirectives, key: bytes, stale: StoredResponse | None
    ) -> None: ...
    def serve_stored(
        self, exchange: Exchange, demands: RequestDirectives, reply: StoredResponse, now_s: float, more: Fields = ()
    ) -> None: ...


class Fetch:
    """One upstream request made by the cache, whose response may serve several clients.

    A fetch waits for the response head, then forwards the body, and then has ended. It ends as soon as the head arrives
    if the stale response can be served instead. A background fetch refreshes the cache, and starts without clients.
    """

    port = 0
    is_congested = False
    is_outdated = False
    """Whether the resource was invalidated during the fetch, so that the response must not be stored."""

    def __init__(
        self, cache: FetchOwner, key: bytes, original: Exchange, stale: StoredResponse | None, *, is_open: bool
    ) -> None:
        """Creates an upstream fetch for the request `original`. `stale` is the cached response to revalidate, and
        `is_open` is whether other requests may join the fetch.
        """
        self.proxy = original.client.proxy
        self.host = original.client.host
        self.is_trusted = original.client.is_trusted
        self.certificate_name = ""
        self._cache = cache
        self._store = cache.store
        self._key = key
        self._stale = stale
        self._clients: list[FetchClient] = []
        """The clients that wait for the response, including the leader."""
        self._leader: FetchClient | None = None
        """The client whose request and cookies were sent upstream. Only it receives private response headers."""
        resource = cache.store.resources.peek(key)
        self._vary_headers = resource.vary_headers if resource is not None else ()
        """The header names in the response's Vary header, or the cached resource's until the head arrives."""
        self._request_lines = original.lines
        self._variant = selecting_header_values(self._vary_headers, original.lines)
        """The request's values of the Vary headers. Only requests with the same values can share the response."""
        self._is_open = is_open and (resource is None or resource.is_shared)
        """Whether further clients may join."""
        self._head: ResponseHead | None = None
        """The upstream's response head, or None until it is forwarded."""
        self._client_head: ResponseHead | None = None
        """The same head with the Cache-Status header."""
        self._policy: ReusePolicy | None = None
        """The response's reuse policy. It is None before the head arrives, and if the response must not be stored."""
        self._chunks: list[bytes] | None = None
        """The response body chunks received so far, or None unless the response may be cached."""
        self._size = 0
        self._has_ended = False
        self._request_s = cache.clock.monotonic_s()
        self._response_s = self._request_s
        """The monotonic time at which the response head arrived, once it has."""
        self._background_timer: asyncio.TimerHandle | None = None
        """The timer that checks the timeout of a background fetch. It is None if a client started the fetch."""
        self._is_authenticated = bool(original.principal) or original.head.has_any(CREDENTIAL_HEADERS)
        self._has_cookie = original.header(b"cookie") is not None
        self._exchange = self._build_upstream_request(original)

    def _build_upstream_request(self, original: Exchange) -> ExchangeCopy:
        copy = ExchangeCopy(original, self)
        if self._stale is not None:
            validators = self._stale.validators
            copy.set_header(b"if-none-match", validators.etag)
            copy.set_header(b"if-modified-since", validators.modified)
            copy.set_header(b"range", None)
            copy.set_header(b"if-range", None)
        return copy

    # Called by the cache.

    def start(self, exchange: Exchange | None, directives: RequestDirectives) -> None:
        """Sends the upstream request, for a client or as a background refresh if `exchange` is None."""
        self._store.fetches[self._key].append(self)
        if exchange is not None:
            self._leader = FetchClient(exchange, directives, self)
            self._clients.append(self._leader)
        else:
            self._poll_timeout()
        self._cache.next_handler.handle(self._exchange)

    def can_join(self, exchange: Exchange) -> bool:
        return (
            self._is_open
            and not self.is_outdated
            and exchange.method == self._exchange.method
            and selecting_header_values(self._vary_headers, exchange.lines) == self._variant
        )

    def join(self, exchange: Exchange, demands: RequestDirectives) -> None:
        """Adds a client and replays the response received so far."""
        client = FetchClient(exchange, demands, self)
        self._clients.append(client)
        if self._client_head is not None:
            exchange.reply.begin_response(self._head_for_client(client))
            for chunk in self._chunks or ():
                client.write(chunk)

    # Called by clients.

    def update_flow_control(self) -> None:
        """Reads a cacheable response at the rate of the fastest client, and any other at the rate of the slowest."""
        paused = [client.is_paused for client in self._clients]
        is_cacheable = self._chunks is not None
        if is_cacheable:
            self.is_congested = bool(paused) and all(paused)
        else:
            self.is_congested = any(paused)
        if self._exchange.responder is not None and not self._has_ended:
            self._exchange.responder.set_reading(reads=not self.is_congested)

    def remove_client(self, client: FetchClient) -> None:
        if client in self._clients:
            self._clients.remove(client)
        if self._clients:
            self.update_flow_control()
        else:
            self._cancel()

    def check_timeout(self, original: Exchange | None = None) -> None:
        """Times out an idle upstream request. If it is active, copies its activity time to the request `original`."""
        exchange = self._exchange
        if self.proxy.now_s - exchange.touched_s <= exchange.timeout_s:
            if original is not None:
                original.touched_s = exchange.touched_s
        elif exchange.responder is not None:
            exchange.responder.on_timeout()

    def _poll_timeout(self) -> None:
        """Checks the timeout of a background fetch, which has no client to do so."""
        self.check_timeout()
        if not self._has_ended:
            self._background_timer = asyncio.get_running_loop().call_later(self._exchange.timeout_s, self._poll_timeout)

    # Called by the upstream.

    def on_responder_assigned(self) -> None:
        self.update_flow_control()

    def set_body_paused(self, is_held: bool) -> None:
        """Does nothing: the request has no body."""

    def send_informational(self, head: ResponseHead) -> None:
        for client in self._clients:
            client.exchange.client.send_informational(head)

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        self._exchange.status = head.status
        self._response_s = self._cache.clock.monotonic_s()
        stale = self._stale
        if stale is not None:
            if self._validates_stored_response(head, stale):
                self._on_revalidated(head, stale)
                return
            if self._should_serve_stale(stale, head.status):
                stale.backoff_until_s = self._response_s + REVALIDATION_BACKOFF_S
                self._store.counts["stale"] += len(self._clients)
                self._serve_stored_to_all(stale)
                return
            if self._exchange.method == b"HEAD" and head.status == 200:
                self._store.remove_variant(self._key, stale)
        policy = self._reuse_policy_of(head) if self._exchange.method == b"GET" else None
        if self._exchange.error_reason:
            # An error generated by the gateway applies to all clients.
            self._is_open = False
            cache_status = b"orrery; fwd=miss"
        elif policy is None or (head.length or 0) > self._cache.options.object_bytes_max or self.is_outdated:
            self._detach_incompatible_clients(None)
            cache_status = b"orrery; fwd=miss"
        else:
            self._chunks = []
            self._detach_incompatible_clients(policy)
            cache_status = b"orrery; fwd=miss; stored"
        self._head = head
        self._client_head = head.with_changes(add=((b"cache-status", cache_status),))
        if data:
            self._buffer_chunk(data)
        for client in tuple(self._clients):
            exchange = client.exchange
            exchange.copy_result_of(self._exchange)
            exchange.reply.begin_response(self._head_for_client(client), data)
        is_background = self._background_timer is not None
        refreshes_cache = is_background and self._policy is not None
        if not self._clients and not refreshes_cache:
            # Deferred because the upstream is still inside its response callback.
            asyncio.get_running_loop().call_soon(self._cancel)

    def write(self, data: bytes) -> None:
        if self._has_ended:
            return  # A stale response was served instead.
        self._buffer_chunk(data)
        for client in tuple(self._clients):
            client.write(data)

    def end(self, trailers: Fields = ()) -> None:
        if self._has_ended:
            return
        head = self._head
        policy = self._policy
        chunks = self._chunks
        self._close()
        if self.is_outdated:
            policy = None  # The resource was invalidated, so the response must not be stored.
        if head is not None and policy is not None and chunks is not None:
            body = split_into_chunks(b"".join(chunks))
            reply = StoredResponse.from_response(head, policy, body, self._response_s, self._cache.clock.wall_s())
            self._store.put(self._key, self._request_lines, reply)
        for client in tuple(self._clients):
            client.end()

    def abort(self) -> None:
        if self._has_ended:
            return
        self._close()
        for client in tuple(self._clients):
            client.exchange.reply.abort()

    def disconnect(self) -> None:
        self.abort()

    # Response handling.

    def _head_for_client(self, client: FetchClient) -> ResponseHead:
        assert self._client_head is not None
        if client is self._leader or self._policy is None:
            return self._client_head
        return self._client_head.with_changes(remove=self._policy.withheld)

    def _reuse_policy_of(self, head: ResponseHead) -> ReusePolicy | None:
        cache = self._cache
        return compute_reuse_policy(
            head.status,
            join_repeated_headers(head.fields),
            is_authenticated=self._is_authenticated,
            has_cookie=self._has_cookie,
            wall_s=cache.clock.wall_s(),
            response_delay_s=self._response_s - self._request_s,
            stale_s=cache.options.stale_s,
        )

    def _validates_stored_response(self, head: ResponseHead, stale: StoredResponse) -> bool:
        """Returns whether a 304 or a matching HEAD response validates the stored response (RFC 9111, 4.3.5)."""
        if head.status == 304:
            return True
        if self._exchange.method != b"HEAD" or head.status != 200 or stale.head.status != 200:
            return False
        compared = (b"etag", b"last-modified", b"content-length")
        return all(value == stale.head.get(name) for name, value in head.fields if name in compared)

    def _should_serve_stale(self, stale: StoredResponse, status: int) -> bool:
        is_failure = status in FAILURES and stale.head.status not in FAILURES
        return is_failure and may_serve_stale(stale.policy, stale.age_s(self._response_s))

    def _on_revalidated(self, head: ResponseHead, stale: StoredResponse) -> None:
        merged = stale.merge_validation_head(head)
        policy = self._reuse_policy_of(merged)
        reply = StoredResponse.from_response(
            merged, policy or stale.policy, stale.chunks, self._response_s, self._cache.clock.wall_s()
        )
        self._store.remove_variant(self._key, stale)
        if policy is None or self.is_outdated:
            self._detach_incompatible_clients(None)
        else:
            self._store.put(self._key, self._request_lines, reply)
            self._detach_incompatible_clients(policy)
        self._store.counts["validated"] += len(self._clients)
        leader_headers = [(name, value) for name, value in head.fields if name in reply.policy.withheld]
        self._serve_stored_to_all(reply, leader_headers)

    def _serve_stored_to_all(self, reply: StoredResponse, leader_headers: Fields = ()) -> None:
        self._close()
        clients, self._clients = self._clients, []
        for client in clients:
            private_headers = leader_headers if client is self._leader else ()
            self._cache.serve_stored(client.exchange, client.demands, reply, self._response_s, private_headers)

    def _detach_incompatible_clients(self, policy: ReusePolicy | None) -> None:
        """Restarts the requests of clients that cannot use this response: all but the leader if it is not shareable,
        otherwise those that need another variant.
        """
        others = [client for client in self._clients if client is not self._leader]
        self._policy = policy
        if policy is None or not policy.is_shareable:
            if self._is_open and others:  # Only matters if others were waiting.
                self._store.disable_request_collapsing(self._key)
            self._is_open = False
        else:
            self._vary_headers = policy.varies
            self._variant = selecting_header_values(self._vary_headers, self._request_lines)
            others = [
                client
                for client in others
                if selecting_header_values(self._vary_headers, client.exchange.lines) != self._variant
            ]
        for client in others:
            self._clients.remove(client)
            client.exchange.responder = None
            self._cache.start_or_join_fetch(client.exchange, client.demands, self._key, None)

    def _buffer_chunk(self, data: bytes) -> None:
        if self._chunks is None:
            return
        self._chunks.append(data)
        self._size += len(data)
        store = self._store
        store.arriving_bytes += len(data)
        if self._size > self._cache.options.object_bytes_max or store.arriving_bytes > store.resources.capacity:
            self._stop_buffering()

    def _stop_buffering(self) -> None:
        self._store.arriving_bytes -= self._size
        self._size = 0
        self._chunks = None
        self._is_open = False

    def _cancel(self) -> None:
        """Cancels the fetch because no client is waiting for it."""
        if not self._has_ended:
            self._exchange.cancel()
            self._close()

    def _close(self) -> None:
        self._has_ended = True
        self._stop_buffering()
        for handler in self._cache.watching:
            handler.on_request_end(self._exchange, self._exchange.status)
        if self._background_timer is not None:
            self._background_timer.cancel()
        fetches = self._store.fetches[self._key]
        if self in fetches:
            fetches.remove(self)
        if not fetches:
            del self._store.fetches[self._key]
