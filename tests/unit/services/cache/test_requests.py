"""The Redis protocol in the request pipeline: the log's entries, the shared metrics, and the audit log."""

import asyncio
from collections import Counter
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

from runtime.real import EventLoopNet
from services.cache.commands.table import BlockOnKeys, iter_all_commands
from services.cache.node import Node
from services.cache.protocol.client import Client as NetworkClient
from services.cache.protocol.reply import EncodedReply
from services.cache.replication import relay
from services.cache.requests.protocol import RedisProtocol
from services.cache.server.port import CachePort
from services.cache.server.sentinel import Sentinel
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline
from tests.unit.free_ports import free_port
from tests.unit.services.cache import test_shared_users
from tests.unit.services.cache.client import ManualClock, SeededRandomness
from tests.unit.services.cache.test_port import SlowGate
from tests.unit.services.cache.test_shared_users import CLOSED, OWN, Client
from tests.waiting import until


class Cache:
    """A cache node with a pipeline."""

    def __init__(self, *, is_recording=True):
        self.registry = CollectorRegistry()
        self.pipeline = new_pipeline(self.registry)
        self.node = Node(ManualClock(), SeededRandomness(), requests=RedisProtocol(self.pipeline))
        self.port = CachePort(None, "127.0.0.1:1", self.node)
        self.log = Recorder(self.pipeline) if is_recording else None

    def samples(self, name):
        return [sample for family in self.registry.collect() for sample in family.samples if sample.name == name]

    def totals(self):
        return {
            (each.labels["operation"], each.labels["outcome"], each.labels["code"]): each.value
            for each in self.samples("orrery_requests_total")
        }


@pytest.fixture
def cache():
    return Cache()


async def run(client, *commands):
    client.send(*commands)
    return [await client.reply() for _ in commands]


def eval_command(script, *keys):
    return " ".join(["EVAL", script.replace(" ", "--[[]]"), str(len(keys)), *keys])


MIXED = (
    ("SET a 1", "SET", [b"a"], "ok", ""),
    ("get a", "GET", [b"a"], "ok", ""),
    ("MSET b x c y", "MSET", [b"b", b"c"], "ok", ""),
    ("LPUSH a x", "LPUSH", [b"a"], "rejected", "WRONGTYPE"),
    ("HSET h f", "HSET", [b"h"], "rejected", "ERR"),
    ("SORT a NONSENSE", "SORT", [b"a"], "rejected", "ERR"),
    ("CLIENT SETNAME app", "CLIENT|SETNAME", [], "ok", ""),
    ("CLIENT NONSENSE", "CLIENT", [], "rejected", "ERR"),
    ("NONSENSE a", "unknown", [], "rejected", "ERR"),
    ("json.get a", "unknown", [b"JSON.GET"], "rejected", "ERR"),
    ("PUBLISH news text", "PUBLISH", [b"news"], "ok", ""),
    ("MULTI", "MULTI", [], "ok", ""),
    ("INCR a", "INCR", [b"a"], "received", ""),
    ("SADD b x", "SADD", [b"b"], "received", ""),
    ("EXEC", "EXEC", [b"a", b"b"], "partial", "WRONGTYPE"),
    ("MULTI", "MULTI", [], "ok", ""),
    ("GET", "GET", [], "rejected", "ERR"),
    ("GET c", "GET", [b"c"], "received", ""),
    ("EXEC", "EXEC", [b"c"], "rejected", "EXECABORT"),
    ("WATCH c", "WATCH", [b"c"], "ok", ""),
    ("SET c z", "SET", [b"c"], "ok", ""),
    ("MULTI", "MULTI", [], "ok", ""),
    ("DEL e", "DEL", [b"e"], "received", ""),
    ("EXEC", "EXEC", [b"e", b"c"], "rejected", "watch_conflict"),
    (eval_command("return redis.call('GET',KEYS[1])", "a"), "EVAL", [b"a"], "ok", ""),
    (eval_command("return {err='CHOSEN'}"), "EVAL", [], "rejected", "other"),
    ("CONFIG RESETSTAT", "CONFIG|RESETSTAT", [], "ok", ""),
    ("GET a", "GET", [b"a"], "ok", ""),
    ("BLPOP jobs 0.001", "BLPOP", [b"jobs"], "ok", ""),
    ("AUTH nobody guess", "AUTH", [], "denied", "WRONGPASS"),
    ("CONFIG SET maxmemory 1", "CONFIG|SET", [], "ok", ""),
    ("SET d 1", "SET", [b"d"], "failed", "OOM"),
    ("SUBSCRIBE news", "SUBSCRIBE", [b"news"], "ok", ""),
    ("UNSUBSCRIBE news", "UNSUBSCRIBE", [b"news"], "ok", ""),
)


