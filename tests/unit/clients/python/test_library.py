"""Tests the library modules, and runs the examples of docs/library.md against the assembled package."""

import asyncio
import os
import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from clients.python.build_hook import LAYERS, PACKAGE, assemble
from orrery_client import InvalidId, parse_snowflake, parse_ulid, parse_uuid7, uuid7
from orrery_client.caches import GenerationCache, LfuCache, LruCache
from orrery_client.containers import RankedKeys, SkipList
from orrery_client.resilience import BreakerOptions, CircuitBreaker, CircuitOpen, RateLimiter, TokenBucketLimiter
from runtime.real import SystemClock, SystemRandomness
from tests.local_kv import LocalNode

ROOT = Path(__file__).parents[4]


@pytest.mark.slow
async def test_the_documented_examples_run_without_the_repository(tmp_path: Path) -> None:
    assemble(ROOT, ROOT / "clients/python" / PACKAGE, tmp_path / PACKAGE)
    examples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/library.md").read_text(), re.DOTALL)
    assert examples
    setup = f"""
import sys
sys.modules.update(dict.fromkeys({LAYERS!r}))  # Importing a layer now fails.
import orrery_client
assert not {{"caches", "containers", "crdt", "resilience"}} & set(vars(orrery_client)), "imported eagerly"
"""
    async with LocalNode.start(clock=SystemClock(), random=SystemRandomness()) as node:
        command = [sys.executable, "-c", "\n".join([setup, *examples])]
        variables = {"ETCDCTL_ENDPOINTS": node.address}
        await asyncio.to_thread(subprocess.run, command, cwd=tmp_path, env=os.environ | variables, check=True)


def test_the_breaker_opens_ignores_a_cancelled_probe_and_closes() -> None:
    now_s = 0.0
    breaker = CircuitBreaker(BreakerOptions(consecutive_failures=1, probes=1, open_s=5), clock=lambda: now_s)
    with pytest.raises(ConnectionError), breaker.guard():
        raise ConnectionError
    with pytest.raises(CircuitOpen), breaker.guard():
        pass
    now_s = 5.0
    with pytest.raises(asyncio.CancelledError), breaker.guard():
        raise asyncio.CancelledError
    assert breaker.state == "half_open"
    with breaker.guard():
        pass
    assert breaker.state == "closed"


@pytest.mark.parametrize("options", [BreakerOptions(probes=0), BreakerOptions(window_s=0), BreakerOptions(open_s=-1)])
def test_the_breaker_rejects_invalid_options(options: BreakerOptions) -> None:
    with pytest.raises(ValueError, match="invalid circuit breaker options"):
        CircuitBreaker(options)


def test_the_guard_is_not_a_decorator() -> None:
    assert not callable(CircuitBreaker().guard())


def test_a_rejected_call_is_false() -> None:
    limiter = RateLimiter(TokenBucketLimiter(quota=1, window_s=60, burst=1), clock=lambda: 0.0)
    assert [bool(limiter.try_acquire()) for _ in range(2)] == [True, False]


@pytest.mark.parametrize("kind", [RankedKeys, SkipList])
def test_sorted_sets_validate_their_arguments(kind: type[RankedKeys | SkipList]) -> None:
    keys = kind(iter([b"e", b"a", b"c"]))
    for absent in (b"", b"b", b"z"):
        assert absent not in keys
        with pytest.raises(KeyError):
            keys.remove(absent)
    with pytest.raises(ValueError, match="already present"):
        keys.add(b"c")
    with pytest.raises(ValueError, match=r"distinct|already present"):
        kind([b"a", b"a"])
    assert keys.slice_by_rank(-1, 10) == list(keys) == [b"a", b"c", b"e"]
    copy = keys.copy()
    keys.remove_by_rank(1, 10)
    assert (list(keys), len(keys), len(copy), type(copy)) == ([b"a"], 1, 3, kind)
    assert b"e" in copy
    assert list(kind()) == []


@pytest.mark.parametrize("kind", [LruCache, LfuCache])
def test_caches_store_none_and_reject_negative_weights(kind: Any) -> None:
    cache = kind(2)
    cache.put("none", None)
    cache.put("unused", 1)
    cache.get("none")
    cache.put("new", 1)
    with pytest.raises(ValueError, match="negative"):
        cache.put("new", 1, weight=-1)
    assert [key in cache for key in ("none", "unused", "new")] == [True, False, True]


def test_an_oversized_value_evicts_only_the_previous_value_of_its_key() -> None:
    cache = GenerationCache(2000)
    large = bytes(1000)
    for key in (b"a", b"b", b"c"):
        cache.put(key, b"old")
    cache.put(b"a", large)
    cache.put_all([(b"b", large)], 2000)
    assert [cache.get(key) for key in (b"a", b"b", b"c")] == [None, None, b"old"]


def test_the_result_of_uuid7_can_be_parsed() -> None:
    value = uuid7()
    assert parse_uuid7(value).value == value.int


@pytest.mark.parametrize("parse", [parse_snowflake, parse_ulid, parse_uuid7])
@pytest.mark.parametrize("value", [None, 1.5, True, b"1", ["1"]])
def test_the_parsers_raise_invalid_id_for_other_types(parse: Callable[[Any], object], value: object) -> None:
    with pytest.raises(InvalidId):
        parse(value)
