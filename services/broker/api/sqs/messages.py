"""Converts between SQS messages and the engine's records. Message attributes are stored as the record's headers."""

import re
from base64 import b64encode
from collections.abc import Iterable, Mapping
from hashlib import md5
from typing import Any

import msgspec
from msgspec.structs import replace

from services.broker.api.sqs import identifiers
from services.broker.api.sqs.attributes import DELAY_S_MAX, MESSAGE_BYTES_MAX, is_fifo
from services.broker.api.sqs.errors import invalid_parameter, invalid_value, missing_parameter, quoted, sqs_error
from services.broker.api.sqs.inputs import AttributeValue, OutgoingMessage, ReceiveMessage
from services.broker.queues.envelope import Envelope, decode_envelope, encode_envelope, message_id
from services.broker.queues.records import DeliveredMessage, QueueRecord, SendOptions
from services.broker.queues.send_defaults import content_deduplication_id, default_delay_ms, scoped_deduplication_id
from services.broker.wire.records import KafkaRecord

ATTRIBUTES_MAX = 10
NAME_CHARACTERS_MAX = 256
"""The maximum length of a message attribute's name and of its data type."""
TRACE_HEADER_CHARACTERS_MAX = 1024
_find_non_xml = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]").search
_is_token = re.compile(r"[!-~]{1,128}").fullmatch
_is_attribute_name = re.compile(r"[\w.-]{1,256}").fullmatch
_is_number = re.compile(r"[+-]?+(?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?>[eE][+-]?+[0-9]++)?+").fullmatch
_WRONG_QUEUE_TYPE = "The request include parameter that is not valid for this queue type."

Attribute = tuple[str, str, bytes]
"""The name, the data type and the value of a message attribute."""


class PreparedMessage(msgspec.Struct, frozen=True):
    """A validated message, with the digests that the response reports."""

    record: KafkaRecord
    options: SendOptions
    digests: dict[str, str]


def message_size(message: OutgoingMessage) -> int:
    """Returns the bytes that count towards the size limits: the body and the attributes' names, types and values."""
    body_bytes = len(message.message_body.encode())
    if not message.message_attributes:
        return body_bytes
    return body_bytes + sum(
        len(name.encode()) + len(value.data_type.encode()) + len(_value_bytes(value))
        for name, value in message.message_attributes.items()
    )


def prepare(
    sender: str, trace_header: str, queue: QueueRecord, message: OutgoingMessage, size: int, now_ms: int
) -> PreparedMessage:
    """Validates a message of `size` bytes for a queue. `trace_header` applies if it has none. Raises AwsError."""
    _validate_body(message, size, int(queue.attributes.get("MaximumMessageSize", MESSAGE_BYTES_MAX)))
    body = message.message_body.encode()
    options, dedup = _send_options(queue.attributes, message, body)
    digests = {"MD5OfMessageBody": _md5(body)}
    data_types: dict[str, str] = {}
    headers: list[tuple[str, bytes]] = []
    if message.message_attributes:
        attributes = _validate_attributes(message.message_attributes)
        digests["MD5OfMessageAttributes"] = attributes_md5(attributes)
        data_types = {name: data_type for name, data_type, _ in attributes}
        headers = [(name, value) for name, _, value in attributes]
    trace_header = trace_header[:TRACE_HEADER_CHARACTERS_MAX]
    if message.message_system_attributes:
        system = _validate_attributes(message.message_system_attributes)
        name, data_type, value = system[0]
        is_trace_header = name == "AWSTraceHeader" and data_type == "String"
        if len(system) > 1 or not is_trace_header or len(value) > TRACE_HEADER_CHARACTERS_MAX:
            raise invalid_parameter("The only message system attribute is AWSTraceHeader, a String of at most 1 KiB.")
        trace_header = value.decode()
        digests["MD5OfMessageSystemAttributes"] = attributes_md5(system)
    key = encode_envelope(Envelope(sender, message.message_group_id or "", dedup, trace_header, data_types))
    return PreparedMessage(KafkaRecord(key, body, now_ms, headers), options, digests)


def validate_for_standard_queue(message: OutgoingMessage) -> None:
    """Raises AwsError if SendMessage rejects the message for every standard queue."""
    _validate_body(message, message_size(message), MESSAGE_BYTES_MAX)
    _send_options({}, message, b"")
    _validate_attributes(message.message_attributes or {})


def _validate_body(message: OutgoingMessage, size: int, limit: int) -> None:
    if not message.message_body:
        raise missing_parameter("MessageBody")
    if size > limit:
        raise invalid_parameter(
            f"One or more parameters are invalid. Reason: Message must be shorter than {limit} bytes."
        )
    if not message.message_body.isprintable() and _find_non_xml(message.message_body):  # The first check is faster.
        raise sqs_error("InvalidMessageContents", "Invalid characters found. A message body must be valid XML text.")


