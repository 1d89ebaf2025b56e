"""Finds the leases that an advance of the cluster's clock cannot end, because they are timestamps in the data."""

import re
from contextlib import suppress
from datetime import UTC, datetime

from orrery.explore.job_cluster import TIMEOUTS_S
from orrery.explore.state.fields import split_fields
from orrery.explore.state.reading import State

PENDING_DEADLINE = "the data has a deadline in the future, after which the application may recover it"

_UNIX_TIME = re.compile(r"([0-9]{10})(?:[0-9]{3}){0,3}(?:\.[0-9]{1,12})?")


def count_deadlines(state: State, now_s: float) -> int:
    """Counts the times that would be past if the clocks of the application and of PostgreSQL had advanced too."""
    count = 0
    for service in state.services.values():
        for _, entry in service.entries:
            times = [_parse_time(value) for _, value in split_fields(entry)]
            count += sum(now_s < time_s < now_s + TIMEOUTS_S for time_s in times)
    return count


def _parse_time(text: str) -> float:
    """Returns the Unix time of a timestamp in ISO 8601, or in seconds or a finer unit. It is 0 for any other text."""
    if match := _UNIX_TIME.fullmatch(text):
        return int(match[1])
    with suppress(ValueError, OverflowError):
        moment = datetime.fromisoformat(text)
        return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp()
    return 0.0
