"""Types for the service-specific dashboard panels that each service defines in `operations/panels.py`."""

from typing import NamedTuple


class Panel(NamedTuple):
    """A time-series panel of a Grafana dashboard."""

    title: str
    query: str
    """A PromQL query, in which `SELECTED` is replaced by the label matcher for the selected nodes."""
    legend: str = "{{node}}"
    unit: str = "short"
    """The Grafana unit name, such as `bytes`."""


class RequestMetricSpec(NamedTuple):
    """A service's request metrics: a latency histogram and an error counter. A service without such a histogram sets
    `REQUESTS` to None and defines its own request panels.
    """

    histogram: str
    kind: str
    """The name of the metric label that distinguishes request types."""
    errors: str
    """The selector of the error counter, including its labels."""
    labels: str = "SELECTED"
    """The label matchers of the histogram."""


def protocol_requests(protocol: str, errors: str = "") -> RequestMetricSpec:
    """Returns the request pipeline's metrics of one protocol. `errors` replaces the selector of failed requests."""
    labels = f'SELECTED, protocol="{protocol}"'
    failures = f'orrery_requests_total{{{labels}, outcome="failed"}}'
    return RequestMetricSpec("orrery_request_seconds", "operation", errors or failures, labels)


GRPC_REQUESTS = RequestMetricSpec(
    "grpc_server_handling_seconds",
    "grpc_method",
    'grpc_server_handled_total{SELECTED, grpc_code=~"Unknown|DeadlineExceeded|ResourceExhausted|Internal|Unavailable"}',
)
