"""Platform applications, their endpoints, and the SMS settings."""

import asyncio

import pytest

from cluster.users.access import AccessControl
from cluster.users.records import Grant, User
from runtime.real import SystemClock
from services.notifications.api.sns_mobile import ACTIONS
from services.notifications.sns.state import SnsState
from tests.unit.services.notifications.sns.harness import Rejected, simulate
from tests.unit.services.notifications.sns.test_sns_grants import install


async def create_application(sns, name="app"):
    created = await sns.call("CreatePlatformApplication", {"PlatformCredential": "secret"}, Name=name, Platform="GCM")
    return created.findtext(".//{*}PlatformApplicationArn")


async def create_endpoint(sns, application, device="device"):
    created = await sns.call("CreatePlatformEndpoint", PlatformApplicationArn=application, Token=device)
    return created.findtext(".//{*}EndpointArn")


def test_an_enabled_endpoint_gets_the_text_of_its_platform_in_the_inbox():
    async def test(sns):
        endpoint = await create_endpoint(sns, await create_application(sns))
        for message in ('{"GCM": "a", "APNS": "x"}', '{"default": "b", "APNS": "x"}'):
            await sns.call("Publish", TargetArn=endpoint, Message=message, MessageStructure="json")
        assert sns.mail == [(f"{endpoint[-36:]}@push.invalid", "", text) for text in "ab"]
        await sns.call("SetEndpointAttributes", {"Enabled": "False"}, EndpointArn=endpoint)
        with pytest.raises(Rejected, match="EndpointDisabled"):
            await sns.call("Publish", TargetArn=endpoint, Message="c")

    simulate(test)


def test_a_device_has_one_endpoint_which_is_deleted_with_its_application():
    async def test(sns):
        propose = sns.store.shard.propose

        async def propose_late(command):
            await asyncio.sleep(0.01)
            return await propose(command)

        sns.store.shard.propose = propose_late
        first = await create_application(sns)
        second = await create_application(sns, "app2")
        assert len({*await asyncio.gather(*(create_endpoint(sns, each) for each in [first, second] * 3))}) == 2
        deletion = sns.call("DeletePlatformApplication", PlatformApplicationArn=first)
        with pytest.raises(Rejected, match="NotFound"):
            await asyncio.gather(deletion, create_endpoint(sns, first, "late"))
        await sns.call(
            "SetSMSAttributes", **{"attributes.entry.1.key": "DefaultSenderID", "attributes.entry.1.value": "A"}
        )
        assert [path.split("/")[2:3] for path in sorted(sns.state.resources)] == [["app2"], ["app2"], []]
        assert SnsState(sns.state.engine).resources == sns.state.resources
        assert "secret" not in repr(sns.state.resources)

    simulate(test)


@pytest.mark.parametrize("actions", [(), ("read",)])
def test_the_actions_need_a_grant_on_the_inbox(actions):
    access = AccessControl("notifications", [bytes(32)], SystemClock())
    user = User("ann", "1", grants=(Grant("notifications", actions, kind="inbox"),))
    install(access, user)

    async def test(sns):
        application = await create_application(sns)
        arns = {"PlatformApplicationArn": application, "EndpointArn": await create_endpoint(sns, application)}
        sns.user.principal = access.principal(user)
        for action in (*ACTIONS, "Publish"):
            fields = {"phoneNumber": "+15550100", "TargetArn": arns["EndpointArn"], "Message": "a"}
            request = sns.call(action, {"Enabled": "false"}, **arns, **fields)
            if actions and action.startswith(("Get", "List", "Check")):
                await request
            else:
                with pytest.raises(Rejected, match="AuthorizationError"):
                    await request

    simulate(test, access)
