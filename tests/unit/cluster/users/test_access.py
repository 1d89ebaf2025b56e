"""Grants, credentials, revocation and logins, without kv."""

import asyncio
import hashlib
import hmac
import random
from base64 import b64encode
from collections.abc import Callable
from typing import TypeVar

import grpc
import pytest

from cluster.pipeline.permissions import PUBLIC, READ
from cluster.pipeline.rest import ProtectedHandler
from cluster.users.access import AccessControl, LoginFailed
from cluster.users.changes import Change, ChangeRejected
from cluster.users.directory import Directory
from cluster.users.logins import PENDING_PER_ADDRESS_MAX, LoginThrottled, PasswordLogins
from cluster.users.passwords import make_verifier
from cluster.users.policy import Policy
from cluster.users.records import Grant, User, decode_record, encode_record
from cluster.users.tokens import ROOT, cluster_token
from net.http import Headers, Request, Response
from runtime.real import SystemClock, SystemRandomness
from tests.unit.cluster.pipeline.standalone import intercepted_server, pipeline_with_users

T = TypeVar("T")
KEY = b"k" * 32
PEER = "127.0.0.1:1"
VERIFIERS = {"sha256": make_verifier(b"secret", "sha256", b"s" * 16, 16)}


class Store:
    """The user `ann`, who may read names that start with `a` in the service `lock`."""

    def __init__(self) -> None:
        self.access = AccessControl("lock", [KEY], SystemClock())
        self.logins = PasswordLogins(self.access, SystemRandomness())
        self.directory = Directory({})
        self.commit(lambda change: change.add_user("ann"))
        grants = (Grant("lock", ("read",)).for_prefix(b"a"),)
        self.commit(lambda change: change.update_user("ann", grants=grants, verifiers=VERIFIERS))
        self.token = self.commit(lambda change: change.add_token("ann"))[1]

    def commit(self, edit: Callable[[Change], T], scope: str = "") -> T:
        change = Change(self.directory, SystemRandomness(), scope)
        result = edit(change)
        values = {**self.directory.values, **change.writes}
        self.directory = Directory({key: value for key, value in values.items() if value is not None}, self.directory)
        self.access.install(self.directory)
        return result


def test_policy_agrees_with_checking_every_name() -> None:
    rng = random.Random(1)

    def any_range() -> tuple[int, int]:
        start = rng.randrange(8)
        return start, rng.randrange(start + 1, 9)

    def encoded(start: int, end: int) -> tuple[bytes, bytes]:
        return b"%d" % start if start else b"", b"%d" % end if end < 8 else b""

    for _ in range(2000):
        rules = [(any_range(), rng.random() < 0.25) for _ in range(rng.randrange(5))]
        policy = Policy(Grant("kv", ("read",), *encoded(*span), deny=deny) for span, deny in rules)
        permitted = policy.permitted_ranges("read")
        for name in {bound for span, _ in rules for bound in encoded(*span)}:
            matches = sum(low <= name and (not high or name < high) for low, high in permitted)
            assert matches == policy.allows("read", name)
        allowed, denied = ({n for span, deny in rules if deny == kind for n in range(*span)} for kind in (False, True))
        asked = any_range()
        assert policy.allows("read", encoded(*asked)) == (set(range(*asked)) <= allowed - denied)
        assert not policy.allows("write", encoded(*asked))


def test_denial_for_one_kind_applies_to_methods_without_a_resource() -> None:
    policy = Policy([Grant("broker", ("write",)), Grant("broker", ("write",), deny=True, kind="topic").for_name(b"a")])
    assert policy.allows("write", "a", "queue")
    assert not policy.allows("write", "a", "topic")
    assert not policy.allows("write")


def test_stored_format_is_stable() -> None:
    stored = b"\x01\x84\xa4type\xa4user\xa4name\xa3ann\xa2id\xa11\xa5roles\x91\xa4root"
    assert decode_record(stored) == User("ann", "1", roles=("root",))
    assert encode_record(decode_record(stored)) == stored


def test_withdrawing_a_credential_ends_sessions_and_derived_credentials() -> None:
    store = Store()
    access = store.access
    ann = access.authenticate_token(store.token)
    signed = access.sign_token(ann, 86_400)
    session = access.session_credentials(ann, 86_400)
    store.commit(lambda change: change.add_access_key("ann"))
    assert ann.allows("read", "a1")
    assert not ann.allows("read", "b")
    assert not ann.allows("read")
    assert access.authenticate_token(signed).name == "ann"
    assert (access.find_access_key(session.id, session.token) or ("",))[0] == session.secret
    assert access.find_token(session.token) is None
    assert access.find_access_key("ASIA", session.token) is None
    assert access.find_token(access.sign_token(ann, -1)) is None
    assert AccessControl("kv", [KEY], SystemClock()).find_token(access.sign_token(access.root, 86_400)) is None
    store.commit(lambda change: change.update_user("ann", tokens=()))
    assert not ann.allows("read", "a1")
    assert access.find_token(store.token) is access.find_token(signed) is None
    assert access.find_access_key(session.id, session.token) is None


def test_a_service_changes_and_admits_only_its_own_users() -> None:
    store = Store()
    with pytest.raises(ChangeRejected, match="only with `orrery users`"):
        store.commit(lambda change: change.add_token("ann"), "kv")
    store.commit(lambda change: (change.add_user("root"), change.update_user("root", roles=("root",))), "kv")
    assert store.access.find_token(store.commit(lambda change: change.add_token("root"), "kv")[1]) is None


