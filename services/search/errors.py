"""Errors in the format of OpenSearch."""

from typing import Any, Self

PARSING = "parsing_exception"
ILLEGAL_ARGUMENT = "illegal_argument_exception"
TIMEOUT = "timeout_exception"
MAPPER_PARSING = "mapper_parsing_exception"
QUERY_SHARD = "query_shard_exception"
NO_SHARD = "no_shard_available_action_exception"
REJECTED_EXECUTION = "rejected_execution_exception"
REASON_LENGTH_MAX = 1000
"""The length to which a reason is truncated, because it can quote input of any size."""


class SearchError(Exception):
    """A rejected request, with OpenSearch's error type and an HTTP status."""

    def __init__(self, error_type: str, reason: str, status: int = 400, details: dict[str, Any] | None = None) -> None:
        self.reason = reason[:REASON_LENGTH_MAX]
        super().__init__(self.reason)
        self.error_type = error_type
        self.status = status
        self.details = details or {}
        """Further fields of the error object."""

    def detached(self) -> Self:
        """Drops the traceback and the chained exceptions, whose frames would live as long as a stored error."""
        self.__traceback__ = None
        self.__context__ = None
        self.__cause__ = None
        return self

    def cause(self) -> dict[str, Any]:
        """Returns the error object of a bulk item or a shard failure."""
        return {"type": self.error_type, "reason": self.reason, **self.details}

    def body(self) -> dict[str, Any]:
        """Returns the body of an error response."""
        return {"error": {"root_cause": [self.cause()], **self.cause()}, "status": self.status}


class ShardNotLocal(SearchError):
    """This node has no replica of a shard that it may read. Another node can execute the request."""

    def __init__(self) -> None:
        super().__init__(NO_SHARD, "the node has no replica of the shard", 503)


class IndexBehind(SearchError):
    """This node's index of a shard lacks changes that a search must include."""

    REASON = "the index of the shard is not up to date"

    def __init__(self) -> None:
        super().__init__(NO_SHARD, self.REASON, 503)


def unsafe_deletion(cause: str) -> SearchError:
    """Returns the error for a query that can match more documents than it states."""
    reason = f"a deletion by {cause} can remove more documents than the query selects"
    return SearchError(ILLEGAL_ARGUMENT, f"{reason}; search with the query, and delete its hits with an [ids] query")


def unsupported(feature: str, error_type: str = ILLEGAL_ARGUMENT) -> SearchError:
    """Returns the error for a feature that is unknown or not implemented."""
    return SearchError(error_type, f"{feature} is not supported")
