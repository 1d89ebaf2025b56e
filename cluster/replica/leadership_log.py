"""Logs the leader changes of a group and the time spent without a leader.

If leadership flaps, at most RECORDS_MAX records are logged per WINDOW_S, followed by a summary with the number of
suppressed records and the current leader. Times are seconds on any monotonic clock.
"""

import logging
from collections import deque
from collections.abc import Mapping

from cluster.raft.core.types import NO_NODE
from cluster.replica.interface import Leadership

NO_MAJORITY_S = 5.0
"""The seconds within which a reachable majority elects a leader, allowing for split votes."""
RECORDS_MAX = 10
WINDOW_S = 60.0

_log = logging.getLogger(__name__)


class LeadershipLogger:
    """Logs the leadership changes of one Raft group that this member observes."""

    def __init__(self, group: int, names: Mapping[int, str], now_s: float) -> None:
        """Creates a logger. `names` maps member IDs to names; other members are shown by hexadecimal ID."""
        self._group = group
        self._names = names
        self._known = Leadership(0, NO_NODE, False)
        self._leaderless_since_s = now_s
        self._has_logged_no_leader = False
        self._written_s: deque[float] = deque(maxlen=RECORDS_MAX)
        self._suppressed = 0

    def on_leadership_changed(self, leadership: Leadership, now_s: float) -> None:
        before, self._known = self._known, leadership
        if leadership.leader == before.leader:
            return
        if leadership.leader != NO_NODE:
            vacant_s = now_s - self._leaderless_since_s if before.leader == NO_NODE else 0.0
            name = self._member_name(leadership.leader)
            self._log_rate_limited(
                now_s, logging.INFO, f"{name} is the leader", leader=name, without_leader_s=round(vacant_s, 3)
            )
            return
        self._leaderless_since_s = now_s
        self._has_logged_no_leader = False
        # A new term means that an election is already running, and its outcome will be logged.
        if leadership.term == before.term:
            name = self._member_name(before.leader)
            what = (
                "stepped down as leader: it cannot reach a majority"
                if before.is_self
                else "was the leader and is unreachable"
            )
            self._log_rate_limited(now_s, logging.WARNING, f"{name} {what}", leader=name)

    @property
    def needs_ticks(self) -> bool:
        """Whether `on_tick` may have to log a record."""
        return self._known.leader == NO_NODE or self._suppressed > 0

    def on_tick(self, now_s: float) -> None:
        """Logs, when due, a warning about a long period without a leader and a summary of suppressed log records."""
        vacant_s = now_s - self._leaderless_since_s
        if self._known.leader == NO_NODE and not self._has_logged_no_leader and vacant_s >= NO_MAJORITY_S:
            self._has_logged_no_leader = True
            what = "cannot elect a leader: no majority of the members is reachable"
            self._log_rate_limited(now_s, logging.WARNING, what, without_leader_s=round(vacant_s, 3))
        if self._suppressed and self._is_within_rate_limit(now_s):
            left_out, self._suppressed = self._suppressed, 0
            who = "nobody" if self._known.leader == NO_NODE else self._member_name(self._known.leader)
            self._log_rate_limited(
                now_s, logging.WARNING, f"the leader changes often; current leader: {who}", left_out=left_out
            )

    def _log_rate_limited(self, now_s: float, level: int, message: str, **fields: object) -> None:
        if not self._is_within_rate_limit(now_s):
            self._suppressed += 1
            return
        self._written_s.append(now_s)
        _log.log(level, message, extra={"group": self._group, "term": self._known.term, **fields})

    def _is_within_rate_limit(self, now_s: float) -> bool:
        return len(self._written_s) < RECORDS_MAX or now_s - self._written_s[0] >= WINDOW_S

    def _member_name(self, member: int) -> str:
        return self._names.get(member, f"{member:x}")
