"""Forwards buffered requests to the nodes of another service, which it finds in the membership.

A request goes only to a node that has just responded to a readiness probe, so a dead, paused or partitioned node is
skipped before it can receive anything. A request that was sent is never repeated. Only nodes in use are probed.
"""

import asyncio
import math
import ssl
import sys
from contextlib import suppress
from typing import Self
from zlib import crc32

from cluster.aws.apis import OWNERS, Owner
from cluster.aws.forwarded_faults import ForwardedRequest
from cluster.aws.forwarded_header import DROPPED, FAULT_HEADER, FORWARDED_HEADER
from cluster.aws.routing_errors import service_not_enabled, service_unavailable
from cluster.presence import Presence
from cluster.presence.presence import endpoint_addresses
from net.http import ClientLimits, HttpClient, Request, Response, Url
from net.http.address import split_address
from net.http.body import ConnectionDropped, IncompleteBody
from net.http.client_connection import StreamedResponse
from net.http.writer import LAST_CHUNK, SHORT_BYTES, encode_chunk
from runtime import Net
from runtime.tasks import wait_for_event

PROBE_INTERVAL_S = 0.5
PROBE_VALID_S = 1.25
"""Seconds for which a node receives requests after its last response to a probe."""
SILENT_S_MAX = 4.0
"""Seconds without any response from a node, after which the requests that wait for it fail."""
IN_USE_S = 5.0
"""Seconds for which a node is probed after its service's last request."""
READY_WAIT_S = 1.0
"""Seconds that a request waits for a ready node before it goes to one that only responds."""
RESPONSE_S_MAX = 120.0

_LIMITS = ClientLimits(connections_max=sys.maxsize, idle_max=256, connect_s_max=SILENT_S_MAX)
"""Each long poll needs its own connection. The listener's connection limit bounds their number."""
_RESPONSE_FRAMING = frozenset({"connection", "content-length", "date", "transfer-encoding"})
_HIDDEN_FROM_CLIENTS = _RESPONSE_FRAMING | {FAULT_HEADER}


class _Node:
    """A node that owns an API, and the results of its probes. Times are the event loop's."""

    def __init__(self, url: Url, readiness_url: Url) -> None:
        self.url = url
        self.readiness_url = readiness_url
        self.is_ready = False
        self.probed_s = -math.inf
        """The time of the last response to a probe, unless a connection has failed since."""
        self.failed_s = -math.inf
        """The time at which a probe last failed."""
        self.responded_s = -math.inf
        """The time of the last response to a forwarded request."""
        self.wanted_s = -math.inf
        """The time at which the node was last a candidate for a request."""
        self.waiting: dict[asyncio.Timeout, None] = {}
        """The timeouts of the requests that wait for the node's response."""
        self.prober: asyncio.Task[None] | None = None
        """The task that probes the node, or None while the node is not in use."""


