"""Limits the total output of the analyzers for one document, including the terms that a later filter removes.

The deadline cannot do this for a stored document, because every replica must index the same terms.
"""

from contextvars import ContextVar, Token
from typing import Self

from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.limits import EXPANDED_BYTES_MAX

_current: "ContextVar[AnalyzerOutput | None]" = ContextVar("analyzer_output", default=None)


class AnalyzerOutput:
    """Counts the characters that character filters, tokenizers and token filters produce within a `with` block."""

    __slots__ = ("_token", "size")
    _token: "Token[AnalyzerOutput | None]"

    def __init__(self) -> None:
        self.size = 0

    def __enter__(self) -> Self:
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _current.reset(self._token)


def count_output(size: int) -> None:
    """Counts output of one component. Raises SearchError beyond the document's limit, and checks the deadline."""
    check_deadline()
    output = _current.get()
    if output is None:
        return
    output.size += size
    if output.size > EXPANDED_BYTES_MAX:
        raise SearchError(
            ILLEGAL_ARGUMENT,
            f"the tokenizers and filters together process more than {EXPANDED_BYTES_MAX} characters; "
            "shorten the texts, or simplify the analyzers and their patterns",
        )