def test_password_logins_hide_unknown_names_and_limit_floods() -> None:
    async def check() -> None:
        store = Store()
        logins = store.logins
        assert (await logins.login("ann", b"secret", PEER)).name == "ann"
        assert (await logins.login(ROOT, cluster_token(KEY, ROOT).encode(), PEER)).holds_cluster_key
        for name, password in ("ann", b"wrong"), ("nobody", b"secret"), (ROOT, store.token.encode()):
            with pytest.raises(LoginFailed, match=r"^authentication failed$"):
                await logins.login(name, password, PEER)
        flood = [logins.login("ann", b"%d" % n, PEER) for n in range(PENDING_PER_ADDRESS_MAX + 5)]
        *failures, ann = await asyncio.gather(*flood, logins.login("ann", b"secret", PEER), return_exceptions=True)
        assert sum(isinstance(each, LoginThrottled) for each in failures) == 5
        assert not isinstance(ann, BaseException)

    asyncio.run(check())


def test_scram_accepts_only_the_right_proof() -> None:
    async def exchange(name: bytes, password: bytes) -> str:
        logins = Store().logins
        scram = logins.start_scram("sha256", b"n,,n=%s,r=abc" % name, PEER)
        final = b"c=biws," + scram.challenge.split(b",")[0]
        key = hmac.digest(hashlib.pbkdf2_hmac("sha256", password, b"s" * 16, 16), b"Client Key", "sha256")
        text = b"n=%s,r=abc,%s,%s" % (name, scram.challenge, final)
        signature = hmac.digest(hashlib.sha256(key).digest(), text, "sha256")
        proof = b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))
        return (await logins.finish_scram(scram, final + b",p=" + proof, PEER))[0].name

    assert asyncio.run(exchange(b"ann", b"secret")) == "ann"
    for name, password in (b"ann", b"wrong"), (b"nobody", b"secret"):
        with pytest.raises(LoginFailed):
            asyncio.run(exchange(name, password))


def test_malformed_credentials_are_rejected() -> None:
    rng = random.Random(2)
    store = Store()
    parts = [b"n", b",", b"n=", b"r=", b",p=", b"c=biws", b"ors_", b".", b"\xff", b"=", b"ann", b"QUJD"]
    scram = store.logins.start_scram("sha256", b"n,,n=ann,r=abc", PEER)
    for _ in range(2000):
        data = b"".join(rng.choices(parts, k=rng.randrange(9)))
        assert store.access.find_token(data.decode("latin-1")) is None
        assert store.access.find_access_key("A", data.decode("latin-1")) is None
        assert scram.finish(data) is None
        with pytest.raises(LoginFailed):
            store.logins.start_scram("sha256", b"x" + data, PEER)


def test_grpc_check_denies_by_default_and_ends_revoked_streams() -> None:
    async def echo(request: object, _: object) -> object:
        return request

    async def follow(request: object, context: "grpc.aio.ServicerContext[object, object]") -> None:
        await context.write(request)
        await asyncio.Event().wait()

    async def check() -> None:
        store = Store()
        named = READ.on(lambda request: str(request))
        server = intercepted_server(pipeline_with_users(store, {"S/Get": named, "S/Follow": named}))
        unary: grpc.RpcMethodHandler[object, object] = grpc.unary_unary_rpc_method_handler(echo)
        handlers = {"Get": unary, "New": unary, "Follow": grpc.unary_stream_rpc_method_handler(follow)}
        server.add_registered_method_handlers("p.S", handlers)

        async def status(method: str, name: str, token: str) -> str:
            try:
                await server.call_unary(f"/p.S/{method}", name, metadata=(("token", token),))
            except grpc.aio.AioRpcError as error:
                return error.code().name
            return "OK"

        assert await status("Get", "a", store.token) == await status("New", "a", cluster_token(KEY, ROOT)) == "OK"
        assert await status("Get", "b", store.token) == await status("New", "a", store.token) == "PERMISSION_DENIED"
        assert await status("Get", "a", "") == await status("Get", "a", "wrong") == "UNAUTHENTICATED"
        basic = (("authorization", f"Basic {b64encode(b'ann:secret').decode()}"),)
        stream = server.call_streaming("/p.S/Follow", "a", metadata=basic)
        assert await anext(stream) == "a"
        store.commit(lambda change: change.update_user("ann", grants=()))
        with pytest.raises(grpc.aio.AioRpcError, match="permission denied"):
            await anext(stream)
        store.commit(lambda change: change.require("lock", is_required=False))
        assert await status("New", "b", "") == "OK"

    asyncio.run(check())


@pytest.mark.parametrize(
    ("target", "has_token", "expected"),
    [
        ("/open/x", False, 200),
        ("/n/a", False, 401),
        ("/n/a", True, 200),
        ("/n/b", True, 403),
        ("/new", True, 403),
        ("/open/x%2Fy", False, 401),
    ],
)
def test_http_check(target: str, has_token: bool, expected: int) -> None:
    async def handler(_: Request) -> Response:
        return Response()

    async def status() -> int:
        store = Store()
        permissions = {"GET /open/{page}": PUBLIC, "GET /open/x/y": READ, "GET /n/{name}": READ.on("name")}
        headers = Headers([("authorization", f"Bearer {store.token}")] if has_token else [])
        protected = ProtectedHandler(pipeline_with_users(store, permissions).protocol("test"), handler)
        return (await protected(Request("GET", target, headers, b"", "1.1"))).status

    assert asyncio.run(status()) == expected
