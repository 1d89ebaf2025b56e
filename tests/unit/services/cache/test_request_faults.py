"""Request faults on one cache node: ordering, durability, the conditions of each error, and the hints."""

import asyncio
from hashlib import sha1
from types import SimpleNamespace

import pytest

from cluster.pipeline.faults.derived import worthwhile_kinds
from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import Claim, NewRule, NodeRule
from cluster.pipeline.faults.rule import BASE_KINDS, Rule
from services.cache.commands.table import iter_all_commands
from services.cache.keyspace.slots import SHARDS
from services.cache.node import Node
from services.cache.requests.faults import RedisFaultSupport
from services.cache.requests.protocol import PROTOCOL, RedisProtocol
from services.cache.requests.transient_errors import MESSAGES
from services.cache.server.connection import ABANDONED_S_MAX
from services.cache.server.port import CachePort
from services.cache.server.topology import ClusterView
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline
from tests.unit.services.cache.client import ManualClock, SeededRandomness
from tests.unit.services.cache.test_port import SlowGate
from tests.unit.services.cache.test_requests import eval_command, run
from tests.unit.services.cache.test_shared_users import CLOSED, Client
from tests.waiting import until

HOUR = "1h"
"""A delay that only `FaultInjector.clear` ends."""


class Cache:
    """A cache node with an injector. With `is_counted_remotely`, the test answers each claim."""

    def __init__(self):
        self.pipeline = new_pipeline()
        self.support = RedisFaultSupport()
        self.pipeline.protocol(PROTOCOL).fault_support = self.support
        self.node = Node(ManualClock(), SeededRandomness(), requests=RedisProtocol(self.pipeline))
        self.port = CachePort(None, "127.0.0.1:1", self.node)
        self.claims = asyncio.Queue()
        self.injector = FaultInjector(self.pipeline, "cache-1", SeededRandomness(), lambda *_: self.claims.get())
        self.log = Recorder(self.pipeline)

    def add(self, rule, *, is_counted_remotely=False):
        self.injector.add(str(len(self.injector.statuses())), NodeRule(NewRule(rule), "other" * is_counted_remotely))

    def client(self, gate=None, *, is_cluster=False):
        topology = SimpleNamespace(has_served_delegated_shards=False, master_of_shard=lambda _: 1, own_id=1)
        topology.endpoint = lambda *_: None
        view = ClusterView(topology) if is_cluster else None
        return Client(SimpleNamespace(port=CachePort(None, "127.0.0.1:1", self.node, gate, cluster=lambda: view)))

    def value(self, key):
        return self.node.keyspace.databases[0].peek(key.encode())

    def counts(self):
        return [(each.matches, each.hits) for each in self.injector.statuses()]

    async def last_request(self, *commands, is_cluster=False):
        self.injector.record_kinds(is_wanted=True)
        await run(self.client(is_cluster=is_cluster), *commands)
        return self.log.requests[-1]


@pytest.fixture
async def cache():
    cache = Cache()
    yield cache
    await cache.injector.close()


async def settle():
    """Runs the callbacks that are ready, and those that they schedule."""
    for _ in range(20):
        await asyncio.sleep(0)


def is_silent(client):
    return not client._reader.has_data() and not client.is_closing()


@pytest.mark.parametrize(
    ("fault", "value", "outcome"), [("drop-request", b"1", "cancelled"), ("drop-response", b"2", "ok")]
)
async def test_a_drop_ends_a_pipeline_after_the_earlier_replies(cache, fault, value, outcome):
    cache.add(f"redis:INCR#2 {fault}")
    assert await run(cache.client(), "INCR a", "INCR a", "INCR a") == [1, CLOSED, CLOSED]
    assert cache.value("a") == value
    assert sorted((each.outcome, str(each.fault)) for each in cache.log.requests) == sorted(
        [("ok", "None"), (outcome, fault), ("cancelled", "None")]
    )
    assert cache.counts() == [(2, 1)]


