"""Converts exceptions to DynamoDB's error responses."""

from cluster.aws.protocols import AwsError
from cluster.replica.interface import ReplicaError
from net.http import HttpError
from services.documents.model.errors import RequestError

_FRAMEWORK = "com.amazon.coral.service"
_NAMESPACES = {
    "ValidationException": "com.amazon.coral.validate",
    "ThrottlingException": "com.amazon.coral.availability",
    "SerializationException": _FRAMEWORK,
    "UnknownOperationException": _FRAMEWORK,
    "AccessDeniedException": _FRAMEWORK,
}
_CAPITALIZED = (
    "TransactionCanceledException",
    "TransactionInProgressException",
    "IdempotentParameterMismatchException",
)


def dynamodb_error(error: RequestError | ReplicaError | HttpError | AwsError) -> AwsError:
    """Returns an error as DynamoDB sends it. The API's client errors have status 400, including denials."""
    if isinstance(error, HttpError):
        code = "RequestEntityTooLarge" if error.status == 413 else "ServiceUnavailable"
        return AwsError(code, error.message, error.status, namespace=_FRAMEWORK)
    if isinstance(error, AwsError):
        return AwsError(error.code, error.message, 400 if error.status < 500 else error.status, namespace=_FRAMEWORK)
    if isinstance(error, ReplicaError):
        if error.definite:
            return AwsError("ServiceUnavailable", str(error), 503)
        return AwsError("InternalServerError", str(error), 500)
    return AwsError(
        error.code,
        error.message,
        fields=error.fields,
        namespace=_NAMESPACES.get(error.code, ""),
        message_field="Message" if error.code in _CAPITALIZED else "message",
    )
