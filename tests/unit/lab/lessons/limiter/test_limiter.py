"""The checker accepts other correct answers and rejects other wrong ones, and the solution runs in the gateway."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from lab.learn.check import check_stage, solution_source
from lab.learn.lesson import find_lessons
from lab.learn.loader import Source
from lab.learn.model import Code
from lab.lessons.limiter.serve import LessonFilter
from tests.unit.lab.lessons.gateway_recipe import run_recipe

pytestmark = pytest.mark.slow

LESSON = find_lessons()["limiter"]
REFILL = "min(self.credit_ms + elapsed_ms, self.burst * self.interval_ms)"

LOG_AS_A_RING_BUFFER = """
class SlidingLog:
    def __init__(self, quota, window_ms):
        self.window_ms = window_ms
        self.times = deque([-window_ms] * quota, maxlen=quota)

    def admit(self, now_ms):
        if now_ms - self.times[0] < self.window_ms:
            return False
        self.times.append(now_ms)
        return True
"""
BUCKET_WITH_FLOATS = """
class TokenBucket:
    def __init__(self, burst, interval_ms):
        self.burst = self.tokens = burst
        self.rate = 1 / interval_ms
        self.last = 0

    def admit(self, now_ms):
        self.tokens = min(self.burst, self.tokens + (now_ms - self.last) * self.rate)
        self.last = now_ms
        if self.tokens < 1:
            return False
        self.tokens -= 1
        return True
"""
BUCKET_WITH_WHOLE_TOKENS = """
class TokenBucket:
    def __init__(self, burst, interval_ms):
        self.burst = self.tokens = burst
        self.interval_ms = interval_ms
        self.last = 0

    def admit(self, now_ms):
        earned = (now_ms - self.last) // self.interval_ms
        self.tokens = min(self.burst, self.tokens + earned)
        self.last += earned * self.interval_ms
        if self.tokens == self.burst:
            self.last = now_ms
        if not self.tokens:
            return False
        self.tokens -= 1
        return True
"""
WAIT_FROM_A_BUCKET_WITH_FLOATS = f"""{BUCKET_WITH_FLOATS}
class Gcra(TokenBucket):
    def acquire(self, now_ms):
        return 0 if self.admit(now_ms) else (1 - self.tokens) / self.rate
"""
COUNT_FOR_EVERY_WINDOW = """
class FixedWindow:
    def __init__(self, quota, window_ms):
        self.quota = quota
        self.window_ms = window_ms
        self.counts = {}

    def admit(self, now_ms):
        window = now_ms // self.window_ms
        self.counts[window] = self.counts.get(window, 0) + 1
        return self.counts[window] <= self.quota
"""


def problem(stage: int, old: str, new: str) -> str:
    """Checks the solution with `old` replaced by `new`, or with `new` appended if `old` is empty."""
    solution = solution_source(LESSON).text
    assert not old or solution.count(old) == 1
    text = solution.replace(old, new) if old else solution + new
    return check_stage(LESSON, Source("limiter.py", text), stage).problem


@pytest.mark.parametrize(
    ("stage", "old", "new"),
    [
        pytest.param(2, "", LOG_AS_A_RING_BUFFER, id="ring-buffer"),
        pytest.param(2, "while self.times_ms", "if self.times_ms", id="drops-one-entry"),
        pytest.param(3, "estimate + 1 > self.quota", "estimate >= self.quota", id="rounds-down"),
        pytest.param(3, "overlap_ms / self.window_ms", "(1 - elapsed_ms / self.window_ms)", id="fraction"),
        pytest.param(4, "", BUCKET_WITH_FLOATS, id="floats"),
        pytest.param(4, "", BUCKET_WITH_WHOLE_TOKENS, id="whole-tokens"),
        pytest.param(5, "", WAIT_FROM_A_BUCKET_WITH_FLOATS, id="wait-from-floats"),
    ],
)
def test_other_correct_answer_passes(stage: int, old: str, new: str) -> None:
    assert problem(stage, old, new) == ""


@pytest.mark.parametrize(
    ("stage", "old", "new", "rule"),
    [
        pytest.param(1, "", COUNT_FOR_EVERY_WINDOW, "bounded memory", id="leak"),
        (1, "self.count += 1\n        return True", "self.count += 1", "result"),
        (1, "now_ms // self.window_ms", "now_ms // 1000", "safety"),
        (2, "[0] >= self.window_ms", "[0] >= self.window_ms - 1", "safety"),
        (2, "self.times_ms[0]", "self.times_ms[-1]", "liveness"),
        (3, "estimate + 1 > self.quota", "estimate > self.quota", "safety"),
        (3, "overlap_ms / self.window_ms", "1", "liveness"),
        (4, "self.credit_ms < self.interval_ms", "self.credit_ms <= self.interval_ms", "liveness"),
        (4, REFILL, "min(self.credit_ms, self.burst * self.interval_ms) + elapsed_ms", "safety"),
        pytest.param(4, "", BUCKET_WITH_WHOLE_TOKENS.replace("self.last = now_ms", "pass"), "safety", id="full-gains"),
        (5, "wait_ms > 0", "wait_ms >= 0", "safety"),
        (5, "return wait_ms", "return wait_ms + now_ms", "retry time"),
        (5, "return wait_ms", "return False", "result"),
    ],
)
def test_other_wrong_answer_fails(stage: int, old: str, new: str, rule: str) -> None:
    assert problem(stage, old, new).startswith(f"{rule}:")


def test_retry_after_is_rounded_up_to_seconds() -> None:
    code = Code(Gcra=lambda burst, interval_ms: SimpleNamespace(acquire=lambda now_ms: 1001))
    exchange = SimpleNamespace(chain=SimpleNamespace(path="/limit/gcra"))
    assert LessonFilter(code).on_request(exchange).headers == [("retry-after", "2")]


@pytest.mark.rotating
def test_gateway_rejects_requests_beyond_the_quota(tmp_path: Path) -> None:
    lines = run_recipe("limiter", tmp_path).splitlines()
    first_log, _ = [line for line in lines if line.endswith(" log")]
    assert first_log == "200 200 200 200 200 429 429 429 log"
    _, second_bucket = [line for line in lines if line.endswith(" bucket")]
    assert second_bucket.startswith("200 ")
    assert any("limiter.py made a decision" in line for line in lines)
