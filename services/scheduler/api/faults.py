"""The request faults of EventBridge Scheduler, and duplicate runs. docs/faults/aws.md lists them."""

from collections.abc import Awaitable, Callable

from cluster.aws.delivery_faults import DeliveryFaultSupport
from cluster.aws.regions import plain_name
from cluster.delivery import DeliveryFailed, QueueTarget, SnsTarget
from cluster.pipeline.core import ClientRequest
from cluster.pipeline.faults.rule import FaultKind
from cluster.pipeline.grpc_faults import GrpcFaultSupport
from cluster.pipeline.outcomes import OK
from services.scheduler.schedule import Schedule

_ERRORS = {
    "ThrottlingException": ("The request was denied due to request throttling.", 429),
    "InternalServerException": ("Unexpected error encountered while processing the request.", 500),
}
_LISTINGS = ("ListSchedules", "ListScheduleGroups")


class SchedulerFaultSupport(DeliveryFaultSupport):
    """The faults of the protocol `scheduler`."""

    delivery_name = "Invoke"
    divisible_operations = _LISTINGS
    errors = _ERRORS
    operations_without_resources = frozenset({"ListScheduleGroups"})

    def applies(self, request: ClientRequest, kind: FaultKind) -> bool:
        """Excludes the requests that will be denied, because the operations check their grants only as they execute."""
        action = "write" if request.operation.is_write else "read"
        return request.operation.name in _LISTINGS or all(request.allows(action, each) for each in request.resources)

    async def repeat_delivery(self, schedule: Schedule, deliver_again: Callable[[], Awaitable[None]]) -> None:
        """Calls `deliver_again` if a rule duplicates the run that the schedule's target has just accepted."""
        injector = self.delivery.pipeline.fault_injector
        target = schedule.target
        if injector is None or (isinstance(target, QueueTarget | SnsTarget) and target.name.endswith(".fifo")):
            return  # A FIFO queue or topic discards duplicates.
        request = ClientRequest(self.delivery, "")
        request.add_resource(plain_name(schedule.name))
        try:
            if (fault := await injector.choose(request)) is not None:
                try:
                    await deliver_again()
                except DeliveryFailed:
                    fault.withdraw()
        finally:
            request.finish(OK)


class SchedulerGrpcFaultSupport(GrpcFaultSupport):
    """The hints of the scheduler's gRPC API for `orrery explore`."""

    def is_idempotent(self, request: ClientRequest) -> bool:
        return request.operation.name != "Scheduler/RunNow"  # Each call starts a run.
