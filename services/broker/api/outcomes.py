"""Derives the outcome of a Kafka request from the error codes in its response. No I/O.

An item is an innermost structure with an `error_code`, such as a partition, or an outer one whose code is set. The
message classes determine where the items are, so a new API needs no code here.
"""

from collections.abc import Sequence
from functools import cache
from typing import Any

from cluster.pipeline import DENIED, FAILED, OK, PARTIAL, REJECTED, Outcome
from services.broker.errors import ErrorCode
from services.broker.wire.codec import KafkaMessage, array_element_type, field_types_for_version

_DENIALS = (
    ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
    ErrorCode.SASL_AUTHENTICATION_FAILED,
    ErrorCode.UNSUPPORTED_SASL_MECHANISM,
    ErrorCode.ILLEGAL_SASL_STATE,
)
_SERVER_ERRORS = (
    ErrorCode.UNKNOWN_SERVER_ERROR,
    ErrorCode.LEADER_NOT_AVAILABLE,
    ErrorCode.NOT_LEADER_OR_FOLLOWER,
    ErrorCode.REQUEST_TIMED_OUT,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode.COORDINATOR_NOT_AVAILABLE,
    ErrorCode.NOT_COORDINATOR,
    ErrorCode.NOT_ENOUGH_REPLICAS,
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode.NOT_CONTROLLER,
    ErrorCode.KAFKA_STORAGE_ERROR,
    ErrorCode.UNKNOWN_LEADER_EPOCH,
    ErrorCode.PREFERRED_LEADER_NOT_AVAILABLE,
    ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE,
)
_OUTCOMES: dict[int, Outcome] = {**dict.fromkeys(_DENIALS, DENIED), **dict.fromkeys(_SERVER_ERRORS, FAILED)}
"""The outcome of a request whose items all fail with a code. All other codes are client errors."""
_PRECEDENCE: dict[int, int] = {
    **dict.fromkeys(_DENIALS, 2),
    **dict.fromkeys(_SERVER_ERRORS, 1),
    ErrorCode.OPERATION_NOT_ATTEMPTED: -1,
}
"""The rank that selects one of several codes. All other codes have the rank 0, and the first of equal ones is used."""
_NAMES = {code.value: code.name for code in ErrorCode}

_ItemLayout = tuple[bool, Sequence[tuple[str, "_ItemLayout"]]]
"""Whether a structure has an error code, and the name and layout of each of its arrays that contain error codes."""


def outcome_of_response(
    response: KafkaMessage, version: int, *, omits_successes: bool = False
) -> tuple[Outcome, str, str]:
    """Returns the outcome, and the name and message of the most severe error.

    `omits_successes` means that the request had successful items that the response does not list.
    """
    failures: dict[int, Any] = {}
    has_successes = _collect_failures((response,), _item_layout(type(response), version), failures)
    if not failures:
        return OK, "", ""
    code = max(failures, key=lambda each: _PRECEDENCE.get(each, 0))
    outcome = PARTIAL if has_successes or omits_successes else _OUTCOMES.get(code, REJECTED)
    return outcome, _NAMES.get(code, _NAMES[-1]), getattr(failures[code], "error_message", None) or ""


def _collect_failures(entries: Sequence[Any], layout: _ItemLayout, failures: dict[int, Any]) -> bool:
    """Adds the first item with each error code to `failures`. Returns whether any item has succeeded."""
    has_code, arrays = layout
    has_successes = False
    for entry in entries:
        if has_code and entry.error_code:
            failures.setdefault(entry.error_code, entry)
            continue
        is_item = has_code
        for name, inner_layout in arrays:
            if inner := getattr(entry, name):
                is_item = False
                has_successes |= _collect_failures(inner, inner_layout, failures)
        if is_item:
            has_successes = True
    return has_successes


@cache
def _item_layout(kind: type[KafkaMessage], version: int) -> _ItemLayout:
    fields = field_types_for_version(kind, version)
    elements = ((name, array_element_type(hint)) for name, hint in fields.items())
    layouts = ((name, _item_layout(element, version)) for name, element in elements if element is not None)
    return "error_code" in fields, [(name, layout) for name, layout in layouts if any(layout)]
