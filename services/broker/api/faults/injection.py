"""Executes a Kafka request with the fault that a rule gives it.

The injection runs between the permission checks and the API's handler. It returns only complete responses, so a request
with a fault holds back the later requests of its connection, as every request does in Kafka. They therefore cannot
overtake it, and they are not applied if the fault closes the connection.
"""

from functools import partial
from typing import Any

from msgspec.structs import replace

from cluster.pipeline import DENIED, OK, AccessDenied
from cluster.pipeline import PARTIAL as PARTLY_FAILED
from cluster.pipeline.faults.effects import InjectedDrop, inject, intercept_request, intercept_response
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import DELAY, ERROR, ERROR_AFTER, NETWORK_KINDS, PARTIAL, REBALANCE
from services.broker.api.client_requests import KafkaClientRequest, KafkaOperations
from services.broker.api.faults.errors import API_ERRORS
from services.broker.api.faults.fetch import describe_fetch, fail_fetch, shorten_fetch
from services.broker.api.faults.produce import hide_appends, reject_batches
from services.broker.api.faults.profile import profile_of
from services.broker.api.faults.support import KafkaFaultSupport
from services.broker.api.outcomes import outcome_of_response
from services.broker.api.produce import ProduceApi
from services.broker.api.route import Handler, RequestContext, final_response
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.wire.codec import KafkaMessage
from services.broker.wire.messages.cluster import MetadataRequest
from services.broker.wire.messages.groups import ConsumerGroupHeartbeatRequest, LeaveGroupRequest
from services.broker.wire.messages.records import FetchRequest, FetchResponse, ProduceRequest, ProduceResponse

REBALANCE_REASON = "removed by a fault rule"


class KafkaFaults:
    """The faults of a broker's Kafka listeners."""

    def __init__(self, operations: KafkaOperations, produce: ProduceApi, groups: GroupCoordinator) -> None:
        """Declares the faults to the pipeline."""
        operations.protocol.fault_support = KafkaFaultSupport(operations)
        self._pipeline = operations.pipeline
        self._produce = produce
        self._groups = groups

    def wrap(self, handler: Handler, checked: Handler) -> Handler:
        """Returns a handler that injects faults. It raises InjectedDrop if the connection must close."""
        return partial(self._handle, handler, checked)

    async def _handle(self, handler: Handler, checked: Handler, message: Any, call: RequestContext) -> Any:
        request = call.client_request
        injector = self._pipeline.fault_injector
        if request is None or injector is None:
            return await handler(message, call)
        if isinstance(message, FetchRequest):
            response = await handler(message, call)
            assert isinstance(response, FetchResponse)
            request.fault_profile = await describe_fetch(request, response, call.pacer)
            fault = await injector.choose(request)
            if fault is not None:
                await _inject_into_fetch(request, response, call, fault)
            return response
        request.outlasts_connection = isinstance(message, ProduceRequest) and not message.acks
        request.fault_profile = await profile_of(message, call.pacer)
        fault = await injector.choose(request)
        if fault is None:
            return await handler(message, call)
        try:
            if fault.kind not in NETWORK_KINDS:
                return await self._inject_kafka_fault(handler, message, request, call, fault)
            # The permission checks run a second time when a delayed request is executed.
            execute = partial(final_response, checked if fault.kind == DELAY else handler, message, call)
            return await inject(request, fault, execute, partial(_record, request, call), request.size_bytes)
        except AccessDenied:
            request.outcome = DENIED
            raise InjectedDrop from None
        finally:
            request.may_have_errors = True

    async def _inject_kafka_fault(
        self, handler: Handler, message: Any, request: KafkaClientRequest, call: RequestContext, fault: Fault
    ) -> KafkaMessage | None:
        """Produces `rebalance`, `partial` or an error. An error affects only the entries that its rule selects."""
        if fault.kind == REBALANCE:
            if not self._remove_member(message):
                fault.withdraw()
            return await final_response(handler, message, call)
        if not isinstance(message, ProduceRequest):
            return await _fail(handler, message, request, call, fault)
        if fault.kind != ERROR_AFTER:
            return await reject_batches(self._produce, handler, message, call, fault)
        response = await final_response(handler, message, call)
        assert isinstance(response, ProduceResponse), "a Produce with acks=0 gets no fault of the response"
        await hide_appends(message, response, fault, call.pacer)
        return response

    def _remove_member(self, message: Any) -> bool:
        """Removes the sender from its group, as an expired session does. Returns False if it is not a member.

        Starting a rebalance with the member would not suffice: Kafka accepts commits until the members have rejoined.
        """
        is_modern = isinstance(message, ConsumerGroupHeartbeatRequest)
        instance_id = message.instance_id if is_modern else message.group_instance_id
        member = LeaveGroupRequest.Member(message.member_id, instance_id, REBALANCE_REASON)
        try:
            return self._groups.leave(message.group_id, [member]) == [ErrorCode.NONE]
        except KafkaApiError:
            return False


