"""The SNS actions that publish messages."""

import re
from collections.abc import Sequence

from cluster.aws.protocols import AwsError
from cluster.aws.regions import arn_region
from cluster.aws.short_pages import shortened_page_length
from net.s3.xml_documents import Content
from services.notifications.api.call import Action, Call, Parameters, Result
from services.notifications.api.sns_mobile import stored_path
from services.notifications.api.sns_subscriptions import phone_number
from services.notifications.permissions import INBOX
from services.notifications.sns.attributes import parse_attributes
from services.notifications.sns.commands import Receipt
from services.notifications.sns.records import MESSAGE_BYTES_MAX, Message, sequence_number
from services.notifications.sns.settings import parse_object
from services.notifications.sns.store import MessagesTooLong, invalid

BATCH_ENTRIES_MAX = 10
ENTRY_ID_CHARACTERS_MAX = 80
_PROTOCOLS = ("sqs", "http", "https", "email", "email-json", "sms")
_is_entry_id = re.compile(r"[A-Za-z0-9_-]+").fullmatch
_is_trace_header = re.compile(r"[ -~]{1,256}").fullmatch


def _parse_message(call: Call, entry: Parameters, position: int | None = None) -> Message:
    """Returns the message of a request, or of the batch entry at `position`, which counts from 1."""
    text = entry.text("Message")
    texts: dict[str, str] = {}
    if "Subject" in entry.values and not entry.text("Subject"):
        raise invalid("Subject")
    if len(text) > MESSAGE_BYTES_MAX:
        raise invalid("Message too long")
    if entry.text("MessageStructure") == "json" and text:
        platform = _target_platform(entry) if position is None else ""
        text, texts = _parse_structure(text, platform)
    named = Parameters(entry.get("MessageAttributes", dict))
    trace_header = call.request.http.headers.get("x-amzn-trace-id", "")
    if not _is_trace_header(trace_header):
        trace_header = ""
    return call.store.new_message(
        text,
        texts=texts,
        subject=entry.text("Subject"),
        attributes=parse_attributes({name: named.mapping(name) for name in named.values}, position),
        group=entry.text("MessageGroupId"),
        deduplication_id=entry.text("MessageDeduplicationId"),
        trace_header=trace_header,
    )


def _target_platform(entry: Parameters) -> str:
    """Returns the platform of a `TargetArn` that ends in `endpoint/PLATFORM/APPLICATION/ID`, or an empty string."""
    _, _, path = entry.text("TargetArn").partition(":endpoint/")
    return path.partition("/")[0]


def _parse_structure(text: str, platform: str) -> tuple[str, dict[str, str]]:
    """Returns the platform's or the default text of a JSON message, and the texts by protocol."""
    try:
        structure = parse_object("Message", text)
    except ValueError as error:
        raise invalid("Message Structure - JSON message body failed to parse") from error
    texts = {}
    for protocol in _PROTOCOLS:
        value = structure.get(protocol)
        if isinstance(value, str) and value:
            texts[protocol] = value
    default = structure.get("default")
    if platform and platform in structure:
        default = structure[platform]
    if not isinstance(default, str):
        raise invalid("Message Structure - No default entry in JSON message body")
    return default, texts


def _render_receipt(topic: str, receipt: Receipt) -> list[tuple[str, Content]]:
    fields: list[tuple[str, Content]] = [("MessageId", receipt.message_id)]
    if topic.endswith(".fifo"):
        fields.append(("SequenceNumber", sequence_number(receipt.sequence)))
    return fields


async def _publish(call: Call) -> Result:
    message = _parse_message(call, call.input)
    parameters = call.input.values
    targets = {call.input.text(name) for name in ("TopicArn", "TargetArn", "PhoneNumber")}
    targets.discard("")
    if len(targets) > 1:
        raise invalid("TopicArn Reason: only one of TopicArn, TargetArn and PhoneNumber can be set")
    if "PhoneNumber" in parameters:
        return await _publish_to_phone(call, message)
    if "TopicArn" in parameters:
        return await _publish_to_topic(call, "TopicArn", message)
    if "TargetArn" not in parameters:
        raise invalid("TopicArn or TargetArn Reason: no value for required parameter")
    path = call.input.arn("TargetArn")[0]
    if path.startswith("endpoint/"):
        return await _publish_to_endpoint(call, path, message)
    return await _publish_to_topic(call, "TargetArn", message)


