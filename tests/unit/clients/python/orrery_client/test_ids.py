"""Tests `uuid7` and `ulid` with threads and forks."""

import os
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import orrery_client
from orrery_client import ulid, uuid7

FORKED_PROGRAM = """
import os, time
time.time = lambda: 1_800_000_000.0  # Both processes stay within one millisecond.
from orrery_client import ulid, uuid7
ulid(), uuid7()
child = os.fork()
os.write(1, f"{ulid()} {uuid7()} ".encode())
if child:
    os.wait()
"""


@pytest.mark.parametrize("generate", [uuid7, ulid])
def test_threads_get_distinct_increasing_ids(generate: Callable[[], Any]) -> None:
    with ThreadPoolExecutor(4) as pool:
        batches = list(pool.map(lambda _: [generate() for _ in range(5000)], range(4)))
    assert all(batch == sorted(batch) for batch in batches)
    assert len({value for batch in batches for value in batch}) == 20_000


@pytest.mark.slow
def test_a_forked_child_does_not_repeat_its_parents_ids() -> None:
    environment = {**os.environ, "PYTHONPATH": str(Path(orrery_client.__file__).parents[1])}
    output = subprocess.check_output([sys.executable, "-c", FORKED_PROGRAM], env=environment)
    assert len(set(output.split())) == 4
