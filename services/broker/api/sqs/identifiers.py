"""Queue URLs, ARNs, message IDs and receipt handles."""

import re
import struct
from collections.abc import Mapping

from cluster.aws.regions import arn_region, qualify, split_reference
from cluster.aws.sts import ACCOUNT_ID
from cluster.replica.commands import CommandRefused
from cluster.spec import AWS_REGION
from services.broker.api.sqs.errors import missing_parameter, quoted, sqs_error
from services.broker.api.sqs.inputs import Call
from services.broker.queues.records import QUEUE_ARN

_RECEIPT = struct.Struct(">16sQQ")
"""A receipt handle: the queue's ID, the message number and the lease."""
_find_url_region = re.compile(r"(?:^|/)queue/([A-Za-z0-9-]{1,32})/[0-9]{12}/").search


def queue_url(call: Call, stored_name: str) -> str:
    """Returns the URL of a queue. If the stored name has a region, the URL has it too, in LocalStack's path form."""
    region, name = split_reference(stored_name)
    prefix = f"/queue/{region}" if region else ""
    return f"{call.origin}{prefix}/{ACCOUNT_ID}/{name}"


def url_region(url: str) -> str:
    """Returns the region in the path of a queue URL, or an empty string."""
    match = _find_url_region(url)
    return match[1] if match else ""


def queue_name(url: str) -> str:
    """Returns the name in a queue URL, which may also be the bare name. Raises AwsError."""
    if not url:
        raise missing_parameter("QueueUrl")
    return url.rstrip("/").rpartition("/")[2]


def authorized_reference(call: Call, url: str, action: str) -> str:
    """Returns the queue of a URL in the request's region. Raises AccessDenied unless `action` is allowed on it."""
    reference = qualify(call.region, queue_name(url))
    call.require(action, reference)
    return reference


def require_own_account(account: str, name: str) -> None:
    """Raises CommandRefused (NOT_FOUND) if `account` is given and is not the cluster's."""
    if account not in ("", ACCOUNT_ID):
        raise CommandRefused("NOT_FOUND", name)


def format_arn(reference: str) -> str:
    """Returns the ARN of a queue. A plain name has the default region."""
    region, name = split_reference(reference)
    return f"arn:aws:sqs:{region or AWS_REGION}:{ACCOUNT_ID}:{name}"


def queue_arn(name: str, attributes: Mapping[str, str]) -> str:
    """Returns the ARN of the queue that has these stored attributes."""
    return attributes.get(QUEUE_ARN) or format_arn(name)


def name_in_arn(arn: str) -> str:
    """Returns the queue name in an ARN of any region and account, or an empty string if it is not a queue's ARN."""
    parts = arn.split(":", 6)
    if len(parts) != 6:
        return ""
    prefix, _partition, service, _region, _account, name = parts
    return name if prefix == "arn" and service == "sqs" else ""


def reference_in_arn(arn: str) -> str:
    """Returns the reference to the queue of a valid ARN."""
    return qualify(arn_region(arn), name_in_arn(arn))


def format_uuid(value: bytes) -> str:
    """Formats 16 bytes as a UUID. This is several times faster than `uuid.UUID`."""
    text = value.hex()
    return f"{text[:8]}-{text[8:12]}-{text[12:16]}-{text[16:20]}-{text[20:]}"


def sequence_number(number: int) -> str:
    """Returns the sequence number of a FIFO message. It has 20 digits, so it also sorts as text."""
    return str(10**19 + number)


def receipt_handle(queue_id: bytes, number: int, lease: int) -> str:
    """Returns the receipt handle of one delivery."""
    return _RECEIPT.pack(queue_id, number, lease).hex()


def parse_receipt_handle(handle: str, queue_id: bytes) -> tuple[int, int]:
    """Returns the message number and the lease. Raises AwsError if the handle is not one of this queue."""
    if not handle:
        raise missing_parameter("ReceiptHandle")
    try:
        issuer, number, lease = _RECEIPT.unpack(bytes.fromhex(handle))
    except (ValueError, struct.error):
        issuer = None
        number = 0
        lease = 0
    if issuer != queue_id:
        message = f'The input receipt handle "{quoted(handle)}" is not a valid receipt handle.'
        raise sqs_error("ReceiptHandleIsInvalid", message)
    return number, lease
