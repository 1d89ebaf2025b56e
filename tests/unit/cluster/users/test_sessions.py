"""STS sessions, and client certificates over HTTP."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from cluster.aws.protocols import AwsError
from cluster.aws.sts import sts_result
from cluster.users.authenticator import Authenticator
from cluster.users.directory import Directory
from cluster.users.records import Grant
from tests.unit.cluster.users.test_access import Store

ASSUME = {"Action": "AssumeRole", "RoleArn": "arn:aws:iam::000000000000:role/writer"}


def test_role_session_keeps_denials_and_ends_with_the_role_or_its_duration() -> None:
    store = Store()
    now_s = 1000.0
    access = store.access
    access.clock = cast(Any, SimpleNamespace(wall_s=lambda: now_s))
    ann = access.authenticate_token(store.token)
    with pytest.raises(AwsError, match="not authorized"):
        sts_result(ASSUME, "ann", access, ann)
    denial = Grant("lock", ("write",), deny=True).for_name(b"b")
    store.commit(lambda change: change.update_user("ann", roles=("root", "writer"), grants=(denial,)))
    for extra in ({"Policy": "{}"}, {"DurationSeconds": "1"}):
        with pytest.raises(AwsError):
            sts_result(ASSUME | extra, "ann", access, ann)
    fields = dict(cast(Any, sts_result(ASSUME, "ann", access, ann))[0][1])
    key = fields["AccessKeyId"], fields["SessionToken"]
    _, session = cast(Any, access.find_access_key(*key))
    assert [session.allows(*each) for each in (("write", "a"), ("write", "b"), ("admin", "a"))] == [True, False, False]
    assert access.assume_role(session, "root") is None
    now_s += 3600
    assert access.find_access_key(*key) is None
    now_s -= 1
    assert access.find_access_key(*key) is not None
    store.commit(lambda change: change.update_user("ann", roles=("root",)))
    assert access.find_access_key(*key) is None


def test_session_of_root_ends_with_its_role() -> None:
    store = Store()
    access = store.access
    store.commit(lambda change: change.add_role("photos"))
    session = access.session_credentials(cast(Any, access.assume_role(access.root, "photos")), 3600)
    store.commit(lambda change: change.update_role("photos", grants=(Grant("*", ("read",)),)))
    assert cast(Any, access.find_access_key(session.id, session.token))[1].allows("read")
    store.commit(lambda change: change.remove_role("photos"))
    store.commit(lambda change: change.add_role("photos"))
    assert access.find_access_key(session.id, session.token) is None


def test_role_without_generation_keeps_its_sessions() -> None:
    # Release 0.4 stored this role and issued this session of root, which expires at 4600 s.
    role = b"\x01\x83\xa4type\xa4role\xa4name\xa6photos\xa6grants\x91\x82\xa7service\xa1*\xa7actions\x91\xa4read"
    key = "ASIA705A49911ABBB2AA45269F793D45387B", "WyJyb290IiwgIiIsIDAsIDQ2MDAsICIiLCAicGhvdG9zIl0"
    store = Store()
    access = store.access
    access.clock = cast(Any, SimpleNamespace(wall_s=lambda: 1000.0))
    store.directory = Directory({b"role/photos": role})
    access.install(store.directory)
    _, session = cast(Any, access.find_access_key(*key))
    assert (session.allows("read"), session.allows("write")) == (True, False)
    store.commit(lambda change: change.remove_role("photos"))
    store.commit(lambda change: change.add_role("photos"))
    assert access.find_access_key(*key) is None


async def test_certificate_identifies_an_http_client() -> None:
    store = Store()
    store.commit(lambda change: change.update_user("ann", certificates=("laptop",)))
    authenticator = Authenticator(store.access, store.logins)
    for common_name, user in ("laptop", "ann"), ("client", "root"), ("gateway-1", "anonymous"):
        assert (await authenticator.authenticate("", common_name, "")).name == user
