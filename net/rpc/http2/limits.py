"""Resource limits and flood protection for one HTTP/2 connection.

They defend against: too many concurrent streams; rapid reset (CVE-2023-44487); endless CONTINUATION (CVE-2024-27316);
SETTINGS, PING, PRIORITY, empty DATA and tiny WINDOW_UPDATE floods (CVE-2019-9511 to 9518); HPACK bombs; and unread
replies to control frames. A connection's memory is bounded by `streams_max * (stream_window_bytes + application
state)`, and its unconsumed received bytes by `unconsumed_bytes_max` plus one connection window.
"""

from dataclasses import dataclass

from net.rpc.http2.errors import Http2ErrorCode, RemoteProtocolError


@dataclass(frozen=True, slots=True)
class TokenBucketLimit:
    """The capacity and refill rate of a token bucket."""

    burst: int
    """The initial and maximum number of tokens."""
    rate_per_s: float


@dataclass(frozen=True, slots=True)
class Http2Limits:
    """The limits of one client or server connection."""

    streams_max: int = 20_000
    """Maximum concurrent streams of the peer. More get REFUSED_STREAM, which is safe to retry. Clients queue calls at
    the limit, so it is far above the needs of those that open a stream per watch; a watch uses 15 KB.
    """
    takes_extended_connect: bool = False
    """Whether a server lets clients open tunnels for other protocols, such as WebSocket (RFC 8441)."""
    resets_early: bool = True
    """Whether a server resets a stream as soon as its response is complete and the request is not. Otherwise the layer
    above must reset it later: curl 7.88 discards a response that arrives together with the reset.
    """
    stream_window_bytes: int = 256 * 1024
    """The receive window per stream. At least 65,535, which peers assume until they have read the settings."""
    connection_window_bytes: int = 4 * 1024 * 1024
    """The receive window of the connection. At least 65,535."""
    unconsumed_bytes_max: int = 64 * 1024 * 1024
    """Received but unconsumed bytes above which the connection's window is not replenished."""
    frame_bytes_max: int = 16_384
    """Maximum accepted frame payload in bytes (SETTINGS_MAX_FRAME_SIZE), at least 16,384. Small frames keep one
    stream's bulk data from delaying the others.
    """
    header_list_bytes_max: int = 64 * 1024
    """Maximum decoded header list size, as defined in RFC 9113 section 10.5.1. A larger list resets its stream, and one
    that is many times larger closes the connection.
    """
    reports_oversize: bool = False
    """Whether the server receives an event for a request with an oversized header list, so that it can send its own
    response. Otherwise the stream is reset, for which browsers show no reason.
    """
    reports_informational: bool = False
    header_block_bytes_max: int = 128 * 1024
    """Maximum encoded header block size, including CONTINUATION frames. A larger block closes the connection."""
    continuations_max: int = 32
    header_cache_bytes_max: int = 64 * 1024
    control_replies_max: int = 1000
    """Maximum replies to control frames that are buffered while the peer does not read."""
    idle_work: TokenBucketLimit = TokenBucketLimit(burst=10_000, rate_per_s=1_000.0)
    """Rate limit for frames without useful data: SETTINGS, PING, PRIORITY, empty DATA, WINDOW_UPDATE, unknown types."""
    resets: TokenBucketLimit = TokenBucketLimit(burst=1_000, rate_per_s=200.0)
    """Rate limit for streams that the peer opens and resets, or that are reset for its errors. A server also has a
    limit per client address.
    """

    def __post_init__(self) -> None:
        if min(self.stream_window_bytes, self.connection_window_bytes) < 65_535:
            raise ValueError("windows below 65,535 bytes cannot be enforced before the peer has read our settings")
        if not 16_384 <= self.frame_bytes_max <= 16_777_215:
            raise ValueError("frame_bytes_max must lie in 16,384 .. 16,777,215 (RFC 9113 section 6.5.2)")


TOKENS_PER_USEFUL_FRAME = 4
"""The flood limiter tokens that a useful frame earns. grpcio sends 1.9 other frames per small response."""
EARNED_BURSTS_MAX = 20
"""The maximum flood-limit tokens that a peer can accumulate, as a multiple of the burst size."""


class FloodLimiter:
    """A flood limiter for frames that cause work but carry no data. The caller supplies the time with each charge.

    Each useful frame earns TOKENS_PER_USEFUL_FRAME tokens, because grpcio sends two window updates per message (stream
    and connection) and grpc-go answers data with a PING to estimate bandwidth. A busy peer may therefore send thousands
    of such frames per second, but an idle one may not.
    """

    __slots__ = ("_allowance", "_earned", "_last_s", "_last_useful", "_name", "_tokens")

    def __init__(self, allowance: TokenBucketLimit, name: str) -> None:
        self._allowance = allowance
        self._name = name
        self._tokens = float(allowance.burst)
        self._last_s: float | None = None
        self._last_useful = 0
        self._earned = 0
        """The tokens that useful frames have earned. They are spent before those that time refills."""

    def charge(self, now_s: float, useful: int = 0) -> None:
        """Takes one token for a received frame. `useful` is the running count of useful frames, which earn extra
        tokens. Raises RemoteProtocolError if no token is left.
        """
        newly_earned = (useful - self._last_useful) * TOKENS_PER_USEFUL_FRAME
        self._earned = min(self._earned + newly_earned, self._allowance.burst * EARNED_BURSTS_MAX)
        self._last_useful = useful
        if self._earned > 0:
            self._earned -= 1
            return
        elapsed_s = max(0.0, now_s - self._last_s) if self._last_s is not None else 0.0
        self._last_s = now_s
        tokens = min(self._tokens + elapsed_s * self._allowance.rate_per_s, float(self._allowance.burst))
        if tokens < 1.0:
            self._tokens = tokens
            raise RemoteProtocolError(Http2ErrorCode.ENHANCE_YOUR_CALM, f"too many {self._name}")
        self._tokens = tokens - 1.0
