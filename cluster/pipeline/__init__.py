"""The request pipeline, which sees the client requests of every protocol. See docs/service-requests.md.

A protocol declares its operations, describes each request, and renders errors. Interceptors do the rest:

    get_seat = process.pipeline.protocol("seats").operation("GetSeat", READ.on("name"))

    request = ClientRequest(get_seat, peer)
    request.identify(principal)
    request.admit({"name": "12A"})       # authorization and audit; raises AccessDenied
    request.finish(OK)                   # metrics, span name and request log

`rest.py`, `grpc_calls.py` and `cluster/aws/handler.py` do this for their protocols. A fast path may bypass the pipeline
while `Pipeline.is_active` is false, if it keeps its own counters. Decision: docs/decisions/0116-request-pipeline.md.
"""

from cluster.pipeline.caller import AccessDenied, Caller, DenialReason
from cluster.pipeline.core import ClientProtocol, ClientRequest, Interceptor, Operation, Pipeline
from cluster.pipeline.counts import OperationCounts, Result
from cluster.pipeline.outcomes import CANCELLED, DENIED, FAILED, OK, PARTIAL, RECEIVED, REJECTED, Outcome

__all__ = [
    "CANCELLED",
    "DENIED",
    "FAILED",
    "OK",
    "PARTIAL",
    "RECEIVED",
    "REJECTED",
    "AccessDenied",
    "Caller",
    "ClientProtocol",
    "ClientRequest",
    "DenialReason",
    "Interceptor",
    "Operation",
    "OperationCounts",
    "Outcome",
    "Pipeline",
    "Result",
]
