"""Tests that no interleaving gives a client another client's, an expired or a truncated response.

Clients send requests, disconnect and read slowly. The upstream responds in any order and in chunks, or fails. The test
uses no sockets, so Hypothesis controls the order of all events.
"""

import asyncio

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from net.http import HttpLimits
from net.http.writer import http_date
from runtime.real import EventLoopNet
from services.gateway.caching.cache import CacheHandler
from services.gateway.caching.options import CacheOptions
from services.gateway.caching.store import ResponseStore
from services.gateway.chain import RouteChain
from services.gateway.docs.handler import DocsHandler
from services.gateway.proxy.exchange import Exchange, GatewayResponse, ProxyInterface
from services.gateway.proxy.heads import Fields, RequestHead, ResponseHead
from services.gateway.proxy.server import Proxy
from services.gateway.routing.route import Route
from tests.unit.services.gateway.stopped_clock import StoppedClock

FRESH_S = 10
STALE_S = 7
OBJECT_BYTES_MAX = 40
CHUNK = b"0123456789"
PATHS = st.sampled_from([b"/a", b"/b"])
METHODS = st.sampled_from([b"GET", b"GET", b"GET", b"HEAD"])


class Clock(StoppedClock):
    def wall_s(self) -> float:
        return 1e9 + self.now_s


class Client:
    """A client that records its response and checks the order of the callbacks."""

    host = peer = "10.0.0.1"
    is_trusted = is_congested = False

    def __init__(self, proxy: Proxy, name: bytes) -> None:
        self.proxy: ProxyInterface = proxy
        self.name = name
        self.head: ResponseHead | None = None
        self.body = b""
        self.state = "waits"

    def begin_response(self, head: ResponseHead, data: bytes = b"") -> None:
        assert self.state == "waits"
        self.state = "reads"
        self.head = head
        self.exchange.status = head.status
        self.body = data

    def write(self, data: bytes) -> None:
        assert self.state == "reads"
        assert data
        self.body += data

    def end(self, trailers: Fields = ()) -> None:
        assert self.state == "reads"
        self.state = "done"

    def abort(self) -> None:
        assert self.state == "reads"
        self.state = "cut off"

    def send_informational(self, head: ResponseHead) -> None: ...

    def set_body_paused(self, is_held: bool) -> None: ...

    def on_responder_assigned(self) -> None: ...

    exchange: Exchange


class Server:
    """An upstream that holds forwarded requests until the test responds to them."""

    def __init__(self) -> None:
        self.open: list[Exchange] = []
        self.paused: set[Exchange] = set()

    def handle(self, exchange: Exchange) -> None:
        self.open.append(exchange)
        exchange.responder = Connection(self, exchange)
        exchange.client.on_responder_assigned()


class Connection:
    def __init__(self, server: Server, exchange: Exchange) -> None:
        self._server = server
        self._exchange = exchange

    def on_request_body(self, exchange: Exchange) -> None: ...

    def set_reading(self, *, reads: bool) -> None:
        assert self._exchange in self._server.open, "the connection has another request by now"

    def cancel(self) -> None:
        self._server.open.remove(self._exchange)

    def on_timeout(self) -> None: ...


