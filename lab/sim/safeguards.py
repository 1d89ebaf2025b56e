"""Mutation testing: disables each safeguard in turn, and searches for a seed that detects its absence.

Only a failure from a checker that examines client histories or compares members counts. A hung run, or an error that a
member detects itself, says nothing about the checkers.
"""

import sys
import time
from collections.abc import Container, Sequence
from dataclasses import dataclass

from lab.sim.scenario_config import MutationTest
from lab.sim.single_run import run_seed
from runtime.terminal import format_table

DETECTING_CHECKERS = frozenset(
    {"kv", "watch", "lock", "log", "queue", "audit", "lease", "list-append", "register", "registers", "convergence"}
    | {"cas-register"}
)
"""The checkers whose failure counts as detecting a disabled safeguard in a mutation test."""
HINT_WIDTH = 80


@dataclass(frozen=True, slots=True)
class MutationTestResult:
    """The result of searching for a seed that fails when one safeguard is disabled."""

    proof: MutationTest
    seed: int | None
    """The first seed that detects the missing safeguard, or None."""
    checker: str
    failure: str
    passes: bool
    """Whether the same seed passes with the safeguard enabled."""
    seeds: int
    took_s: float


def find_seed_catching_mutation(
    mutation: MutationTest, seeds: range, proven: Container[int] = ()
) -> MutationTestResult:
    """Runs seeds without the safeguard until a checker fails. Reruns that seed with the safeguard, unless it is in
    `proven`, the seeds already known to pass.
    """
    began_s = time.monotonic()
    for count, seed in enumerate(seeds, 1):
        result = run_seed(mutation.scenario, seed, without=mutation.safeguard)
        if result.verdict == "no" and result.checker in DETECTING_CHECKERS:
            took_s = time.monotonic() - began_s
            passes = seed in proven or run_seed(mutation.scenario, seed).passed
            return MutationTestResult(mutation, seed, result.checker, result.failure, passes, count, took_s)
    took_s = time.monotonic() - began_s
    return MutationTestResult(
        mutation, seed=None, checker="", failure="", passes=False, seeds=len(seeds), took_s=took_s
    )


def run_mutation_tests(mutations: Sequence[MutationTest], seeds: range) -> int:
    """Tests each safeguard and prints a table. Returns 0 if each has a seed that fails only without it, else 1."""
    results: list[MutationTestResult] = []
    for mutation in mutations:
        result = find_seed_catching_mutation(mutation, seeds)
        results.append(result)
        print(f"{mutation.safeguard}: {_describe_detection(result)}", flush=True)
    rows = [
        (
            result.proof.safeguard,
            result.proof.scenario,
            "none" if result.seed is None else str(result.seed),
            result.checker or "-",
            f"{result.took_s:.1f}",
            "yes" if result.passes else "NO",
        )
        for result in results
    ]
    header = ("SAFEGUARD", "SCENARIO", "SEED", "CHECKER", "SECONDS", "PASSES WITH IT")
    print("\n" + format_table(header, rows, sys.stdout))
    proven_count = sum(result.seed is not None and result.passes for result in results)
    print(f"\n{proven_count} of {len(results)} safeguards have a seed that fails only without them")
    return 0 if proven_count == len(results) else 1


def _describe_detection(result: MutationTestResult) -> str:
    if result.seed is None:
        return f"not detected in {result.seeds} seeds"
    line = result.failure.partition("\n")[0]
    return f"seed {result.seed} ({result.took_s:.1f} s), {line[:HINT_WIDTH]}"