async def test_each_command_of_a_pipeline_is_one_entry(cache):
    await run(Client(cache), *(each[0] for each in MIXED))
    assert cache.log.summary() == [each[1:] for each in MIXED]
    assert {(each.connection, each.user) for each in cache.log.requests} == {("127.0.0.1:2", "")}
    assert cache.log.requests[0].operation.span_name == "redis.SET"
    assert [each.is_write for each in cache.log.requests if each.operation.name == "EXEC"] == [True, False, True]
    assert [each.operation.name for each in cache.log.requests if each.is_long_poll] == ["BLPOP"]


@pytest.mark.parametrize("is_recording", [False, True])
async def test_metrics_count_the_same_requests_as_the_log_despite_resetstat(is_recording):
    cache = Cache(is_recording=is_recording)
    client = Client(cache)
    for command, *_ in MIXED[:3]:
        await client(command)
        cache.totals()
    await run(client, *(each[0] for each in MIXED[3:]))
    assert cache.totals() == Counter((operation, outcome, code) for _, operation, _, outcome, code in MIXED)


async def test_sampled_latencies_are_weighted_by_requests():
    cache = Cache(is_recording=False)
    client = Client(cache)
    for total in (100, 200):
        await run(client, *["GET a", "STRLEN a"] * 100)
        counts = {each.labels["operation"]: each.value for each in cache.samples("orrery_request_seconds_count")}
        assert counts == {"GET": total, "STRLEN": total}
    assert cache.node.keyspace.statistics.usages["get"].timed < 10


def test_fast_paths_step_aside_only_while_the_pipeline_is_active(cache):
    assert not cache.node.fast_paths
    cache.pipeline.remove(cache.log)
    assert cache.node.fast_paths


def test_operations_are_classified_as_reads_and_writes(cache):
    is_write = {each.name: each.is_write for each in cache.pipeline.protocol("redis").operations}
    assert set(is_write) == {"unknown", *(command.name.upper() for command in iter_all_commands())}
    assert all(is_write[name] for name in ("SET", "BLPOP", "EVAL", "PUBLISH", "CONFIG|SET", "ACL|SETUSER"))
    assert not any(is_write[name] for name in ("GET", "PFCOUNT", "EVAL_RO", "SUBSCRIBE", "CONFIG|GET", "AUTH"))


@pytest.mark.parametrize(
    "commands",
    [
        ["AUTH hunter2"],
        ["AUTH hunter2 user"],
        ["AUHT user hunter2"],
        ["hunter"],
        ["HELLO 3 AUTH hunter2"],
        ["HELLO 3 hunter2"],
        ["ACL SETUSER bob <hunter2"],
        ["ACL SETUSER bob (>hunter2"],
        ["ACL hunter2"],
        ["ACL DRYRUN default hunter2"],
        ["CONFIG SET hunter2 requirepass"],
        ["IMPORT APPLY AUHT hunter2"],
        ["MULTI", "ACL SETUSER bob hunter2", "EXEC"],
        ["ACL SETUSER default resetkeys ~a", "RESET", "MIGRATE 127.0.0.1 1 hunter2"],
    ],
)
async def test_passwords_do_not_reach_the_log(cache, commands):
    await run(Client(cache), *commands)
    assert cache.log.requests[-1].message
    assert "hunter" not in repr([vars(each) for each in cache.log.requests]).lower()


async def test_a_misplaced_auth_option_of_migrate_is_not_a_resource(cache):
    client = Client(cache)
    await client("ACL SETUSER default resetkeys ~a ~AUTH")
    client._connection.data_received(b'MIGRATE 127.0.0.1 1 "" 0 10 KEYS a AUTH hunter2\r\n')
    assert await client.reply() == "NOPERM"
    assert cache.log.summary()[-1] == ("MIGRATE", [b"a"], "denied", "NOPERM")
    assert cache.log.requests[-1].denial == "migrate: key (redacted)"


async def test_a_blocked_command_finishes_at_wake_up_or_disconnect(cache):
    served = Client(cache)
    gone = Client(cache)
    served.send("BLPOP jobs 0")
    gone.send("BLPOP jobs 0", "GET parsed")
    gone.send("GET unparsed")
    assert not cache.log.requests
    await Client(cache)("RPUSH jobs 1")
    await served.reply()
    gone._connection.connection_lost(None)
    await until(lambda: len(cache.log.requests) == 5)
    assert sorted(cache.log.summary()) == [
        ("BLPOP", [b"jobs"], "cancelled", ""),
        ("BLPOP", [b"jobs"], "ok", ""),
        ("GET", [b"parsed"], "cancelled", ""),
        ("GET", [b"unparsed"], "cancelled", ""),
        ("RPUSH", [b"jobs"], "ok", ""),
    ]


