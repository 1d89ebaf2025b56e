"""The expressions of EventBridge schedules, and the message attributes of their dead letters."""

import msgspec
import pytest

from services.scheduler.api.eventbridge_shapes import ScheduleInput, dead_letter_attributes, parse_schedule
from services.scheduler.schedule import Run


def test_a_dead_letter_names_its_schedule_and_its_error():
    target = {"Arn": "arn:aws:sqs:eu-west-1:000000000000:jobs", "RoleArn": "role"}
    fields = {"ScheduleExpression": "rate(1 day)", "FlexibleTimeWindow": {"Mode": "OFF"}, "Target": target}
    schedule = parse_schedule("job", msgspec.convert(fields, ScheduleInput), "eu-west-1")
    assert dict(dead_letter_attributes(schedule, Run("job@1", 1500, attempts=1, error="NOT_FOUND: jobs"))) == {
        "ERROR_CODE": "AWS.SimpleQueueService.NonExistentQueue",
        "ERROR_MESSAGE": "NOT_FOUND: jobs",
        "EXECUTION_ID": "job@1",
        "RETRY_ATTEMPTS": "0",
        "SCHEDULED_TIME": "1970-01-01T00:00:01Z",
        "SCHEDULE_ARN": "arn:aws:scheduler:eu-west-1:000000000000:schedule/default/job",
        "TARGET_ARN": target["Arn"],
    }


@pytest.mark.parametrize("time", ["T09:00:00Z", "T09:00:00.000", "T09:00:00+02:00", " 09:00:00", ""])
def test_a_time_that_aws_rejects_is_rejected(time):
    target = {"Arn": "arn:aws:sqs:eu-west-1:000000000000:jobs", "RoleArn": "role"}
    fields = {"ScheduleExpression": f"at(2040-01-01{time})", "FlexibleTimeWindow": {"Mode": "OFF"}, "Target": target}
    with pytest.raises(ValueError, match="yyyy-mm-ddThh:mm:ss"):
        parse_schedule("job", msgspec.convert(fields, ScheduleInput), "eu-west-1")
