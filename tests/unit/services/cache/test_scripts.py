import asyncio
import re
from typing import Any

import pytest

from services.cache.commands.server_state import dump_server_state, restore_server_state
from services.cache.commands.table import lookup_command
from services.cache.keyspace.database import Effect
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.replication.change_history import encode_effects
from services.cache.replication.roles import Event
from services.cache.replication.state import CacheState, Effects
from services.cache.scripts import busy_scripts, script_cache
from services.cache.scripts.interpreter import sha1_hex
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness

UNLOCK = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"

PACKED = bytes.fromhex("01 d0df ce00011170 cf0000010000000000 cb3fb999999999999a ca3f000000 a161 91c3 81a16101")


def test_a_lock_is_released_by_its_holder_only(client: Client) -> None:
    client("SET", "lock", "mine")
    digest = client("SCRIPT", "LOAD", UNLOCK)
    assert client("EVALSHA", digest, 1, "lock", "theirs") == 0
    assert client("EVALSHA", digest.upper(), 1, "lock", "mine") == 1
    assert client("EXISTS", "lock") == 0


def test_eval_replicates_script_load(client: Client) -> None:
    effects: list[Effect] = []
    keep = client.node.journal
    assert keep is not None

    def record_effects(new: list[Effect]) -> None:
        effects.extend(new)
        keep(new)

    client.node.journal = record_effects
    script = b"return redis.call('incr', 'a')"
    client("EVAL", script, 0)
    assert effects == [(0, (b"SCRIPT", b"LOAD", script, b"EVICTABLE")), (0, [b"incr", b"a"])]


