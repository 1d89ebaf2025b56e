"""Client for the JSON APIs of a local cluster's services. It tries each running process in turn."""

import asyncio
import socket
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, TypeVar

import msgspec

from cluster.deployment.topology import Node, client_certificate
from net.bearer import with_token
from net.http import BadResponse, HttpClient, HttpError, Response, Url
from net.http.client_connection import StreamedResponse
from net.security.tls import TlsFiles, TlsSection
from plugin.credentials import local_cluster_token
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive, is_process_suspended
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from runtime.real import EventLoopNet

T = TypeVar("T")

CHUNK_BYTES = 64 * 1024
FORWARDED_BYTES_MAX = 32 << 20
RELAY_BUFFER_BYTES_MAX = 1 << 20
READINESS_S_MAX = 2.0
_CONNECT_ERRORS = (ConnectionRefusedError, socket.gaierror, ssl.SSLCertVerificationError)
"""The errors that occur only while a connection is opened. A timeout can also occur after a request was sent."""


async def request_json(
    http: HttpClient, url: Url, body: object = None, method: str = "", headers: Sequence[tuple[str, str]] = ()
) -> Any:
    """Sends a GET, or a POST if there is a body, and returns the decoded response. Raises HttpError, OSError."""
    if not method:
        method = "GET" if body is None else "POST"
    data = b"" if body is None else msgspec.json.encode(body)
    content = bytearray()
    async with await http.request(method, url, [("host", url.authority), *headers], data) as reply:
        while chunk := await reply.stream.read(CHUNK_BYTES):
            content += chunk
    try:
        document = msgspec.json.decode(content)
    except msgspec.DecodeError as error:
        raise BadResponse(str(error)) from error
    if reply.status != 200:
        problem = document.get("message") or document.get("error", "")
        # OpenSearch's errors are objects.
        if isinstance(problem, dict):
            problem = problem.get("reason", str(problem))
        raise HttpError(reply.status, problem)
    return document


async def read_response(http: HttpClient, url: Url, method: str = "GET", data: bytes = b"") -> tuple[int, bytes]:
    """Sends a request, and returns the status and the body of its response. Raises HttpError, OSError."""
    body = bytearray()
    async with await http.request(method, url, [("host", url.authority)], data) as reply:
        while chunk := await reply.stream.read(CHUNK_BYTES):
            body += chunk
            if len(body) > FORWARDED_BYTES_MAX:
                raise HttpError(502, f"the response exceeds {FORWARDED_BYTES_MAX >> 20} MiB: narrow the query")
    return reply.status, bytes(body)


async def _stream_body(reply: StreamedResponse) -> AsyncGenerator[bytes, None]:
    """Yields the start of the body, which is all of it unless it exceeds RELAY_BUFFER_BYTES_MAX, and then the rest."""
    async with reply:
        start = bytearray()
        while len(start) <= RELAY_BUFFER_BYTES_MAX and (chunk := await reply.stream.read(CHUNK_BYTES)):
            start += chunk
        yield bytes(start)
        while chunk := await reply.stream.read(CHUNK_BYTES):
            yield chunk