async def test_a_response_is_dropped_only_after_the_write_is_committed(cache):
    cache.add("redis:INCR drop-response")
    client = cache.client(gate := SlowGate())
    client.send("SET a 1", "INCR a")
    gate.held.pop(0)()
    assert await client.reply() == b"OK"
    await settle()
    assert is_silent(client)
    gate.held.pop(0)()
    assert await client.reply() is CLOSED


async def test_no_message_follows_a_dropped_response(cache):
    cache.add("redis:SUBSCRIBE drop-response")
    client = cache.client(gate := SlowGate())
    client.send("SUBSCRIBE news")
    assert await cache.client()("PUBLISH news text") == 0
    gate.held.pop()()
    assert await client.reply() is CLOSED


@pytest.mark.parametrize("event", ["eof_received", "connection_lost"])
async def test_a_delayed_transaction_is_applied_after_its_client_has_left(cache, event):
    cache.add(f"redis:INCR#1 delay={HOUR}")
    client = cache.client()
    client.can_write_eof = lambda: True
    client.send("MULTI", "INCR a", "INCR a", "EXEC")
    getattr(client._connection, event)(*[None] * (event == "connection_lost"))
    client._connection.check_timeouts(cache.node.clock.monotonic_s() + 2 * ABANDONED_S_MAX)
    await settle()
    assert await cache.client()("SET a 10") == b"OK"
    cache.injector.clear()
    await until(lambda: cache.value("a") == b"12" and client.is_closing())


async def test_a_delayed_command_runs_once_although_the_pipeline_has_become_inactive(cache):
    cache.pipeline.remove(cache.log)
    cache.add(f"redis:INCR delay={HOUR}")
    client = cache.client()
    client.send("INCR a", "GET a")
    await settle()
    assert is_silent(client)
    cache.injector.clear()
    assert [await client.reply(), await client.reply()] == [1, b"1"]
    assert cache.node.keyspace.statistics.commands == 2


async def test_delayed_commands_have_a_size_limit(cache, monkeypatch):
    monkeypatch.setattr("cluster.pipeline.faults.fault.LATE_BYTES_MAX", 100)
    cache.add(f"redis:SET delay={HOUR}")
    first = asyncio.create_task(run(cache.client(), f"SET a {'x' * 100}"))
    await until(lambda: cache.counts() == [(1, 1)])
    await asyncio.wait_for(run(cache.client(), "SET b x"), 5)
    assert (cache.counts(), cache.value("a"), cache.value("b")) == ([(2, 1)], None, b"x")
    cache.injector.clear()
    await first


async def test_a_connection_has_a_limited_number_of_delayed_responses(cache, monkeypatch):
    monkeypatch.setattr("services.cache.requests.injection.DELAYED_REPLIES_MAX", 2, raising=False)
    cache.add(f"redis:INCR delay-response={HOUR}")
    replies = asyncio.create_task(run(cache.client(), *["INCR a"] * 5))
    await until(lambda: cache.value("a") == b"5")
    assert (cache.counts(), replies.done()) == ([(5, 2)], False)
    cache.injector.clear()
    assert await replies == [1, 2, 3, 4, 5]


KEYS = [f"k{number}" for number in range(100)]


@pytest.mark.parametrize(
    ("operation", "commands"),
    [
        ("DEL", [f"DEL {' '.join(KEYS)}"]),
        ("MGET", [f"MGET {' '.join(KEYS)}"]),
        ("EXEC", ["MULTI", *(f"INCR {key}" for key in KEYS), "EXEC"]),
        ("EXEC", ["MULTI", f"DEL {' '.join(KEYS)}", "EXEC"]),
    ],
)
async def test_a_rule_sees_every_key_of_a_request(cache, operation, commands):
    for pattern in ("k16", "k9?", "k100", "k*"):
        cache.add(f"redis:{operation}:{pattern} error")
    request = await cache.last_request(*commands)
    assert cache.counts() == [(1, 1), (1, 0), (0, 0), (1, 0)]
    assert request.resources == tuple(key.encode() for key in (*KEYS[:17], "k90"))
    assert request.has_more_resources