class CacheSharingMachine(RuleBasedStateMachine):
    @initialize(counts_use=st.booleans())
    def begin(self, counts_use: bool) -> None:
        self.clock = Clock()
        self.proxy = Proxy(EventLoopNet(), self.clock, "127.0.0.1:0", HttpLimits())  # Never started.
        self.server = Server()
        self.loop = asyncio.new_event_loop()
        self.store = ResponseStore(20_000, counts_use=counts_use)
        options = CacheOptions(object_bytes_max=OBJECT_BYTES_MAX, stale_s=STALE_S)
        self.cache = CacheHandler("u", options, self.store, self.clock, (), self.server)
        self.clients: list[Client] = []
        self.asked = 0
        self.changed_s = dict.fromkeys((b"/a", b"/b"), 0.0)
        """The time of the last change to each resource."""

    def _send_request(self, client: Client, method: bytes, target: bytes, *fields: tuple[bytes, bytes]) -> None:
        head = RequestHead([(b"host", b"x"), (b"who", client.name), *fields])
        client.exchange = exchange = Exchange(client, method, target, head)
        exchange.has_ended = True
        exchange.upstream_target = target
        exchange.lines = head.lines
        exchange.timeout_s = 30.0
        exchange.chain = RouteChain(Route(path="/*", docs=True), DocsHandler())
        self.clients.append(client)
        self.cache.handle(exchange)

    @rule(path=PATHS, langs=st.lists(st.sampled_from([b"en", b"de"]), min_size=1, max_size=4), method=METHODS)
    def send_requests(self, path: bytes, langs: list[bytes], method: bytes) -> None:
        for lang in langs:
            self.asked += 1
            self._send_request(Client(self.proxy, b"%d" % self.asked), method, path, (b"accept-language", lang))

    def modify_resource(self, path: bytes) -> None:
        """Sends a POST request that the upstream completes immediately."""
        client = Client(self.proxy, b"writer")
        self._send_request(client, b"POST", path)
        exchange = self.server.open.pop()
        exchange.reply.begin_response(ResponseHead(200, b"content-length: 0\r\n", 0))
        exchange.reply.end()
        self.changed_s[path] = self.proxy.now_s
        assert client.state == "done"

    @precondition(lambda self: any(not each.status for each in self.server.open))
    @rule(
        data=st.data(),
        kind=st.sampled_from(["shared", "shared", "private", "lang", "lang", "none", "failure"]),
        pieces=st.integers(0, 6),
        is_known=st.booleans(),
        is_quick=st.booleans(),
    )
    def begin_response(self, data: st.DataObject, kind: str, pieces: int, is_known: bool, is_quick: bool) -> None:
        """Begins a response whose headers record its client and time. With `is_quick`, also completes it."""
        exchange = data.draw(st.sampled_from([each for each in self.server.open if not each.status]))
        if kind == "failure":
            self.server.open.remove(exchange)
            exchange.respond(GatewayResponse(502, "away"))
            return
        who = exchange.header(b"who") or b""
        lang = exchange.header(b"accept-language") or b""
        lines = {
            "shared": b"cache-control: max-age=%d\r\n" % FRESH_S,
            "private": b"cache-control: private, max-age=%d\r\n" % FRESH_S,
            "lang": b"cache-control: max-age=%d\r\nvary: accept-language\r\nlang: %b\r\n" % (FRESH_S, lang),
            "none": b"",
        }[kind]
        date = http_date(int(self.clock.wall_s())).encode()
        now = b"%d" % self.proxy.now_s
        lines += b"set-cookie: %b\r\n" % who
        lines += b"kind: %b\r\nfor: %b\r\nat: %b\r\ndate: %b\r\npieces: %d\r\n" % (
            kind.encode(),
            who,
            now,
            date,
            pieces,
        )
        is_head = exchange.method == b"HEAD"
        length = pieces * len(CHUNK)
        if is_known or is_head:  # Without a length, a HEAD response would validate any older response.
            lines += b"content-length: %d\r\n" % length
        exchange.body_bytes = 0 if is_head else pieces
        exchange.status = 200
        exchange.reply.begin_response(ResponseHead(200, lines, 0 if is_head else length if is_known else None))
        while is_quick and exchange in self.server.open:
            self._send_next_chunk(exchange)

    @precondition(lambda self: any(each.status for each in self.server.open))
    @rule(data=st.data(), fails=st.booleans())
    def continue_or_fail_response(self, data: st.DataObject, fails: bool) -> None:
        exchange = data.draw(st.sampled_from([each for each in self.server.open if each.status]))
        if fails:
            self.server.open.remove(exchange)
            exchange.respond(GatewayResponse(502, "broken"))
        else:
            self._send_next_chunk(exchange)

    def _send_next_chunk(self, exchange: Exchange) -> None:
        if exchange.body_bytes:
            exchange.body_bytes -= 1
            exchange.reply.write(CHUNK)
        else:
            self.server.open.remove(exchange)
            exchange.reply.end()

    @rule(data=st.data(), what=st.sampled_from(["leave", "pace", "pace", "change", "wait", "wait"]))
    def inject_event(self, data: st.DataObject, what: str) -> None:
        if what == "wait":
            self.clock.now_s += data.draw(st.integers(1, 12))
            self.proxy.now_s = self.clock.now_s
        elif what == "change":
            self.modify_resource(data.draw(PATHS))
        elif self.clients:
            client = data.draw(st.sampled_from(self.clients))
            carrier = client.exchange.responder
            assert carrier is not None
            if what == "leave":
                client.state = "gone"
                client.exchange.is_disconnected = True
                carrier.cancel()
            else:
                client.is_congested = not client.is_congested
                carrier.set_reading(reads=not client.is_congested)

    def teardown(self) -> None:
        asyncio._set_running_loop(None)
        self.loop.close()

    @invariant()
    def responses_are_correct(self) -> None:
        asyncio._set_running_loop(None)
        self.loop.run_until_complete(asyncio.sleep(0))
        asyncio._set_running_loop(self.loop)
        for client in self.clients:
            if client.state == "done":
                self._check_response(client)
        self.clients = [each for each in self.clients if each.state in ("waits", "reads")]
        assert self.store.resources.weight <= self.store.resources.capacity
        if not self.server.open:
            assert self.store.arriving_bytes == 0
            assert not self.store.fetches
            assert not [each for each in self.clients if not each.is_congested]

    def _check_response(self, client: Client) -> None:
        head = client.head
        assert head is not None
        if head.status != 200 or client.name == b"writer":
            return
        kind = head.get(b"kind")
        made_for = head.get(b"for")
        at_s = int(head.get(b"at") or b"")
        if client.exchange.method == b"GET":
            assert client.body == CHUNK * int(head.get(b"pieces") or b"")
        told = head.get(b"cache-status") or b""
        if made_for != client.name:
            # A HEAD response without restrictions may have updated the headers of a stored response.
            assert kind in (b"shared", b"lang") or (kind == b"none" and b"hit" in told)
            assert head.get(b"set-cookie") is None
        if kind == b"lang":
            assert head.get(b"lang") == client.exchange.header(b"accept-language")
        if b"hit" in told:
            assert self.proxy.now_s - at_s < FRESH_S + STALE_S + 1
            assert at_s >= self.changed_s[client.exchange.target]


TestSharing = CacheSharingMachine.TestCase
TestSharing.settings = settings(max_examples=60, stateful_step_count=40, deadline=None)
