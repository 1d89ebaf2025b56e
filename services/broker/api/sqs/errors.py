"""The errors of SQS. Each has a code for the JSON protocol and one for the Query protocol, which SDKs report."""

from cluster.aws.protocols import AwsError, AwsProtocol
from cluster.aws.regions import plain_name
from cluster.replica.commands import CommandRefused

QUOTED_CHARACTERS_MAX = 256
"""The maximum length of a request's value in an error message."""
_PREFIX = "AWS.SimpleQueueService."
NON_EXISTENT_QUEUE = _PREFIX + "NonExistentQueue"
_QUERY_CODES = {
    "InvalidParameterValueException": "InvalidParameterValue",
    "MissingRequiredParameterException": "MissingParameter",
    "QueueDoesNotExist": NON_EXISTENT_QUEUE,
    "QueueNameExists": "QueueAlreadyExists",
    "BatchEntryIdsNotDistinct": _PREFIX + "BatchEntryIdsNotDistinct",
    "BatchRequestTooLong": _PREFIX + "BatchRequestTooLong",
    "EmptyBatchRequest": _PREFIX + "EmptyBatchRequest",
    "InvalidBatchEntryId": _PREFIX + "InvalidBatchEntryId",
    "PurgeQueueInProgress": _PREFIX + "PurgeQueueInProgress",
    "TooManyEntriesInBatchRequest": _PREFIX + "TooManyEntriesInBatchRequest",
}


def sqs_error(code: str, message: str, status: int = 400) -> AwsError:
    """Returns an error with both of its codes."""
    return AwsError(code, message, status, query_code=_QUERY_CODES.get(code, code))


def quoted(value: object) -> str:
    """Returns a value from a request, shortened and without the characters that XML cannot represent."""
    return "".join(each if each.isprintable() else "?" for each in str(value)[:QUOTED_CHARACTERS_MAX])


def invalid_parameter(message: str) -> AwsError:
    """Returns an InvalidParameterValue error."""
    return sqs_error("InvalidParameterValueException", message)


def invalid_value(parameter: str, value: object, reason: str) -> AwsError:
    """Returns an InvalidParameterValue error that names the parameter and its value."""
    return invalid_parameter(f"Value {quoted(value)} for parameter {parameter} is invalid. Reason: {reason}")


def missing_parameter(parameter: str) -> AwsError:
    """Returns a MissingParameter error."""
    return sqs_error("MissingRequiredParameterException", f"The request must contain the parameter {parameter}.")


def unavailable(reason: str) -> AwsError:
    """Returns an error that SDKs retry."""
    return sqs_error("ServiceUnavailable", reason, 503)


def from_refusal(refusal: CommandRefused, protocol: AwsProtocol, elsewhere: str = "") -> AwsError:
    """Converts an error of the queue engine. `elsewhere` names the other regions that have a missing queue."""
    name = plain_name(refusal.message)
    match refusal.code:
        case "NOT_FOUND":
            suffix = " for this wsdl version" if protocol is AwsProtocol.QUERY else ""
            return sqs_error("QueueDoesNotExist", f"The specified queue does not exist{suffix}{elsewhere}.")
        case "FULL":
            return sqs_error("OverLimit", f"The queue {name} is full.")
        case "PURGED_RECENTLY":
            message = f"Only one PurgeQueue operation on {name} is allowed every 60 seconds."
            return sqs_error("PurgeQueueInProgress", message, 403)
        case "MOVE_RUNNING":
            return invalid_parameter(
                "There is already a task running. Only one active task is allowed for a source queue arn at a given "
                "time."
            )
        case "NO_MOVE":
            return sqs_error("ResourceNotFoundException", "Task does not exist.", 404)
        case "UPGRADING":
            return unavailable("This request is possible once all brokers are upgraded.")
        case "DISK_FULL":
            return unavailable("A broker's disk is full. Delete messages or free disk space.")
    return unavailable(str(refusal))