async def _prepend(start: bytes, rest: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    async with aclosing(rest):
        yield start
        async for chunk in rest:
            yield chunk


async def _relay_response(http: HttpClient, url: Url) -> Response:
    reply = await http.request("GET", url, [("host", url.authority)])
    chunks = _stream_body(reply)
    start = await anext(chunks)
    if len(start) <= RELAY_BUFFER_BYTES_MAX:
        await chunks.aclose()
        return Response(reply.status, start, "application/json")
    length = reply.headers.get("content-length")
    return Response(reply.status, _prepend(start, chunks), "application/json", length=int(length) if length else None)


class ServiceApiClient:
    """A client for the JSON API of one service, which tries each running process in turn."""

    def __init__(self, service: str, directory: ClusterDirectory, http: HttpClient) -> None:
        self.service = service
        self.directory = directory
        self.http = http
        self.rank: Callable[[str], int] = lambda node: 0
        """A function that maps a node name to a sort key. Requests try the nodes in ascending order of that key."""
        self.reads_from_ready_node = False
        """Whether reads also go to a ready node first. A node without a quorum serves some reads with stale data."""
        self.port = ""
        """The name of the port that serves the API, if it is not the service's usual JSON port."""

    async def request(self, target: str, body: object = None, method: str = "") -> Any:
        """Sends a GET, or a POST if there is a body, and returns the first process's response. Raises HttpError."""
        call = partial(request_json, body=body, method=method)
        return await self._call_any_node(target, call, is_read=body is None and method in ("", "GET"))

    async def query(self, target: str, body: object) -> Any:
        """Sends a POST that changes no data, and that can therefore be repeated on another node. Raises HttpError."""
        return await self._call_any_node(target, partial(request_json, body=body))

    async def forward(self, target: str, method: str = "GET", data: bytes = b"") -> tuple[int, bytes]:
        """Sends a request to any node that responds, and returns the status and body. Raises HttpError if none does."""
        call = partial(read_response, method=method, data=data)
        return await self._call_any_node(target, call, is_read=method == "GET")

    async def relay(self, target: str) -> Response:
        """Like `forward` for a GET request, but streams a large body, so that a slow client holds little memory."""
        return await self._call_any_node(target, _relay_response)

    async def _call_any_node(
        self, target: str, call: Callable[[HttpClient, Url], Awaitable[T]], *, is_read: bool = True
    ) -> T:
        """Repeats a read on the next node after a network error or the status 503. A write may then have taken effect,
        so it is sent to a ready node, and is repeated only if the connection could not be opened.
        """
        failure = f"no process of {self.service} is running"
        nodes = sorted(self.live_nodes(), key=lambda node: self.rank(node.name))
        if self.reads_from_ready_node or not is_read:
            nodes = await self.ready_node_first()
        for node in nodes:
            # A service with a separate gRPC or API port serves JSON on that port.
            candidates = [node.ports.get(name) for name in (self.port, "grpc", "api", "client")]
            port = next(candidate for candidate in candidates if candidate)
            url = Url("https" if node.certificates else "http", node.host, port, target)
            try:
                return await call(self.http, url)
            except OSError as error:
                failure = f"{node.name}: {str(error) or type(error).__name__}"
                if not is_read and not isinstance(error, _CONNECT_ERRORS):
                    advice = "check whether it took effect before you repeat it"
                    raise HttpError(503, f"the outcome of the request is unknown ({failure}); {advice}") from error
            except HttpError as error:
                if error.status != 503 or not is_read:
                    raise
                failure = error.message
        raise HttpError(503, failure)

    async def ready_node_first(self) -> list[Node]:
        """Returns the live nodes by rank, except that a ready one comes first."""
        nodes = sorted(self.live_nodes(), key=lambda node: self.rank(node.name))
        if len(nodes) <= 1:
            return nodes
        for node in nodes:
            if await self._is_ready(node):
                others = [other for other in nodes if other is not node]
                return [node, *others]
        return nodes

    async def _is_ready(self, node: Node) -> bool:
        url = Url("https" if node.certificates else "http", node.host, node.ports["admin"], "/readyz")
        try:
            async with asyncio.timeout(READINESS_S_MAX):
                status, _ = await read_response(self.http, url)
        except (OSError, HttpError):
            return False
        return status == 200

    async def query_all_admin_ports(self, target: str) -> dict[str, Any]:
        """Queries each process's admin port and returns the responses by node. Skips unreachable processes."""
        responses = {}
        for node in self.live_nodes():
            url = Url("https" if node.certificates else "http", node.host, node.ports["admin"], target)
            with suppress(OSError):
                responses[node.name] = await request_json(self.http, url)
        return responses

    def live_nodes(self) -> Iterator[Node]:
        """Yields the service's processes that are running and not paused."""
        state = self.directory.require_state()
        for node in cluster_nodes(state):
            node_state = state.nodes[node.name]
            pid = node_state.pid
            if node_state.service != self.service or not pid:
                continue
            if is_alive(pid, node_state.start) and not is_process_suspended(pid):
                yield node


def request_blocking(
    service: str, data_dir: str, target: str, body: object = None, method: str = "", *, first_node: str = ""
) -> Any:
    """Sends one blocking request to a service of the cluster in `data_dir`. Raises OperatorError.

    The process named `first_node` is tried before the others. Without it, a ready process is.
    """
    return call_blocking(service, data_dir, lambda client: client.request(target, body, method), first_node=first_node)


def call_blocking(
    service: str, data_dir: str, call: Callable[[ServiceApiClient], Awaitable[T]], *, first_node: str = ""
) -> T:
    """Runs `call` with the client that `request_blocking` uses. Raises OperatorError."""
    directory = ClusterDirectory(data_dir)
    state = directory.require_state()
    files = client_certificate(state.certificates)

    async def send_request() -> T:
        tls = None
        if files:
            section = TlsSection(files.certificate, files.key, files.ca)
            tls = TlsFiles(section).client_context("http/1.1")
        http = HttpClient(with_token(EventLoopNet(), local_cluster_token(state.users_keys_file)), tls=tls)
        client = ServiceApiClient(service, directory, http)
        client.rank = lambda node: 0 if node == first_node else 1
        client.reads_from_ready_node = not first_node
        try:
            return await call(client)
        except HttpError as error:
            raise OperatorError(error.message) from error
        finally:
            http.close()

    return asyncio.run(send_request())
