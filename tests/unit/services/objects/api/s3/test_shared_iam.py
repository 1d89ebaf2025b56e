"""IAM user policies during a rolling upgrade."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from cluster.aws.protocols import AwsError
from runtime.real import SystemClock
from services.objects.api.s3.shared_iam import run_shared_action
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.objects.access.test_policy import document, statement


async def put_user_policy(*, is_upgraded: bool, **fields: Any) -> None:
    users: Any = LocalUsers("objects", SystemClock())
    users.commit(lambda change: change.add_user("ann"), "objects")
    users.store = SimpleNamespace(load=lambda: asyncio.sleep(0, users.directory))
    metadata = SimpleNamespace(query=lambda _: asyncio.sleep(0, []))
    store = SimpleNamespace(metadata=metadata, supports=lambda _: asyncio.sleep(0, is_upgraded))
    call: Any = SimpleNamespace(store=store)
    policy = document(statement(Principal=None, **fields)).decode()
    form = {"Action": "PutUserPolicy", "UserName": "ann", "PolicyName": "p", "PolicyDocument": policy}
    await run_shared_action(call, users, form)
    assert list(users.directory.users["ann"].attributes.values()) == [policy]


@pytest.mark.parametrize(
    "fields", [{"Action": "kms:Decrypt"}, {"Resource": "arn:aws:kms:::key/a"}, {"Resource": "arn:aws:*:::docs/*"}]
)
async def test_a_policy_for_other_services_requires_upgraded_members(fields: dict[str, str]) -> None:
    await put_user_policy(is_upgraded=True, **fields)
    with pytest.raises(AwsError, match="have been upgraded"):
        await put_user_policy(is_upgraded=False, **fields)


async def test_a_null_condition_in_uppercase_requires_upgraded_members() -> None:
    condition = {"Null": {"s3:prefix": "True"}}
    await put_user_policy(is_upgraded=True, Condition=condition)
    with pytest.raises(AwsError, match="must be in lowercase"):
        await put_user_policy(is_upgraded=False, Condition=condition)


async def test_a_policy_for_s3_is_accepted_during_an_upgrade() -> None:
    await put_user_policy(is_upgraded=False, Action="S3:Get*")
    await put_user_policy(is_upgraded=False, Action="*", Resource="*")
