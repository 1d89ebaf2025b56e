"""Describes a crash, a surfaced error, a race or an expiry, and the data that it leaves."""

from collections.abc import Iterator
from typing import NamedTuple

from orrery.explore.results import Difference, Interruption, Rerun


class _Wording(NamedTuple):
    event: str
    actual_run: str
    """The start of the sentence about the data that the rerun has left."""
    correct_run: str
    """The start of the sentence about the data of a correct run."""


_WORDINGS = {
    "crash": _Wording("the process dies", "After recovery", "Without the crash"),
    "error": _Wording("a request fails", "After the call is repeated", "Without the error"),
    "race": _Wording("a second call overtakes the first", "After both calls", "After two calls in a row"),
    "expiry": _Wording("a key expires", "After the call", "If the key expires before or after the call"),
}
_FAULT_WORDING = _Wording("", "After the test", "Without the fault")


def name_caller(rerun: Rerun) -> str:
    """Returns a phrase such as `Worker.claim (worker.py:41)`, or an empty string."""
    if rerun.function and rerun.function_location:
        return f"{rerun.function} ({rerun.function_location})"
    return rerun.function or rerun.function_location


def describe_interruption(rerun: Rerun, interruption: Interruption) -> str:
    """Returns a phrase such as `the process dies in Worker.claim (worker.py:41)`."""
    event = _WORDINGS[interruption.cause].event
    caller = name_caller(rerun)
    return f"{event} in {caller}" if caller else event


def describe_point(interruption: Interruption) -> str:
    """Returns the position of an interruption among the application's requests, or an empty string."""
    if interruption.before and interruption.after:
        return f"between   {interruption.before}   and   {interruption.after}"
    if interruption.before:
        return f"after   {interruption.before}"
    if interruption.after:
        return f"before   {interruption.after}"
    return ""


def describe_differences(rerun: Rerun) -> Iterator[str]:
    """Yields one or two sentences for each difference."""
    wording = _FAULT_WORDING if rerun.interruption is None else _WORDINGS[rerun.interruption.cause]
    for difference in rerun.differences:
        yield _describe_difference(difference, wording)


def _describe_difference(difference: Difference, wording: _Wording) -> str:
    protocol, _, name = difference.place.partition(":")
    subject = f"{wording.actual_run}, {name or protocol}"
    if not difference.actual and not difference.expected:  # The values are omitted.
        return f"{subject} differs from that of a correct run."
    actual = f"has {difference.actual}" if difference.actual else "lacks an entry"
    expected = difference.expected or "no such entry"
    return f"{subject} {actual}. {wording.correct_run}, it has {expected}."