@pytest.mark.parametrize(
    ("script", "reply"),
    [
        ("return {1, 2.7, -1.7, 'a', {ok='fine'}, false, true, nil, 3}", [1, 2, -1, b"a", "fine", None, 1]),
        ("return {1e300, 0/0}", [-(2**63)] * 2),
        ("return redis.call('mget', 'string', 'none')", [b"text", None]),
        ("return redis.call('mget', 'string', 'none')[2] == false", 1),
        ("redis.setresp(3) return redis.call('get', 'none') == nil", True),
        ("redis.setresp(3) return redis.call('hgetall', 'hash')", {b"field": b"value"}),
        ("return redis.call('hgetall', 'hash')", [b"field", b"value"]),
        ("return redis.call('set', 'a', 1.5).ok", b"OK"),
        ("return redis.pcall('incr', 'string').err", b"ERR value is not an integer or out of range"),
        ("return select(2, pcall(redis.call, 'incr', 'string'))", b"ERR value is not an integer or out of range"),
        ("return redis.call('blpop', 'none', 0)", None),
        ("return redis.sha1hex('')", b"da39a3ee5e6b4b0d3255bfef95601890afd80709"),
        ("return {double=3}", 3.0),
        ("return redis.REDIS_VERSION_NUM >= 0x070000", 1),
        ("return loadstring('return KEYS')()", []),
        ("return loadstring(string.dump(function() return 1 end)) == nil", 1),
        ("return redis.acl_check_cmd('get', 'a')", 1),
        ("local names = {} for name in pairs(os) do table.insert(names, name) end return names", [b"clock"]),
        ("local a = {} for i = 1, 7999 do a[i] = i end return redis.call('rpush', 'list', unpack(a))", 7999),
    ],
)
def test_values_are_converted_as_in_redis(client: Client, script: str, reply: object) -> None:
    client("SET", "string", "text")
    client("HSET", "hash", "field", "value")
    got = client("EVAL", script, 0)
    assert (got, type(got)) == (reply, type(reply))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "refusal"),
    [
        ("redis.call('lpush', 'string', 1)", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("redis.call()", "ERR Please specify at least one argument for this redis lib call"),
        ("redis.call('get', {})", "ERR Lua redis lib command arguments must be strings or integers"),
        ("redis.call('nosuch')", "ERR Unknown Redis command called from script"),
        ("redis.call('get')", "ERR Wrong number of args calling Redis command from script"),
        ("redis.call('multi')", "ERR This Redis command is not allowed from script"),
        ("return a", "ERR user_script:1: Script attempted to access nonexistent global variable 'a'"),
        ("return python", "ERR user_script:1: Script attempted to access nonexistent global variable 'python'"),
        ("a = 1", "ERR user_script:1: Attempt to modify a readonly table"),
        ("redis.call = 1", "ERR user_script:1: Attempt to modify a readonly table"),
        ("rawset(redis, 'call', 1)", "ERR user_script:1: Attempt to modify a readonly table"),
        ("pairs()", "ERR user_script:1: bad argument #1 to 'pairs' (table expected, got no value)"),
        ("redis.call('cluster', 'reset')", "ERR This Redis command is not allowed from script"),
        ("getmetatable('').__index = 1", "ERR user_script:1: Attempt to modify a readonly table"),
        ("error('no')", "ERR user_script:1: no"),
        ("string.find(false, 'a')", "ERR user_script:1: bad argument #1 to 'find' (string expected, got boolean)"),
        ("unpack({1, 2, 3}, 0, 2147483647)", "ERR user_script:1: too many results to unpack"),
        ("unpack({}, -2147483648, 2147483647)", "ERR user_script:1: too many results to unpack"),
        ("table.insert({1}, -2147483648, 1)", "ERR user_script:1: position out of bounds"),
        ("table.insert({1}, 2147483648, 1)", "ERR user_script:1: position out of bounds"),
        ("unpack({}, 1, 9000)", "ERR user_script:1: too many results to unpack"),
        ("unpack({1}, -2147483647)", "ERR user_script:1: too many results to unpack"),
    ],
)
def test_script_errors_match_redis(client: Client, script: str, refusal: str) -> None:
    client("SET", "string", "text")
    digest = client("SCRIPT", "LOAD", script).decode()
    with pytest.raises(CommandError) as refused:
        client("EVAL", script, 0)
    assert str(refused.value) == f"{refusal} script: {digest}, on @user_script:1."


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "reply"),
    [
        ("""return cjson.encode({1, 1.5, {a='x/"\\n'}, {}, cjson.null})""", rb'[1,1.5,{"a":"x\/\"\n"},{},null]'),
        ("return cjson.decode('[\"\\\\u00e9\\\\ud83d\\\\ude00\", true, null, -2e1]')", ["é😀".encode(), 1, None, -20]),
        ('return cjson.decode(\'{"a": {"b": [7]}}\').a.b', [7]),
        ("return cmsgpack.pack(1, -33, 70000, 2^40, 0.1, 0.5, 'a', {true}, {a=1})", PACKED),
        (
            "return {cmsgpack.unpack(cmsgpack.pack(-129, -2^40, 2^33, 'a', {1, {2}}))}",
            [-129, -(2**40), 2**33, b"a", [1, [2]]],
        ),
        ("return {cmsgpack.unpack_limit(cmsgpack.pack(1, 2, 3), 1, 1)}", [2, 2]),
        (
            "return {bit.band(255, 15), bit.bnot(0), bit.lshift(1, 31), bit.rol(0x12345678, 8)}",
            [15, -1, -(2**31), 0x34567812],
        ),
        ("return bit.tohex(65535, -2147483648)", b"0000FFFF"),
        ("return struct.pack('>I2hsc2', 1, -2, 'zs', 'abc')", b"\x00\x01\xff\xfezs\x00ab"),
        ("return {struct.unpack('bc0!4i', struct.pack('bc0!4i', 3, 'abc', 7))}", [b"abc", 7, 9]),
    ],
)
def test_lua_libraries_match_redis(client: Client, script: str, reply: object) -> None:
    assert client("EVAL", script, 0) == reply


@pytest.mark.parametrize(
    ("call", "refusal"),
    [
        ("cjson.encode({[1]=1, [20]=2})", "Cannot serialise table: excessively sparse array"),
        ("cjson.encode(0/0)", "Cannot serialise number: must not be NaN or Inf"),
        ("cjson.decode('{')", "Expected object key string but found T_END at character 2"),
        ("cjson.decode(('['):rep(2000))", "Found too many nested data structures (1001) at character 1001"),
        ("cmsgpack.unpack('\\217')", "Missing bytes in input."),
        ("bit.band()", "bad argument #1 to 'band' (number expected, got no value)"),
        ("struct.unpack('i', 'a')", "bad argument #2 to 'unpack' (data string too short)"),
    ],
)
def test_libraries_refuse_bad_input(client: Client, call: str, refusal: str) -> None:
    assert (
        client("EVAL", f"return select(2, pcall(function() local x = {call} end))", 0).decode()
        == f"user_script:1: {refusal}"
    )


