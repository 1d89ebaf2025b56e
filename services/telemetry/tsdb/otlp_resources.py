"""Converts an OTLP resource to the labels `job` and `instance`, and to the series `target_info`."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from opentelemetry.proto.resource.v1.resource_pb2 import Resource

from services.telemetry.promql.limits import LOOKBACK_MS
from services.telemetry.records.truncation import truncate_text
from services.telemetry.series import NAME_LABEL, Labels
from services.telemetry.tsdb.labels import LABEL_BYTES_MAX, LABELS_MAX, label_validation_error, make_labels
from services.telemetry.tsdb.otlp_labels import (
    attribute_labels,
    read_attributes,
    rename_reserved,
    text_size_bytes,
    truncate_value,
)

TARGET_INFO = "target_info"
ATTRIBUTES_MAX = 256
"""Maximum number of attributes of a resource or scope that are read."""
IDENTITY_BYTES_MAX = 2048
"""Maximum total size of the values of `job` and `instance`. They are the same in all series of a resource."""
_IDENTITY_KEYS = ("service.name", "service.namespace", "service.instance.id")
_VALUE_BYTES = (LABEL_BYTES_MAX, 1024, 256, 64)
"""The lengths to which the values of `target_info` are truncated in turn, until the series is within its limit."""
_ARRAY_BYTES_MAX = 32 << 10


class ResourceLabels(NamedTuple):
    """The labels of a resource."""

    identity: dict[str, str]
    """The labels `job` and `instance`."""
    target_info: Labels
    """The series with the other attributes. As in Prometheus, it is empty without them, or without an identity."""
    omitted: int
    """The number of attributes that are in neither."""


def convert_resource(resource: Resource) -> ResourceLabels:
    """Returns the labels of a resource of any size."""
    read = [
        attribute
        for position, attribute in enumerate(resource.attributes)
        if position < ATTRIBUTES_MAX or attribute.key in _IDENTITY_KEYS
    ]
    attributes = attribute_labels(read_attributes(read, _ARRAY_BYTES_MAX))
    name, namespace, instance = (attributes.pop(key.replace(".", "_"), "") for key in _IDENTITY_KEYS)
    job = f"{namespace}/{name}" if namespace and name else name
    bytes_max = IDENTITY_BYTES_MAX
    if len((job + instance).encode()) > IDENTITY_BYTES_MAX:
        bytes_max //= 2
    identity = {key: truncate_value(value, bytes_max) for key, value in (("job", job), ("instance", instance)) if value}
    fixed = {**identity, NAME_LABEL: TARGET_INFO}
    rename_reserved(attributes, fixed)
    labels = _fit_attributes(attributes, fixed) if identity and attributes else ()
    omitted = len(resource.attributes) - len(read) + len(attributes) - max(0, len(labels) - len(fixed))
    return ResourceLabels(identity, labels, omitted)


def _fit_attributes(attributes: dict[str, str], fixed: dict[str, str]) -> Labels:
    """Returns a valid series. It truncates the attributes' values, and omits the largest if that is not enough."""
    by_size = sorted(attributes, key=lambda name: (len(name) + min(len(attributes[name]), _VALUE_BYTES[-1]), name))
    names = []
    room = LABEL_BYTES_MAX - text_size_bytes(fixed)
    for name in by_size[: LABELS_MAX - len(fixed)]:
        room -= text_size_bytes({name: truncate_text(attributes[name], _VALUE_BYTES[-1])})
        if room >= 0:
            names.append(name)
    labels: Labels = ()
    for bytes_max in _VALUE_BYTES:
        labels = make_labels([*((name, truncate_text(attributes[name], bytes_max)) for name in names), *fixed.items()])
        if not label_validation_error(labels):
            break
    return labels


def target_info_times(point_times_ms: Sequence[int], valid_ms: range) -> list[int]:
    """Returns the times at which `target_info` needs samples to be visible whenever a point with a valid time is.

    Every point is between two of them that are at most half of the lookback period apart.
    """
    times_ms = np.unique(np.array(point_times_ms, np.int64))
    times_ms = times_ms[(times_ms >= valid_ms.start) & (times_ms < valid_ms.stop)]
    chosen = list[int]()
    position = 0
    while position < len(times_ms):
        chosen.append(int(times_ms[position]))
        position = max(position + 1, int(times_ms.searchsorted(chosen[-1] + LOOKBACK_MS // 2, "right")) - 1)
    return chosen
