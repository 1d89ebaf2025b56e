"""Reduces an oversized span, log record, resource or scope to the limits of the store.

The longest lists and the longest values are cut first, so that small attributes stay intact. A value that was cut ends
with a marker, and the message gets the attribute `orrery.truncated_from_bytes`.
"""

from typing import Any, NamedTuple

from google.protobuf.descriptor import Descriptor, FieldDescriptor

from runtime.pacing import CooperativeYielder
from services.telemetry.records.wire import iter_fields

TRUNCATED_ATTRIBUTE = "orrery.truncated_from_bytes"
MARKER = b"...[truncated]"
VALUE_BYTES_MIN = 128
"""The length below which no value is cut. List items are dropped instead."""
MESSAGE_FIELDS_MAX = 100_000
"""Maximum number of protobuf fields in a message that is truncated. It bounds the memory of the parsed message."""
REQUEST_FIELDS_MAX = 1_000_000
"""Maximum number of protobuf fields that the truncation of one request visits."""
_UINT32_MAX = 2**32 - 1
_FIELD_COST_US = 2
_BYTES_PER_US = 500


class _Value(NamedTuple):
    """A string or bytes field of a message."""

    message: Any
    field: FieldDescriptor
    data: bytes


def truncate_text(text: str, bytes_max: int) -> str:
    """Returns a text of at most `bytes_max` bytes in UTF-8. A cut text ends with a whole character and MARKER."""
    data = text.encode()
    if len(data) <= bytes_max:
        return text
    return data[: bytes_max - len(MARKER)].decode(errors="ignore") + MARKER.decode()


class Truncator:
    """Truncates the messages of one request."""

    def __init__(self, pacer: CooperativeYielder) -> None:
        self._pacer = pacer
        self._fields = 0

    async def truncate(self, data: bytes, kind: Any, bytes_max: int, elements_max: int) -> Any:
        """Returns the parsed message within the limits, or None if it has too many fields.

        `elements_max` limits the items of all its lists together. Raises DecodeError and InvalidPayload.
        """
        if not await self._is_parsable(data, kind.DESCRIPTOR):
            return None
        message = kind.FromString(data)
        message.DiscardUnknownFields()
        await self._pacer.record_work(len(data) // _BYTES_PER_US)
        notice = kind(attributes=[{"key": TRUNCATED_ATTRIBUTE, "value": {"int_value": len(data)}}])
        items_max = elements_max
        while items_max and self._fields < REQUEST_FIELDS_MAX:
            values = await self._cut_lists(message, items_max, elements_max - 1)
            await self._pacer.record_work(len(data) // _BYTES_PER_US)
            if values is not None:
                excess_bytes = message.ByteSize() + notice.ByteSize() - bytes_max
                if _cut_values(values, excess_bytes):
                    message.MergeFrom(notice)
                    return message
            items_max //= 2
        return None

    async def _visit_field(self) -> None:
        self._fields += 1
        if not self._fields % 1000:
            await self._pacer.record_work(1000 * _FIELD_COST_US)

    async def _is_parsable(self, data: bytes, descriptor: Descriptor) -> bool:
        """Returns whether an encoded message is within the limits on fields, without parsing it."""
        fields_max = min(self._fields + MESSAGE_FIELDS_MAX, REQUEST_FIELDS_MAX)
        pending = [(descriptor, 0, len(data))]
        while pending:
            descriptor, start, end = pending.pop()
            for number, value_start, value_end in iter_fields(data, start, end):
                await self._visit_field()
                if self._fields > fields_max:
                    return False
                field = descriptor.fields_by_number.get(number)
                if field is not None and field.message_type is not None:
                    pending.append((field.message_type, value_start, value_end))
        return True

    async def _cut_lists(self, root: Any, items_max: int, elements_max: int) -> list[_Value] | None:
        """Cuts each list to `items_max`. Returns the long values, or None if over `elements_max` items remain."""
        pending = [root]
        values = []
        elements = 0
        while pending:
            message = pending.pop()
            for field, value in message.ListFields():
                await self._visit_field()
                if field.is_repeated:
                    _cut_list(message, field.name, items_max)
                    elements += len(value)
                    if elements > elements_max:
                        return None
                    if field.message_type is not None:
                        pending += value
                elif field.message_type is not None:
                    pending.append(value)
                elif isinstance(value, str | bytes):
                    data = value.encode() if isinstance(value, str) else value
                    if len(data) > VALUE_BYTES_MIN:
                        values.append(_Value(message, field, data))
        return values


def _cut_list(message: Any, name: str, items_max: int) -> None:
    """Drops the last items of a list, and adds them to OTLP's count of dropped attributes, events or links."""
    items = getattr(message, name)
    dropped = len(items) - items_max
    if dropped <= 0:
        return
    del items[items_max:]
    counter = f"dropped_{name}_count"
    if hasattr(message, counter):
        total = getattr(message, counter) + dropped
        setattr(message, counter, min(total, _UINT32_MAX))


def _cut_values(values: list[_Value], excess_bytes: int) -> bool:
    """Cuts the longest values to one length that saves `excess_bytes`. Returns False, and cuts none, if it cannot."""
    if excess_bytes <= 0:
        return True
    values.sort(key=lambda value: len(value.data), reverse=True)
    remaining_bytes = -excess_bytes  # The size that the first `count` values may have together.
    for count, value in enumerate(values, 1):
        remaining_bytes += len(value.data)
        length = remaining_bytes // count
        next_length = len(values[count].data) if count < len(values) else VALUE_BYTES_MIN
        if length >= next_length:
            for longer in values[:count]:
                _cut_value(longer, length)
            return True
    return False


def _cut_value(value: _Value, length: int) -> None:
    cut: str | bytes
    if value.field.type == FieldDescriptor.TYPE_STRING:
        cut = truncate_text(value.data.decode(), length)
    else:
        cut = value.data[: length - len(MARKER)] + MARKER
    setattr(value.message, value.field.name, cut)
