"""Benchmarks RGA edits on a document of 100,000 characters: `python -m bench.rga`. CPU time, best of three.

The baseline applies the same edits by position to a plain `str`, which cannot merge concurrent edits.
"""

import random
import time
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from structures.crdt import RGA, Operation

CHARACTERS = 100_000
EDITS = 10_000
RUNS = 3

T = TypeVar("T")
Edit = tuple[int, str]
"""A position and the character to insert there. An empty string deletes the character at that position."""


def random_edits(source: random.Random) -> list[Edit]:
    """Returns alternating insertions and deletions at uniformly random positions."""
    return [(source.randrange(CHARACTERS), "" if number % 2 else "x") for number in range(EDITS)]


def typing_edits(source: random.Random) -> list[Edit]:
    """Returns bursts of 19 typed characters and one backspace, each at a random position."""
    edits: list[Edit] = []
    while len(edits) < EDITS:
        start = source.randrange(CHARACTERS)
        edits += [(start + offset, "x") for offset in range(19)] + [(start + 18, "")]
    return edits


def edit_rga(rga: RGA, edits: list[Edit]) -> list[Operation]:
    return [rga.insert("editor", position, value) if value else rga.delete(position) for position, value in edits]


def edit_str(text: str, edits: list[Edit]) -> str:
    for position, value in edits:
        end = position if value else position + 1  # An empty value deletes a character.
        text = text[:position] + value + text[end:]
    return text


def apply_all(rga: RGA, operations: list[Operation]) -> None:
    for operation in operations:
        rga.apply(operation)


def timed(work: Callable[[], T]) -> tuple[T, float]:
    started_s = time.process_time()
    return work(), time.process_time() - started_s


def measure(state: bytes, workload: Callable[[random.Random], list[Edit]], source: random.Random) -> list[float]:
    """Returns the edits per second of the local, in-order remote, shuffled remote and `str` runs."""
    local, ordered, shuffled = (RGA.from_bytes(state) for _ in range(3))
    text = local.text
    runs = []
    for _ in range(RUNS):
        edits = workload(source)
        operations, local_s = timed(partial(edit_rga, local, edits))
        _, ordered_s = timed(partial(apply_all, ordered, operations))
        _, shuffled_s = timed(partial(apply_all, shuffled, source.sample(operations, len(operations))))
        text, str_s = timed(partial(edit_str, text, edits))
        assert local.text == ordered.text == shuffled.text == text
        runs.append((local_s, ordered_s, shuffled_s, str_s))
    return [EDITS / min(times_s) for times_s in zip(*runs, strict=True)]


def main() -> None:
    source = random.Random(1)
    base = RGA()
    while len(base) < CHARACTERS:
        base.insert("author", source.randint(0, len(base)), "".join(source.choices("abcdefgh ", k=20)))
    columns = ["RGA, local", "RGA, remote", "RGA, remote in random order", "`str`, local"]
    print(f"| edits per second on {CHARACTERS:,} characters | {' | '.join(columns)} |")
    print("|---|---:|---:|---:|---:|")
    for name, workload in (("random positions", random_edits), ("typing", typing_edits)):
        rates = measure(base.to_bytes(), workload, source)
        print(f"| {name} | {' | '.join(f'{rate:,.0f}' for rate in rates)} |", flush=True)


if __name__ == "__main__":
    main()
