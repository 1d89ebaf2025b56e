"""A script sees no Python object, and cannot change what a later script sees."""

import random

import pytest

from services.cache.protocol.reply import CommandError
from services.cache.scripts import bit_and_struct, interpreter
from tests.unit.services.cache.client import Client

CALL_EVERYTHING = """
local values = {n = 14, nil, false, 0/0, -1, 1e300, 3, '', 's', 'i16c0', 'get', {}, {{}}, cjson.null, function() end}
local calls, leaks = 0, {}
local function inspect(name, value, depth)
    if type(value) == 'userdata' and value ~= cjson.null then leaks[#leaks + 1] = name end
    if type(value) == 'table' and depth < 3 then
        for _, item in next, value do inspect(name, item, depth + 1) end
    end
end
for _, library in ipairs{'redis', 'bit', 'struct', 'cjson', 'cmsgpack', 'math'} do
    for name, f in pairs(_G[library]) do
        for i = 1, type(f) == 'function' and values.n or 0 do
            for j = 0, values.n, 2 do
                local arguments = {values[i], values[j], values[(i + j) % values.n]}
                local function call() return f(unpack(arguments, 1, j == 0 and 1 or 2 + i % 2)) end
                inspect(name, {xpcall(call, function(reason) return reason end)}, 0)
                calls = calls + 1
            end
        end
    end
end
return {calls, leaks}
"""

MODIFY_EVERYTHING = """
local seen, count, modified = {[KEYS] = true, [ARGV] = true}, 0, {}
local function visit(path, t)
    if type(t) == 'userdata' and t ~= cjson.null then modified[#modified + 1] = path end
    if type(t) ~= 'table' then
        if getmetatable(t) then visit(path .. ':metatable', getmetatable(t)) end
        return
    end
    if seen[t] then return end
    seen[t], count = true, count + 1
    for _, modify in ipairs{
        function() t.x = 1 end, function() rawset(t, 'x', 1) end, function() table.insert(t, 1) end,
        function() setmetatable(t, {}) end, function() setmetatable(t, nil) end,
    } do
        if pcall(modify) then modified[#modified + 1] = path end
    end
    for key, value in pairs(t) do visit(path .. '.' .. tostring(key), value) end
    visit(path .. ':metatable', getmetatable(t))
    visit(path .. ':index', rawget(t, '__index'))
end
visit('_G', _G)
return {count, modified}
"""


def run_as(client: Client, kind: str, body: str) -> object:
    if kind == "script":
        return client("EVAL", body, 0)
    prelude = "#!lua name=test\nlocal KEYS, ARGV = {}, {}\n"
    if kind == "function":
        code = f"{prelude}redis.register_function('f', function() {body} end)"
    else:
        code = f"{prelude}local r = (function() {body} end)() redis.register_function('f', function() return r end)"
    client("FUNCTION", "LOAD", "REPLACE", code)
    return client("FCALL", "f", 0)


@pytest.mark.parametrize("kind", ["script", "function"])
def test_no_call_returns_or_raises_a_python_object(client: Client, kind: str) -> None:
    client("CONFIG", "SET", "busy-reply-threshold", 0)
    calls, leaks = run_as(client, kind, CALL_EVERYTHING)
    assert calls > 5000
    assert leaks == []


@pytest.mark.parametrize("kind", ["script", "function", "library"])
def test_every_shared_table_is_read_only(client: Client, kind: str) -> None:
    count, modified = run_as(client, kind, MODIFY_EVERYTHING)
    assert count > 10
    assert modified == []


@pytest.mark.parametrize(
    "catch",
    ["pcall(f)", "xpcall(f, function(e) return e end)", "coroutine.resume(coroutine.create(f))"],
)
def test_a_python_exception_aborts_the_script(client: Client, monkeypatch: pytest.MonkeyPatch, catch: str) -> None:
    monkeypatch.setattr(bit_and_struct, "run_bit_operation", lambda *_: 1 / 0)
    script = f"redis.call('SET', 'a', 1) local f = function() bit.bnot(1) end {catch} redis.call('SET', 'b', 1)"
    with pytest.raises(CommandError, match=r"^ERR Script ended: internal error"):
        client("EVAL", script, 0)
    assert client("DBSIZE") == 0
    with pytest.raises(CommandError, match=r"^ERR user_script:1: later"):
        client("EVAL", "error('later')", 0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["script", "function", "library"])
@pytest.mark.parametrize(
    ("change", "probe"),
    [
        ("cjson.encode_number_precision(2)", "cjson.encode(1.2345)"),
        ("cjson.encode_sparse_array(true)", "pcall(cjson.encode, {[100] = 1})"),
        ("cjson.decode_max_depth(1)", "cjson.decode('[[1]]')"),
        ("collectgarbage('stop')", "(function() for i = 1, 1e5 do local t = {} end return gcinfo() < 3000 end)()"),
        ("pcall(function() redis.setresp(3) end)", "redis.call('GET', 'missing') == false"),
        ("pcall(function() redis.call('SELECT', 1) end)", "redis.call('DBSIZE')"),
    ],
)
def test_settings_end_with_the_script(client: Client, kind: str, change: str, probe: str) -> None:
    client("SET", "a", 1)
    later = "script" if kind == "script" else "function"
    before = run_as(client, later, f"return {{{probe}}}")
    run_as(client, kind, change)
    assert run_as(client, later, f"return {{{probe}}}") == before


