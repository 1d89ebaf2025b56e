"""The SNS actions that publish messages."""

import re

from cluster.aws.protocols import AwsError
from cluster.aws.short_pages import shortened_page_length
from net.s3.xml_documents import Content
from services.notifications.api.call import Action, Call, Parameters, Result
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
    text = entry.text("Message")
    texts = {}
    if "Subject" in entry.values and not entry.text("Subject"):
        raise invalid("Subject")
    if len(text) > MESSAGE_BYTES_MAX:
        raise invalid("Message too long")
    if entry.text("MessageStructure") == "json" and text:
        try:
            structure = parse_object("Message", text)
        except ValueError as error:
            raise invalid("Message Structure - JSON message body failed to parse") from error
        texts = {name: value for name in _PROTOCOLS if isinstance(value := structure.get(name), str) and value}
        platform = entry.text("TargetArn").partition(":endpoint/")[2].partition("/")[0] if position is None else ""
        if not isinstance(default := structure.get(platform if platform and platform in structure else "default"), str):
            raise invalid("Message Structure - No default entry in JSON message body")
        text = default
    named = Parameters(entry.get("MessageAttributes", dict))
    trace_header = call.request.http.headers.get("x-amzn-trace-id", "")
    return call.store.new_message(
        text,
        texts=texts,
        subject=entry.text("Subject"),
        attributes=parse_attributes({name: named.mapping(name) for name in named.values}, position),
        group=entry.text("MessageGroupId"),
        deduplication_id=entry.text("MessageDeduplicationId"),
        trace_header=trace_header if _is_trace_header(trace_header) else "",
    )


def _render_receipt(topic: str, receipt: Receipt) -> list[tuple[str, Content]]:
    number = [("SequenceNumber", sequence_number(receipt.sequence))] if topic.endswith(".fifo") else []
    return [("MessageId", receipt.message_id), *number]


async def _publish(call: Call) -> Result:
    message = _parse_message(call, call.input)
    parameters = call.input.values
    if len({*filter(None, map(call.input.text, ("TopicArn", "TargetArn", "PhoneNumber")))}) > 1:
        raise invalid("TopicArn Reason: only one of TopicArn, TargetArn and PhoneNumber can be set")
    if "PhoneNumber" in parameters:
        call.request.require("write", None, INBOX)
        if not (number := phone_number(text := call.input.text("PhoneNumber"))):
            raise invalid(f"PhoneNumber Reason: {text[:100]} is not valid to publish to")
        await call.store.store_mail(message.id, number, message.subject, message.texts.get("sms", message.text))
        return [("MessageId", message.id)]
    if not parameters.keys() & {"TopicArn", "TargetArn"}:
        raise invalid("TopicArn or TargetArn Reason: no value for required parameter")
    if "TopicArn" not in parameters and (path := call.input.arn("TargetArn")[0]).startswith("endpoint/"):
        return await _publish_to_endpoint(call, path, message)
    name = call.topic_name("write", "TopicArn" if "TopicArn" in parameters else "TargetArn")
    return _render_receipt(name, *await call.store.publish(name, [message]))


async def _publish_to_endpoint(call: Call, path: str, message: Message) -> Result:
    """Stores a push notification in the inbox, addressed to ENDPOINT_ID@push.invalid."""
    call.request.require("write", None, INBOX)
    if (endpoint := (resources := (await call.store.shard.read()).resources).get(path)) is None:
        raise invalid("TargetArn Reason: No endpoint found for the target arn specified")
    if resources[endpoint.application].attributes["Enabled"] == "false":
        raise AwsError("PlatformApplicationDisabled", "Platform application is disabled")
    if endpoint.attributes["Enabled"] == "false":
        raise AwsError("EndpointDisabled", "Endpoint is disabled")
    await call.store.store_mail(message.id, f"{path.rpartition('/')[2]}@push.invalid", message.subject, message.text)
    return [("MessageId", message.id)]


async def _publish_batch(call: Call) -> Result:
    name = call.topic_name("write")
    entries = call.input.members("PublishBatchRequestEntries")
    if name not in call.store.shard.state.topics:  # A missing topic takes precedence over invalid entries.
        await call.topic("write")
    if not entries:
        raise AwsError("EmptyBatchRequest", "The batch request doesn't contain any entries.")
    if len(entries) > BATCH_ENTRIES_MAX:
        raise AwsError("TooManyEntriesInBatchRequest", "The batch request contains more entries than permissible.")
    if len({*(ids := [each.text("Id") for each in entries])}) < len(entries):
        raise AwsError("BatchEntryIdsNotDistinct", "Two or more batch entries in the request have the same Id.")
    for each in ids:
        if not _is_entry_id(each) or len(each) > ENTRY_ID_CHARACTERS_MAX:
            reason = "is too long" if _is_entry_id(each) else "contains an impermissible character"
            raise AwsError(
                "InvalidBatchEntryId", f"The Id of a batch entry in the batch request {reason}: {each[:200]}"
            )
    messages = [_parse_message(call, each, position) for position, each in enumerate(entries, 1)]
    accepted = shortened_page_length(call.request, len(messages), may_be_empty=True)  # The fault `partial`.
    try:
        receipts = await call.store.publish(name, messages[:accepted])
    except MessagesTooLong:
        reason = "The length of all the messages put together is more than the limit."
        raise AwsError("BatchRequestTooLong", reason) from None
    successful = [("member", [("Id", each), *_render_receipt(name, done)]) for each, done in zip(ids, receipts)]  # noqa: B905
    failure: list[tuple[str, Content]] = [("Code", "InternalError"), ("Message", "Try again."), ("SenderFault", False)]
    if failed := [("member", [("Id", each), *failure]) for each in ids[len(receipts) :]]:
        call.request.set_error("InternalError")
    return [("Successful", successful), ("Failed", failed)]


ACTIONS: dict[str, Action] = {"Publish": _publish, "PublishBatch": _publish_batch}
