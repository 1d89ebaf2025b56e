"""Scenarios that every Kafka client session runs and reports on, in any language.

| scenario | requirement |
|---|---|
| records | keys, values, headers and timestamps round-trip in order; null differs from empty |
| compression | records round-trip with every codec that the client supports |
| large_messages | 900 kB is accepted; 2 MB is rejected immediately, unless the topic's configuration allows it |
| strange_names | every topic name that Kafka allows is accepted; others are rejected |
| times | lookup of the first offset at or after a timestamp, and of the earliest and latest offsets |
| commit | a new consumer resumes at the committed offset |
| rebalance | two members share the partitions; when one leaves, the other gets them all |
| admin | topics, partitions, configurations, groups and records are listed, changed and deleted |
"""

import json
import random
import time
import traceback
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

SCENARIOS = ("records", "compression", "large_messages", "strange_names", "times", "commit", "rebalance", "admin")
INFINITE_RETENTION = {"retention.ms": "-1"}
"""Topic configuration that retains records with old timestamps."""
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
RECORDS_PER_CODEC = 50
LARGE_BYTES = 900_000
TOO_LARGE_BYTES = 2_000_000
GOOD_NAMES = ("{client}", ".{client}", "-_{client}..X", "{client:x<249}")
BAD_NAMES = ("{client} with spaces", "{client}/slash", "{client:x<250}", "{client}ü")
TIMEOUT_S = 20


def random_bytes(size: int) -> bytes:
    """Returns incompressible bytes."""
    return random.Random(size).randbytes(size)


def compressible(codec: str, number: int) -> bytes:
    return f"{codec} {number} ".encode() * 100


def wait_for(what: str, probe: Callable[[], T]) -> T:
    """Polls `probe` until it returns a true value, and returns that value."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := probe()):
        assert time.monotonic() < deadline, f"not within {TIMEOUT_S} s: {what}; the last answer was {found!r}"
    return found


def run_scenarios(run_scenario: Callable[[str], None]) -> None:
    """Calls `run_scenario(name)` for every scenario, and prints the results."""
    results = {}
    for name in SCENARIOS:
        try:
            run_scenario(name)
            results[name] = "ok"
        except Exception:  # noqa: BLE001 - whatever goes wrong is the result
            results[name] = traceback.format_exc(limit=-4)
    print(json.dumps(results))