async def _publish_to_topic(call: Call, parameter: str, message: Message) -> Result:
    """Publishes to the topic whose ARN is in `parameter`."""
    name = call.topic_reference("write", parameter)
    [receipt] = await call.store.publish(name, [message])
    return _render_receipt(name, receipt)


async def _publish_to_phone(call: Call, message: Message) -> Result:
    """Stores a text message in the inbox, addressed to the phone number."""
    call.request.require("write", None, INBOX)
    text = call.input.text("PhoneNumber")
    number = phone_number(text)
    if not number:
        raise invalid(f"PhoneNumber Reason: {text[:100]} is not valid to publish to")
    await call.store.store_mail(message.id, number, message.subject, message.texts.get("sms", message.text))
    return [("MessageId", message.id)]


async def _publish_to_endpoint(call: Call, path: str, message: Message) -> Result:
    """Stores a push notification in the inbox, addressed to ENDPOINT_ID@push.invalid."""
    call.request.require("write", None, INBOX)
    state = await call.store.shard.read()
    region = arn_region(call.input.text("TargetArn"))
    endpoint = state.resources.get(stored_path(call.store.regions.find, state.resources, region, path))
    if endpoint is None:
        raise invalid("TargetArn Reason: No endpoint found for the target arn specified")
    if state.resources[endpoint.application].attributes["Enabled"] == "false":
        raise AwsError("PlatformApplicationDisabled", "Platform application is disabled")
    if endpoint.attributes["Enabled"] == "false":
        raise AwsError("EndpointDisabled", "Endpoint is disabled")
    endpoint_id = path.rpartition("/")[2]
    await call.store.store_mail(message.id, f"{endpoint_id}@push.invalid", message.subject, message.text)
    return [("MessageId", message.id)]


def _entry_ids(entries: Sequence[Parameters]) -> list[str]:
    """Returns the IDs of a batch's entries. Raises AwsError if they or their number are invalid."""
    if not entries:
        raise AwsError("EmptyBatchRequest", "The batch request doesn't contain any entries.")
    if len(entries) > BATCH_ENTRIES_MAX:
        raise AwsError("TooManyEntriesInBatchRequest", "The batch request contains more entries than permissible.")
    ids = [entry.text("Id") for entry in entries]
    if len(set(ids)) < len(ids):
        raise AwsError("BatchEntryIdsNotDistinct", "Two or more batch entries in the request have the same Id.")
    for entry_id in ids:
        if not _is_entry_id(entry_id):
            raise _invalid_entry_id(entry_id, "contains an impermissible character")
        if len(entry_id) > ENTRY_ID_CHARACTERS_MAX:
            raise _invalid_entry_id(entry_id, "is too long")
    return ids


def _invalid_entry_id(entry_id: str, reason: str) -> AwsError:
    return AwsError("InvalidBatchEntryId", f"The Id of a batch entry in the batch request {reason}: {entry_id[:200]}")


async def _publish_batch(call: Call) -> Result:
    name = call.topic_reference("write")
    entries = call.input.members("PublishBatchRequestEntries")
    state = call.store.shard.state
    if call.store.locate(state, name) not in state.topics:  # A missing topic takes precedence over invalid entries.
        await call.topic("write")
    ids = _entry_ids(entries)
    messages = [_parse_message(call, entry, position) for position, entry in enumerate(entries, 1)]
    accepted = shortened_page_length(call.request, len(messages), may_be_empty=True)  # The fault `partial`.
    try:
        receipts = await call.store.publish(name, messages[:accepted])
    except MessagesTooLong:
        reason = "The length of all the messages put together is more than the limit."
        raise AwsError("BatchRequestTooLong", reason) from None
    successful = []
    for entry_id, receipt in zip(ids, receipts, strict=False):
        successful.append(("member", [("Id", entry_id), *_render_receipt(name, receipt)]))
    failure: list[tuple[str, Content]] = [("Code", "InternalError"), ("Message", "Try again."), ("SenderFault", False)]
    failed = [("member", [("Id", entry_id), *failure]) for entry_id in ids[len(receipts) :]]
    if failed:
        call.request.set_error("InternalError")
    return [("Successful", successful), ("Failed", failed)]


ACTIONS: dict[str, Action] = {"Publish": _publish, "PublishBatch": _publish_batch}