async def test_a_command_that_blocked_before_the_log_started_is_reported():
    cache = Cache(is_recording=False)
    worker = Client(cache)
    worker.send("BLPOP jobs 0")
    log = Recorder(cache.pipeline)
    await Client(cache)("RPUSH jobs 1")
    await worker.reply()
    assert [each[0] for each in log.summary()] == ["RPUSH", "BLPOP"]


async def test_a_paused_command_is_one_entry_with_its_final_reply(cache):
    admin = Client(cache)
    client = Client(cache)
    await run(admin, "SET a 1", "CLIENT PAUSE 60000 WRITE")
    client.send("LPUSH a x")
    await admin("CLIENT UNPAUSE")
    assert await client.reply() == "WRONGTYPE"
    assert cache.log.summary()[2:] == [("CLIENT|UNPAUSE", [], "ok", ""), ("LPUSH", [b"a"], "rejected", "WRONGTYPE")]


async def test_a_suppressed_error_is_reported(cache):
    client = Client(cache)
    client.send("CLIENT REPLY OFF", "SET a x", "INCR a")
    assert await client("CLIENT REPLY ON") == b"OK"
    assert [each[2] for each in cache.log.summary()] == ["ok", "ok", "rejected", "ok"]


async def test_a_request_finishes_when_replication_releases_or_loses_its_reply(cache):
    gate = cache.port.gate = SlowGate()
    client = Client(cache)
    client.send("SET a 1")
    client.send("SET b 1", "INCR a b")
    assert not cache.log.requests
    gate.held.pop(0)()
    assert cache.log.summary() == [("SET", [b"a"], "ok", "")]
    cache.port.abort_connections()
    assert cache.log.summary()[1:] == [("SET", [b"b"], "failed", ""), ("INCR", [b"a"], "failed", "")]


@pytest.mark.parametrize("command", ["QUIT", "CLIENT KILL SKIPME no TYPE normal"])
async def test_commands_after_the_end_of_a_connection_are_cancelled(cache, command):
    assert (await run(Client(cache), command, "GET a"))[1] is CLOSED
    assert sorted(each[2] for each in cache.log.summary()) == ["cancelled", "ok"]


@pytest.mark.parametrize("data", [b"*1\r\nx\r\n", b"*2\r\n$3\r\nGET\r\n:1\r\n", b"*1\r\n:1\r\n"])
async def test_a_protocol_error_is_an_unknown_request(cache, data):
    client = Client(cache)
    client._connection.data_received(data)
    assert await client.reply() == "ERR"
    assert cache.log.summary() == [("unknown", [], "rejected", "ERR")]
    assert cache.totals() == {("unknown", "rejected", "ERR"): 1}


async def test_the_error_of_a_forwarded_command_is_read_from_the_primary_s_reply(cache, monkeypatch):
    reply = asyncio.get_running_loop().create_future()
    monkeypatch.setattr(cache.node, "run", lambda *_: BlockOnKeys((), 0, reply=reply))
    cache.port.cluster = SimpleNamespace
    client = Client(cache)
    client.send("FLUSHALL NONSENSE")
    reply.set_result(EncodedReply(b"-ERR syntax error\r\n"))
    assert await client.reply() == "ERR"
    assert cache.log.summary() == [("FLUSHALL", [], "rejected", "ERR")]
    assert cache.totals() == {("FLUSHALL", "rejected", "ERR"): 1}


async def test_sentinel_commands_are_requests(cache):
    topology = SimpleNamespace(primary_id=0, own_id=1, endpoint=lambda *_: None)
    client = Client(SimpleNamespace(port=CachePort(None, "127.0.0.1:1", Sentinel(cache.node, topology, "mymaster"))))
    await run(client, "PING", "SENTINEL myid", "SENTINEL nonsense", "CONFIG SET requirepass hunter2")
    expected = [("PING", "ok", ""), ("SENTINEL|MYID", "ok", "")]
    expected += [("SENTINEL", "rejected", "ERR"), ("CONFIG|SET", "rejected", "ERR")]
    assert [(operation, outcome, code) for operation, _, outcome, code in cache.log.summary()] == expected
    assert cache.totals() == Counter(expected)
    assert cache.log.requests[-1].message == "ERR unknown command 'CONFIG'"