def apply_sqs_rules(
    queue: Mapping[str, str], sender: str, record: KafkaRecord, options: SendOptions
) -> tuple[KafkaRecord, SendOptions]:
    """Returns a message from the gRPC API as SendMessage would store it. Raises ValueError if it is too large."""
    body = record.value or b""
    group = options.group or ""
    dedup = ""
    limit = int(queue.get("MaximumMessageSize", MESSAGE_BYTES_MAX))
    if len(body) > limit:
        raise ValueError(f"a message of {len(body)} bytes; the queue's MaximumMessageSize is {limit}")
    if not is_fifo(queue):
        options = replace(options, group=None)
    elif queue.get("ContentBasedDeduplication") == "true":
        dedup = content_deduplication_id(body)
        options = replace(options, dedup=dedup)
    else:
        dedup = options.dedup or ""
    # `to_output` relies on the body of a message with a sender being text.
    stored_sender = "" if as_text(body) is None else sender
    key = encode_envelope(Envelope(stored_sender, group, dedup))
    return KafkaRecord(key, body, record.timestamp, record.headers), options


def prepare_forwarded(
    sender: str, trace_header: str, queue: QueueRecord, message: OutgoingMessage, now_ms: int
) -> PreparedMessage:
    """Like `prepare`, for a sender that does not know the queue's type, such as an SNS topic. Raises AwsError."""
    if not is_fifo(queue.attributes):
        group = message.message_group_id if _is_token(message.message_group_id or "") else None
        message = replace(message, message_group_id=group, message_deduplication_id=None)
    trace_header = "" if _find_non_xml(trace_header) else trace_header
    return prepare(sender, trace_header, queue, message, message_size(message), now_ms)


def require_fifo_parameters(queue: Mapping[str, str], message: OutgoingMessage) -> None:
    """Raises AwsError if a message for a FIFO queue has no group ID or no way to be deduplicated."""
    if message.message_group_id is None:
        raise missing_parameter("MessageGroupId")
    if message.message_deduplication_id is None and queue["ContentBasedDeduplication"] != "true":
        raise invalid_parameter(
            "The queue should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided "
            "explicitly"
        )


def _send_options(queue: Mapping[str, str], message: OutgoingMessage, body: bytes) -> tuple[SendOptions, str]:
    """Returns the engine's options for a message, and its SQS deduplication ID."""
    group = message.message_group_id
    dedup = message.message_deduplication_id
    delay_s = message.delay_seconds
    for name, value in (("MessageGroupId", group), ("MessageDeduplicationId", dedup)):
        if value is not None and not _is_token(value):
            reason = f"{name} can only include alphanumeric and punctuation characters. 1 to 128 in length."
            raise invalid_value(name, value, reason)
    if delay_s is not None and not 0 <= delay_s <= DELAY_S_MAX:
        raise invalid_value("DelaySeconds", delay_s, f"Must be between 0 and {DELAY_S_MAX}, if provided.")
    queue_delay_ms = default_delay_ms(queue)
    if not is_fifo(queue):
        if dedup is not None:
            raise invalid_value("MessageDeduplicationId", dedup, _WRONG_QUEUE_TYPE)
        # In a standard queue, a group ID does not order messages.
        delay_ms = queue_delay_ms if delay_s is None else delay_s * 1000
        return SendOptions(delay_ms=delay_ms), ""
    if delay_s:
        raise invalid_value("DelaySeconds", delay_s, _WRONG_QUEUE_TYPE)
    require_fifo_parameters(queue, message)
    dedup = dedup or content_deduplication_id(body)
    scoped = scoped_deduplication_id(queue, group, dedup)
    return SendOptions(delay_ms=queue_delay_ms, group=group, dedup=scoped), dedup


def _value_bytes(value: AttributeValue) -> bytes:
    if value.data_type.startswith("Binary"):
        return value.binary_value or b""
    return (value.string_value or "").encode()


def _validate_attributes(attributes: Mapping[str, AttributeValue]) -> list[Attribute]:
    if len(attributes) > ATTRIBUTES_MAX:
        raise invalid_parameter(f"A message has at most {ATTRIBUTES_MAX} attributes. You have sent {len(attributes)}.")
    validated = []
    for name, value in attributes.items():
        subject = f"Message (user) attribute '{quoted(name)}'"
        kind = value.data_type.partition(".")[0]
        is_well_formed = _is_attribute_name(name) and "" not in name.split(".")
        if not is_well_formed or name.lower().startswith(("aws.", "amazon.")):
            raise invalid_parameter(f"{subject} has an invalid name.")
        is_type_valid = len(value.data_type) <= NAME_CHARACTERS_MAX and not _find_non_xml(value.data_type)
        if kind not in ("String", "Number", "Binary") or not is_type_valid:
            raise invalid_parameter(f"{subject} must have the type String, Number or Binary, with an optional label.")
        data = _value_bytes(value)
        if not data:
            raise invalid_parameter(f"{subject} must contain a non-empty value of type '{kind}'.")
        text = value.string_value or ""
        if _find_non_xml(text) or (kind == "Number" and not _is_number(text)):
            raise invalid_parameter(f"{subject} has a value that is not valid for the type '{kind}'.")
        validated.append((name, value.data_type, data))
    return validated