async def test_a_delayed_command_waits_for_capacity(cache):
    cache.add(f"redis:INCR delay={HOUR}")
    gate = SlowGate()
    waiters = []
    gate.holds = False
    gate.call_when_capacity_available = waiters.append
    client = cache.client(gate)
    client.send("INCR a")
    gate.has_capacity = False
    cache.injector.clear()
    await until(lambda: waiters)
    assert cache.value("a") is None
    gate.has_capacity = True
    waiters.pop()()
    assert await client.reply() == 1


async def test_a_delayed_command_is_dropped_with_the_nodes_role(cache):
    cache.add(f"redis:INCR delay={HOUR}")
    client = cache.client()
    client.send("INCR a")
    client._connection.fail()
    cache.injector.clear()
    await settle()
    assert cache.value("a") is None
    assert [(each.outcome, each.fault.is_applied) for each in cache.log.requests] == [("failed", False)]


async def test_a_delayed_pop_does_not_block_for_a_client_that_has_left(cache):
    cache.add(f"redis:BLPOP delay={HOUR}")
    client = cache.client()
    client.send("BLPOP jobs 0")
    client._connection.connection_lost(None)
    cache.injector.clear()
    await until(client.is_closing)
    assert await run(cache.client(), "RPUSH jobs x", "LLEN jobs") == [1, 1]


async def test_delayed_responses_keep_the_order_of_replies_and_messages(cache):
    cache.add(f"redis:INCR:a delay-response={HOUR}")
    cache.add("redis:INCR:b delay-response=1ms")
    client = cache.client()
    await run(client, "HELLO 3", "SUBSCRIBE news")
    client.send("PING", "INCR a", "INCR b", "INCRBY b 5")
    assert await client.reply() == b"PONG"
    assert await run(cache.client(), "GET b", "PUBLISH news text") == [b"6", 1]
    await until(lambda: client._connection._faults._backlog.delays[1].done())
    await settle()
    assert is_silent(client)
    cache.injector.clear()
    assert [await client.reply() for _ in range(4)] == [1, 1, 6, [b"message", b"news", b"text"]]
    assert await client("PING") == b"PONG"


@pytest.mark.parametrize("command", ["CLIENT KILL USER ann", "ACL DELUSER ann"])
async def test_a_delayed_response_does_not_keep_a_killed_connection_open(cache, command):
    admin = cache.client()
    client = cache.client()
    await admin("ACL SETUSER ann on nopass ~* &* +@all")
    await run(client, "HELLO 3 AUTH ann any", "SUBSCRIBE news")
    cache.add(f"redis:GET delay-response={HOUR}")
    client.send("GET a")
    assert await admin(command) == 1
    assert client.is_closing()
    await admin("PUBLISH news text")
    cache.injector.clear()
    await settle()
    assert await client.reply() is CLOSED


async def test_a_delayed_response_still_waits_for_the_commit(cache):
    cache.add("redis:INCR delay-response=1ms")
    client = cache.client(gate := SlowGate())
    client.send("INCR a")
    await until(lambda: gate.held)
    assert is_silent(client)
    gate.held.pop()()
    assert await client.reply() == 1


@pytest.mark.parametrize(("fault", "reply"), [("drop-response", CLOSED), ("delay-response=1ms", [b"jobs", b"x"])])
async def test_a_blocked_command_gets_its_fault_when_it_is_served(cache, fault, reply):
    cache.add(f"redis:BLPOP {fault}")
    client = cache.client()
    client.send("BLPOP jobs 0")
    await settle()
    assert is_silent(client)
    assert await run(cache.client(), "RPUSH jobs x", "LLEN jobs") == [1, 0]
    assert await client.reply() == reply
    assert cache.counts() == [(1, 1)]


