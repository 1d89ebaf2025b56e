"""The counters and logs behind INFO, SLOWLOG and LATENCY."""

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from services.cache.protocol.reply import CommandError

SLOWLOG_ARGUMENTS_MAX = 32
SLOWLOG_ARGUMENT_BYTES_MAX = 128
"""The maximum number of arguments, and of bytes per argument, that a slow log entry keeps."""
RATE_SAMPLES = 2
SAMPLE_INTERVAL_S_MIN = 0.9
"""The number of samples kept to compute a rate, and the minimum interval between them in seconds."""
SPIKES_MAX = 160


@dataclass(slots=True)
class CommandStats:
    """The call statistics of one Redis command."""

    calls: int = 0
    failed: int = 0
    rejected: int = 0
    """The number of calls that were rejected before they ran."""
    request_offset: int = 0
    """The correction from successful calls to successful client requests. Each call by a script or by EXEC subtracts 1.
    Each reply that `calls` omits adds 1."""
    queued: int = 0
    """The number of times that the command was queued in a transaction."""
    timed: int = 0
    total_us: float = 0.0
    """The total duration in microseconds of the calls whose latency was measured (counted in `timed`)."""
    buckets: Counter[int] = field(default_factory=Counter)
    """A latency histogram: the number of timed calls by the bit length of their duration in microseconds."""

    def record_duration(self, time_us: float) -> None:
        self.timed += 1
        self.total_us += time_us
        self.buckets[int(time_us).bit_length()] += 1

    @property
    def successful_requests(self) -> int:
        return self.calls - self.failed + self.request_offset

    @property
    def usec_per_call(self) -> float:
        return self.total_us / self.timed if self.timed else 0.0

    def cumulative_histogram(self) -> Iterator[tuple[int, int]]:
        """Yields each latency bucket's upper bound in microseconds, with the number of calls at or below it."""
        count = 0
        for bucket in sorted(self.buckets):
            count += self.buckets[bucket]
            yield 1 << bucket, count

    def percentile(self, percentage: float) -> int:
        """Returns an upper bound of a percentile of the duration, in microseconds."""
        rank = percentage / 100 * self.timed
        for upper_bound_us, count in self.cumulative_histogram():
            if count >= rank:
                return upper_bound_us
        return 0


@dataclass(slots=True)
class Statistics:
    """The cache server's counters since startup or since CONFIG RESETSTAT."""

    connections: int = 0
    commands: int = 0
    cluster_commands: int = 0
    writes: int = 0
    """The number of commands that changed data."""
    received_bytes: int = 0
    sent_bytes: int = 0
    expired: int = 0
    expired_fields: int = 0
    evicted: int = 0
    rejected_connections: int = 0
    evicted_clients: int = 0
    input_limit_disconnections: int = 0
    output_limit_disconnections: int = 0
    samples: deque[tuple[float, int, int, int]] = field(default_factory=lambda: deque(maxlen=RATE_SAMPLES))
    """Recent values of the monotonic time, `commands`, `received_bytes` and `sent_bytes`."""
    errors: Counter[str] = field(default_factory=Counter)
    """The number of error replies, by error prefix."""
    usages: defaultdict[str, CommandStats] = field(default_factory=lambda: defaultdict(CommandStats))
    denied: Counter[str] = field(default_factory=Counter)
    """ACL denials by reason: command, key, channel or auth."""

    def count_error(self, error: CommandError) -> None:
        """Counts an error once, even if it passes through several layers."""
        if not error.is_counted:
            error.is_counted = True
            self.errors[str(error).partition(" ")[0]] += 1

    def sample(self, now_s: float) -> None:
        """Samples the command and byte counters for rate computation, at most once per SAMPLE_INTERVAL_S_MIN."""
        if self.samples:
            last_sample_s, _, _, _ = self.samples[-1]
            if now_s - last_sample_s < SAMPLE_INTERVAL_S_MIN:
                return
        self.samples.append((now_s, self.commands, self.received_bytes, self.sent_bytes))

    def throughput_rates(self, now_s: float) -> tuple[float, float, float]:
        """Returns the commands, received bytes and sent bytes per second since the oldest sample."""
        if not self.samples:
            return 0.0, 0.0, 0.0
        then_s, commands, received_bytes, sent_bytes = self.samples[0]
        elapsed_s = max(now_s - then_s, SAMPLE_INTERVAL_S_MIN)
        return (
            (self.commands - commands) / elapsed_s,
            (self.received_bytes - received_bytes) / elapsed_s,
            (self.sent_bytes - sent_bytes) / elapsed_s,
        )

    def reset(self) -> None:
        """Resets all counters. Each `CommandStats` is reset in place, so that references to it remain valid."""
        usages = self.usages
        self.__init__()  # type: ignore[misc]
        for usage in usages.values():
            usage.__init__()  # type: ignore[misc]
        self.usages = usages


@dataclass(frozen=True, slots=True)
class SlowCommand:
    """An entry of SLOWLOG."""

    number: int
    at_s: int
    took_us: int
    words: Sequence[bytes]
    address: str
    client_name: bytes


class SlowLog:
    """The slow log, newest entry first."""

    def __init__(self) -> None:
        self.entries: deque[SlowCommand] = deque()
        self._count = 0

    def add(self, at_s: int, took_us: float, argv: Sequence[bytes], address: str, client_name: bytes) -> None:
        self.entries.appendleft(
            SlowCommand(self._count, at_s, int(took_us), _truncate_arguments(argv), address, client_name)
        )
        self._count += 1

    def trim(self, limit: int) -> None:
        while len(self.entries) > limit:
            self.entries.pop()


def _truncate_arguments(argv: Sequence[bytes]) -> list[bytes]:
    shown = list(argv)
    if len(argv) > SLOWLOG_ARGUMENTS_MAX:
        kept_count = SLOWLOG_ARGUMENTS_MAX - 1
        shown[kept_count:] = [b"... (%d more arguments)" % (len(argv) - kept_count)]
    for position, word in enumerate(shown):
        excess_bytes = len(word) - SLOWLOG_ARGUMENT_BYTES_MAX
        if excess_bytes > 0:
            shown[position] = word[:SLOWLOG_ARGUMENT_BYTES_MAX] + b"... (%d more bytes)" % excess_bytes
    return shown


class LatencySpikes:
    """The time and duration of events that exceeded `latency-monitor-threshold`."""

    def __init__(self) -> None:
        self.by_event: dict[str, deque[tuple[int, int]]] = {}
        self.longest_ms: Counter[str] = Counter()

    def add(self, event: str, at_s: int, took_ms: int) -> None:
        """Records a spike. Only the longest spike of each second is kept."""
        spikes = self.by_event.setdefault(event, deque(maxlen=SPIKES_MAX))
        if spikes:
            last_at_s, last_took_ms = spikes[-1]
            if last_at_s == at_s:
                spikes.pop()
                took_ms = max(last_took_ms, took_ms)
        spikes.append((at_s, took_ms))
        self.longest_ms[event] = max(self.longest_ms[event], took_ms)