def _record(request: KafkaClientRequest, call: RequestContext, response: KafkaMessage | None) -> bool:
    """Records the request's real outcome, and returns whether it has taken effect."""
    if response is not None:
        request.record_response(response, call.version)
    return request.outcome in (OK, PARTLY_FAILED)


async def _inject_into_fetch(
    request: KafkaClientRequest, response: FetchResponse, call: RequestContext, fault: Fault
) -> None:
    if fault.kind == ERROR:
        await fail_fetch(request, response, fault, call.pacer)
    elif fault.kind == PARTIAL:
        await shorten_fetch(request, response, fault, call.pacer)
    else:
        intercept_request(request, fault)
        fault.is_applied = _record(request, call, response)
        if fault.kind == DELAY:  # The read has already happened.
            await fault.wait()
        await intercept_response(fault, request.size_bytes)


async def _fail(
    handler: Handler, message: Any, request: KafkaClientRequest, call: RequestContext, fault: Fault
) -> KafkaMessage | None:
    """Produces `error` or `error-after` for the entries that the rule selects, and executes the others."""
    errors = API_ERRORS[type(message)]
    code = ErrorCode[fault.code]
    entries = errors.entries_in(call.version)
    if entries is None:
        if fault.kind == ERROR_AFTER:
            failure = await _apply(handler, message, call, fault)
            if failure is not None:
                return failure
        rejection: KafkaMessage = await errors.reject(message, code, call.pacer)
        return rejection
    selected: list[object] = []
    others: list[object] = []
    async for entry in call.pacer.each(getattr(message, entries.request_field)):
        if any(fault.selects(name) for name in request.names_in(entry)):
            selected.append(entry)
        else:
            others.append(entry)
    if not selected or errors.fails_all_entries(code):  # Without an entry, the rule names a group or a transaction.
        selected = getattr(message, entries.request_field)
        others = []
    failure = None
    if fault.kind == ERROR_AFTER:
        selected_message = replace(message, **{entries.request_field: selected})
        failure = await _apply(handler, selected_message, call, fault)
    if others or isinstance(message, MetadataRequest):  # A Metadata response always lists the brokers.
        other_message = replace(message, **{entries.request_field: others})
        response = await final_response(handler, other_message, call)
    else:
        response = message.response()
    results = getattr(response, entries.response_field)
    if not others:
        results.clear()  # In Metadata version 0, an empty list stands for all topics.
    if failure is None:
        async for entry in call.pacer.each(selected):
            results.append(await entries.reject(entry, code, call.pacer))
    else:
        results += getattr(failure, entries.response_field)
    return response


async def _apply(handler: Handler, message: Any, call: RequestContext, fault: Fault) -> KafkaMessage | None:
    """Executes a request for `error-after`. If it fails by itself, withdraws the fault and returns the response."""
    response = await final_response(handler, message, call)
    assert response is not None
    outcome, _, _ = outcome_of_response(response, call.version)
    fault.is_applied = outcome in (OK, PARTLY_FAILED)
    if fault.is_applied:
        return None
    fault.withdraw()
    return response
