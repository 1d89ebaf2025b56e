"""Applies the rules of SQS's SendMessage to messages from the gRPC API. The functions raise GrpcStatusError."""

import asyncio
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from cluster.aws.protocols import AwsError
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.users.tokens import ROOT
from services.broker.api.grpc.errors import CallContext, invalid_argument
from services.broker.api.sqs.inputs import AttributeValue, OutgoingMessage
from services.broker.api.sqs.messages import ATTRIBUTES_MAX, apply_sqs_rules, prepare_forwarded
from services.broker.queues.records import QueueRecord, SendOptions
from services.broker.wire.records import KafkaRecord

MESSAGE_ID_CHARACTERS_MAX = 128
MESSAGES_PER_YIELD = 100


def convert_records(
    attributes: Mapping[str, str], context: CallContext, records: list[KafkaRecord], options: list[SendOptions]
) -> tuple[list[KafkaRecord], list[SendOptions]]:
    """Returns the messages of a request with `sqs_rules` as SendMessage would store them."""
    sender = _sender(context)
    pairs = zip(records, options or [SendOptions()] * len(records), strict=True)
    try:
        converted = [apply_sqs_rules(attributes, sender, *pair) for pair in pairs]
    except ValueError as error:
        raise invalid_argument(str(error)) from None
    return [record for record, _ in converted], [each for _, each in converted]


async def parse_messages(
    queue: QueueRecord, context: CallContext, messages: Sequence[pb.SqsMessage], now_ms: int
) -> tuple[list[KafkaRecord], list[SendOptions]]:
    """Validates the `sqs_messages` of a request, and returns their records and send options."""
    sender = _sender(context)
    prepared = []
    for index, message in enumerate(messages):
        if index and index % MESSAGES_PER_YIELD == 0:
            await asyncio.sleep(0)
        try:
            prepared.append(prepare_forwarded(sender, message.trace_header, queue, _to_input(message), now_ms))
        except AwsError as error:
            raise invalid_argument(error.message) from None
    options = [_identified(each.options, message.message_id) for each, message in zip(prepared, messages, strict=True)]
    return [each.record for each in prepared], options


def _identified(options: SendOptions, message_id: str) -> SendOptions:
    if len(message_id) > MESSAGE_ID_CHARACTERS_MAX:
        raise invalid_argument(f"message_id has at most {MESSAGE_ID_CHARACTERS_MAX} characters")
    return replace(options, dedup=message_id) if message_id and options.dedup else options


def _sender(context: CallContext) -> str:
    return str(principal.name) if (principal := getattr(context, "principal", None)) else ROOT


def _to_input(message: pb.SqsMessage) -> OutgoingMessage:
    if len(message.attributes) > ATTRIBUTES_MAX:
        raise invalid_argument(f"a message has {len(message.attributes)} attributes; at most {ATTRIBUTES_MAX}")
    return OutgoingMessage(
        message_body=message.body,
        message_attributes={each.name: _to_value(each) for each in message.attributes},
        message_group_id=message.group or None,
        message_deduplication_id=message.deduplication_id or None,
    )


def _to_value(attribute: pb.SqsMessage.Attribute) -> AttributeValue:
    if attribute.data_type.startswith("Binary"):
        return AttributeValue(attribute.data_type, binary_value=attribute.value)
    try:
        return AttributeValue(attribute.data_type, attribute.value.decode())
    except UnicodeDecodeError:
        raise invalid_argument("the value of a String or Number attribute must be UTF-8") from None
