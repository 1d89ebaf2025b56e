"""The faults of EventBridge Scheduler through botocore. S3's port forwards to it by a call in the same process."""

import time
import uuid
from contextlib import closing

import pytest
from botocore.exceptions import ReadTimeoutError

from tests.conformance.clusters import wait_for
from tests.conformance.faults.aws_cluster import (
    CLOSED,
    WAIT_S,
    AwsCluster,
    Queue,
    disable_backoff,
    failure_of,
    logged,
    schedule,
)


@pytest.fixture(scope="module")
def aws(tmp_path_factory):
    folder = tmp_path_factory.mktemp("scheduler")
    with closing(AwsCluster(folder, "objects,broker,scheduler", "--profile", "small")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def scheduler(aws):
    return aws.client("scheduler", aws.env["AWS_ENDPOINT_URL_SCHEDULER"])


@pytest.fixture
def name():
    return uuid.uuid4().hex


def exists(scheduler, name):
    return bool(scheduler.list_schedules(NamePrefix=name)["Schedules"])


@pytest.mark.parametrize("endpoint", ["AWS_ENDPOINT_URL_SCHEDULER", "AWS_ENDPOINT_URL"])
@pytest.mark.parametrize(
    ("fault", "seen", "is_applied"),
    [
        ("drop-request", CLOSED, False),
        ("drop-response", CLOSED, True),
        ("error", ("ThrottlingException", 429), False),
        ("error=InternalServerException", ("InternalServerException", 500), False),
        ("error-after", ("InternalServerException", 500), True),
    ],
)
def test_a_failed_creation_and_its_retry(aws, scheduler, name, monkeypatch, endpoint, fault, seen, is_applied):
    disable_backoff(monkeypatch)
    with aws.fault(f"scheduler:CreateSchedule:{name} {fault}") as rule:
        assert failure_of(aws.client("scheduler", aws.env[endpoint]).create_schedule, **schedule(name)) == seen
        assert (rule.hits, [entry.hints.is_applied for entry in rule.entries()]) == (1, [is_applied])
    assert exists(scheduler, name) is is_applied
    with aws.fault(f"scheduler:CreateSchedule#1 {fault}"):
        created = aws.client("scheduler", aws.env[endpoint], attempts=3).create_schedule(**schedule(f"2{name}"))
    assert (created["ResponseMetadata"]["RetryAttempts"], exists(scheduler, f"2{name}")) == (1, True)


def test_a_delayed_deletion_is_applied_after_its_client_has_left(aws, scheduler, name):
    scheduler.create_schedule(**schedule(name))
    with aws.fault("scheduler:DeleteSchedule delay=1m") as rule:
        with pytest.raises(ReadTimeoutError):
            aws.client("scheduler", read_timeout=0.1).delete_schedule(Name=name)
        wait_for("the request is held back", lambda: rule.hits == 1, WAIT_S)
        assert exists(scheduler, name)
    wait_for("the schedule is deleted", lambda: not exists(scheduler, name), WAIT_S)


def test_a_late_response_follows_the_write(aws, scheduler, name):
    with aws.fault("scheduler:CreateSchedule delay-response=1m"):
        with pytest.raises(ReadTimeoutError):
            aws.client("scheduler", read_timeout=0.1).create_schedule(**schedule(name))
        wait_for("the schedule is created", lambda: exists(scheduler, name), WAIT_S)
    with aws.fault("scheduler:GetSchedule delay-response=100ms"):
        began_s = time.monotonic()
        assert scheduler.get_schedule(Name=name)["Name"] == name
        assert time.monotonic() - began_s > 0.09


@pytest.mark.parametrize(("count", "lengths"), [(0, [0]), (1, [0, 1]), (4, [2, 1, 1])])
def test_short_pages_together_contain_every_name(aws, scheduler, name, count, lengths):
    names = [f"{name}-{number}" for number in range(count)]
    for each in names:
        scheduler.create_schedule_group(Name=each)
        scheduler.create_schedule(GroupName=names[0], **schedule(each))
    with aws.fault("scheduler:List* partial") as rule:
        for operation, field in (("list_schedules", "Schedules"), ("list_schedule_groups", "ScheduleGroups")):
            pages = [page[field] for page in scheduler.get_paginator(operation).paginate(NamePrefix=name)]
            assert [len(page) for page in pages] == lengths
            assert [each["Name"] for page in pages for each in page] == names
        assert rule.hits == 2 * (len(lengths) - 1)


def test_a_run_is_delivered_twice_except_to_a_fifo_queue(aws, scheduler, name):
    queue = Queue(aws)
    fifo = Queue(aws, ".fifo", FifoQueue="true", ContentBasedDeduplication="true")
    with aws.fault(f"scheduler:Invoke:{name}* duplicate") as rule:
        group = {"SqsParameters": {"MessageGroupId": "a"}}
        scheduler.create_schedule(**schedule(f"{name}-fifo", fifo.arn, is_due=True, **group))
        scheduler.create_schedule(**schedule(name, queue.arn, is_due=True))
        scheduler.create_schedule(**schedule(f"other-{name}", queue.arn, is_due=True))
        assert fifo.receive(1) == [f"{name}-fifo"]
        entries = {entry.resources[0]: entry for entry in logged(rule, "Invoke", 2)}
        assert {key: entry.fault for key, entry in entries.items()} == {name: "duplicate", f"other-{name}": ""}
        assert entries[f"other-{name}"].hints.worthwhile_kinds == ["duplicate"]
        assert sorted(queue.receive(3)) == [name, name, f"other-{name}"]
        assert rule.hits == 1


def test_the_hints(aws, scheduler, name):
    with aws.fault(None) as rule:
        scheduler.list_schedules(NamePrefix=name)
        scheduler.create_schedule(**schedule(name))
        scheduler.list_schedules(NamePrefix=name)
        reads = {"drop-response", "error", "delay-response"}
        assert [set(entry.hints.worthwhile_kinds) for entry in rule.entries()] == [
            reads,
            reads | {"drop-request", "error-after", "delay"},
            reads | {"partial"},
        ]
