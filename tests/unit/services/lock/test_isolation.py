"""The lock service uses kv with its own permissions, but does not extend them to its clients."""

import pytest

from cluster.clients.kv import KvClient
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest
from cluster.pb.orrery.lock.v1 import lock_pb2 as pb
from cluster.users.records import Grant
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.lock import unary
from services.lock.inspection import LockAdmin
from services.lock.limits import LockRequestError
from services.lock.metrics import LockCounters
from services.lock.records import session_entry_key
from services.lock.session import open_session
from tests.unit.cluster.users.local_users import LocalUsers

READ = Grant("lock", ("read",))


@pytest.fixture
async def kv(bare):
    client = KvClient([bare.kv.address], net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock())
    yield client
    await client.close()


async def list_pages(kv, grant, prefix=""):
    """Returns the names and the token of each page of a user's listing, with one queue entry per page."""
    users = LocalUsers("lock", SystemClock())
    pages = []
    token = b""
    users.set_user("ann", grant)
    admin = LockAdmin(kv, LockCounters(), SystemClock(), SystemRandomness())
    while token or not pages:
        request = pb.ListRequest(prefix=prefix, limit=1, page_token=token)
        page = await admin.list_locks(request, users.access.principal(users.directory.users["ann"]))
        token = page.next_page_token
        pages.append(([each.name for each in page.locks], token))
    return pages


async def test_listing_reveals_only_readable_locks(bare, kv) -> None:
    lease = (await kv.grant(60)).ID
    for name in ("a", "a/x"):
        await bare.kv.kv.Put(PutRequest(key=session_entry_key(name, lease), lease=lease))
    for key in (b"0-secret", b"a/secret", b"secret"):
        await bare.kv.kv.Put(PutRequest(key=key))
    assert await list_pages(kv, READ) == [(["a"], session_entry_key("a/x", lease)), (["a/x"], b"")]
    # The keys of the lock `a` also start with `a/`.
    assert await list_pages(kv, READ.for_prefix(b"a/"), "a/") == [(["a/x"], b"")]


@pytest.mark.parametrize("call", [unary.renew, unary.end_session])
async def test_anonymous_client_does_not_own_the_operators_session(kv, call) -> None:
    users = LocalUsers("lock", SystemClock())
    users.commit(lambda change: change.add_role("anonymous"))
    users.commit(lambda change: change.update_role("anonymous", grants=(Grant("lock", ("write",)).for_name(b"a"),)))
    anonymous = users.access.anonymous

    async def session_of(client):
        return pb.SessionReference(session_id=(await open_session(kv, pb.Open(ttl_s=30), client)).version.lease)

    await call(kv, await session_of(anonymous), anonymous)
    session = await session_of(users.access.root)
    with pytest.raises(LockRequestError, match="another user"):
        await call(kv, session, anonymous)
    await call(kv, session, users.access.root)
