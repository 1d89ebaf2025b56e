"""History retention policies: etcd's two modes of automatic compaction."""

from collections import deque
from typing import Literal, TypeAlias

from runtime.durations import parse_duration

RetentionMode: TypeAlias = Literal["periodic", "revision"]

HOUR_S = 3600.0
PERIOD_S_MIN = 1.0
SAMPLES_PER_PERIOD = 10
"""Number of revision samples per period, or per hour if the period is longer."""


class PeriodicRetention:
    """Retains the history of the last period. Compacts once per period, or hourly if the period is longer."""

    samples_per_compaction = SAMPLES_PER_PERIOD

    def __init__(self, period_s: float) -> None:
        self.pause_s = min(period_s, HOUR_S) / SAMPLES_PER_PERIOD
        self._seen: deque[int] = deque(maxlen=round(period_s / self.pause_s) + 1)

    def oldest_retained(self, revision: int) -> int:
        """Records the current `revision`, and returns the oldest revision to retain; 0 or less retains all."""
        self._seen.append(revision)
        return self._seen[0] if len(self._seen) == self._seen.maxlen else 0

    def forget_samples(self) -> None:
        self._seen.clear()


class RevisionCountRetention:
    """Retains a fixed number of revisions."""

    pause_s = 300.0
    samples_per_compaction = 1

    def __init__(self, revisions: int) -> None:
        self._revisions = revisions

    def oldest_retained(self, revision: int) -> int:
        return revision - self._revisions

    def forget_samples(self) -> None:
        """Does nothing, because this policy has no state."""


Retention: TypeAlias = PeriodicRetention | RevisionCountRetention


def parse_retention(mode: RetentionMode, text: str) -> Retention | None:
    """Parses a value of etcd's --auto-compaction-retention. Returns None to retain everything. Raises ValueError."""
    if text.isascii() and text.isdigit():
        number = int(text)
        if not number:
            return None
        return RevisionCountRetention(number) if mode == "revision" else PeriodicRetention(number * HOUR_S)
    if mode == "revision":
        raise ValueError(f"auto_compaction_retention ({text!r}) must be a number of revisions")
    period_s = parse_duration(text) / 1e9
    if period_s < PERIOD_S_MIN:
        raise ValueError(f"auto_compaction_retention ({text!r}) must be 0, or {PERIOD_S_MIN:g} s at least")
    return PeriodicRetention(period_s)
