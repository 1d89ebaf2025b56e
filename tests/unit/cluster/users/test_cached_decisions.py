"""Cached decisions agree with the full check, and end with a change to the users or with the token."""

import itertools
import random

import grpc
import pytest

from cluster.pipeline.permissions import WRITE
from cluster.users.policy import Policy
from cluster.users.records import Grant
from net.rpc.grpc.server.method import RequestHead
from net.rpc.http2 import HeaderBlock
from services.objects.access.shared_users import SharedUsers
from tests.unit.cluster.pipeline.standalone import intercepted_server, pipeline_with_users
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.cluster.users.test_stream_expiry import ManualWallClock

BOUNDS = (b"", b"a", b"a\0", b"ab", b"b", b"c")


def test_compiled_checks_agree_with_allows() -> None:
    generator = random.Random(1)
    resources = [None, *BOUNDS, *(each.decode() for each in BOUNDS), *itertools.product(BOUNDS, BOUNDS)]
    ranges = [(start, end) for start, end in itertools.product(BOUNDS, BOUNDS) if not end or start < end]
    for _ in range(300):
        policy = Policy(
            Grant("kv", (generator.choice(("read", "*")),), *generator.choice(ranges), generator.random() < 0.2)
            for _ in range(generator.randrange(4))
        )
        for actions in ("read",), ("read", "write"):
            check = policy.compile_check(actions, "")
            for resource in resources:
                expected = all(policy.allows(action, resource) for action in actions)
                assert (check is None or check(resource)) == expected, (policy.grants, resource)


class RepeatedCall:
    """The context of calls that share one header block."""

    principal = client_request = None
    warning = ""

    def __init__(self, token: str) -> None:
        fields = (b"content-type", b"application/grpc"), (b"token", token.encode())
        self.head = RequestHead(HeaderBlock(fields), lambda *_: None)

    def invocation_metadata(self):
        return self.head.metadata

    def peer(self):
        return "ipv4:127.0.0.1:1"

    async def abort(self, code, details):
        raise PermissionError(details)


@pytest.mark.parametrize("event", ["other key", "grant revoked", "user removed", "token expired"])
async def test_repeated_headers_lose_access(event: str) -> None:
    async def echo(request, context):
        return request

    clock = ManualWallClock()
    users = LocalUsers("kv", clock)
    users.set_user("ann", Grant("kv", ("write",)).for_prefix(b"a"))
    call = RepeatedCall(users.commit(lambda change: change.add_token("ann", expires_s=2000))[1])
    server = intercepted_server(pipeline_with_users(users, {"S/Put": WRITE.on(bytes)}))
    server.add_registered_method_handlers("p.S", {"Put": grpc.unary_unary_rpc_method_handler(echo)})
    call.method = server.find("/p.S/Put", ())
    put = call.method.behavior
    assert [await put(b"a", call), await put(b"ab", call)] == [b"a", b"ab"]
    assert call.head.admission is not None
    if event == "grant revoked":
        users.set_user("ann")
    elif event == "user removed":
        users.commit(lambda change: change.remove_user("ann"))
    elif event == "token expired":
        clock.now_s = 2000.0
    with pytest.raises(PermissionError):
        await put(b"b" if event == "other key" else b"a", call)


def test_cached_access_keys_end_with_the_key_or_the_session() -> None:
    clock = ManualWallClock()
    users = LocalUsers("objects", clock)
    users.set_user("ann")
    key = users.commit(lambda change: change.add_access_key("ann"))
    shared = SharedUsers(users.access)
    session = users.access.session_credentials(shared.find_access_key(key.id, "")[1].principal, 900)
    assert shared.find_access_key(session.id, session[2]) is not None
    clock.now_s += 900
    assert shared.find_access_key(session.id, session[2]) is None
    assert shared.find_access_key(key.id, "") is not None
    users.commit(lambda change: change.update_user("ann", access_keys=()))
    assert shared.find_access_key(key.id, "") is None


def test_requests_with_an_access_key_share_a_policy_until_the_users_change() -> None:
    users = LocalUsers("documents", ManualWallClock())
    users.set_user("ann", Grant("documents", ("read",)))
    users.set_user("bob")
    ann, bob = (users.commit(lambda change, name=name: change.add_access_key(name)).id for name in ("ann", "bob"))
    first, second, other = (users.access.find_access_key(key)[1] for key in (ann, ann, bob))
    assert first.policy is second.policy
    assert first.allows("read", "table")
    assert not other.allows("read", "table")
    users.set_user("ann", Grant("documents", ("write",)))
    for principal in first, users.access.find_access_key(ann)[1]:
        assert principal.allows("write", "table")
        assert not principal.allows("read", "table")


def test_shared_policies_are_separate_for_each_role_and_service() -> None:
    users = LocalUsers("documents", ManualWallClock())
    users.commit(lambda change: change.add_role("auditor"))
    users.commit(lambda change: change.update_role("auditor", grants=(Grant("documents", ("read",)),)))
    users.set_user("ann", Grant("documents", ("write",)))
    access = users.access
    user = users.commit(lambda change: change.update_user("ann", roles=("auditor",)))
    ann = access.principal(user)
    assert ann.policy.granted_actions == {"read", "write"}
    assert access.assume_role(ann, "auditor").policy.granted_actions == {"read"}
    assert not access.granted_policy(ann, "broker").grants
    assert access.granted_policy(ann, "broker") is access.granted_policy(access.principal(user), "broker")
