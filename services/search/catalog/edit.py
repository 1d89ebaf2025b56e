"""The former interface for the steps of an edit, which callers may still use."""

from collections.abc import Callable, Iterable
from typing import TypeVar

from services.search.work_budget import WorkBudget

ResultT = TypeVar("ResultT")


class EditSteps:
    """Runs steps in a budget."""

    def __init__(self, budget: WorkBudget) -> None:
        self.budget = budget

    async def run(
        self, key: object, entries: object, step: Callable[[], ResultT], definitions: Iterable[object]
    ) -> ResultT:
        return await self.budget.run(step, definitions)
