"""A test's handle on a fault rule.

This module is also part of the package in clients/pytest, so it must run on Python 3.8.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from orrery.testing.command import ClusterError

if TYPE_CHECKING:
    from typing import Self


class Fault:
    """A fault rule that is in effect during a `with` block. `Cluster.fault` creates it.

        with cluster.fault("redis:EXEC#1 drop-response") as fault:
            transfer(10)
        assert fault.hits == 1

    The counts are current inside the block, and final after it.
    """

    def __init__(self, request: Callable[..., Any], rule: str, probability: float, seed: int | None) -> None:
        self.rule = rule
        self._request = request
        self._options = {"probability": probability, "seed": seed}
        self._id = ""
        self._final_counts: dict[str, Any] | None = None

    def __repr__(self) -> str:
        return f"Fault({self.rule!r})"

    def __enter__(self) -> Self:
        """Adds the rule to all running nodes. Raises ClusterError, for example if the rule can never match."""
        __tracebackhide__ = True
        if self._id:
            raise ClusterError(f"the rule {self.rule!r} is already in effect")
        self._id = self._request("add_fault", rule=self.rule, **self._options)
        return self

    def __exit__(self, *_: object) -> None:
        """Removes the rule. Requests that it has delayed stay delayed."""
        __tracebackhide__ = True
        rule_id, self._id = self._id, ""
        counts = self._final_counts = self._request("remove_fault", rule_id=rule_id)
        if counts["uncounted"]:
            warnings.warn(
                f"orrery: {counts['uncounted']} of the requests that matched {self.rule!r} got no fault, "
                "because the node that counts them did not respond",
                stacklevel=2,
            )
        if "miss" in counts:
            # A test may expect no hit, so this bypasses the filters that would turn the warning into an error.
            caller = sys._getframe(1)
            warning = UserWarning(f"orrery: {counts['miss']}")
            warnings.showwarning(warning, UserWarning, caller.f_code.co_filename, caller.f_lineno)

    @property
    def hits(self) -> int:
        """The number of requests that got the fault."""
        return self._count("hits")

    @property
    def matches(self) -> int:
        """The number of requests that matched the rule's pattern, whether or not they got the fault."""
        return self._count("matches")

    def _count(self, name: str) -> int:
        counts = self._request("count_fault", rule_id=self._id) if self._id else self._final_counts
        if counts is None:
            raise ClusterError(f"the rule {self.rule!r} has not been added; use it in a `with` block")
        return int(counts[name])