class Forwarder:
    """The client with which an AWS port calls the other services' AWS ports."""

    def __init__(self, presence: Presence, net: Net, tls: ssl.SSLContext | None) -> None:
        """Creates a forwarder. `net` must add no credentials to requests."""
        self._presence = presence
        self._client = HttpClient(net, _LIMITS, tls=tls)
        self._scheme = "http" if tls is None else "https"
        self._loop = asyncio.get_running_loop()
        self._nodes: dict[Owner, tuple[int, list[_Node]]] = {}
        """The live nodes of each owner, with the digest of the member list that they are from."""
        self._probers: dict[asyncio.Task[None], None] = {}
        self._probe_ended = asyncio.Event()

    async def close(self) -> None:
        for prober in self._probers:
            prober.cancel()
        await asyncio.gather(*self._probers, return_exceptions=True)
        self._client.close()

    async def find_url(self, api: str) -> str:
        """Returns the URL of a node that owns an API. Raises AwsError if there is none."""
        nodes = await self._discover(api)
        url = nodes[0].url
        return f"{url.scheme}://{url.authority}"

    async def forward(self, api: str, request: Request, forwarded: str, injected_delay_s: float = 0.0) -> Response:
        """Returns the owner's response. Raises AwsError, or ConnectionDropped if a fault rule drops the connection.

        `forwarded` is the value of FORWARDED_HEADER. `injected_delay_s` is the longest delay that a rule may add.
        """
        nodes = self._live_nodes(OWNERS[api]) or await self._discover(api)
        # A client's connection stays with one node, as it would at the owner's own address.
        first = crc32(request.peer.encode()) % len(nodes)
        nodes = nodes[first:] + nodes[:first]
        while (node := await self._select(nodes)) is not None:
            try:
                connection = await self._client.acquire_connection(node.url)
            except OSError:
                node.probed_s = -math.inf
                nodes.remove(node)
                continue
            timeout = asyncio.timeout(RESPONSE_S_MAX + injected_delay_s)
            node.waiting[timeout] = None
            try:
                async with timeout:
                    head, body = _encode_request(request, forwarded)
                    reply = await connection.send_request(request.method, head, body)
                    response = await _to_response(reply, request)
            except OSError as error:
                cause = "a node received the request but did not respond, so the request may have been executed"
                raise service_unavailable(api, cause) from error
            finally:
                del node.waiting[timeout]
            node.responded_s = self._loop.time()
            fault = reply.headers.get(FAULT_HEADER)
            if fault == DROPPED:
                raise ConnectionDropped
            is_busy = reply.status == 503 and response.body == b""  # Its port has too many large requests.
            has_failed = reply.status >= 500 and fault is None and not is_busy
            if has_failed and reply.headers.get("connection") == "close":
                node.is_ready = False  # It has lost its quorum or is stopping.
            return response
        raise service_unavailable(api, "no node responds")

    def _live_nodes(self, owner: Owner) -> list[_Node]:
        if (membership := self._presence.membership) is None:
            return []
        digest, nodes = self._nodes.get(owner, (None, []))
        if digest != membership.core.digest:
            known = {(node.url, node.readiness_url): node for node in nodes}
            nodes = []
            for member in membership.members():
                api_addresses = endpoint_addresses([member], owner.service, owner.endpoint)
                admin_addresses = endpoint_addresses([member], owner.service, "admin")
                if api_addresses and admin_addresses:
                    url = self._url(api_addresses[0], "/")
                    readiness_url = self._url(admin_addresses[0], "/readyz")
                    nodes.append(known.get((url, readiness_url)) or _Node(url, readiness_url))
            self._nodes[owner] = membership.core.digest, nodes
        return nodes

    def _url(self, address: str, path: str) -> Url:
        return Url(self._scheme, *split_address(address), path)

    async def _discover(self, api: str) -> list[_Node]:
        """Returns the owner's live nodes, of which there is at least one. Raises AwsError."""
        owner = OWNERS[api]
        membership = self._presence.membership
        if membership is None:
            raise service_not_enabled(api)
        await self._presence.wait_for_service(owner.service, owner.endpoint)
        if nodes := self._live_nodes(owner):
            return nodes
        if not membership.has_joined:
            raise service_unavailable(api, "this node has not joined the cluster")
        if membership.knows_service(owner.service):
            raise service_unavailable(api, "none of its nodes is running and reachable")
        raise service_not_enabled(api)

    async def _select(self, nodes: list[_Node]) -> _Node | None:
        """Returns the first node that is ready, or else one that responds, or None."""
        now_s = began_s = self._loop.time()
        for node in nodes:
            node.wanted_s = now_s
            if node.prober is None:
                node.prober = self._loop.create_task(self._probe_while_in_use(node), name="AWS readiness probes")
                self._probers[node.prober] = None
                node.prober.add_done_callback(self._probers.pop)
        while True:
            responsive = [node for node in nodes if now_s - node.probed_s < PROBE_VALID_S]
            for node in responsive:
                if node.is_ready:
                    return node
            all_probed = all(node in responsive or node.failed_s >= began_s for node in nodes)
            wait_s_max = READY_WAIT_S if responsive else SILENT_S_MAX
            if all_probed or now_s - began_s >= wait_s_max:
                return responsive[0] if responsive else None
            await wait_for_event(self._probe_ended, PROBE_INTERVAL_S)
            now_s = self._loop.time()

    async def _probe_while_in_use(self, node: _Node) -> None:
        try:
            while node.waiting or self._loop.time() - node.wanted_s < IN_USE_S:
                await self._probe(node)
                ended, self._probe_ended = self._probe_ended, asyncio.Event()
                ended.set()
                await asyncio.sleep(PROBE_INTERVAL_S)
        finally:
            node.prober = None

    async def _probe(self, node: _Node) -> None:
        began_s = self._loop.time()
        try:
            async with asyncio.timeout(SILENT_S_MAX), await self._client.request("GET", node.readiness_url) as reply:
                while await reply.stream.read(SHORT_BYTES):
                    pass
        except OSError as error:
            node.probed_s = -math.inf
            node.failed_s = self._loop.time()
            is_silent = isinstance(error, TimeoutError) and node.responded_s < began_s
            if is_silent:  # The requests that wait for the node time out now.
                for timeout in node.waiting:
                    with suppress(RuntimeError):  # It has already expired.
                        timeout.reschedule(node.failed_s)
        else:
            node.probed_s = self._loop.time()
            node.is_ready = reply.status == 200


def _encode_request(request: Request, forwarded: str) -> tuple[bytes, bytes]:
    """Returns the head and the body. Even hop-by-hop headers are kept, because some SDKs sign them."""
    headers = request.headers
    body = request.body
    lines = [f"{name}: {value}\r\n" for name, value in headers.fields]
    if headers.get("host") is None:  # HTTP/1.0 does not require it.
        lines.append("host: localhost\r\n")
    if headers.get("transfer-encoding") is not None:
        body = (encode_chunk(body) if body else b"") + LAST_CHUNK
    fields = f"{''.join(lines)}{FORWARDED_HEADER}: {forwarded}\r\n\r\n"
    return f"{request.method} {request.target} HTTP/1.1\r\n".encode() + fields.encode("latin-1"), body


async def _to_response(reply: StreamedResponse, request: Request) -> Response:
    omitted = _RESPONSE_FRAMING if isinstance(request, ForwardedRequest) else _HIDDEN_FROM_CLIENTS
    headers = [field for field in reply.headers.fields if field[0] not in omitted]
    length = reply.stream.length
    if request.method == "HEAD":
        return Response(reply.status, b"", "", headers, int(reply.headers.get("content-length", "0")))
    may_be_cut = length and reply.headers.get(FAULT_HEADER) is not None
    if length is None or length > SHORT_BYTES or may_be_cut:
        return Response(reply.status, _RelayedBody(reply), "", headers, length)
    async with reply:
        body = await reply.stream.read(SHORT_BYTES)
        while len(body) < length:
            body += await reply.stream.read(SHORT_BYTES)
    return Response(reply.status, body, "", headers)


class _RelayedBody:
    """A response body that is read as fast as the client takes it. Unlike a generator, it can be closed unread."""

    def __init__(self, reply: StreamedResponse) -> None:
        self._reply = reply

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        try:
            if chunk := await self._reply.stream.read(SHORT_BYTES):
                return chunk
        except IncompleteBody as error:
            raise ConnectionDropped from error
        raise StopAsyncIteration

    async def aclose(self) -> None:
        self._reply.close()
