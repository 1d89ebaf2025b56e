"""Calls every operation of EventBridge Scheduler."""

from contextlib import suppress

from botocore.exceptions import ClientError

from tests.conformance.aws_models.recorder import Recorder

recorder = Recorder()
scheduler = recorder.client("scheduler")
QUEUE = "arn:aws:sqs:us-east-1:000000000000:jobs"
ROLE = {"RoleArn": "arn:aws:iam::000000000000:role/scheduler"}
SCHEDULE = {
    "GroupName": "reports",
    "ScheduleExpression": "rate(1 day)",
    "StartDate": "2100-01-01",
    "EndDate": "2101-01-01",
    "Description": "A report",
    "KmsKeyArn": "arn:aws:kms:us-east-1:000000000000:key/1234",
    "FlexibleTimeWindow": {"Mode": "FLEXIBLE", "MaximumWindowInMinutes": 5},
}
TARGETS = {
    "queue": {"Arn": QUEUE, "Input": "a", "SqsParameters": {"MessageGroupId": "a"}, "DeadLetterConfig": {"Arn": QUEUE}},
    "topic": {"Arn": "arn:aws:kinesis:us-east-1:000000000000:stream/ticks", "KinesisParameters": {"PartitionKey": "a"}},
}

group = {"ResourceArn": scheduler.create_schedule_group(Name="reports")["ScheduleGroupArn"]}
scheduler.get_schedule_group(Name="reports")
scheduler.list_schedule_groups(MaxResults=1)
scheduler.tag_resource(**group, Tags=[{"Key": "team", "Value": "a"}])
scheduler.list_tags_for_resource(**group)
scheduler.untag_resource(**group, TagKeys=["team"])
for name, target in TARGETS.items():
    scheduler.create_schedule(Name=name, **SCHEDULE, Target=target | ROLE)
    scheduler.update_schedule(Name=name, **SCHEDULE, Target=target | ROLE)
    scheduler.get_schedule(Name=name, GroupName="reports")
scheduler.list_schedules(MaxResults=1)
scheduler.delete_schedule(Name="queue", GroupName="reports")
scheduler.delete_schedule_group(Name="reports")
with suppress(ClientError):
    scheduler.get_schedule_group(Name="reports")
recorder.print_report()
