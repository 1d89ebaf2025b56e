"""Conversion of a call's responses to JSON documents."""

from typing import cast

from google.protobuf.message import Message

from net.rpc.transcoding.bindings import Binding
from net.rpc.transcoding.encoding import Converter, JsonEncoder


class ResponseConverter:
    """Converts the responses of any method to documents, caching a converter for each binding."""

    def __init__(self, *, defaults: bool) -> None:
        """Creates a response converter. With `defaults`, the JSON includes fields that have their default value."""
        self._encoder = JsonEncoder(defaults=defaults)
        self._converts: dict[Binding, Converter] = {}

    def to_document(self, binding: Binding, response: object) -> object:
        """Converts a response, or its serialized bytes, to dicts, lists and scalars. Raises protobuf's DecodeError."""
        if isinstance(response, bytes):
            response = binding.response_type.FromString(response)
        convert = self._converts.get(binding)
        if convert is None:
            convert = self._converts[binding] = self._build_converter(binding)
        return convert(response)

    def _build_converter(self, binding: Binding) -> Converter:
        kind = binding.method.output_type
        if not binding.response_body:
            return self._encoder.message_converter(kind)
        # An unset field yields the empty value of its type.
        name = binding.response_body
        convert = self._encoder.field_converter(kind.fields_by_name[binding.response_body])
        return lambda message: convert(getattr(cast(Message, message), name))
