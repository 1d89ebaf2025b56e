"""Cluster-wide clocks: a conservative one for permanent deletion by age, and a skew-corrected one.

Each member polls the others for their time, and retention uses the slowest clock, so a fast clock deletes nothing
early. If the clocks are far apart, or no majority reports its time, nothing expires.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Sequence
from statistics import median_low
from typing import TYPE_CHECKING, NamedTuple

import grpc
import grpc.aio
from google.protobuf.empty_pb2 import Empty
from google.protobuf.timestamp_pb2 import Timestamp
from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.service.members import Member
from runtime import Clock
from runtime.timers import coalesced_delay_s

if TYPE_CHECKING:
    Context = grpc.aio.ServicerContext[Empty, Timestamp]

SERVICE = "orrery.cluster.v1.Clock"
METHOD = "Now"
"""The gRPC service and method that read a member's clock. Members without it do not count in the majority."""
FIRST_PAUSE_S = 1.0
PAUSE_S_MAX = 30.0
"""The initial and maximum seconds between clock comparisons with peers, which may be starting at first."""
RESPONSE_TIMEOUT_S = 5.0
LIVENESS_TIMEOUT_S = 1.0
SAMPLE_TTL_S = 3 * PAUSE_S_MAX
SKEW_S_MAX = 900.0
"""The skew in seconds above which a member's clock, and possibly its timestamps, are considered wrong."""
SKEW_WARNING_S = 10.0
"""Clock skew in seconds at which the operator is warned and `SkewCorrectedClock` starts correcting."""

_log = logging.getLogger(__name__)


class _ClockSample(NamedTuple):
    wall_s: float
    """The member's wall time when it handled the request."""
    received_s: float
    """The local monotonic time at which the response arrived."""
    round_trip_s: float


class SkewCorrectedClock:
    """A skew-corrected clock: the local clock while it is close to the members' median, and otherwise the median.

    It serves features that cannot wait for a clock to be fixed, such as queue leases. It advances by the monotonic
    clock, so a step of the wall clock takes effect only after the next comparison.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.monotonic_s = clock.monotonic_s
        self.update_correction(0.0)

    def wall_s(self) -> float:
        """Seconds since the Unix epoch."""
        return self._clock.monotonic_s() + self._epoch_s

    def update_correction(self, behind_s: float) -> None:
        """Updates the skew correction. The members' median clock is `behind_s` seconds ahead of the local clock."""
        correction_s = behind_s if abs(behind_s) >= SKEW_WARNING_S else 0.0
        self._local_epoch_s = self._clock.wall_s() - self._clock.monotonic_s()
        self._epoch_s = self._local_epoch_s + correction_s

    @property
    def has_wall_clock_jumped(self) -> bool:
        """Whether the local wall clock has jumped since the last comparison, as it does after a system suspend."""
        return abs(self._clock.wall_s() - self._clock.monotonic_s() - self._local_epoch_s) >= SKEW_WARNING_S


