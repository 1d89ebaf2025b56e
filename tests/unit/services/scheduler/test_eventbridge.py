"""The regions in the ARNs of schedules and groups, and the universal target for SQS."""

import json
import random
from types import SimpleNamespace

import pytest

from cluster.delivery import QueueTarget
from cluster.replica.record_format import decode_record
from net.http import Headers, Request
from services.scheduler.api.eventbridge import EventBridgeApi
from services.scheduler.commands import CreateGroup, PutSchedule
from services.scheduler.schedule import Schedule
from services.scheduler.state import Group
from tests.unit.cluster.aws.fixed_user import FixedUser
from tests.unit.cluster.pipeline.standalone import new_pipeline
from tests.unit.services.scheduler.test_store import new_store

TARGET = {"Arn": "arn:aws:sqs:us-east-1:000000000000:q", "RoleArn": "role", "Input": "<aws.scheduler.schedule-arn>"}
SCHEDULE = {"ScheduleExpression": "rate(1 day)", "FlexibleTimeWindow": {"Mode": "OFF"}, "GroupName": "g"}


class Client:
    def __init__(self):
        self.store = new_store()
        self.store.now_ms = self.now_ms
        self._api = EventBridgeApi(
            new_pipeline(), FixedUser(), SimpleNamespace(bytes=random.Random(1).randbytes), self.store
        )

    async def now_ms(self):
        return 1000

    async def call(self, region, method, target, **document):
        headers = Headers(
            [("authorization", f"AWS4-HMAC-SHA256 Credential=k/20260101/{region}/scheduler/aws4_request")]
        )
        response = await self._api(Request(method, target, headers, json.dumps(document).encode(), "1.1"))
        return json.loads(response.body)

    async def regions(self, region):
        """Returns the regions that a client in `region` finds in the ARNs of the group `g` and its schedule `a`."""
        paths = ("/schedule-groups/g", "/schedules/a?groupName=g")
        return {(await self.call(region, "GET", path))["Arn"].split(":")[3] for path in paths}


async def test_the_region_is_stored():
    region = "eu-west-1"
    client = Client()
    arn = f"arn:aws:scheduler:{region}:000000000000:schedule/g/a"
    await client.call("eu-west-1", "POST", "/schedule-groups/g")
    for _ in range(2):
        created = await client.call("eu-west-1", "POST", "/schedules/a", **SCHEDULE, Target=TARGET, ClientToken="t")
        assert ":eu-west-1:" in created["ScheduleArn"]
    assert await client.call(region, "PUT", "/schedules/a", **SCHEDULE, Target=TARGET) == {"ScheduleArn": arn}
    assert (await client.store.get("g/a"))[0].body == arn
    await client.store.put(Schedule("g/a", "every 1h", QueueTarget("q")))
    assert await client.regions(region) == {region}


@pytest.mark.parametrize("group", ["default", "g"])
async def test_regions_have_their_own_schedules_and_groups(group):
    client = Client()
    regions = ("us-east-1", "eu-west-1")
    path = f"/schedules/a?groupName={group}"
    for region in regions:
        assert "ScheduleGroupArn" in await client.call(region, "POST", "/schedule-groups/g", ClientToken="t")
        fields = SCHEDULE | {"GroupName": group, "Target": TARGET, "ClientToken": "t"}
        await client.call(region, "POST", "/schedules/a", **fields)
        await client.call(region, "PUT", "/schedules/a", **fields, Description=region)
    for region in regions:
        assert (await client.call(region, "GET", path))["Description"] == region
        for query in ("", f"?ScheduleGroup={group}&NamePrefix=a"):
            (listed,) = (await client.call(region, "GET", f"/schedules{query}"))["Schedules"]
            assert listed["Arn"] == f"arn:aws:scheduler:{region}:000000000000:schedule/{group}/a"
        groups = (await client.call(region, "GET", "/schedule-groups"))["ScheduleGroups"]
        assert [(each["Name"], each["Arn"].split(":")[3]) for each in groups] == [("default", region), ("g", region)]
    await client.call("us-east-1", "DELETE", path)
    await client.call("us-east-1", "DELETE", "/schedule-groups/g")
    assert "exists in eu-west-1" in (await client.call("us-east-1", "DELETE", path))["Message"]
    assert (await client.call("eu-west-1", "GET", path))["Description"] == "eu-west-1"


async def test_records_of_release_0_4_report_the_region_of_each_request():
    group = "0184a46e616d65a167aa637265617465645f6d73cd03e8a47461677380ac636c69656e745f746f6b656ea0"
    schedule = (
        "01de0003a46e616d65a3672f61aa65787072657373696f6eab7261746528312064617929a674617267657482a474797065a571756575"
        "65a46e616d65a171"
    )
    client = Client()
    await client.store.replicas.propose(CreateGroup(decode_record(bytes.fromhex(group), Group)))
    await client.store.replicas.propose(PutSchedule(decode_record(bytes.fromhex(schedule), Schedule), 1000, 0))
    assert await client.regions("eu-west-1") == {"eu-west-1"}


async def test_the_universal_target_for_sqs_names_a_queue():
    client = Client()
    message = {"QueueUrl": "http://sqs/000000000000/q.fifo", "MessageBody": "a", "MessageGroupId": "b"}
    await client.call("us-east-1", "POST", "/schedule-groups/g")

    async def create(request):
        target = TARGET | {"Arn": "arn:aws:scheduler:::aws-sdk:sqs:sendMessage", "Input": json.dumps(request)}
        return await client.call("us-east-1", "POST", "/schedules/a", **SCHEDULE, Target=target)

    assert "unknown field `DelaySeconds`" in (await create(message | {"DelaySeconds": 1}))["Message"]
    await create(message)
    schedule, _ = await client.store.get("g/a")
    assert (schedule.target, schedule.body) == (QueueTarget("us-east-1:q.fifo", "b"), "a")