async def test_a_follower_without_a_primary_reports_the_first_command(cache, monkeypatch):
    monkeypatch.setattr(relay, "PRIMARY_WAIT_S", 60.0)
    relays = relay.PrimaryRelays(EventLoopNet(), lambda: None)
    number = free_port()
    port = CachePort(EventLoopNet(), f"127.0.0.1:{number}", cache.node, route=relays.route_client)
    await port.start()
    reader, writer = await asyncio.open_connection("127.0.0.1", number)
    writer.write(b"SET a 1\r\n")
    await until(lambda: any(each._early_input for each in relays.open))
    relays.reject_waiting_clients()
    assert await reader.readline() == relay.NO_PRIMARY
    assert cache.log.summary() == [("SET", [b"a"], "failed", "CLUSTERDOWN")]
    writer.close()
    await port.stop(0)


async def test_orrery_s_own_client_claims_to_be_internal_from_its_first_command(cache):
    number = free_port()
    port = CachePort(EventLoopNet(), f"127.0.0.1:{number}", cache.node)
    await port.start()
    for token, is_internal in (("", True), ("token", True), ("", False)):
        _, client = await EventLoopNet().connect(NetworkClient, "127.0.0.1", number)
        await client.log_in(token, is_internal=is_internal)
        await client.execute(("DBSIZE",))
        client.close()
    assert [each.claims_internal for each in cache.log.requests] == [True] * 4 + [False]
    await port.stop(0)


@pytest.mark.parametrize("is_recording", [False, True])
async def test_each_denial_is_audited_once(is_recording, caplog):
    cache = test_shared_users.Cache()
    ann = await cache.log_in("ann", OWN)
    log = Recorder(cache.pipeline) if is_recording else None
    await run(ann, "GET b:1", eval_command("return redis.call('GET','b:2')"), "SORT a:1 BY *", "AUTH ann wrong")
    ann.send("BLPOP a:jobs 0")
    cache.users.set_user("ann")
    assert await ann.reply() is CLOSED
    await asyncio.sleep(0)
    audited = [each for each in caplog.records if hasattr(each, "audit")]
    assert [(each.audit, each.user, getattr(each, "operation", "")) for each in audited] == [
        ("request denied", "ann", "GET"),
        ("request denied", "ann", "GET"),
        ("request denied", "ann", "SORT"),
        ("login failed", "ann", ""),
        ("request denied", "ann", "unknown"),
    ]
    if log is not None:
        assert [(each.operation.name, each.user, each.outcome, bool(each.denial)) for each in log.requests] == [
            (operation, "ann", "denied", True) for operation in ("GET", "EVAL", "SORT", "AUTH", "BLPOP")
        ]


@pytest.mark.parametrize("user", ["default", "root"])
async def test_a_restricted_acl_user_cannot_claim_to_be_internal(cache, user):
    client = Client(cache)
    await run(client, f"ACL SETUSER {user} reset on nopass ~a +get +@connection", f"AUTH {user} any")
    assert await run(client, "CLIENT SETNAME orrery-internal", "GET a") == [b"OK", None]
    assert not any(each.claims_internal for each in cache.log.requests)


@pytest.mark.parametrize(
    ("unrecorded", "resources", "is_write"),
    [(["GET b"], [b"a", b"b"], True), (["EXEC", "MULTI", "GET b"], [b"b"], False)],
)
async def test_exec_names_its_own_keys_if_the_log_restarts_in_a_transaction(cache, unrecorded, resources, is_write):
    client = Client(cache)
    await run(client, "MULTI", "SET a 1")
    cache.pipeline.remove(cache.log)
    await run(client, *unrecorded)
    cache.pipeline.install(cache.log)
    await client("EXEC")
    assert cache.log.summary()[-1] == ("EXEC", resources, "ok", "")
    assert cache.log.requests[-1].is_write == is_write


async def test_requests_are_bounded_while_replies_wait_for_replication(cache):
    gate = cache.port.gate = SlowGate()
    client = Client(cache)
    client.send("SET a 1", "CLIENT REPLY OFF")
    for _ in range(100):
        client.send(*["GET a"] * 100)
        await asyncio.sleep(0)
    assert cache.node.keyspace.statistics.commands < 4200
    gate.held.pop()()
    await until(lambda: len(cache.log.requests) == 10_002)


async def test_a_request_does_not_keep_a_large_key(cache):
    await Client(cache)("GET " + "k" * 100_000)
    assert cache.log.requests[0].resources == (b"k" * 257,)
