"""The state of a run after a failed attempt."""

import random

from cluster.delivery import DeliveryFailed, QueueTarget
from services.scheduler.dispatcher import MISSING_DEAD_LETTER_ATTEMPTS_MAX, after_failure
from services.scheduler.schedule import Run, Schedule


def test_run_waits_for_a_missing_dead_letter_queue():
    schedule = Schedule("s", "rate(1 minute)", QueueTarget("jobs"), dead_letter=QueueTarget("dead"))
    missing = DeliveryFailed("NOT_FOUND", retryable=False, is_target_missing=True)

    def fail(**fields):
        return after_failure(Run("s@1", 1, attempts=1, **fields), schedule, missing, 1000, random.Random(1))

    assert fail().exhausted
    waiting = fail(exhausted=True, dead_letter_attempts=1)
    assert (waiting.state, waiting.time_ms > 1000) == ("pending", True)
    assert fail(exhausted=True, dead_letter_attempts=MISSING_DEAD_LETTER_ATTEMPTS_MAX).state == "failed"


def test_a_dead_letter_keeps_placeholders_that_would_make_it_too_large():
    placeholder, run = "<aws.scheduler.execution-id>", Run("s" * 150, 1, attempts=1, exhausted=True)

    def render(body):
        return Schedule("s", "rate(1 minute)", QueueTarget("jobs"), body, eventbridge=b"{}").render_body(run).decode()

    assert render(placeholder) == run.id
    assert len(render(placeholder * 9000)) == len(placeholder) * 9000