def test_a_seed_does_not_determine_the_numbers_of_later_scripts(client: Client) -> None:
    numbers = set()
    for _ in range(3):
        assert client("EVAL", "math.randomseed(10) return tostring(math.random())", 0) == b"0.87885112309775"
        numbers.add(client("EVAL", "return tostring(math.random())", 0))
    assert len(numbers) == 3


def test_a_library_cannot_read_the_arguments_of_an_earlier_call(client: Client) -> None:
    client("FUNCTION", "LOAD", "#!lua name=first\nredis.register_function('f', function() return 1 end)")
    client("FCALL", "f", 0, "secret")
    with pytest.raises(CommandError, match="nonexistent global variable 'ARGV'"):
        client("FUNCTION", "LOAD", "#!lua name=second\nerror(ARGV[1])")


def test_register_function_works_only_while_its_library_loads(client: Client) -> None:
    code = "local register = redis.register_function register('f', function() register('g', error) end)"
    client("FUNCTION", "LOAD", f"#!lua name=first\n{code}")
    with pytest.raises(CommandError, match="can only be called on FUNCTION LOAD"):
        client("FCALL", "f", 0)


@pytest.mark.parametrize("statement", ["error({err = 'ERR x', source = trap, line = trap})", "error(trap)"])
def test_metamethods_do_not_run_after_the_script(client: Client, statement: str) -> None:
    trap = "local function f() redis.call('SET', 'a', 1) return 'x' end"
    trap += " local trap = setmetatable({}, {__index = f, __tostring = f, __concat = f}) "
    with pytest.raises(CommandError, match=r"^ERR (x|unknown error) script"):
        client("EVAL", trap + statement, 0)
    with pytest.raises(CommandError, match=r"^ERR Error registering functions: ERR (x|unknown error)$"):
        client("FUNCTION", "LOAD", f"#!lua name=trap\n{trap}{statement}")
    assert client("DBSIZE") == 0


def test_an_error_message_cannot_request_a_rollback(client: Client) -> None:
    with pytest.raises(CommandError):
        client("EVAL", "redis.call('SET', 'a', 1) error({err = 'ERR Script ended'})", 0)
    assert client("GET", "a") == b"1"


@pytest.mark.parametrize(
    "statement",
    [
        "local t = {} for i = 1, 100 do t[i] = string.rep(' ', 2^16) .. i end for i = 1, 1000 do end",
        "redis.call('GET', 'large')",
        "local s = string.rep(' ', 2^20) redis.call('RPUSH', 'list', s, s, s, s, s)",
        "local s = string.rep(' ', 2^20) struct.pack('sssss', s, s, s, s, s)",
    ],
)
def test_the_memory_limit_cannot_be_caught(client: Client, monkeypatch: pytest.MonkeyPatch, statement: str) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 4 << 20)
    client("CONFIG", "SET", "maxmemory", "100mb")
    client("SET", "large", "x" * (5 << 20))
    used = client.node.keyspace.memory.used
    with pytest.raises(CommandError, match=r"^ERR Script ended: it needs too much memory"):
        client("EVAL", f"redis.call('SET', 'a', 1) pcall(function() {statement} end) return 1", 0)
    assert (client("KEYS", "*"), client.node.keyspace.memory.used) == ([b"large"], used)
    assert client("EVAL", "return 1", 0) == 1


@pytest.mark.parametrize(
    "script",
    [
        "local function f() return 1 + f() end return f()",
        "local function f() return pcall(f) end f() error('returned')",
        "local function f() redis.call('PING') coroutine.wrap(f)() end f()",
        "coroutine.yield()",
        "struct.unpack(string.rep('b', 9000), string.rep('x', 9000))",
    ],
)
def test_the_interpreter_survives_a_stack_overflow(client: Client, script: str) -> None:
    with pytest.raises(CommandError, match=r"^ERR "):
        client("EVAL", script, 0)
    assert client("EVAL", "return redis.call('PING')", 0) == "PONG"


def test_decoders_reject_random_input_with_a_string(client: Client) -> None:
    generator = random.Random(1)
    script = """
    for _, f in ipairs{cjson.decode, cmsgpack.unpack, struct.size, function(s) return struct.unpack(s, s) end} do
        local is_ok, reason = pcall(f, ARGV[1])
        if not is_ok and type(reason) ~= 'string' then return type(reason) end
    end"""
    alphabet = b'{}[]",:\\u0123456789.eE+-xpnaifbcsd!<> \x00\x91\x81\xca\xcb\xd9\xdc'
    for _ in range(1000):
        assert client("EVAL", script, 0, bytes(generator.choices(alphabet, k=generator.randrange(12)))) is None
