"""Prepares one run of a command that is not pytest."""

from collections.abc import Mapping
from dataclasses import dataclass

from orrery.explore.observation import Observation, Target


@dataclass(frozen=True, slots=True)
class Launch:
    """The command of one run, and the variables to add to its environment."""

    command: tuple[str, ...]
    variables: Mapping[str, str]

    def complete(self, run: Observation, rule: str) -> Observation:
        """Returns the run with everything that the test runner has reported."""
        return run


def prepare_launch(target: Target, environment: Mapping[str, str]) -> Launch:
    return Launch(target.command, {})