class RetentionClock(Collector):
    """A `Clock` for data retention, whose wall time is the earliest among the members' clocks."""

    def __init__(
        self,
        clock: Clock,
        others: Callable[[], Sequence[Member]],
        channel: Callable[[int], grpc.aio.Channel | None],
        registry: CollectorRegistry,
    ) -> None:
        """Creates the clock. `others` lists the other members; `channel` connects to a member's internal port."""
        self._clock = clock
        self._others = others
        self._channel = channel
        self._samples: dict[str, _ClockSample] = {}
        self._began_s = clock.monotonic_s()
        self.skew_corrected = SkewCorrectedClock(clock)
        registry.register(self)

    def register_rpc(self, server: grpc.aio.Server) -> None:
        handler = grpc.unary_unary_rpc_method_handler(self._serve_time, Empty.FromString, Timestamp.SerializeToString)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler}),))

    def wall_s(self) -> float:
        """Returns the slowest member's Unix time in seconds, or 0 without a majority or with excessive skew."""
        ahead_s = [0.0, *self._offsets_s().values()]
        spread_s = max(ahead_s) - min(ahead_s)
        if not self._is_clock_majority(len(ahead_s)) or spread_s > SKEW_S_MAX:
            return 0.0
        return self._clock.wall_s() + min(ahead_s)

    def majority_wall_s(self) -> float:
        """Returns the latest Unix time that the clocks of a majority have certainly reached, or 0 if it is unknown.

        A minority of fast clocks cannot advance it. A minority of slow clocks delays it only while a member is down.
        """
        now_s = self._clock.monotonic_s()
        others = self._others()
        times_s = []
        for member in others:
            sample = self._samples.get(member.name)
            if sample is not None and now_s - sample.received_s < SAMPLE_TTL_S:
                times_s.append(sample.wall_s + now_s - sample.received_s)
        times_s.append(self._clock.wall_s())
        if not self._is_clock_majority(len(times_s)):
            return 0.0
        majority = (len(others) + 1) // 2 + 1
        latest_first = sorted(times_s, reverse=True)
        return latest_first[majority - 1]

    def monotonic_s(self) -> float:
        """Returns the local monotonic time, which is not comparable between members."""
        return self._clock.monotonic_s()

    def notices(self) -> list[str]:
        """Returns warnings if this member's clock is skewed or no majority of members reports its time."""
        ahead_s = [0.0, *self._offsets_s().values()]
        if not self._is_clock_majority(len(ahead_s)):
            if self._clock.monotonic_s() - self._began_s < SAMPLE_TTL_S:
                return []
            of_all = f"{len(ahead_s)} of {len(self._others()) + 1}"
            return [f"only {of_all} members report their time: deletion by age is paused until a majority does"]
        skew_s = -median_low(ahead_s)
        if abs(skew_s) < SKEW_WARNING_S:
            return []
        direction = "ahead of" if skew_s > 0 else "behind"
        consequence = "; deletion by age is paused until it is corrected" if abs(skew_s) > SKEW_S_MAX else ""
        return [f"its clock is {abs(skew_s):,.0f} s {direction} the other members'{consequence}"]

    def collect(self) -> Iterator[Metric]:
        family = GaugeMetricFamily(
            "orrery_clock_ahead_seconds",
            "Seconds by which another member's clock is ahead of this one's; negative: behind.",
            labels=("member",),
        )
        for name, ahead_s in self._offsets_s().items():
            family.add_metric((name,), ahead_s)
        yield family

    async def run(self) -> None:
        """Compares the clocks periodically. Never returns."""
        pause_s = FIRST_PAUSE_S
        while True:
            await asyncio.gather(*map(self._sample_clock, self._others()))
            self.skew_corrected.update_correction(median_low([0.0, *self._offsets_s().values()]))
            await asyncio.sleep(coalesced_delay_s(pause_s))
            pause_s = min(2 * pause_s, PAUSE_S_MAX)

    async def resync_if_clock_jumped(self) -> None:
        """Measures the skew to the other members again if the local wall clock jumped since the last comparison."""
        if self.skew_corrected.has_wall_clock_jumped:
            await self.responsive_members()
            self.skew_corrected.update_correction(median_low([0.0, *self._offsets_s().values()]))

    async def responsive_members(self) -> set[int]:
        """Polls all other members concurrently, and returns the IDs of those that respond in time."""
        others = self._others()
        answers = await asyncio.gather(*(self._sample_clock(member, LIVENESS_TIMEOUT_S) for member in others))
        return {member.id for member, has_answered in zip(others, answers, strict=True) if has_answered}

    def _is_clock_majority(self, clocks: int) -> bool:
        return clocks > (len(self._others()) + 1) // 2

    def _offsets_s(self) -> dict[str, float]:
        """Returns each other member's clock offset, reduced by the uncertainty of the round trip.

        Samples are extrapolated with the monotonic clock, so a step of the local wall clock is detected immediately.
        """
        now_s = self._clock.monotonic_s()
        wall_s = self._clock.wall_s()
        offsets_s = {}
        for name, sample in self._samples.items():
            if now_s - sample.received_s < SAMPLE_TTL_S:
                # The true offset is between these bounds. Use the value closest to 0.
                offset_s_min = sample.wall_s + now_s - sample.received_s - wall_s
                offset_s_max = offset_s_min + sample.round_trip_s
                offsets_s[name] = max(offset_s_min, min(0.0, offset_s_max))
        return offsets_s

    async def _sample_clock(self, member: Member, within_s: float = RESPONSE_TIMEOUT_S) -> bool:
        """Samples a member's clock. Returns whether the member responded."""
        channel = self._channel(member.id)
        if channel is None:  # It has just been removed.
            return False
        now = channel.unary_unary(f"/{SERVICE}/{METHOD}", Empty.SerializeToString, Timestamp.FromString)
        sent_s = self._clock.monotonic_s()
        try:
            response: Timestamp = await now(Empty(), timeout=within_s)
        except grpc.aio.AioRpcError as error:
            _log.debug("failed to read a member's clock", extra={"member": member.name, "reason": error.details()})
            return False
        received_s = self._clock.monotonic_s()
        wall_s = response.seconds + response.nanos / 1e9
        self._samples[member.name] = _ClockSample(wall_s, received_s, round_trip_s=received_s - sent_s)
        return True

    async def _serve_time(self, request: Empty, context: "Context") -> Timestamp:
        now = Timestamp()
        now.FromMicroseconds(int(self._clock.wall_s() * 1e6))
        return now
