"""The gRPC and JSON API, `orrery.scheduler.v1.Scheduler`. Responses never contain the secrets of a target."""

from typing import TYPE_CHECKING, Any, TypeVar, cast, get_args

import grpc
import grpc.aio

from cluster.aws.regions import plain_name
from cluster.delivery import HttpTarget, QueueTarget, SnsTarget, Target, TopicTarget
from cluster.delivery.permissions import TargetDenied, require_send
from cluster.pb.orrery.scheduler.v1 import scheduler_pb2 as pb
from cluster.replica import CommandRefused, ReplicaError
from net.rpc.servicers import Behavior, Unary, add_servicer
from services.scheduler.commands import DeleteSchedule
from services.scheduler.schedule import Missed, Overlap, Run, Schedule, validate_name
from services.scheduler.store import ScheduleStore
from services.scheduler.timing import format_time, load_zone, parse_time

if TYPE_CHECKING:
    from cluster.users.access import AccessControl

T = TypeVar("T")

REQUEST_BYTES_MAX = 1 << 20
UPCOMING_RUNS = 3
_STATUS_CODES = {
    "NotFound": grpc.StatusCode.NOT_FOUND,
    "Conflict": grpc.StatusCode.ABORTED,
    "LimitExceeded": grpc.StatusCode.RESOURCE_EXHAUSTED,
}


class SchedulerApi:
    """Converts between protobuf messages and the operations of the store."""

    def __init__(self, store: ScheduleStore, access: "AccessControl | None" = None) -> None:
        self._store = store
        self._access = access

    def register(self, server: grpc.aio.Server) -> None:
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Scheduler"], self, self._make_behavior)

    def _make_behavior(self, method: Unary) -> Behavior:
        behavior = _map_errors_to_grpc_status(method)
        if self._access is None:
            return behavior

        async def check_targets(request: pb.Schedule, context: Any) -> object:
            parsed = (_parse_target(request.target), _parse_target(request.dead_letter))
            targets = [target for target in parsed if target is not None]
            try:
                require_send(self._access, context.principal, targets)
            except TargetDenied as error:
                return await context.abort(grpc.StatusCode.PERMISSION_DENIED, str(error))
            return await behavior(request, context)

        async def hide_definition(request: pb.ScheduleRequest, context: Any) -> object:
            schedule = cast(pb.Schedule, await behavior(request, context))
            if context.principal.allows("read", plain_name(request.name)):
                return schedule
            return pb.Schedule(name=schedule.name, paused=schedule.paused, next_run_time=schedule.next_run_time)

        behaviors: dict[Unary, Behavior] = {
            self.put: check_targets,
            self.pause: hide_definition,
            self.resume: hide_definition,
        }
        return behaviors.get(method, behavior)

    async def put(self, request: pb.Schedule) -> pb.Schedule:
        schedule = _parse_schedule(request)
        due_ms = await self._store.put(schedule)
        return _schedule_message(schedule, due_ms)

    async def get(self, request: pb.ScheduleRequest) -> pb.Schedule:
        schedule, cursor = await self._store.get(request.name)
        return _schedule_message(schedule, cursor.due_ms)

    async def list(self, request: pb.ListSchedulesRequest) -> pb.ListSchedulesResponse:
        page, token = await self._store.page(request.prefix, request.page_token, request.limit)
        schedules = [_schedule_message(schedule, cursor.due_ms, with_body=False) for schedule, cursor in page]
        return pb.ListSchedulesResponse(schedules=schedules, next_page_token=token)

    async def delete(self, request: pb.ScheduleRequest) -> pb.DeleteScheduleResponse:
        validate_name(plain_name(request.name))
        await self._store.replicas.propose(DeleteSchedule(request.name))
        return pb.DeleteScheduleResponse()

    async def pause(self, request: pb.ScheduleRequest) -> pb.Schedule:
        schedule, due_ms = await self._store.set_paused(request.name, paused=True)
        return _schedule_message(schedule, due_ms)

    async def resume(self, request: pb.ScheduleRequest) -> pb.Schedule:
        schedule, due_ms = await self._store.set_paused(request.name, paused=False)
        return _schedule_message(schedule, due_ms)

    async def run_now(self, request: pb.ScheduleRequest) -> pb.Run:
        return _run_message(await self._store.run_now(request.name))

    async def list_runs(self, request: pb.ScheduleRequest) -> pb.ListRunsResponse:
        schedule, cursor = await self._store.get(request.name)
        state = self._store.shard.state
        due_ms = cursor.due_ms
        upcoming = []
        for _ in range(UPCOMING_RUNS):
            if due_ms:
                upcoming.append(pb.Run(due_time=format_time(due_ms), state="upcoming"))
                due_ms = schedule.due_after(due_ms, due_ms)
        runs = [*state.pending.get(schedule.name, {}).values(), *state.history(schedule.name)]
        runs.sort(key=lambda run: (run.due_ms, run.id), reverse=True)
        return pb.ListRunsResponse(runs=[*reversed(upcoming), *map(_run_message, runs)])


