"""Converts between the JSON shapes of EventBridge Scheduler and schedules. Unknown members are rejected."""

import re
from typing import Annotated, Any, Literal

import msgspec
from msgspec import Meta, Struct

from cluster.aws.regions import arn_region, plain_name, qualify
from cluster.aws.sts import ACCOUNT_ID
from cluster.delivery import QueueTarget, SnsTarget, Target, TopicTarget
from cluster.spec import AWS_REGION
from services.scheduler.schedule import Run, Schedule
from services.scheduler.state import DEFAULT_GROUP, Cursor, Group
from services.scheduler.timing import TIME_MS_MAX, format_time

_TARGET_ARN = re.compile(r"arn:aws[a-z-]{0,20}:(sqs|kinesis):[a-z0-9-]{0,32}:[0-9]{0,12}:(?:stream/)?([\w.-]{1,249})")
_SEND_MESSAGE_ARN = "arn:aws:scheduler:::aws-sdk:sqs:sendMessage"
_SNS_ARN = re.compile(r"arn:aws[a-z-]{0,20}:sns:[a-z0-9-]{0,32}:[0-9]{0,12}:([\w.-]{1,256})")
_PUBLISH_ARN = "arn:aws:scheduler:::aws-sdk:sns:publish"
_AT = re.compile(r"at\([0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}(?::[0-9]{2})?\)")
Text = Annotated[str, Meta(max_length=1600)]
Timestamp = Annotated[float, Meta(ge=0, lt=TIME_MS_MAX // 1000)]


class _Shape(Struct, rename="pascal", forbid_unknown_fields=True, omit_defaults=True):
    pass


class _DeadLetterConfig(_Shape):
    arn: Text | None = None


class _RetryPolicy(_Shape, omit_defaults=False):
    maximum_event_age_in_seconds: Annotated[int, Meta(ge=60, le=86400)] = 86400
    maximum_retry_attempts: Annotated[int, Meta(ge=0, le=185)] = 185


class _SqsParameters(_Shape):
    message_group_id: Text = ""


class _KinesisParameters(_Shape):
    partition_key: Text


class _Target(_Shape):
    arn: Text
    role_arn: Text
    input: str | None = None
    retry_policy: _RetryPolicy | None = None
    dead_letter_config: _DeadLetterConfig | None = None
    sqs_parameters: _SqsParameters | None = None
    kinesis_parameters: _KinesisParameters | None = None


class _FlexibleTimeWindow(_Shape):
    mode: Literal["OFF", "FLEXIBLE"]
    maximum_window_in_minutes: Annotated[int, Meta(ge=1, le=1440)] | None = None


class ScheduleInput(_Shape):
    """The input of CreateSchedule and UpdateSchedule."""

    schedule_expression: str
    target: _Target
    flexible_time_window: _FlexibleTimeWindow
    group_name: Text = DEFAULT_GROUP
    schedule_expression_timezone: Text = "UTC"
    description: str = ""
    start_date: Timestamp = 0
    end_date: Timestamp = 0
    state: Literal["ENABLED", "DISABLED"] = "ENABLED"
    action_after_completion: Literal["NONE", "DELETE"] = "NONE"
    client_token: Text = ""
    kms_key_arn: Annotated[str, Meta(max_length=2048)] = ""


class _SendMessage(_Shape):
    """The `Input` of the universal target for SQS."""

    queue_url: Text
    message_body: str
    message_group_id: Text = ""


class _Publish(_Shape):
    """The `Input` of the universal target for SNS."""

    topic_arn: Text
    message: str
    subject: Text = ""
    message_group_id: Text = ""


class _Tag(_Shape):
    key: Annotated[str, Meta(min_length=1, max_length=128)]
    value: Annotated[str, Meta(max_length=256)]


class TagsInput(_Shape):
    """The input of CreateScheduleGroup and TagResource."""

    tags: Annotated[list[_Tag], Meta(max_length=200)] = []
    client_token: Text = ""


def qualified_name(group: str, name: str) -> str:
    """Returns the name under which the store keeps a schedule."""
    return name if group == DEFAULT_GROUP else f"{group}/{name}"


def arn(region: str, resource: str) -> str:
    """Returns the ARN of a resource of the scheduler."""
    return f"arn:aws:scheduler:{region}:{ACCOUNT_ID}:{resource}"


def schedule_arn(region: str, name: str) -> str:
    """Returns the ARN of the schedule with a qualified name."""
    name = plain_name(name)
    return arn(region, f"schedule/{name}" if "/" in name else f"schedule/{DEFAULT_GROUP}/{name}")


def parse_schedule(name: str, shape: ScheduleInput, region: str) -> Schedule:
    """Returns the schedule with the qualified `name`. Raises ValueError."""
    expression = shape.schedule_expression
    target = shape.target
    window = shape.flexible_time_window
    if not expression.startswith(("at(", "rate(", "cron(")):
        raise ValueError("ScheduleExpression must be at(...), rate(...) or cron(...)")
    if expression.startswith("at(") and not _AT.fullmatch(expression):
        raise ValueError("ScheduleExpression must be at(yyyy-mm-ddThh:mm:ss), with no fraction of a second or zone")
    is_flexible = window.mode == "FLEXIBLE"
    has_window = window.maximum_window_in_minutes is not None
    if is_flexible != has_window:
        raise ValueError("MaximumWindowInMinutes is required for the mode FLEXIBLE, and not allowed for OFF")
    retries = target.retry_policy or _RetryPolicy()
    target.retry_policy = retries  # The stored input, which GetSchedule returns, includes the default policy.
    dead_letter_arn = target.dead_letter_config.arn if target.dead_letter_config else None
    is_recurring = not expression.startswith("at(")
    message_group = target.sqs_parameters.message_group_id if target.sqs_parameters else ""
    key = target.kinesis_parameters.partition_key if target.kinesis_parameters else ""
    body = "{}" if target.input is None else target.input
    if target.arn == _SEND_MESSAGE_ARN:
        destination, body = _parse_send_message(body, region)
    elif target.arn == _PUBLISH_ARN:
        destination, body = _parse_publish(body)
    elif topic := _SNS_ARN.fullmatch(target.arn):
        destination = SnsTarget(qualify(arn_region(target.arn), topic[1]))
    else:
        destination = _parse_target(target.arn, message_group, key)
    return Schedule(
        name,
        expression,
        destination,
        body=body.replace("<aws.scheduler.schedule-arn>", schedule_arn(region, name)),
        time_zone=shape.schedule_expression_timezone,
        description=shape.description,
        start_ms=int(shape.start_date * 1000) if is_recurring else 0,
        end_ms=int(shape.end_date * 1000) if is_recurring else 0,
        paused=shape.state == "DISABLED",
        attempts_max=retries.maximum_retry_attempts + 1,
        age_s_max=retries.maximum_event_age_in_seconds,
        dead_letter=_parse_target(dead_letter_arn) if dead_letter_arn else None,
        delete_when_done=shape.action_after_completion == "DELETE",
        eventbridge=msgspec.json.encode(shape),
    )


def _parse_send_message(text: str, region: str) -> tuple[Target, str]:
    """Returns the queue and the message body of a SendMessage request."""
    try:
        request = msgspec.json.decode(text, type=_SendMessage)
    except msgspec.DecodeError as error:
        raise ValueError(
            f"Input must be JSON with QueueUrl, MessageBody and optionally MessageGroupId: {error}"
        ) from None
    _, _, queue_name = request.queue_url.rpartition("/")
    return QueueTarget(qualify(region, queue_name), request.message_group_id), request.message_body


def _parse_publish(text: str) -> tuple[Target, str]:
    """Returns the topic and the message of a Publish request."""
    try:
        request = msgspec.json.decode(text, type=_Publish)
    except msgspec.DecodeError as error:
        raise ValueError(
            f"Input must be JSON with TopicArn, Message and optionally Subject and MessageGroupId: {error}"
        ) from None
    if (topic := _SNS_ARN.fullmatch(request.topic_arn)) is None:
        raise ValueError("TopicArn must be the ARN of an SNS topic")
    reference = qualify(arn_region(request.topic_arn), topic[1])
    return SnsTarget(reference, request.subject, request.message_group_id), request.message


def _parse_target(text: str, message_group: str = "", key: str = "") -> Target:
    if (match := _TARGET_ARN.fullmatch(text)) is None:
        raise ValueError(
            "a target must be the ARN of an SQS queue, of a Kinesis stream that names a topic or, except for dead"
            " letters, of an SNS topic"
        )
    service, name = match.groups()
    if service == "sqs":
        return QueueTarget(qualify(arn_region(text), name), message_group)
    return TopicTarget(name, key)


def stored_input(schedule: Schedule) -> dict[str, Any]:
    """Returns the input from which a schedule was created, or its equivalent for a schedule of the native API."""
    if schedule.eventbridge:
        return msgspec.json.decode(schedule.eventbridge, type=dict[str, Any])
    return {
        "ScheduleExpression": schedule.expression,
        "Description": schedule.description,
        "FlexibleTimeWindow": {"Mode": "OFF"},
        "Target": {"Arn": repr(schedule.target), "RoleArn": ""},
    }


def dead_letter_attributes(schedule: Schedule, run: Run) -> list[tuple[str, str]]:
    """Returns the message attributes of a dead letter, for a schedule from the EventBridge API."""
    target_arn = stored_input(schedule)["Target"]["Arn"]
    not_found_codes: dict[type, str] = {QueueTarget: "AWS.SimpleQueueService.NonExistentQueue", SnsTarget: "NotFound"}
    codes = {
        "NOT_FOUND": not_found_codes.get(type(schedule.target), "ResourceNotFoundException"),
        "INVALID_ARGUMENT": "InvalidParameterValue",
        "PERMISSION_DENIED": "AccessDenied",
    }
    status, _, _ = run.error.partition(":")
    region = schedule.region or arn_region(target_arn) or AWS_REGION
    return [
        ("ERROR_CODE", codes.get(status, "ServiceUnavailable")),
        ("ERROR_MESSAGE", run.error),
        ("EXECUTION_ID", run.id),
        ("RETRY_ATTEMPTS", str(run.attempts - 1)),
        ("SCHEDULED_TIME", format_time(run.due_ms // 1000 * 1000)),
        ("SCHEDULE_ARN", schedule_arn(region, schedule.name)),
        ("TARGET_ARN", target_arn),
    ]


def schedule_summary(schedule: Schedule, cursor: Cursor, region: str) -> dict[str, Any]:
    """Returns an item of the output of ListSchedules."""
    group, _, name = plain_name(schedule.name).rpartition("/")
    return {
        "Arn": schedule_arn(schedule.region or region, schedule.name),
        "Name": name,
        "GroupName": group or DEFAULT_GROUP,
        "State": "DISABLED" if schedule.paused else "ENABLED",
        "CreationDate": cursor.created_ms / 1000,
        "LastModificationDate": cursor.modified_ms / 1000,
        "Target": {"Arn": stored_input(schedule)["Target"]["Arn"]},
    }


def schedule_output(schedule: Schedule, cursor: Cursor, region: str) -> dict[str, Any]:
    """Returns the output of GetSchedule."""
    fields = {key: value for key, value in stored_input(schedule).items() if key not in ("ClientToken", "State")}
    return {
        **schedule_summary(schedule, cursor, region),
        "ScheduleExpressionTimezone": schedule.time_zone,
        "ActionAfterCompletion": "DELETE" if schedule.delete_when_done else "NONE",
        **fields,
    }


def group_output(group: Group, region: str) -> dict[str, Any]:
    """Returns the output of GetScheduleGroup."""
    dates = dict.fromkeys(("CreationDate", "LastModificationDate"), group.created_ms / 1000)
    name = plain_name(group.name)
    group_arn = arn(group.region or region, f"schedule-group/{name}")
    return {"Arn": group_arn, "Name": name, "State": "ACTIVE", **dates}
