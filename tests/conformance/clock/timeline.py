"""Runs all kinds of expiry on one clock, so that they share one restart or one backup.

A kind is a generator function that takes the APIs and a unique name, which starts with the prefix of the run. It first
arranges something that expires. It then yields ages, in seconds since the arrangement, and continues when the clock has
been advanced to each of them:

    def key(apis, name):
        apis.redis("SET", name, 1, "EX", HOUR)
        yield BEFORE_AN_HOUR
        assert apis.redis("EXISTS", name)
        yield AFTER_AN_HOUR
        assert not apis.redis("EXISTS", name)

Real time adds to the ages. A check that precedes an expiry must therefore leave minutes to spare.
"""

from collections.abc import Callable, Generator, Mapping

import pytest

from tests.conformance.clock.apis import Apis

MINUTE = 60
HOUR = 60 * MINUTE
DAY = 24 * HOUR

INTERRUPTION = MINUTE
"""The age at the restart or backup. It is well below the shortest fixed limit, the five minutes of deduplication."""
MARGIN = 10
"""The longest time by which an expiry may be late. A timer that starts again at the interruption exceeds it."""
BEFORE_AN_HOUR = 50 * MINUTE
AFTER_AN_HOUR = HOUR + MARGIN

Ages = Generator[int]
Kind = Callable[[Apis, str], Ages]


def run(kinds: Mapping[str, Kind], apis: Apis, prefix: str, interrupt: Callable[[], None]) -> dict[str, BaseException]:
    """Runs the kinds, and calls `interrupt` at the age INTERRUPTION. Returns the error of each kind that failed."""
    runs = {name: kind(apis, f"{prefix}-{name}") for name, kind in kinds.items()}
    next_ages: dict[str, int] = {}
    errors: dict[str, BaseException] = {}

    def resume(name: str) -> None:
        try:
            next_ages[name] = next(runs[name])
        except StopIteration:
            pass
        except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001 - the kind's test raises it
            errors[name] = error

    try:
        for name in runs:
            resume(name)
        apis.advance(INTERRUPTION)
        interrupt()
        age = INTERRUPTION
        while next_ages:
            name = min(next_ages, key=next_ages.__getitem__)
            next_age = next_ages.pop(name)
            if next_age != age:
                apis.advance(next_age - age)
                age = next_age
            resume(name)
    finally:
        for unfinished in runs.values():
            unfinished.close()  # Closes its clients, whose threads would keep the process from exiting.
    return errors
