"""The definition of a scenario for `orrery sim`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TypeAlias, TypeVar

from lab.sim.histories import HistoryCollection
from runtime.sim import SimLimits, SwarmOptions, World

T = TypeVar("T")
Scenario: TypeAlias = Callable[[World, HistoryCollection], Awaitable[None]]
"""A coroutine function that runs in a world, records client histories and makes its own checks. The histories are
checked afterwards.
"""
Patch: TypeAlias = Callable[[], AbstractContextManager[object]]
"""A context manager that patches the code of the processes that boot while it is active."""


class InvariantViolation(AssertionError):
    """An invariant violation: behavior that a correct cluster cannot show. `checker` names the check that found it."""

    def __init__(self, checker: str, text: str) -> None:
        super().__init__(text)
        self.checker = checker


class GuaranteeViolation(InvariantViolation):
    """A service violated a guarantee, according to its clients' records."""

    def __init__(self, text: str) -> None:
        super().__init__("audit", text)


@contextlib.asynccontextmanager
async def liveness_deadline(world: World, limit_s: float, missing: str) -> AsyncIterator[None]:
    """Raises InvariantViolation if the block exceeds `limit_s`. `missing` describes what did not happen."""
    try:
        async with asyncio.timeout(limit_s):
            yield
    except TimeoutError as error:
        waiting = world.loop.describe_waiting_tasks()
        raise InvariantViolation("liveness", f"{missing} after {limit_s:g} s\n{waiting}") from error


async def poll_until(ask: Callable[[], Awaitable[T | None]], every_s: float = 0.2) -> T:
    """Polls `ask` until it returns a true value, and returns that. Meant for remote state, which has no
    event to await.
    """
    while True:
        if answer := await ask():
            return answer
        await asyncio.sleep(every_s)


@dataclass(frozen=True, slots=True)
class ScenarioConfig:
    """A scenario and its run settings."""

    scenario: Scenario
    limits: SimLimits
    safeguards: Mapping[str, Patch]
    """The names that `--without` accepts, each with a patch that disables the safeguard."""
    options: SwarmOptions | None = None
    """Fixed world options. If None, each seed chooses its own."""
    always: Patch = contextlib.nullcontext
    """A factory for a context manager that patches the code under test in every run of the scenario."""

    @contextlib.contextmanager
    def without_safeguard(self, without: str) -> Iterator[None]:
        """Disables the named safeguard for the duration of the block. An empty name disables none."""
        with self.always(), self.safeguards[without]() if without else contextlib.nullcontext():
            yield


@dataclass(frozen=True, slots=True)
class MutationTest:
    """A mutation test: a scenario and seed that fail when a safeguard is disabled."""

    safeguard: str
    scenario: str
    seed: int
    """A seed that detects the missing safeguard with this version of the code."""
