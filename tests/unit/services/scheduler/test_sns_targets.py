"""Schedules that publish to SNS topics."""

import argparse
import json
import random

import pytest
from google.protobuf.json_format import ParseDict
from prometheus_client import CollectorRegistry

from cluster.delivery import SnsTarget
from cluster.pb.orrery.scheduler.v1 import scheduler_pb2 as pb
from runtime.tasks import TaskScope
from services.scheduler.api.admin import SchedulerApi
from services.scheduler.commands import PutSchedule
from services.scheduler.dispatcher import Dispatcher
from services.scheduler.metrics import SchedulerMetrics
from services.scheduler.operations import command
from services.scheduler.schedule import Schedule
from tests.unit.services.scheduler.test_eventbridge import SCHEDULE, Client
from tests.waiting import until

ARN = "arn:aws:sns:us-east-1:000000000000:news"
PUBLISH = "arn:aws:scheduler:::aws-sdk:sns:publish"


def publish(**request):
    return {"Arn": PUBLISH, "Input": json.dumps({"TopicArn": ARN, "Message": "a", **request})}


async def create(client, target):
    fields = SCHEDULE | {"GroupName": "default", "Target": {"RoleArn": "role", **target}}
    return await client.call("us-east-1", "POST", "/schedules/a", **fields)


@pytest.mark.parametrize(
    ("target", "stored", "body"),
    [
        ({"Arn": ARN}, SnsTarget("us-east-1:news"), "{}"),
        (publish(Subject="s", MessageGroupId="g"), SnsTarget("us-east-1:news", "s", "g"), "a"),
    ],
)
async def test_eventbridge_targets_name_a_topic(target, stored, body):
    client = Client()
    await create(client, target)
    schedule, _ = await client.store.get("a")
    assert (schedule.target, schedule.body) == (stored, body)
    assert (await client.call("us-east-1", "GET", "/schedules/a"))["Target"]["Arn"] == target["Arn"]


@pytest.mark.parametrize(
    ("target", "error"),
    [
        ({"Arn": ARN, "Input": ""}, "needs a body"),
        ({"Arn": f"{ARN}.x"}, "SNS topic name"),
        ({"Arn": ARN, "DeadLetterConfig": {"Arn": ARN}}, "except for dead letters"),
        (publish(PhoneNumber="1"), "unknown field `PhoneNumber`"),
        (publish(TopicArn="news"), "TopicArn must be"),
        (publish(Subject="a\nb"), "subject"),
    ],
)
async def test_invalid_targets_are_rejected(target, error):
    assert error in (await create(Client(), target))["Message"]


async def test_the_command_creates_a_target_that_the_grpc_api_returns():
    parser = argparse.ArgumentParser()
    command.add_arguments(parser)
    options = vars(parser.parse_args(["add", "a", "every 1h", "--sns-topic", "news", "--body", "b"]))
    api = SchedulerApi(Client().store)
    request = ParseDict(command._schedule_json(options), pb.Schedule(name="a"))
    request.target.sns.subject = "s"
    request.target.sns.message_group = "g"
    await api.put(request)
    found = await api.get(pb.ScheduleRequest(name="a"))
    assert (found.target, found.body, found.target_summary) == (request.target, "b", "SNS topic news")


@pytest.mark.parametrize(
    ("name", "eventbridge", "group", "attributes"),
    [("news", b"", "", ["Idempotency-Key", "Orrery-Due-Time"]), ("news.fifo", b"{}", "s", [])],
)
async def test_the_group_and_the_attributes_of_a_message(name, eventbridge, group, attributes):
    shard = Client().store.shard
    sent = []

    class Sender:
        async def send(self, target, _message_id, _body, _timeout_s, headers, *_, **__):
            sent.append((target.message_group, [name for name, _ in headers]))

    metrics = SchedulerMetrics(CollectorRegistry())
    async with TaskScope("test") as scope:
        scope.spawn(Dispatcher(shard, shard.state, Sender(), lambda: 1000, random.Random(1), metrics).run(), name="run")
        schedule = Schedule("s", "at 1970-01-01T00:00:01", SnsTarget(name), "a", eventbridge=eventbridge)
        await shard.propose(PutSchedule(schedule, 1000, 0))
        await until(lambda: sent)
        scope.cancel()
    assert sent == [(group, attributes)]
