"""Recognizes the databases and message queues that spans use, by OpenTelemetry's current and earlier conventions."""

from typing import NamedTuple

from opentelemetry.proto.trace.v1.trace_pb2 import Span

NAME_CHARACTERS_MAX = 200
KINDS = (Span.SPAN_KIND_CLIENT, Span.SPAN_KIND_PRODUCER, Span.SPAN_KIND_CONSUMER)
"""The kinds of spans that can use a backend."""


class Backend(NamedTuple):
    """A system that sends no spans of its own."""

    name: str
    """`database:SYSTEM/NAMESPACE` or `queue:SYSTEM/DESTINATION`. The part from the slash is absent if it is unknown."""
    is_source: bool
    """Whether the span receives messages from it."""


def may_use_backend(data: bytes) -> bool:
    """Returns False if none of the encoded spans uses a backend."""
    return b"db.system" in data or b"messaging.system" in data


def find_backend(span: Span) -> Backend | None:
    """Returns the backend that a span of one of KINDS uses, or None."""
    attributes = {attribute.key: attribute.value for attribute in span.attributes}

    def first(*keys: str) -> str:
        return next((attributes[key].string_value for key in keys if key in attributes), "")

    def name(kind: str, *parts: str) -> str:
        return f"{kind}:{'/'.join(filter(None, parts))}"[:NAME_CHARACTERS_MAX]

    if system := first("db.system.name", "db.system"):
        return Backend(name("database", system, first("db.namespace", "db.name")), is_source=False)
    system = first("messaging.system")
    operation = first("messaging.operation.type", "messaging.operation")
    if not system or operation == "settle":
        return None
    destination = first("messaging.destination.template", "messaging.destination.name", "messaging.destination")
    is_source = span.kind == Span.SPAN_KIND_CONSUMER or operation == "receive"
    return Backend(name("queue", system, destination), is_source)
