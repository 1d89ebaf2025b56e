"""Builds a call's request messages from the path, query and body of an HTTP request."""

import logging
from collections.abc import Iterator
from itertools import chain, islice
from urllib.parse import parse_qsl

from google.protobuf.message import Message

from net.rpc.transcoding.bindings import ENTIRE_MESSAGE, Binding, RouteMatch
from net.rpc.transcoding.decoding import DecodeError, JsonDecoder, parse_json, skip_whitespace
from net.rpc.transcoding.fields import set_field

log = logging.getLogger(__name__)

QUERY_PARAMETERS_MAX = 256


class RequestDecoder:
    """Decodes the request messages of any method, with a cached decoder per type."""

    def __init__(self, *, is_strict: bool = False, checks_streams: bool = False) -> None:
        """Creates a decoder. With `is_strict`, a field or parameter that is not used is an error. With
        `checks_streams`, a request stream is decoded completely before its call starts.
        """
        self._is_strict = is_strict
        self._checks_streams = checks_streams
        self._decoder = JsonDecoder(is_strict=is_strict)

    def decode_all(self, found: RouteMatch, query: str, body: bytes) -> Iterator[Message]:
        """Returns the call's messages from the complete `body`. Raises DecodeError immediately if the first one is
        invalid, or any one with `checks_streams`, so that the call does not start.
        """
        if not found.binding.streams_requests:
            return iter((self.decode_one(found, query, body),))
        self._reject_unused_part(found.binding, query, body)
        messages = self._decode_request_stream(found, body)
        eager_count = None if self._checks_streams else 1
        decoded = tuple(islice(messages, eager_count))
        return chain(decoded, messages)

    def decode_one(self, found: RouteMatch, query: str, body: bytes) -> Message:
        """Decodes the request of a call that takes one message. Raises DecodeError."""
        binding = found.binding
        message = binding.request_type()
        self._reject_unused_part(binding, query, body)
        if binding.body:
            text = body.decode("utf-8", "replace")
            # As in grpc-gateway, data after the first value is ignored and an empty body is an empty message. Clients
            # may rely on either.
            if skip_whitespace(text, 0) < len(text):
                document, _ = parse_json(text)
                if binding.body == ENTIRE_MESSAGE:
                    self._decoder.decode_into(message, document)
                else:
                    self._decoder.decode_field_into(message, binding.body, document)
        if binding.body != ENTIRE_MESSAGE and query:
            self._apply_query_parameters(binding, message, query)
        for field_path, text in found.variables:
            set_field(message, field_path, (text,))
        return message

    def _reject_unused_part(self, binding: Binding, query: str, body: bytes) -> None:
        if self._is_strict:
            if query and binding.body == ENTIRE_MESSAGE:
                raise DecodeError("this route has no query parameters; send the fields in the JSON body")
            if not binding.body:
                without_whitespace = body.translate(None, b" \t\r\n")
                if without_whitespace not in (b"", b"{}", b"null"):
                    raise DecodeError("this route has no body; send the fields as query parameters")

    def _apply_query_parameters(self, binding: Binding, message: Message, query: str) -> None:
        try:
            pairs = parse_qsl(query, keep_blank_values=True, max_num_fields=QUERY_PARAMETERS_MAX)
        except ValueError:
            raise DecodeError(f"more than {QUERY_PARAMETERS_MAX} query parameters") from None
        texts: dict[tuple[str, ...], list[str]] = {}
        for name, text in pairs:
            texts.setdefault(tuple(name.split(".")), []).append(text)
        variable_paths = {variable.field_path for variable in binding.template.variables}
        for path, values in texts.items():
            is_bound_elsewhere = path in variable_paths or path[0] == binding.body
            is_used = not is_bound_elsewhere and set_field(message, path, values)
            if not is_used and self._is_strict:
                raise DecodeError(f"unknown query parameter {'.'.join(path)[:100]!r}")

    def _decode_request_stream(self, found: RouteMatch, body: bytes) -> Iterator[Message]:
        binding = found.binding
        text = body.decode("utf-8", "replace")
        at = skip_whitespace(text, 0)
        is_first = True
        while at < len(text):
            try:
                document, at = parse_json(text, at)
                message = binding.request_type()
                self._decoder.decode_into(message, document)
                for field_path, value in found.variables:
                    set_field(message, field_path, (value,))
            except DecodeError as error:
                if is_first or self._checks_streams:
                    raise
                # The call has started. As in grpc-gateway, the request stream ends here.
                log.info("%s: a later request of a stream cannot be read: %s", binding.path, error)
                return
            is_first = False
            yield message
            at = skip_whitespace(text, at)
