"""The errors of the DynamoDB API."""

from typing import Any

_REASONS = {"ValidationException": "ValidationError"}


class RequestError(Exception):
    """A request was rejected and changed nothing. The HTTP status is 400."""

    def __init__(self, code: str, message: str, fields: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.fields = fields or {}

    def reason(self) -> dict[str, Any]:
        """Returns the error as a cancellation reason of a transaction or as the error of a batch statement."""
        code = _REASONS.get(self.code, self.code.removesuffix("Exception"))
        return {"Code": code, "Message": self.message, **self.fields}


def invalid(message: str) -> RequestError:
    """Returns a ValidationException."""
    return RequestError("ValidationException", message)


def invalid_parameter(message: str) -> RequestError:
    """Returns a ValidationException with DynamoDB's prefix for parameter values."""
    return invalid(f"One or more parameter values were invalid: {message}")


def malformed(message: str) -> RequestError:
    """Returns a SerializationException, which reports JSON of the wrong shape."""
    return RequestError("SerializationException", message)


def not_found(detail: str = "") -> RequestError:
    """Returns a ResourceNotFoundException."""
    return RequestError("ResourceNotFoundException", "Requested resource not found" + (detail and f": {detail}"))


def transaction_canceled(errors: list[RequestError | None]) -> RequestError:
    """Returns a TransactionCanceledException with one reason per action. None stands for an action without an error."""
    reasons = [{"Code": "None"} if error is None else error.reason() for error in errors]
    codes = ", ".join(reason["Code"] for reason in reasons)
    message = f"Transaction cancelled, please refer cancellation reasons for specific reasons [{codes}]"
    return RequestError("TransactionCanceledException", message, {"CancellationReasons": reasons})