def _parse_schedule(message: pb.Schedule) -> Schedule:
    time_zone = message.time_zone or "UTC"
    zone = load_zone(time_zone)
    target = _parse_target(message.target)
    if target is None:
        raise ValueError("a schedule needs an http, queue, topic or sns target")
    # A limit of 0 is unset, and leaves the default of `Schedule`.
    requested_limits: dict[str, Any] = {"timeout_s": message.timeout_s, "attempts_max": message.attempts_max}
    limits = {field: value for field, value in requested_limits.items() if value}
    return Schedule(
        message.name,
        message.expression,
        target,
        body=message.body,
        time_zone=time_zone,
        description=message.description,
        start_ms=parse_time(message.start_time, zone) if message.start_time else 0,
        end_ms=parse_time(message.end_time, zone) if message.end_time else 0,
        paused=message.paused,
        overlap=_parse_policy("overlap", message.overlap, get_args(Overlap)),
        missed=_parse_policy("missed", message.missed, get_args(Missed)),
        dead_letter=_parse_target(message.dead_letter),
        delete_when_done=message.delete_when_done,
        **limits,
    )


def _parse_policy(field: str, text: str, choices: tuple[T, ...]) -> T:
    """Returns the named choice, or the first one if `text` is empty."""
    for choice in choices:
        if text in ("", choice):
            return choice
    raise ValueError(f"{field} must be one of {', '.join(map(str, choices))}")


def _parse_target(message: pb.Target) -> Target | None:
    match message.WhichOneof("kind"):
        case "http":
            http = message.http
            return HttpTarget(http.url, http.method or "POST", tuple(sorted(http.headers.items())), http.secret)
        case "queue":
            return QueueTarget(message.queue.name, message.queue.message_group)
        case "topic":
            return TopicTarget(message.topic.name, message.topic.key)
        case "sns":
            return SnsTarget(message.sns.name, message.sns.subject, message.sns.message_group)
    return None


def _target_message(target: Target | None) -> pb.Target | None:
    match target:
        case HttpTarget():
            headers = {name: "" for name, _ in target.headers}
            return pb.Target(http=pb.HttpTarget(url=target.public_url, method=target.method, headers=headers))
        case QueueTarget():
            return pb.Target(queue=pb.QueueTarget(name=target.name, message_group=target.message_group))
        case TopicTarget():
            return pb.Target(topic=pb.TopicTarget(name=target.name, key=target.key))
        case SnsTarget():
            sns = pb.SnsTarget(name=target.name, subject=target.subject, message_group=target.message_group)
            return pb.Target(sns=sns)
    return None


def _schedule_message(schedule: Schedule, due_ms: int, *, with_body: bool = True) -> pb.Schedule:
    shows_body = with_body and not isinstance(schedule.target, HttpTarget)
    return pb.Schedule(
        name=schedule.name,
        expression=schedule.expression,
        time_zone=schedule.time_zone,
        target=_target_message(schedule.target),
        body=schedule.body if shows_body else "",
        description=schedule.description,
        start_time=format_time(schedule.start_ms),
        end_time=format_time(schedule.end_ms),
        paused=schedule.paused,
        overlap=schedule.overlap,
        missed=schedule.missed,
        timeout_s=schedule.timeout_s,
        attempts_max=schedule.attempts_max,
        dead_letter=_target_message(schedule.dead_letter),
        delete_when_done=schedule.delete_when_done,
        next_run_time=format_time(due_ms),
        target_summary=repr(schedule.target),
    )


def _run_message(run: Run) -> pb.Run:
    return pb.Run(
        id=run.id,
        due_time=format_time(run.due_ms),
        state=run.state,
        attempts=run.attempts,
        error=run.error,
        finish_time="" if run.state == "pending" else format_time(run.time_ms),
    )


def _map_errors_to_grpc_status(method: Unary) -> Behavior:
    async def call(request: Any, context: Any) -> object:
        try:
            return await method(request)
        except ValueError as error:
            return await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
        except CommandRefused as error:
            return await context.abort(_STATUS_CODES[error.code], error.message)
        except ReplicaError as error:
            return await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))

    return call
