"""The server's state for one client: its identity, its partial requests and its unsent responses."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import islice

import grpc

from net.draining import CALL_IDLE_S_MAX, STREAM_IDLE_S_MAX, IdleTimer
from net.rpc.grpc.framing import decompress_in_steps
from net.rpc.grpc.metadata import Pairs
from net.rpc.grpc.server.address_limits import AddressLimiters
from net.rpc.grpc.server.context import NetworkCall
from net.rpc.grpc.server.method import Method
from net.rpc.grpc.server.metrics import CallMetrics
from net.rpc.grpc.server.partial_requests import PartialRequestTracker
from net.rpc.grpc.server.workers import WorkerPool
from net.rpc.grpc.transport import Http2Protocol
from net.rpc.http2 import Http2ErrorCode, Http2Limits
from net.rpc.http2.traffic import Http2Traffic
from net.rpc.response_budget import ResponseBudget
from net.tracing import Tracer

UNSENT_BYTES_MAX = 4 * 1024 * 1024
"""The unsent response bytes per connection above which the server delays new calls."""
PARTIAL_REQUESTS_MAX = 1000
"""Maximum calls per connection with a partially received message, each of which buffers its bytes."""


@dataclass(frozen=True, slots=True)
class ServerOptions:
    """The limits and timeouts of a server's connections."""

    limits: Http2Limits = field(default_factory=Http2Limits)
    receive_bytes_max: int = 4 * 1024 * 1024
    """The maximum size of a request message in bytes."""
    keepalive_s: float = 60.0
    """Idle seconds after which the server pings a client; 0 disables pings."""
    keepalive_timeout_s: float = 20.0
    """Seconds to wait for the response to a keepalive ping."""
    ping_interval_s_min: float = 0.0
    """Minimum interval between pings without other traffic. After PING_STRIKES_MAX violations, the client gets GOAWAY.
    With 0, only `Http2Limits.idle_work` limits pings.
    """
    handshake_s_max: float = 20.0
    """Seconds that a connection may take to identify its protocol, including the TLS handshake."""
    connections_max: int = 10_000
    """Maximum open connections. At the limit, a new one evicts one without calls, or is closed if there is none."""
    linger_s_max: float = 1.0
    """Seconds that a closing connection may take to flush its writes."""
    serves_http: bool = False
    """Whether HTTP/2 requests that are not gRPC go to the server's HTTP/1.1 protocol instead of being rejected."""


