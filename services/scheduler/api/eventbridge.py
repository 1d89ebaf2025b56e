"""The 12 operations of Amazon EventBridge Scheduler, in the REST-JSON protocol."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.handler import AwsHandler
from cluster.aws.protocols import AwsError, AwsProtocol, Envelope, parse_form, parse_json_body
from cluster.aws.regions import arn_region, plain_name, qualify, signing_region
from cluster.aws.request import AwsRequest
from cluster.aws.short_pages import shortened_page_length
from cluster.delivery.permissions import TargetDenied, require_send
from cluster.delivery.targets import without_region
from cluster.pipeline import Operation, Pipeline
from cluster.replica import CommandRefused, ReplicaError
from cluster.spec import AWS_REGION
from net.http import Response
from runtime import Randomness
from services.scheduler.api import eventbridge_shapes as shapes
from services.scheduler.api.faults import SchedulerFaultSupport
from services.scheduler.commands import CreateGroup, DeleteSchedule, TagGroup
from services.scheduler.schedule import NAME, Schedule
from services.scheduler.state import DEFAULT_GROUP, Group
from services.scheduler.store import PAGE_SCHEDULES_MAX, ScheduleStore

T = TypeVar("T")
Output = dict[str, Any]

_ERRORS = {
    "NotFound": ("ResourceNotFoundException", 404),
    "Conflict": ("ConflictException", 409),
    "LimitExceeded": ("ServiceQuotaExceededException", 402),
}


class _Call(NamedTuple):
    caller: AwsRequest
    resource: str
    """The name or ARN in the URL path."""
    query: list[tuple[str, str]]
    region: str
    """The region of the signature, or else the default region."""

    def parameter(self, name: str, default: str = "") -> str:
        return dict(self.query).get(name, default)

    def input(self, shape: type[T]) -> T:
        return msgspec.convert(parse_json_body(self.caller.http.body), shape)

    def schedule_reference(self, action: str, group: str = "") -> str:
        """Returns the reference to the requested schedule, if the caller may perform `action` on it."""
        group = group or self.parameter("groupName", DEFAULT_GROUP)
        name = shapes.qualified_name(_checked_name(group), _checked_name(self.resource))
        self.caller.require(action, name)
        return qualify(self.region, name)

    def group_reference(self, action: str, *, from_arn: bool = False) -> str:
        """Returns the reference to the requested group, if the caller may perform `action` on `GROUP/`."""
        if from_arn and ":schedule-group/" not in self.resource:
            raise ValueError("ResourceArn must be the ARN of a schedule group")
        name = _checked_name(_group_of_arn(self.resource) if from_arn else self.resource)
        self.caller.require(action, f"{name}/")
        return qualify(arn_region(self.resource) or self.region, name)

    def named_resource(self) -> str:
        """Returns the requested schedule or `GROUP/` without validating it, or an empty string."""
        http = self.caller.http
        if not http.path.startswith("/schedules/"):
            is_arn = http.path.startswith("/tags/")
            group = _group_of_arn(self.resource) if is_arn else self.resource
            group = group or self.parameter("ScheduleGroup")
            return f"{group}/" if group else ""
        group = ""
        if http.method in ("POST", "PUT"):
            with suppress(AwsError):
                named = parse_json_body(http.body).get("GroupName")
                if isinstance(named, str):
                    group = named
        if not self.resource:
            return ""
        group = group or self.parameter("groupName", DEFAULT_GROUP)
        return shapes.qualified_name(group, self.resource)

    def page_size(self) -> int:
        text = self.parameter("MaxResults", str(PAGE_SCHEDULES_MAX))
        is_small_number = text.isascii() and text.isdigit() and len(text) <= 3
        if not is_small_number or not 1 <= int(text) <= PAGE_SCHEDULES_MAX:
            raise ValueError(f"MaxResults must be from 1 to {PAGE_SCHEDULES_MAX}")
        return int(text)

    def shortened_length(self, length: int) -> int | None:
        """Returns the number of entries that the fault `partial` leaves in a page, or None if it stays whole."""
        return shortened_page_length(self.caller, length, may_be_empty=not self.parameter("NextToken"))


def _group_of_arn(arn: str) -> str:
    """Returns the name in the ARN of a schedule group, or an empty string for any other text."""
    _, _, name = arn.partition(":schedule-group/")
    return name


def _stored_ranges(ranges: Sequence[tuple[bytes, bytes]], prefix: str, region: str) -> list[tuple[bytes, bytes]]:
    """Returns the ranges of stored names whose plain names have `prefix` and are within `ranges`."""
    first = prefix.encode()
    last = first + b"\xff"
    plain = [(max(start, first), min(end or last, last)) for start, end in ranges]
    qualifier = f"{region}:".encode()
    return plain + [(qualifier + start, qualifier + end) for start, end in plain]


def _checked_name(name: str) -> str:
    if not NAME.fullmatch(name):
        raise ValueError("a name has 1 to 64 letters, digits, dots, hyphens and underscores")
    return name


class EventBridgeApi(AwsHandler[AwsRequest, _Call]):
    """Serves schedules, schedule groups and tags. Resources are the names of schedules, and `GROUP/` for a group."""

    envelope = Envelope(AwsProtocol.REST_JSON)

    def __init__(
        self, pipeline: Pipeline, authenticator: AwsAuthenticator, random: Randomness, store: ScheduleStore
    ) -> None:
        super().__init__(pipeline.protocol("scheduler", "Scheduler"), authenticator, random)
        self._store = store
        self.protocol.fault_support = self.faults = SchedulerFaultSupport(self.protocol)
        self._handlers: dict[Operation, Callable[[_Call], Awaitable[Output]]] = {
            self.add_operation(route, name, is_write=not route.startswith("GET")): handler
            for route, name, handler in (
                ("GET /schedules", "ListSchedules", self._list_schedules),
                ("POST /schedules/", "CreateSchedule", self._create_schedule),
                ("PUT /schedules/", "UpdateSchedule", self._update_schedule),
                ("GET /schedules/", "GetSchedule", self._get_schedule),
                ("DELETE /schedules/", "DeleteSchedule", self._delete_schedule),
                ("GET /schedule-groups", "ListScheduleGroups", self._list_groups),
                ("POST /schedule-groups/", "CreateScheduleGroup", self._create_group),
                ("GET /schedule-groups/", "GetScheduleGroup", self._get_group),
                ("DELETE /schedule-groups/", "DeleteScheduleGroup", self._delete_group),
                ("GET /tags/", "ListTagsForResource", self._list_tags),
                ("POST /tags/", "TagResource", self._tag),
                ("DELETE /tags/", "UntagResource", self._untag),
            )
        }

    def route(self, request: AwsRequest) -> str:
        collection, _, resource = request.http.path[1:].partition("/")
        return f"{request.http.method} /{collection}{'/' if resource else ''}"

    async def decode(self, request: AwsRequest) -> _Call:
        if request.operation is self.unknown:
            raise AwsError("UnknownOperationException", "The method and path name no operation.", 404)
        http = request.http
        _, _, resource = http.path[1:].partition("/")
        call = _Call(request, resource, parse_form(http.query), signing_region(http) or AWS_REGION)
        if self.protocol.pipeline.is_active:
            request.add_resource(call.named_resource())
        return call

    async def execute(self, request: AwsRequest, decoded: _Call) -> Response:
        output = await self._handlers[request.operation](decoded)
        return self.envelope.json_response(msgspec.json.encode(output), request.request_id)

    def convert_error(self, request: AwsRequest, error: Exception) -> AwsError | None:
        if isinstance(error, ValueError | msgspec.ValidationError):
            return AwsError("ValidationException", str(error)[:500])
        if isinstance(error, CommandRefused):
            code, status = _ERRORS[error.code]
            return AwsError(code, error.message, status)
        if isinstance(error, ReplicaError):
            return AwsError("InternalServerException", str(error), 500)
        return super().convert_error(request, error)

    async def _create_schedule(self, call: _Call) -> Output:
        shape = call.input(shapes.ScheduleInput)
        reference = call.schedule_reference("write", shape.group_name)
        parsed = await self._parse_schedule(call, plain_name(reference), shape, call.region)
        parsed.validate()
        name = await self._store.place(reference)
        while True:
            schedule = replace(parsed, name=name, region=call.region)
            try:
                await self._store.put(schedule, expected_revision=0)
                break
            except CommandRefused as error:
                if error.code != "Conflict":
                    raise
                name = await self._store.place(reference)
                if name != schedule.name:  # Another region has taken the name first.
                    continue
                existing, _ = await self._store.get(name)
                is_retry = shape.client_token and existing.eventbridge == schedule.eventbridge
                if not is_retry:
                    raise
                break
        return {"ScheduleArn": shapes.schedule_arn(call.region, name)}

    async def _update_schedule(self, call: _Call) -> Output:
        shape = call.input(shapes.ScheduleInput)
        name = await self._store.locate(call.schedule_reference("write", shape.group_name))
        old, cursor = await self._store.get(name)
        region = old.region or call.region
        schedule = await self._parse_schedule(call, name, shape, region)
        await self._store.put(replace(schedule, region=old.region), cursor.revision)
        return {"ScheduleArn": shapes.schedule_arn(region, name)}

    async def _parse_schedule(self, call: _Call, name: str, shape: shapes.ScheduleInput, region: str) -> Schedule:
        """Returns the requested schedule, if the caller may write to its targets."""
        schedule = shapes.parse_schedule(name, shape, region)
        if not await self._store.regions.are_supported():
            dead_letter = None if schedule.dead_letter is None else without_region(schedule.dead_letter)
            schedule = replace(schedule, target=without_region(schedule.target), dead_letter=dead_letter)
        try:
            require_send(self.access, call.caller.principal, schedule.targets)
        except TargetDenied as error:
            call.caller.denial = str(error)  # `require_send` has written the audit entry.
            raise AwsError("AccessDeniedException", str(error), 403) from error
        return schedule

    async def _get_schedule(self, call: _Call) -> Output:
        name = await self._store.locate(call.schedule_reference("read"))
        schedule, cursor = await self._store.get(name)
        return shapes.schedule_output(schedule, cursor, call.region)

    async def _delete_schedule(self, call: _Call) -> Output:
        name = await self._store.locate(call.schedule_reference("write"))
        await self._store.replicas.propose(DeleteSchedule(name))
        return {}

    async def _list_schedules(self, call: _Call) -> Output:
        group, prefix, state = map(call.parameter, ("ScheduleGroup", "NamePrefix", "State"))
        if state not in ("", "ENABLED", "DISABLED"):
            raise ValueError("State must be ENABLED or DISABLED")
        if group and call.caller.allows("read", f"{group}/"):  # The error would reveal which groups exist.
            await self._store.find_group(qualify(call.region, group))
        scanned_prefix = shapes.qualified_name(group, prefix) if group else ""
        ranges = _stored_ranges(call.caller.permitted_ranges("read"), scanned_prefix, call.region)
        is_readable = partial(call.caller.allows, "read")
        start = call.parameter("NextToken")
        page, token = await self._store.page("", start, call.page_size(), ranges, call.region, is_readable)
        selected: dict[str, Output] = {}
        for schedule, cursor in page:
            item = shapes.schedule_summary(schedule, cursor, call.region)
            is_in_group = group in ("", item["GroupName"])
            has_state = state in ("", item["State"])
            if is_in_group and has_state and item["Name"].startswith(prefix):
                selected[schedule.name] = item
        length = call.shortened_length(len(selected))
        if length is not None:
            token = list(selected)[length]
        output: Output = {"Schedules": list(selected.values())[:length]}
        if token:
            output["NextToken"] = token
        return output

    async def _create_group(self, call: _Call) -> Output:
        reference = call.group_reference("write")
        shape = call.input(shapes.TagsInput)
        self._store.require_free_space()
        tags = {tag.key: tag.value for tag in shape.tags}
        name = await self._store.place_group(reference)
        while True:
            group = Group(name, await self._store.now_ms(), tags, shape.client_token, call.region)
            conflict = None
            try:
                await self._store.replicas.propose(CreateGroup(group))
            except CommandRefused as error:
                conflict = error
            name = await self._store.place_group(reference)
            if name != group.name:  # Another region has taken the name first, possibly with the same client token.
                continue
            if conflict is not None:
                raise conflict
            return {"ScheduleGroupArn": shapes.group_output(group, call.region)["Arn"]}

    async def _get_group(self, call: _Call) -> Output:
        return shapes.group_output(await self._store.find_group(call.group_reference("read")), call.region)

    async def _delete_group(self, call: _Call) -> Output:
        reference = call.group_reference("write")
        name = plain_name(reference)
        if name == DEFAULT_GROUP:
            raise ValueError("the default schedule group cannot be deleted")
        prefix = f"{name}/".encode()
        if call.caller.denies("write", (prefix, prefix + b"\xff")):
            raise call.caller.deny(f"write resources '{name}/*'", "write")
        group = await self._store.find_group(reference)
        await self._store.delete_group(group.name)
        return {}

    async def _list_groups(self, call: _Call) -> Output:
        prefix = call.parameter("NamePrefix")
        start = call.parameter("NextToken")
        size = call.page_size()
        stored = (await self._store.read()).groups.values()
        is_listed = partial(self._store.regions.lists, call.region)
        groups = {plain_name(group.name): group for group in stored if is_listed(group.region)}
        names = [name for name in sorted(groups) if name.startswith(prefix) and name >= start]
        names = [name for name in names if call.caller.allows("read", f"{name}/")]
        length = call.shortened_length(min(size, len(names)))
        if length is not None:
            size = length
        items = [shapes.group_output(groups[name], call.region) for name in names[:size]]
        output: Output = {"ScheduleGroups": items}
        if len(names) > size:
            output["NextToken"] = names[size]
        return output

    async def _list_tags(self, call: _Call) -> Output:
        group = await self._store.find_group(call.group_reference("read", from_arn=True))
        return {"Tags": [{"Key": key, "Value": value} for key, value in group.tags.items()]}

    async def _tag(self, call: _Call) -> Output:
        tags = {tag.key: tag.value for tag in call.input(shapes.TagsInput).tags}
        group = await self._store.find_group(call.group_reference("write", from_arn=True))
        await self._store.replicas.propose(TagGroup(group.name, added=tags, removed=[]))
        return {}

    async def _untag(self, call: _Call) -> Output:
        keys = [value for name, value in call.query if name == "TagKeys"]
        group = await self._store.find_group(call.group_reference("write", from_arn=True))
        await self._store.replicas.propose(TagGroup(group.name, added={}, removed=keys))
        return {}