async def test_commands_stay_ordered_while_another_node_numbers_them(cache):
    cache.add("redis:INCR#2 delay=1ms", is_counted_remotely=True)
    client = cache.client()
    client.send("INCR a", "GET a", "INCR a", "INCR a")
    await settle()
    assert is_silent(client)
    cache.claims.put_nowait(Claim(is_hit=False, is_exhausted=False))
    cache.claims.put_nowait(Claim(is_hit=True, is_exhausted=True))
    assert [await client.reply() for _ in range(4)] == [1, b"1", 2, 3]
    assert [str(each.fault) for each in cache.log.requests] == ["None", "None", "delay=0.001s", "None"]
    assert cache.counts() == [(3, 1)]


async def test_a_command_that_waits_for_its_slot_is_counted_once(cache):
    cache.add("redis:INCR#1 drop-response")
    cache.node.keyspace.served_shards = bytes(SHARDS) + b"\1"
    client = cache.client(is_cluster=True)
    client.send("INCR a")
    cache.node.retry_paused_commands()
    assert cache.counts() == [(0, 0)]
    cache.node.keyspace.served_shards = None
    cache.node.retry_paused_commands()
    assert await client.reply() is CLOSED
    assert (cache.value("a"), cache.counts(), len(cache.log.requests)) == (b"1", [(1, 1)], 1)


async def test_a_command_is_not_restarted_if_its_connection_closes_as_its_slot_arrives(cache):
    cache.injector.record_kinds(is_wanted=True)
    cache.node.keyspace.served_shards = bytes(SHARDS) + b"\1"
    client = cache.client(is_cluster=True)
    client.send("BLPOP jobs 0")
    cache.node.keyspace.served_shards = None
    cache.node.retry_paused_commands()
    client._connection.fail()
    await settle()
    assert [each.outcome for each in cache.log.requests] == ["failed"]
    assert await run(cache.client(), "RPUSH jobs x", "LLEN jobs") == [1, 1]


async def test_rejected_and_internal_commands_are_not_counted(cache):
    client = cache.client(is_cluster=True)
    internal = cache.client()
    await run(client, "ACL SETUSER ann on nopass ~a* +@all", "AUTH ann any")
    cache.add("redis:* drop-request")
    commands = "GET", "GET b", "NONSENSE", "CLIENT NONSENSE", "EXEC", "MGET a1 a2", "SORT a NONSENSE"
    assert await run(client, *commands) == ["ERR", "NOPERM", "ERR", "ERR", "ERR", "CROSSSLOT", "ERR"]
    assert (await run(internal, "HELLO 2 SETNAME orrery-internal", "PING"))[1] == b"PONG"
    assert cache.counts() == [(0, 0)]


async def test_commands_without_a_reply_get_only_faults_of_the_request(cache):
    client = cache.client()
    client.send("CLIENT REPLY SKIP")
    cache.add("redis:INCR error")
    cache.add("redis:INCR delay=1ms")
    client.send("INCR a")
    assert await client("GET a") == b"1"
    assert cache.counts() == [(0, 0), (1, 1)]


WRITE_ERRORS = "LOADING BUSY READONLY OOM NOREPLICAS MISCONF MASTERDOWN"


@pytest.mark.parametrize(
    ("commands", "is_cluster", "codes"),
    [
        ("GET a", False, "LOADING BUSY MASTERDOWN"),
        ("SET a 1", False, WRITE_ERRORS),
        ("DEL a b", False, WRITE_ERRORS.replace(" OOM", "")),
        ("PUBLISH news text", False, "BUSY"),
        ("MULTI", False, ""),
        ("MULTI;GET a;EXEC", False, "LOADING BUSY MASTERDOWN"),
        ("MULTI;SET a 1;EXEC", False, WRITE_ERRORS),
        ("EVAL return 0", False, "LOADING BUSY"),
        ("EVALSHA 0 0", False, "LOADING BUSY NOSCRIPT"),
        ("MULTI;EVALSHA 0 0", False, "LOADING BUSY"),
        ("GET a", True, "LOADING BUSY CLUSTERDOWN"),
        ("MSET {a}1 1 {a}2 2", True, "LOADING BUSY OOM NOREPLICAS MISCONF CLUSTERDOWN TRYAGAIN"),
        ("MULTI;GET {a}1;GET {a}2;EXEC", True, "LOADING BUSY CLUSTERDOWN TRYAGAIN"),
        ("PING", True, "LOADING BUSY MASTERDOWN"),
    ],
)
async def test_errors_apply_only_where_redis_returns_them(cache, commands, is_cluster, codes):
    request = await cache.last_request(*commands.split(";"), is_cluster=is_cluster)
    declared = cache.support.error_codes(request.operation, "error")
    assert [code for code in declared if cache.support.error_applies(request, code)] == codes.split()
    assert ("error" in request.fault_kinds) == bool(codes)