@dataclass(slots=True)
class ServerState:
    """The state that all connections of a server share."""

    find: Callable[[str, Pairs], Method | None]
    metrics: CallMetrics | None
    options: ServerOptions
    connections: "dict[ConnectedClient, None]"
    budget: ResponseBudget = field(default_factory=ResponseBudget)
    addresses: AddressLimiters = field(default_factory=AddressLimiters)
    half_requests: PartialRequestTracker = field(default_factory=PartialRequestTracker)
    connections_peak: int = 0
    """The peak number of connections since memory was last returned to the system."""
    workers: WorkerPool = field(default_factory=WorkerPool)
    when_gone: "asyncio.Future[None] | None" = None
    """A future that completes when the server's last connection has closed."""
    traffic: Http2Traffic = field(default_factory=Http2Traffic)
    tracer: Tracer | None = None
    http1: Callable[[], asyncio.Protocol] | None = None
    """The factory of the protocol that serves HTTP/2 requests that are not gRPC, if any."""
    decompression_lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class ConnectedClient(Http2Protocol):
    """The base class of a server-side gRPC connection, with the state and methods that its calls use."""

    _drain_timer: IdleTimer | None = None

    def __init__(self, loop: asyncio.AbstractEventLoop, serving: ServerState) -> None:
        options = serving.options
        super().__init__(
            loop,
            options.limits,
            client=False,
            keepalive_s=options.keepalive_s,
            keepalive_timeout_s=options.keepalive_timeout_s,
            linger_s_max=options.linger_s_max,
        )
        self.serving = serving
        self.budget = serving.budget
        self.options = options
        self.workers = serving.workers
        self._metrics = serving.metrics
        self.writers: dict[NetworkCall, None] = {}
        """The calls that wait for the connection to become writable."""
        self.is_backlogged = False
        """Whether unsent responses exceed UNSENT_BYTES_MAX. Large streamed messages then wait."""
        self.full = False
        """Whether the unsent responses of completed calls exceed UNSENT_BYTES_MAX. New calls then wait."""
        self._partial_requests: set[NetworkCall] = set()
        self._decompression_lock = asyncio.Lock()
        self._deferred_calls: dict[NetworkCall, None] = {}
        """The calls that wait to start until the connection's unsent responses are within UNSENT_BYTES_MAX."""
        self.http2.traffic = serving.traffic
        self.peer = "unknown"
        self.identities: list[bytes] = []
        self.identity_key: str | None = None
        self.auth_context: dict[str, list[bytes]] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        serving = self.serving
        serving.connections[self] = None
        serving.connections_peak = max(serving.connections_peak, len(serving.connections))
        address = transport.get_extra_info("peername")
        if isinstance(address, tuple):
            host = str(address[0])
            port = address[1]
            self.peer = f"ipv6:%5B{host}%5D:{port}" if ":" in host else f"ipv4:{host}:{port}"
            self.http2.address_reset_limiter = self.serving.addresses.reset_limiter_for(host)
        if transport.get_extra_info("ssl_object") is not None:
            self._read_peer_certificate(transport)
        super().connection_made(transport)

    def account_unsent_bytes(self) -> None:
        """Charges unsent responses to the budget, and applies backpressure while they exceed the limit.

        Only completed responses hold back new calls, because a client may leave streams unread until a call returns.
        """
        if self.lost or self.transport is None or self.transport.is_closing():
            return
        http2 = self.http2
        held = http2.queued_bytes
        if http2.blocked:  # The transport's buffer is negligible unless it is full.
            held += self.transport.get_write_buffer_size()
        self.budget.set_held_bytes(self, held)
        if held > UNSENT_BYTES_MAX:
            self.is_backlogged = True
            completed_bytes = sum(stream.queued_bytes for stream in http2.streams.values() if stream.local_ended)
            self.full = completed_bytes > UNSENT_BYTES_MAX
        elif self.is_backlogged:
            self.is_backlogged = self.full = False
            self.on_writable()
        if self._deferred_calls and not self.full:
            deferred_calls, self._deferred_calls = self._deferred_calls, {}
            for call in deferred_calls:
                self.workers.submit(call)

    def try_track_partial_request(self, call: NetworkCall) -> bool:
        """Registers a call with a partial message. Returns False if the connection has too many."""
        if call not in self._partial_requests:
            if len(self._partial_requests) >= PARTIAL_REQUESTS_MAX:
                return False
            self._partial_requests.add(call)
            self.serving.half_requests.add(call)
        return True

    def untrack_partial_request(self, call: NetworkCall) -> None:
        if call in self._partial_requests:
            self._partial_requests.remove(call)
            self.serving.half_requests.remove(call)

    async def decompress(self, payload: bytes, encoding: bytes) -> bytes:
        """Decompresses a request message. Raises CallDataError.

        A message can expand a thousandfold, so the server decompresses one large message at a time, and yields between
        the steps. Connections take turns, and small messages do not wait.
        """
        bytes_max = self.options.receive_bytes_max
        # Take at most two pieces. A small message has only one.
        pieces = [*islice(decompress_in_steps(payload, encoding, bytes_max), 2)]
        if len(pieces) == 1:
            return pieces[0]
        pieces.clear()  # A waiting call holds only its compressed message.
        async with self._decompression_lock, self.serving.decompression_lock:
            for piece in decompress_in_steps(payload, encoding, bytes_max):
                pieces.append(piece)
                await asyncio.sleep(0)
        return b"".join(pieces)

    def defer_call(self, call: NetworkCall) -> None:
        """Defers a call until the client has read its pending responses."""
        self._deferred_calls[call] = None

    @property
    def is_idle(self) -> bool:
        """Whether the connection has no calls and is not closing."""
        return not self.http2.streams and self.transport is not None and not self.transport.is_closing()

    def flushed_bytes(self) -> int:
        """Returns the total response bytes that have left both the HTTP/2 queues and the transport's write buffer."""
        buffered = self.transport.get_write_buffer_size() if self.transport is not None else 0
        return self.http2.dequeued_bytes - buffered

    def disconnect(self) -> None:
        self.abort()

    def on_writable(self) -> None:
        for call in list(self.writers):
            call.on_drained()
        if self.draining:
            self.close_if_drained()

    def drain_calls(self, reason: str) -> None:
        """Sends GOAWAY. Repeated calls also end the calls of a connection that stays idle, with UNAVAILABLE."""
        if not self.http2.last_remote_id:
            return  # A client that keeps an unused connection to every node would reconnect in a loop.
        if self.transport is None or self.transport.is_closing():
            return
        now_s = self.loop.time()
        self._drain_timer = self._drain_timer or IdleTimer(now_s)
        idle_s = self._drain_timer.idle_s(now_s, self.http2.dequeued_bytes, has_unsent=self.http2.queued_bytes > 0)
        self.drain()
        for stream in list(self.http2.streams.values()):
            call = stream.owner
            if isinstance(call, NetworkCall):
                idle_s_max = STREAM_IDLE_S_MAX if call.method.streams_responses else CALL_IDLE_S_MAX
                if idle_s >= idle_s_max:
                    call.terminate(grpc.StatusCode.UNAVAILABLE, reason)

    def shut_down(self, details: str) -> None:
        """Ends every call with UNAVAILABLE and closes the connection."""
        for stream in list(self.http2.streams.values()):
            if isinstance(stream.owner, NetworkCall):
                stream.owner.terminate(grpc.StatusCode.UNAVAILABLE, details)
        self.http2.send_goaway(self.http2.last_remote_id, Http2ErrorCode.NO_ERROR)
        self.flush()
        self.close()

    def on_call_ended(self, call: NetworkCall, code: grpc.StatusCode) -> None:
        """Records the end of a call, and closes a draining connection after its last call."""
        if self._deferred_calls:
            self._deferred_calls.pop(call, None)
        if self._metrics is not None:
            self._metrics.on_call_ended(call, code)
        if self.draining and not self.http2.streams:
            self.loop.call_soon(self.close_if_drained)

    def _read_peer_certificate(self, transport: asyncio.BaseTransport) -> None:
        self.auth_context = {"transport_security_type": [b"ssl"]}
        certificate = transport.get_extra_info("peercert")
        if not certificate:
            return
        alternative_names = [value.encode() for _, value in certificate.get("subjectAltName", ())]
        subject = [attribute for relative_name in certificate.get("subject", ()) for attribute in relative_name]
        common_names = [value.encode() for key, value in subject if key == "commonName"]
        if alternative_names:
            self.auth_context["x509_subject_alternative_name"] = alternative_names
        if common_names:
            self.auth_context["x509_common_name"] = common_names
        self.identities = alternative_names or common_names
        if alternative_names:
            self.identity_key = "x509_subject_alternative_name"
        elif common_names:
            self.identity_key = "x509_common_name"
        else:
            self.identity_key = None
