"""Converts the exponential histograms and the exemplars of OTLP data points."""

import numpy as np
from opentelemetry.proto.metrics.v1 import metrics_pb2 as pb

from services.telemetry.histogram import Histogram, make_histogram
from services.telemetry.series import Exemplar
from services.telemetry.tsdb.exemplars import EXEMPLAR_LABELS_MAX
from services.telemetry.tsdb.labels import make_labels
from services.telemetry.tsdb.otlp_labels import attribute_labels, read_attributes


def convert_exponential_histogram(point: pb.ExponentialHistogramDataPoint) -> Histogram:
    """Returns the native histogram of a data point. Raises ValueError."""
    # OTLP numbers a bucket by its lower bound, and Prometheus by its upper bound.
    negative, positive = [
        (np.arange(len(side.bucket_counts)) + side.offset + 1, np.array(side.bucket_counts[:], np.float64))
        for side in (point.negative, point.positive)
    ]
    zero = (point.zero_threshold, float(point.zero_count))
    return make_histogram(point.scale, float(point.count), point.sum, zero, negative, positive)


def convert_exemplar(exemplar: pb.Exemplar, point_ms: int) -> Exemplar:
    """Converts an exemplar. Without a time of its own, it gets that of its data point."""
    labels = attribute_labels(read_attributes(exemplar.filtered_attributes[: EXEMPLAR_LABELS_MAX + 1]))
    if exemplar.trace_id:
        labels["trace_id"] = exemplar.trace_id.hex()
    if exemplar.span_id:
        labels["span_id"] = exemplar.span_id.hex()
    value = exemplar.as_double or float(exemplar.as_int)
    return Exemplar(exemplar.time_unix_nano // 1_000_000 or point_ms, value, make_labels(labels.items()))
