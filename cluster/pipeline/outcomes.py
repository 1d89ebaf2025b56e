"""The outcomes of a request, which are the same in all protocols. They are strings, which hash faster than enums."""

from typing import Final, Literal, TypeAlias

Outcome: TypeAlias = Literal["ok", "partial", "rejected", "denied", "failed", "cancelled", "received"]

OK: Final = "ok"
PARTIAL: Final = "partial"
"""The request succeeded, but some of its items failed."""
REJECTED: Final = "rejected"
"""A client error, such as invalid input, a missing resource or a failed condition."""
DENIED: Final = "denied"
"""The credentials are missing or invalid, or lack a grant."""
FAILED: Final = "failed"
"""A server error, such as a lost quorum, overload or a timeout."""
CANCELLED: Final = "cancelled"
"""The client disconnected or cancelled the request before the response. A write may have been applied."""
RECEIVED: Final = "received"
"""A stream was opened, or a message arrived on it. Its result is not known yet."""
ERRORS: Final = (PARTIAL, REJECTED, DENIED, FAILED)


def outcome_of_http_status(status: int) -> Outcome:
    """Returns the outcome that an HTTP status implies. The status 0 means that no response was sent."""
    if status < 400:
        return OK if status else CANCELLED
    if status in (401, 403):
        return DENIED
    return FAILED if status >= 500 and status != 501 else REJECTED
