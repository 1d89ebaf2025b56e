"""The errors of the catalog. Codes are the exception names of Iceberg's REST API, and clients match some messages."""

from cluster.replica import CommandRefused

BAD_REQUEST = "BadRequestException"
ILLEGAL_ARGUMENT = "IllegalArgumentException"
NOT_AUTHORIZED = "NotAuthorizedException"
FORBIDDEN = "ForbiddenException"
NOT_FOUND = "NotFoundException"
NO_SUCH_NAMESPACE = "NoSuchNamespaceException"
NO_SUCH_ENTRY = {"table": "NoSuchTableException", "view": "NoSuchViewException"}
UNSUPPORTED = "UnsupportedOperationException"
ALREADY_EXISTS = "AlreadyExistsException"
NOT_EMPTY = "NamespaceNotEmptyException"
COMMIT_FAILED = "CommitFailedException"
UNPROCESSABLE = "UnprocessableEntityException"
THROTTLED = "TooManyRequestsException"
STATE_UNKNOWN = "CommitStateUnknownException"
SERVICE_FAILURE = "ServiceFailureException"
UNAVAILABLE = "ServiceUnavailableException"
POINTER_MOVED = "PointerMoved"
"""A swap expected another metadata location. The catalog retries the commit, so clients do not see this code."""
DUPLICATE_REQUEST = "DuplicateRequest"
"""An outcome is already stored for the idempotency key. Clients receive that outcome instead of this code."""

_STATUS = {
    BAD_REQUEST: 400,
    ILLEGAL_ARGUMENT: 400,
    NOT_AUTHORIZED: 401,
    FORBIDDEN: 403,
    **dict.fromkeys((NOT_FOUND, NO_SUCH_NAMESPACE, *NO_SUCH_ENTRY.values()), 404),
    UNSUPPORTED: 406,
    **dict.fromkeys((ALREADY_EXISTS, NOT_EMPTY, COMMIT_FAILED, POINTER_MOVED, DUPLICATE_REQUEST), 409),
    UNPROCESSABLE: 422,
    THROTTLED: 429,
    UNAVAILABLE: 503,
}


class CatalogError(CommandRefused):
    """A request failed. It had no effect, unless the status is 500."""

    @property
    def status(self) -> int:
        return _STATUS.get(self.code, 500)


def require(condition: object, message: str, code: str = BAD_REQUEST) -> None:
    """Raises CatalogError unless `condition` is true."""
    if not condition:
        raise CatalogError(code, message)
