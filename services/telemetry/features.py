"""Detects members of an older release, which convert and apply OTLP metrics differently."""

from cluster.service.features import FeatureGate, Features
from runtime import Clock

STREAMS = "otlp-series-owners"
"""The feature of members that store the owners of series and apply the IDs of deltas."""
FEATURES = Features("orrery.telemetry.v1.Features", "List", (STREAMS,))
CHECK_INTERVAL_S = 10.0


class StreamSupport:
    """Whether all other members support STREAMS. The check is repeated, because a member can be rolled back."""

    def __init__(self, clock: Clock, gate: FeatureGate) -> None:
        self._clock = clock
        self._gate = gate
        self._is_supported: bool | None = None
        self._checked_s = 0.0

    async def __call__(self) -> bool:
        now_s = self._clock.monotonic_s()
        if self._is_supported is None or now_s >= self._checked_s + CHECK_INTERVAL_S:
            self._checked_s = now_s  # Concurrent requests use the previous result.
            self._is_supported = await self._gate.check(STREAMS)
        return self._is_supported