def test_eval_ro_rejects_writes(client: Client) -> None:
    with pytest.raises(CommandError, match=r"^ERR Write commands are not allowed from read-only scripts\."):
        client("EVAL_RO", "return redis.call('set', 'a', 1)", 0)
    assert client("EXISTS", "a") == 0


@pytest.mark.parametrize(
    ("script", "refusal"),
    [
        (
            "#!lua flags=no-writes\nredis.call('set', 'a', 1)",
            "ERR Write commands are not allowed from read-only scripts.",
        ),
        ("#!lua flags=none\nreturn 1", "ERR Unexpected flag in script shebang: none"),
        ("#!lua name=a\nreturn 1", "ERR Unknown lua shebang option: name=a"),
        ("#!python\nreturn 1", "ERR Unexpected engine in script shebang: #!python"),
        ("#!lua", "ERR Invalid script shebang"),
    ],
)
def test_shebang_is_validated_and_enforced(client: Client, script: str, refusal: str) -> None:
    with pytest.raises(CommandError, match=f"^{re.escape(refusal)}"):
        client("EVAL", script, 0)
    assert client("EVAL", "#!lua flags=no-writes\nreturn redis.call('exists', 'a')", 0) == 0


def test_evalsha_fails_after_script_flush(client: Client) -> None:
    digest = client("SCRIPT", "LOAD", "return 1")
    assert client("SCRIPT", "EXISTS", digest, "0" * 40) == [1, 0]
    client("SCRIPT", "FLUSH")
    with pytest.raises(CommandError, match=r"^NOSCRIPT No matching script\. Please use EVAL\.$"):
        client("EVALSHA", digest, 0)


@pytest.mark.parametrize("source", ["primary", "replica", "snapshot"])
def test_eval_evicts_only_scripts_cached_by_eval(monkeypatch: pytest.MonkeyPatch, source: str) -> None:
    monkeypatch.setattr(script_cache, "EVICTABLE_SCRIPTS_MAX", 3)
    clock = ManualClock()
    effects = list[Effect]()
    primary, other = (Client(Node(clock, SeededRandomness()), clock) for _ in range(2))
    primary.node.set_journal(effects.extend)
    primary("EVAL", "return 'evaluated, then loaded'", 0)
    loaded = [primary("SCRIPT", "LOAD", f"return '{text}'") for text in ("evaluated, then loaded", *"abcd")]
    primary("EVAL", "return 'a'", 0)
    primary("EVAL", "return 'evaluated'", 0)
    if source == "replica":
        for _, argv in effects:
            other.node.call(other.session, lookup_command(argv), argv)
    elif source == "snapshot":
        restore_server_state(other.node, dump_server_state(primary.node))
    client = primary if source == "primary" else other
    evaluated = sha1_hex(b"return 'evaluated'")
    assert client("EVALSHA", evaluated, 0) == b"evaluated"
    for number in range(3):
        client("EVAL", f"return {number}", 0)
    assert client("SCRIPT", "EXISTS", evaluated, *loaded) == [0, 1, 1, 1, 1, 1]
    assert client("EVALSHA", loaded[1], 0) == b"a"


