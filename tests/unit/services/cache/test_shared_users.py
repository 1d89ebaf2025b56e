"""Shared users: logins, the permission of every command, and revocation."""

import asyncio
from itertools import product
from typing import Any

import hiredis
import pytest

from cluster.pipeline import Pipeline
from cluster.pipeline.authorization import enforce_permissions
from cluster.users.authenticator import Authenticator
from cluster.users.records import Grant
from services.cache.commands.table import SIMPLE_COMMANDS, iter_all_commands
from services.cache.node import Node
from services.cache.requests.protocol import RedisProtocol
from services.cache.server.connection import Connection
from services.cache.server.port import CachePort
from services.cache.users.grants import Access, required_access
from services.cache.users.shared import SharedUsers
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.cache.client import ManualClock, SeededRandomness

OWN = Grant("cache", ("read", "write")).for_prefix(b"a:")
CLOSED = object()


class Cache:
    """A cache node with a user store."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.users = LocalUsers("cache", self.clock)
        self.pipeline = Pipeline(self.clock)
        enforce_permissions(self.pipeline, Authenticator(self.users.access, self.users.logins))
        self.node = Node(self.clock, SeededRandomness(), requests=RedisProtocol(self.pipeline))
        self.port = CachePort(None, "127.0.0.1:1", self.node)
        SharedUsers(self.users.access, self.users.logins, [self.node])

    async def log_in(self, name: str, *grants: Grant) -> "Client":
        self.users.set_user(name, *grants)
        client = Client(self)
        assert await client(f"AUTH {name} secret") == b"OK"
        return client


class Client(asyncio.Transport):
    """A connection whose calls return the reply, the first word of an error, or CLOSED."""

    def __init__(self, cache: Cache) -> None:
        super().__init__({"peername": ("127.0.0.1", 2)})
        self._reader = hiredis.Reader()
        self._changed = asyncio.Event()
        self._is_closed = False
        self._connection = Connection(cache.port)
        self._connection.connection_made(self)

    def write(self, data: Any) -> None:
        self._reader.feed(data)
        self._changed.set()

    def abort(self) -> None:
        self._is_closed = True
        self._changed.set()

    close = abort

    def is_closing(self) -> bool:
        return self._is_closed

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def send(self, *commands: str) -> None:
        self._connection.data_received(b"".join(hiredis.pack_command(tuple(each.split())) for each in commands))

    async def reply(self) -> Any:
        while (reply := self._reader.gets()) is False:
            if self._is_closed:
                return CLOSED
            self._changed.clear()
            await self._changed.wait()
        return str(reply).split()[0] if isinstance(reply, Exception) else reply

    async def __call__(self, command: str) -> Any:
        self.send(command)
        return await self.reply()


@pytest.fixture
def cache() -> Cache:
    return Cache()


async def test_denials_are_audited_without_values(cache: Cache, caplog: pytest.LogCaptureFixture) -> None:
    ann = await cache.log_in("ann", OWN)
    assert [await ann("SET b:1 private"), await Client(cache)("GET a:1")] == ["NOPERM", "NOAUTH"]
    assert [(each.user, each.peer, each.detail) for each in caplog.records if hasattr(each, "audit")] == [
        ("ann", "127.0.0.1:2", "set: key 'b:1'"),
        ("anonymous", "127.0.0.1:2", "get without a login"),
    ]


@pytest.mark.parametrize(("password", "expected"), [("secret", b"OK"), ("wrong", "WRONGPASS")])
async def test_a_paused_login_is_answered_when_the_pause_ends(cache: Cache, password: str, expected: object) -> None:
    cache.users.set_user("ann", OWN)
    cache.node.guard.pause(60, pauses_all=True)
    client = Client(cache)
    client.send(f"AUTH ann {password}")
    cache.node.guard.resume()
    async with asyncio.timeout(30):
        assert await client.reply() == expected


async def test_every_command_declares_a_permission_and_rejects_clients_without_it(cache: Cache) -> None:
    anonymous = Client(cache)
    without_grants = await cache.log_in("ann")
    public = {command.name for command in iter_all_commands() if "no_auth" in command.flags}
    assert public == {"auth", "hello", "quit", "reset"}
    for command in iter_all_commands():
        assert required_access(command) is not None, command.name
        words = command.name.split("|")
        text = " ".join([*words, *["1"] * (command.words_min - len(words))])
        if command.name not in public:
            if command.words_min <= 10:
                assert await anonymous(text) == "NOAUTH", text
            if required_access(command) is Access.LOGIN:
                assert not command.has_effects
            else:
                assert await without_grants(text) == "NOPERM", text


async def test_logins(cache: Cache) -> None:
    cache.users.set_user("ann", OWN)
    token = cache.users.commit(lambda change: change.add_token("ann"))[1]
    client = Client(cache)
    for command in "AUTH ann wrong", "AUTH bob secret", "AUTH default any", "AUTH any", f"AUTH root {token}":
        assert await client(command) == "WRONGPASS"
    assert await client("HELLO 2") == "NOAUTH"
    client.send("HELLO 3 AUTH ann secret", "ACL WHOAMI", "RESET", "GET a:1", f"AUTH {token}", "GET a:1")
    assert (await client.reply())[b"proto"] == 3
    assert [await client.reply() for _ in range(5)] == [b"ann", b"RESET", "NOAUTH", b"OK", None]


async def test_grants_apply_to_pipelines_scripts_and_transactions(cache: Cache) -> None:
    denial = Grant("cache", ("write",), deny=True).for_name(b"b:locked")
    client = await cache.log_in("ann", OWN, OWN.for_prefix(b"b:"), denial, Grant("cache", ("read",)).for_name(b"r"))
    client.send("SET a:1 x", "SET other x", "SET b:1 x", "SET b:locked x", "GET a:1", "GET other", "GET r", "DEL r")
    expected = [b"OK", "NOPERM", b"OK", "NOPERM", b"x", "NOPERM", None, "NOPERM"]
    assert [await client.reply() for _ in expected] == expected
    for command in "KEYS *", "FLUSHALL", "MGET a:1 other", "PSUBSCRIBE a*", "PUBLISH c x", "CLIENT TRACKING on BCAST":
        assert await client(command) == "NOPERM", command
    for command in "HGET other f", "APPEND b:locked x", "APPEND r x", "RENAME a:1 other", "SORT a:2 STORE other":
        assert await client(command) == "NOPERM", command
    assert await client("HGET a:2 f") is None
    assert await client("EVAL return(redis.call('get','a:1')) 0") == b"x"
    assert await client("EVAL return(redis.call('get','other')) 0") == "NOPERM"
    client.send("MULTI", "SET a:1 y")
    assert [await client.reply(), await client.reply()] == [b"OK", b"QUEUED"]
    cache.users.set_user("ann", Grant("cache", ("read",)))
    assert "NOPERM" in str(await client("EXEC"))
    assert [await client("GET a:1"), await client("SET a:1 z"), await client("APPEND a:1 z")] == [b"x", *["NOPERM"] * 2]


async def test_commands_can_be_granted_and_denied_by_name(cache: Cache) -> None:
    by_name = Grant("cache", ("execute",), kind="command")
    denial = Grant("cache", ("execute",), kind="command", deny=True).for_name(b"set")
    client = await cache.log_in(
        "ann", OWN, Grant("cache", ("*",)).for_prefix(b"f"), by_name.for_name(b"dbsize"), denial
    )
    assert [await client(each) for each in ("DBSIZE", "SET a:1 x", "FLUSHALL")] == [0, "NOPERM", "NOPERM"]


async def test_acl_users_keep_working_and_cannot_replace_shared_users(cache: Cache) -> None:
    admin = await cache.log_in("admin", Grant("cache", ("admin",)))
    client = Client(cache)
    assert [await admin(f"ACL SETUSER {name} on >pw ~* +get") for name in ("admin", "root", "old")] == [
        "ERR",
        "ERR",
        b"OK",
    ]
    assert [await client("AUTH old pw"), await client("GET x")] == [b"OK", None]
    assert [await admin("CONFIG SET requirepass pw"), await client("AUTH pw")] == [b"OK", b"OK"]


async def test_revocation_closes_connections(cache: Cache) -> None:
    subscriber, blocked, idle = [await cache.log_in("ann", OWN) for _ in range(3)]
    await subscriber("PSUBSCRIBE a:*")
    blocked.send("BLPOP a:list 0")
    cache.users.set_user("ann", OWN.for_prefix(b"a:1"))
    assert [await subscriber.reply(), await blocked.reply(), await idle("GET a:2")] == [CLOSED, CLOSED, "NOPERM"]
    cache.users.commit(lambda change: change.remove_user("ann"))
    assert await idle.reply() is CLOSED


async def test_an_expired_token_closes_its_connections(cache: Cache) -> None:
    cache.users.set_user("ann", OWN)
    token = cache.users.commit(lambda change: change.add_token("ann", int(cache.clock.now_s) + 5))[1]
    client = Client(cache)
    assert await client(f"AUTH ann {token}") == b"OK"
    cache.clock.now_s += 6
    cache.port.enforce_connection_limits()
    assert await client.reply() is CLOSED


async def test_requiring_users_disables_the_default_user_without_a_password(cache: Cache) -> None:
    cache.users.commit(lambda change: change.require("cache", is_required=False))
    client = Client(cache)
    assert await client("SET x 1") == b"OK"
    cache.users.commit(lambda change: change.require("cache", is_required=True))
    assert [await client.reply(), await Client(cache)("GET x")] == [CLOSED, "NOAUTH"]
    cache.users.commit(lambda change: change.add_role("anonymous"))
    cache.users.commit(lambda change: change.update_role("anonymous", grants=(Grant("cache", ("read",)),)))
    assert [await Client(cache)("GET x"), await Client(cache)("SET x 2")] == [b"1", "NOPERM"]


@pytest.mark.parametrize("prefixes", [(b"a:",), (b"a:", b"b:"), (b"\xff",)])
async def test_quick_key_checks_admit_only_what_the_full_check_admits(cache: Cache, prefixes: tuple[bytes]) -> None:
    read_only = Grant("cache", ("read",)).for_prefix(b"r:")
    for extra in (), (read_only,):
        client = await cache.log_in("ann", *extra, *(OWN.for_prefix(prefix) for prefix in prefixes))
        user = client._connection._session.modes.user
        own = prefixes[0] + b"1"
        assert user.key_checks[b"MSET"]([b"MSET", own, b"value", own, b"value"])
        for name, check in user.key_checks.items():
            command = SIMPLE_COMMANDS[name]
            for length in range(command.words_min, min(command.words_min + 3, command.words_max + 1)):
                for position, key in product(range(1, length), (b"a;", b"a", b"r:1")):
                    argv = [name, *[own] * (length - 1)]
                    argv[position] = key
                    assert not check(argv) or user.selectors[0].missing_permission(command, argv) is None, argv


async def test_pipeline_of_a_user_with_one_prefix_stops_at_each_other_key(cache: Cache) -> None:
    client = await cache.log_in("ann", OWN)
    client.send("SET a: x", "SET a; x", "SET a:1 y", "GET a:", "GET a", "GET", "MGET a: a:1", "MGET a: a;", "GET a:1")
    expected = [b"OK", "NOPERM", b"OK", b"x", "NOPERM", "ERR", [b"x", b"y"], "NOPERM", b"y"]
    assert [await client.reply() for _ in expected] == expected


async def test_option_values_do_not_hide_keys_from_the_permission_check(cache: Cache) -> None:
    everything = Grant("cache", ("read", "write"))
    denial = Grant("cache", ("read", "write"), deny=True).for_prefix(b"s")
    owner = await cache.log_in("bob", everything)
    client = await cache.log_in("ann", everything, denial)
    for key in "secret", "open":
        assert await owner(f"XGROUP CREATE {key} g 0 MKSTREAM") == b"OK"
    for options in "COUNT 1 GROUP g STREAMS", "NOACK GROUP x STREAMS GROUP g c", "BLOCK 1 GROUP STREAMS c GROUP g c":
        assert await client(f"XREADGROUP {options} STREAMS secret 0") == "NOPERM", options
        assert await client(f"XREADGROUP {options} STREAMS open 0") == [[b"open", []]], options
    for command in "GEORADIUS places 0 0 1 km", "GEORADIUSBYMEMBER places home 1 km":
        assert await client(f"{command} STORE store ASC") == "NOPERM", command
        assert await client(f"{command} STORE open STOREDIST secret") == "NOPERM", command


async def test_the_acl_log_omits_unknown_user_names(cache: Cache) -> None:
    client = await cache.log_in("ann", Grant("cache", ("admin",)))
    assert await Client(cache)("AUTH secret ann") == await Client(cache)("AUTH ann wrong") == "WRONGPASS"
    assert [entry[entry.index(b"username") + 1] for entry in await client("ACL LOG")] == [b"ann", b"(unknown)"]


async def test_shared_user_disables_the_acl_user_with_its_name(cache: Cache) -> None:
    admin = await cache.log_in("admin", Grant("cache", ("*",)))
    old = Client(cache)
    assert await admin("ACL SETUSER worker on >old ~* +@all") == b"OK"
    assert await old("AUTH worker old") == b"OK"
    shared = await cache.log_in("worker", OWN)
    assert await old.reply() is CLOSED
    assert await Client(cache)("AUTH worker old") == "WRONGPASS"
    assert await shared("SET b:1 x") == "NOPERM"


@pytest.mark.parametrize(
    ("denial", "commands"),
    [
        (Grant("cache", ("read",), deny=True).for_prefix(b"b:"), ["KEYS *", "SCAN 0", "RANDOMKEY", "PUBSUB CHANNELS"]),
        (Grant("cache", ("write",), deny=True).for_prefix(b"b:"), ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"]),
        (Grant("cache", ("admin",), deny=True), ["CONFIG GET maxmemory", "ACL USERS"]),
        (Grant("cache", ("admin",), deny=True, kind="command"), ["ACL USERS"]),
    ],
)
async def test_denial_overrides_a_command_that_is_granted_by_name(
    cache: Cache, denial: Grant, commands: list[str]
) -> None:
    every_command = Grant("cache", ("execute",), kind="command")
    ann = await cache.log_in("ann", every_command)
    bob = await cache.log_in("bob", every_command, denial)
    for command in commands:
        assert await ann(command) != "NOPERM", command
        assert await bob(command) == "NOPERM", command
    assert await bob("FUNCTION LIST") == []


@pytest.mark.parametrize("command", ["XCLAIM a:s g c 0 1-1", "XAUTOCLAIM a:s g c 0 0"])
async def test_denial_of_reads_applies_to_claiming_stream_entries(cache: Cache, command: str) -> None:
    ann = await cache.log_in("ann", Grant("cache", ("write",)))
    bob = await cache.log_in("bob", OWN, Grant("cache", ("read",), deny=True).for_name(b"a:s"))
    assert await bob("XGROUP CREATE a:s g 0 MKSTREAM") == b"OK"
    assert isinstance(await ann(command), list)
    assert await bob(command) == "NOPERM"


async def test_denial_of_writes_applies_to_reading_in_a_group(cache: Cache) -> None:
    ann = await cache.log_in("ann", OWN)
    bob = await cache.log_in("bob", OWN, Grant("cache", ("write",), deny=True).for_name(b"a:s"))
    assert await ann("XGROUP CREATE a:s g 0 MKSTREAM") == b"OK"
    assert await bob("XREADGROUP GROUP g bob STREAMS a:s >") == "NOPERM"
    assert await bob("XLEN a:s") == 0
    assert await ann("XREADGROUP GROUP g ann STREAMS a:s >") != "NOPERM"


@pytest.mark.parametrize("subscription", ["SUBSCRIBE __keyevent@0__:set", "PSUBSCRIBE __keyspace@0__:*"])
async def test_keyspace_notifications_omit_denied_keys(cache: Cache, subscription: str) -> None:
    root = await cache.log_in("admin", Grant("cache", ("*",)))
    ann = await cache.log_in("ann", Grant("cache", ("read",)), Grant("cache", ("read",), deny=True).for_prefix(b"b:"))
    assert await root("CONFIG SET notify-keyspace-events KEA") == b"OK"
    assert (await ann(subscription))[-1] == 1
    assert [await root("SET b:1 x"), await root("SET a:1 x")] == [b"OK", b"OK"]
    assert b"a:1" in b" ".join(await ann.reply())
