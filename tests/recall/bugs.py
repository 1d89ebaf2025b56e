"""The list of public bugs in bugs.toml, and the predicate that decides whether a finding is one of them."""

import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

LIST = Path(__file__).with_name("bugs.toml")


@dataclass(frozen=True, kw_only=True)
class Bug:
    """An entry of bugs.toml, which describes the fields."""

    name: str
    kind: str
    options: str
    """The options of `orrery explore` for the bug's kind."""
    description: str
    link: str
    package: str
    before: str
    fixed: str = ""
    registry: str = "pypi"
    python: str = "3.11"
    requirements: Sequence[str]
    build_options: Sequence[str] = ()
    repository: str = ""
    tag: str = ""
    tests: Sequence[str]
    fixed_has_own_tests: bool = False
    cluster: str = "--services redis --ports standard"
    command: str
    function: str
    request: str
    outcomes: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)

    def is_reported_by(self, finding: Mapping[str, Any]) -> bool:
        """Returns whether a finding of the JSON report has one of the bug's outcomes, and its function or request."""
        if finding["outcome"] not in self.outcomes:
            return False
        if re.search(self.function, finding["function"]):
            return True
        requests = [finding["rule"]]
        interruption = finding["interruption"]
        if interruption:
            requests += [interruption["before"], interruption["after"]]
        return any(re.search(self.request, request) for request in requests)


def load_bugs() -> list[Bug]:
    document = tomllib.loads(LIST.read_text())
    bugs = []
    for name, entry in document["bugs"].items():
        options = document["kinds"][entry["kind"]]
        bugs.append(Bug(name=name, options=options, **entry))
    return bugs