def test_loaded_scripts_are_limited_in_size(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(script_cache, "LOADED_BYTES_MAX", 1 << 20)
    client("SCRIPT", "LOAD", "return 1" + " " * 600_000)
    with pytest.raises(CommandError, match=r"^ERR Loaded scripts would exceed 1 MB"):
        client("SCRIPT", "LOAD", "return 2" + " " * 600_000)
    assert client("EVAL", "return 3", 0) == 3


def start_busy_script(client: Client, *call: str | int) -> "asyncio.Future[Any]":
    """Starts a script, checks that other clients get BUSY, and returns the future of its reply."""
    other = client.new_client()
    other("CONFIG", "SET", "busy-reply-threshold", 1)
    client.clock.now_s += 1
    reply: asyncio.Future[Any] = client.call_blocking(*call)
    with pytest.raises(CommandError, match=r"^BUSY Redis is busy running a script\. You can only call"):
        other("PING")
    return reply


WRITES = (
    "local call = redis.call call('get', 'expiring') call('incr', 'new') call('lpop', 'list')"
    " call('rename', 'list', 'other') call('set', 'list', 'x') "
)


@pytest.mark.parametrize(
    ("script", "is_killed"),
    [
        ("while true do end", False),
        ("while true do pcall(function() while true do end end) end", True),
        ("xpcall(function() while true do end end, function() while true do end end)", True),
        ("coroutine.wrap(function() while true do pcall(error) end end)()", True),
        ("while true do redis.pcall('get', 'a') end", True),
    ],
)
async def test_infinite_script_is_killed_and_rolled_back(
    client: Client, monkeypatch: pytest.MonkeyPatch, script: str, is_killed: bool
) -> None:
    client("SET", "expiring", 1, "PX", 100)
    client("RPUSH", "list", "a", "b")
    reply = start_busy_script(client, "EVAL", WRITES + script, 0)
    if is_killed:
        assert client.new_client()("SCRIPT", "KILL") == "OK"
    else:
        monkeypatch.setattr(busy_scripts, "PROCESSOR_S_MAX", 0.01)
    with pytest.raises(CommandError, match=r"^ERR Script (killed by user with SCRIPT KILL|ended)"):
        await reply
    assert (client("KEYS", "*"), client("LRANGE", "list", 0, -1)) == ([b"list"], [b"a", b"b"])
    assert client("EVAL", "return redis.call('incr', 'new')", 0) == 1


async def test_script_is_aborted_when_node_loses_primary_role(client: Client) -> None:
    reply = start_busy_script(client, "EVAL", "redis.call('set', 'a', 1) while true do end", 0)
    assert client.node.busy_script is not None
    client.node.busy_script.abort()
    assert client("EXISTS", "a") == 0
    with pytest.raises(CommandError, match=r"^ERR Script ended: this node no longer serves these keys"):
        await reply


async def test_script_that_modified_large_value_is_unkillable(client: Client) -> None:
    client("RPUSH", "list", *range(1001))
    reply = start_busy_script(client, "EVAL", "redis.call('lpop', 'list') for i = 1, 1e6 do end return 'fine'", 0)
    with pytest.raises(CommandError, match=r"^UNKILLABLE Sorry the script already executed write commands"):
        client.new_client()("SCRIPT", "KILL")
    assert await reply == b"fine"


async def test_long_function_makes_other_clients_get_busy(client: Client) -> None:
    other = client.new_client()
    other("MULTI")
    other("INCR", "a")
    client("FUNCTION", "LOAD", "#!lua name=lib\nredis.register_function('f', function() while true do end end)")
    reply = start_busy_script(client, "FCALL", "f", 0)
    with pytest.raises(CommandError, match=r"^EXECABORT Transaction discarded because of: BUSY"):
        other("EXEC")
    with pytest.raises(CommandError, match=r"^BUSY"):
        other("SCRIPT", "KILL")
    script = other("FUNCTION", "STATS")[b"running_script"]
    assert script == {b"name": b"f", b"command": [b"FCALL", b"f", b"0"], b"duration_ms": 1000}
    other("FUNCTION", "KILL")
    with pytest.raises(CommandError, match=r"^ERR Script killed by user with FUNCTION KILL\. script: f, on @user_func"):
        await reply
    assert other("PING") == "PONG"
    with pytest.raises(CommandError, match=r"^NOTBUSY No scripts in execution right now\.$"):
        other("FUNCTION", "KILL")


async def test_effects_of_another_node_do_not_disturb_a_long_function() -> None:
    clock = ManualClock()
    node = Node(clock, SeededRandomness())
    state = CacheState(node)
    client = Client(node, clock)
    node.set_journal(lambda effects: None)
    state.roles.handle(Event.DELEGATED, -1)
    body = "redis.call('rpush', 'jobs', 1) for i = 1, 1e7 do end return redis.call('get', 'other')"
    client("FUNCTION", "LOAD", f"#!lua name=lib\nredis.register_function('f', function() {body} end)")
    popped = client.new_client().call_blocking("BLPOP", "jobs", 0)
    reply = start_busy_script(client, "FCALL", "f", 0)
    library = b"#!lua name=other\nredis.register_function('g', function() return 2 end)"
    list(state.apply_effects(Effects(0, 1, encode_effects([(0, [b"FUNCTION", b"LOAD", library])]))))
    await asyncio.sleep(0)
    assert not reply.done()
    list(state.apply_effects(Effects(0, 2, encode_effects([(0, [b"SET", b"other", b"1"])]))))
    assert await reply == b"1"
    assert popped.result() == [b"jobs", b"1"]
    assert client("FCALL", "g", 0) == 2


async def test_transaction_with_long_script_is_atomic(client: Client) -> None:
    client("SET", "expiring", 1, "PX", 2000)
    client("MULTI")
    client("INCR", "a")
    client("EVAL", "for i = 1, 1e6 do end return redis.call('exists', 'expiring')", 0)
    client("INCR", "a")
    reply = start_busy_script(client, "EXEC")
    node = client.node
    client.clock.now_s += 2
    node.flush_effects()
    assert node.keyspace.effects
    assert await reply == [1, 1, 2]
    assert not node.keyspace.effects
    assert client("EXISTS", "expiring") == 0


@pytest.mark.parametrize(
    ("call", "script", "counts"),
    [
        ("EVAL", "return redis.call('set', 'x', 'y')", (b"OOM", b"set", 0, 1, 0, 1)),
        ("EVAL", "return redis.pcall('set', 'x', 'y')", (b"OOM", b"set", 0, 1, 0, 1)),
        ("EVAL", "redis.pcall('set', 'x', 'y') return 1", (b"OOM", b"set", 0, 1, 0, 0)),
        ("EVAL", "return redis.call('select', 99)", (b"ERR", b"select", 1, 0, 1, 1)),
        ("EVAL_RO", "return redis.call('set', 'x', 'y')", (b"ERR", b"set", 0, 1, 0, 1)),
        ("EVAL", "#!lua\nreturn 1", (b"OOM", b"set", 0, 0, 0, 0)),
    ],
)
def test_errors_are_counted_once(client: Client, call: str, script: str, counts: tuple[bytes, bytes, int]) -> None:
    client("CONFIG", "SET", "maxmemory", 1)
    client("CONFIG", "RESETSTAT")
    statistics = client.node.keyspace.statistics
    try:
        client(call, script, 0)
    except CommandError as error:
        statistics.count_error(error)  # The port normally records the error.
    word, name, *rest = counts
    inner = statistics.usages[name.decode()]
    outer = statistics.usages[call.lower()]
    assert (statistics.errors, [inner.calls, inner.rejected, inner.failed, outer.failed]) == ({word.decode(): 1}, rest)


def test_script_writes_trigger_eviction(client: Client) -> None:
    client("CONFIG", "SET", "maxmemory", 2000, "maxmemory-policy", "allkeys-random")
    for number in range(100):
        client("EVAL", "return redis.call('set', KEYS[1], 1)", 1, number)
    assert client("DBSIZE") < 30


@pytest.mark.slow
def test_script_memory_is_limited(client: Client) -> None:
    with pytest.raises(CommandError, match="memory"):
        client("EVAL", "local s = 'x' while true do s = s .. s end", 0)
    assert client("EVAL", "return 'fine'", 0) == b"fine"


@pytest.mark.parametrize("name", ["find", "match", "gmatch", "gsub"])
def test_a_pattern_cannot_overflow_the_stack(client: Client, name: str) -> None:
    script = f"local n = tonumber(ARGV[1]) local _, result = pcall(('').{name}, ('a'):rep(n), ('a?'):rep(n), 1)"
    script += " return result == 'pattern too complex' and 1 or 0"
    assert [client("EVAL", script, "0", count) for count in ("5000", "300000")] == [0, 1]


def test_a_plain_search_and_a_short_range_are_not_limited(client: Client) -> None:
    script = (
        "local s = ('-'):rep(9000) return {(s:find(s, 1, true)), unpack({[2147483647] = 7}, 2147483647, 2147483647)}"
    )
    assert client("EVAL", script, "0") == [1, 7]
