"""The options of one exploration."""

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

BASELINE_LIMIT_FACTOR = 4
BASELINE_S_MIN = 20.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    """The validated options of `orrery explore`, apart from those of the reports."""

    command: tuple[str, ...]
    cluster_options: Mapping[str, Any]
    """The values of `add_cluster_arguments`."""
    kinds: frozenset[str]
    budget_s: float
    jobs: int
    hang_after_s: float
    tests_from: Path | None = None
    test_command: tuple[str, ...] = ()
    is_whole_command: bool = False
    """Whether the command is one test, even if its runner is recognized."""
    explores_races: bool = False
    recover_command: tuple[str, ...] = ()
    check_command: tuple[str, ...] = ()
    only_rule: str = ""
    """The rule of the only rerun to plan, or empty."""

    @property
    def baseline_s_max(self) -> float:
        """The time limit of a test whose normal duration is not known yet."""
        return max(BASELINE_LIMIT_FACTOR * self.hang_after_s, BASELINE_S_MIN)

    @property
    def is_in_container(self) -> bool:
        """Whether the commands run in a container of a compose project."""
        return "container" in self.cluster_options

    @property
    def has_http_option(self) -> bool:
        return bool(self.cluster_options.get("http"))
