"""The control run, which shows whether a failure is due only to the client's pause before its retry."""

import math
import re

from cluster.pipeline.faults.rule import DELAY_KINDS, DELAY_RESPONSE, Rule
from orrery.explore.classification import classify
from orrery.explore.names import without_generated_parts
from orrery.explore.observation import Observation
from orrery.explore.planning import DELAY_S_MAX, find_matches, is_same_request, outlasts_expiry

PAUSE_S_MIN = 0.1
PAUSE_FACTOR = 1.25
"""The ratio of the control's delay to the pause, so that a pause at the test's limit also fails in the control run."""

_FRACTION = re.compile(r"(?<![0-9])[0-9]++\.[0-9]++")
"""A number that is probably a measurement, such as an elapsed time, and differs between runs."""


def choose_control(rule: Rule, run: Observation) -> Rule | None:
    """Returns a rule that only delays the faulted request of a failed run, or None if no pause preceded a retry."""
    position = next((position for position, entry in enumerate(run.requests) if entry.fault), None)
    if position is None or rule.kind in DELAY_KINDS or run.failure is None or not run.failure.location:
        return None
    faulted = run.requests[position]
    retry = next((entry for entry in run.requests[position + 1 :] if is_same_request(entry, faulted)), None)
    pause_s = 0.0 if retry is None else retry.time - faulted.time - faulted.duration_s
    matches = find_matches(rule.pattern, DELAY_RESPONSE, run.requests)
    if not PAUSE_S_MIN <= pause_s <= DELAY_S_MAX or position not in matches:
        return None
    target = rule.text.rpartition("#")[0]
    delay_s = math.ceil(pause_s * PAUSE_FACTOR * 10) / 10
    return Rule.parse(f"{target}#{matches.index(position) + 1} {DELAY_RESPONSE}={delay_s:g}s")


def is_explained_by_pause(control_rule: Rule, control: Observation, run: Observation, baseline: Observation) -> bool:
    """Returns whether the control run has the failure of `run`. A retry in the control run could be its real cause."""
    if not control.hits or control.failure is None or run.failure is None:
        return False
    verdict = classify(control_rule, control, baseline)
    if "hang" in (run.status, control.status):  # A hang has no values, so the control run must itself be harmless.
        is_same = (run.status, run.failure.location) == (control.status, control.failure.location)
        return is_same and verdict.outcome == "surfaced"
    one, other = ((each.location, _stable_part(each.message)) for each in (control.failure, run.failure))
    position = next((position for position, entry in enumerate(control.requests) if entry.fault), 0)
    if verdict.outcome == "wrong-result" and outlasts_expiry(control.requests[: position + 1], control_rule.delay_s):
        return False  # A lock has expired during the pause, which the application must survive.
    return one == other and not verdict.was_retried


def _stable_part(message: str) -> str:
    """Returns a message without measurements, and without the text, such as a log, in which a string is missing."""
    return without_generated_parts(_FRACTION.sub("*", message.partition("' in '")[0]))
