"""Distributes the suites with real processes over pytest-xdist workers, so that the workers finish together."""

from collections.abc import Callable, Sequence

import pytest
from xdist.scheduler import LoadScopeScheduling
from xdist.workermanage import WorkerController

PENDING_TESTS_MIN = 2
"""A worker starts a test only when it knows the next one, which determines the fixtures to tear down."""


class GroupScheduling(LoadScopeScheduling):  # type: ignore[misc, no-any-unimported]
    """Assigns groups of tests to workers in collection order, each group as late as possible.

    xdist's own scheduler starts the groups with the most tests first, and queues a group for a worker that still has
    two tests to run. With tests that take half a minute, it leaves the other workers idle at the end.
    """

    def __init__(self, config: pytest.Config, log: object, group_of: Callable[[str], str]) -> None:
        """`group_of` maps the path of a test file to its group."""
        super().__init__(config, log)
        config.option.loadscopereorder = False
        self._group_of = group_of

    def _split_scope(self, nodeid: str) -> str:
        return self._group_of(nodeid.partition("::")[0])

    def _reschedule(self, node: WorkerController) -> None:  # type: ignore[no-any-unimported]
        if node.shutting_down:
            return
        while self.workqueue and self._pending_of(self.assigned_work[node]) < PENDING_TESTS_MIN:
            self._assign_work_unit(node)
        if not self.workqueue:
            node.shutdown()


def move_to_front(items: list[pytest.Item], names: Sequence[str], name_of: Callable[[pytest.Item], str]) -> None:
    """Moves the tests whose name is in `names` to the front, in that order. Other tests keep their order."""
    ranks = {name: rank for rank, name in enumerate(names)}
    items.sort(key=lambda item: ranks.get(name_of(item), len(ranks)))
