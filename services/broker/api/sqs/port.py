"""The SQS listener and its metrics."""

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.endpoint import AwsEndpoint
from cluster.pipeline import ClientProtocol
from cluster.pipeline.metrics import MetricAlias, code_label, operation_label
from cluster.service import Process
from net.http import HttpLimits, with_origin_check
from net.rpc.grpc_series import BUCKETS_S
from services.broker.api.sqs.handler import SqsHandler
from services.broker.config import BrokerConfig
from services.broker.node import BrokerNode
from services.broker.queues.service import QueueService

LIMITS = HttpLimits(body_bytes_max=4 << 20, half_closed_s_max=0.0)
"""A request has up to 1 MiB of messages, which escaping can triple.

A disconnect looks like a half-close. It must end a long poll at once, or the poll would lease the next message.
"""


def add_sqs_port(process: Process, config: BrokerConfig, node: BrokerNode, queues: QueueService) -> None:
    """Adds the listener for `broker.sqs_listen`."""
    api = SqsHandler(process.pipeline, AwsAuthenticator(process, config.aws), node, queues, config.http_scheme)
    for alias in metric_aliases(api.protocol):
        process.metrics.register(alias)
    endpoint = AwsEndpoint(process, config, "broker", api, LIMITS, handler=with_origin_check(api, ()))
    endpoint.listen(config.broker.sqs_listen)


def metric_aliases(protocol: ClientProtocol) -> list[MetricAlias]:
    """Returns the request latency and the errors by operation."""
    return [
        MetricAlias(
            protocol,
            "orrery_broker_sqs_request_seconds",
            "Latency of SQS requests in seconds, including long polling.",
            {"operation": operation_label},
            BUCKETS_S,
            includes=lambda _operation, _result: True,
        ),
        MetricAlias(
            protocol,
            "orrery_broker_sqs_errors",
            "SQS requests that failed, by operation and error code.",
            {"operation": operation_label, "code": code_label},
            includes=lambda _, result: result.status >= 400 and bool(result.code),
        ),
    ]