async def test_a_named_error_skips_the_requests_that_cannot_get_it(cache):
    cache.add("redis:EXEC#1 error=OOM")
    client = cache.client()
    assert (await run(client, "MULTI", "GET a", "EXEC"))[-1] == [None]
    assert await run(client, "WATCH a", "MULTI", "SET a 1", "EXEC", "GET a") == [
        b"OK",
        b"OK",
        b"QUEUED",
        "EXECABORT",
        None,
    ]
    assert not cache.node.keyspace.watchers


async def test_coverage_has_every_error_and_no_error_after(cache):
    coverage = cache.injector.coverage(Rule.parse("redis:* error"))
    assert set(coverage.codes) == set(MESSAGES)
    assert coverage.kinds == ["drop-request", "drop-response", "error", "delay", "delay-response", "partial"]


async def test_invalid_arguments_do_not_break_the_description_of_any_command(cache, caplog):
    cache.add("redis:* drop-request")
    for command in iter_all_commands():
        words = command.name.split("|")
        if cache.support.kinds(cache.node.requests.operation_of([word.encode() for word in words])):
            for filler, more in ("1", 0), ("x", 0), ("-3", 2), ("LIMIT", 1):
                count = min(command.words_min + more, command.words_max) - len(words)
                reply = await cache.client()(" ".join([*words, *[filler] * count]))
                assert reply is CLOSED or (words[0], reply) in {("exec", "ERR"), ("discard", "ERR")}, command.name
    assert not [each for each in caplog.records if each.levelname == "ERROR"]


async def test_a_compact_collection_has_no_empty_page(cache):
    client = cache.client()
    await run(client, "SADD small a", f"SADD large {'x' * 100}")
    cache.add("redis:*SCAN partial")
    assert await client("SSCAN small 0") == [b"0", [b"a"]]
    assert await client("SSCAN missing 0") == [b"0", []]
    assert await run(client, "HSCAN large 0", "SSCAN large 0 NONSENSE", "SSCAN large x") == ["WRONGTYPE", "ERR", "ERR"]
    assert cache.counts() == [(2, 0)]
    cursor, members = await client("SSCAN large 0")
    assert (0 < int(cursor) < 2**31, members) == (True, [])
    assert await client(f"SSCAN large {int(cursor)}") == [b"0", [b"x" * 100]]


READ = "drop-response error delay-response"
WRITE = "drop-request drop-response error delay delay-response"


