"""Requests that change the catalog once for each of their topics."""

from collections.abc import Awaitable, Callable
from typing import ParamSpec

from services.broker.errors import ErrorAndMessage, ErrorCode

P = ParamSpec("P")


class CatalogChanges:
    """The changes of one request. After one fails to reach a quorum, the others fail without waiting again."""

    def __init__(self) -> None:
        self._failure: ErrorAndMessage | None = None

    async def run(
        self, change: Callable[P, Awaitable[ErrorAndMessage]], *arguments: P.args, **options: P.kwargs
    ) -> ErrorAndMessage:
        """Returns the outcome of `change`, or the earlier failure without calling it."""
        outcome = self._failure or await change(*arguments, **options)
        if outcome[0] in (ErrorCode.REQUEST_TIMED_OUT, ErrorCode.NOT_CONTROLLER):
            self._failure = outcome
        return outcome