def attributes_md5(attributes: Iterable[Attribute]) -> str:
    """Returns the digest of message attributes, which SDKs verify."""
    parts = []
    for name, data_type, value in sorted(attributes):
        transport = b"\x02" if data_type.startswith("Binary") else b"\x01"
        parts += [_with_length(name.encode()), _with_length(data_type.encode()), transport, _with_length(value)]
    return _md5(b"".join(parts))


def _with_length(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def _md5(data: bytes) -> str:
    return md5(data, usedforsecurity=False).hexdigest()


def as_text(data: bytes) -> str | None:
    """Returns the bytes as text, or None if SQS cannot represent them as text."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return None
    return None if _find_non_xml(text) else text


def to_output(queue: QueueRecord, message: DeliveredMessage, request: ReceiveMessage) -> dict[str, Any]:
    """Returns a message as ReceiveMessage reports it. A binary body from a gRPC client is encoded in Base64."""
    delivery, record = message
    envelope = decode_envelope(message.record.key)
    body = record.value or b""
    text = body.decode() if envelope.sender else as_text(body)
    if text is None:
        body = b64encode(body)
        text = body.decode()
    identifier = identifiers.format_uuid(envelope.message_id or message_id(queue.id, delivery.number))
    output: dict[str, Any] = {
        "MessageId": identifier,
        "ReceiptHandle": identifiers.receipt_handle(delivery.queue_id, delivery.number, delivery.lease),
        "MD5OfBody": _md5(body),
        "Body": text,
    }
    if names := request.attribute_names + request.message_system_attribute_names:
        system = _system_attributes(queue, message, envelope, identifier)
        wants_all = "All" in names
        selected = {name: value for name, value in system if value and (wants_all or name in names)}
        if selected:
            output["Attributes"] = selected
    attributes = _select_attributes(record, envelope, request.message_attribute_names) if record.headers else None
    if attributes:
        output["MD5OfMessageAttributes"] = attributes_md5(attributes)
        values: dict[str, dict[str, str | bytes]] = {}
        for name, data_type, value in attributes:
            if data_type.startswith("Binary"):
                values[name] = {"BinaryValue": value, "DataType": data_type}
            else:
                values[name] = {"StringValue": value.decode(), "DataType": data_type}
        output["MessageAttributes"] = values
    return output


def _system_attributes(
    queue: QueueRecord, message: DeliveredMessage, envelope: Envelope, identifier: str
) -> list[tuple[str, str]]:
    """Returns the name and value of each system attribute. The value is empty if the message lacks the attribute."""
    delivery = message.delivery
    dedup = envelope.dedup
    source_arn = ""
    if envelope.source_queue:  # The message is a dead letter.
        source_arn = envelope.source_arn or identifiers.format_arn(envelope.source_queue)
        if dedup:
            dedup = identifier
    return [
        ("SenderId", envelope.sender),
        ("SentTimestamp", str(message.record.timestamp)),
        ("ApproximateReceiveCount", str(envelope.deliveries + delivery.deliveries)),
        ("ApproximateFirstReceiveTimestamp", str(envelope.first_received_ms or delivery.first_received_ms)),
        ("MessageGroupId", envelope.group or delivery.group or ""),
        ("MessageDeduplicationId", dedup),
        ("SequenceNumber", identifiers.sequence_number(delivery.number) if is_fifo(queue.attributes) else ""),
        ("AWSTraceHeader", envelope.trace_header),
        ("DeadLetterQueueSourceArn", source_arn),
    ]


def _select_attributes(record: KafkaRecord, envelope: Envelope, patterns: list[str]) -> list[Attribute]:
    """Returns the attributes whose names match. A pattern is a name, `All`, `*`, or a prefix followed by `.*`."""
    if not patterns:
        return []
    if "All" in patterns or "*" in patterns:
        prefixes: tuple[str, ...] = ("",)
    else:
        prefixes = tuple(pattern.removesuffix(".*") for pattern in patterns if pattern.endswith(".*"))
    attributes = []
    for name, value in dict(record.headers).items():
        is_requested = name in patterns or name.startswith(prefixes)
        if not value or not is_requested or not _is_attribute_name(name):
            continue
        data_type = envelope.data_types.get(name)
        if not data_type:
            data_type = "Binary" if as_text(value) is None else "String"
        attributes.append((name, data_type, value))
    return attributes