@pytest.mark.parametrize(
    ("commands", "worthwhile", "is_idempotent", "expiry_s"),
    [
        *((each, "", True, 0) for each in ("HELLO 3", "SELECT 1", "CLIENT SETNAME a", "PING", "INFO", "MULTI")),
        ("GET a", READ, True, 0),
        ("WATCH a", "drop-response delay-response", True, 0),
        ("SET a 1", WRITE, True, 0),
        ("SET EX 5", WRITE, True, 0),
        ("SET a 1 NX PX 1500", WRITE, True, 1.5),
        ("SET a 1;SET a 1 NX PX 1500", WRITE, True, 0),
        ("SETEX a 7 1", WRITE, True, 7),
        ("SET a 1;EXPIRE a 3", WRITE, True, 3),
        ("EXPIRE a 3", WRITE, True, 0),
        ("SET a 1;PEXPIREAT a 1", WRITE, True, 0),
        ("HSETEX h EX 4 FIELDS 1 PX 9", WRITE, True, 4),
        ("MSETEX 1 a 1 EX 2", WRITE, True, 2),
        ("INCR a", WRITE, False, 0),
        ("PUBLISH news text", WRITE, False, 0),
        ("ZADD z 1 INCR", WRITE, True, 0),
        ("ZADD z NX INCR 1 a", WRITE, False, 0),
        ("XADD s MAXLEN ~ 5 * f v", WRITE, False, 0),
        ("XADD s 1-1 f *", WRITE, True, 0),
        ("LTRIM l 0 9", WRITE, True, 0),
        ("LTRIM l 1 -1", WRITE, False, 0),
        ("RPUSH l x;LPOP l", WRITE, False, 0),
        ("LPOP l", "", True, 0),
        ("BLPOP l 0.001", "", True, 0),
        ("SET a 1;SCAN 0", READ + " partial", True, 0),
        ("SET a 1;SCAN 0 MATCH b", READ, True, 0),
        ("MULTI;SET a 1 EX 5", "", True, 0),
        ("MULTI;GET a;EXEC", READ, True, 0),
        ("MULTI;INCR a;EXPIRE a 9;SET b 1 EX 2;EXEC", WRITE, False, 2),
        ("EVALSHA 0 0", "", True, 0),
        (eval_command("return redis.call('GET','a')"), READ, True, 0),
        *(
            (eval_command(f"return redis.call({call})"), READ, True, 0)
            for call in ("'LPOP','l'", "'LPOP','l',2", "'SPOP','s',2", "'ZPOPMIN','z'")
        ),
        ("RPUSH l 1;" + eval_command("return redis.call('LPOP','l')"), WRITE, False, 0),
        (eval_command("return redis.call('SET','a',1,'PX',500)"), WRITE, True, 0.5),
        ("MULTI;" + eval_command("return redis.call('INCR','a')") + ";EXEC", WRITE, False, 0),
    ],
)
async def test_hints(cache, commands, worthwhile, is_idempotent, expiry_s):
    request = await cache.last_request(*commands.split(";"))
    support = cache.support
    kinds = [kind for kind in worthwhile_kinds(support, request) if kind not in BASE_KINDS]
    assert (kinds, support.is_idempotent(request), support.expiry_s(request)) == (
        worthwhile.split(),
        is_idempotent,
        expiry_s,
    )


async def test_a_script_has_one_identity_however_it_is_sent(cache):
    async def identities(*commands):
        return [cache.support.identity(await cache.last_request(*each.split(";"))) for each in commands]

    digest = sha1(b"return(1)", usedforsecurity=False).hexdigest()
    calls = ["EVAL return(1) 0", "EVAL_RO return(1) 0 a", f"EVALSHA {digest.upper()} 0", f"EVALSHA_RO {digest} 0"]
    transactions = [f"MULTI;{call};EXEC" for call in calls]
    assert len(set(await identities(*calls))) == 1
    assert len(set(await identities(*transactions))) == 1
    assert len(set(await identities("FCALL f 0", "FCALL_RO f 0 a"))) == 1
    others = ["EVAL return(2) 0", "MULTI;EVAL return(2) 0;EXEC", "MULTI;INCR a;EXEC", "FCALL f 0", "FCALL g 0", "GET a"]
    distinct = [calls[0], transactions[0], *others]
    assert len(set(await identities(*distinct))) == len(distinct)


@pytest.mark.parametrize(
    ("command", "block_s"),
    [
        ("BLPOP l 1.5", 1.5),
        ("BLMOVE l m LEFT LEFT 0", 0),
        ("BLMPOP 2 1 l LEFT", 2),
        ("XREAD block 250 STREAMS s 0", 0.25),
        ("XREAD STREAMS s 0", None),
        ("BLPOP l soon", None),
        ("LPOP l", None),
    ],
)
async def test_a_blocking_read_has_its_timeout_as_a_hint(cache, command, block_s):
    request = await cache.last_request("RPUSH l 1", "XADD s * a 1", command)
    assert cache.support.block_s(request) == block_s
