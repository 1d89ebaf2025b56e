"""Functions with `...` and many parameters are rewritten without a change of behavior."""

import random

import pytest
from lupa.lua51 import LuaRuntime

from services.cache.protocol.reply import CommandError
from services.cache.scripts.interpreter import _read_lua_source

FILLERS = [
    "local s = 'end function(a, b, c, d, ...) \\' \\\\'",
    'local s = "do \\" if"',
    "local s = [==[ end ]] function(a,b,c,d,...) ]=] ]==]",
    "-- end ' [[\n",
    "-- end\r",
    "--[[ end\n function ]]",
    "--[=[ ]] end ]=]",
    "local t, send, end_ = {{1}}, 1.e2, 0x1f - -1 send = t[t[1][1]]",
    "if false then elseif true then do end else end",
    "for _ = 1, 2 do repeat until true end while false do end",
    "local g = function(q, r, s, t, u, ...) return function() return u end end",
]


def random_script(rng):
    names = [f"p{n}" for n in range(rng.randrange(12))]
    head, call = rng.choice(
        [("local function f", "f"), ("local o = {} function o:m", "o:m"), ("local f = function", "f")]
    )
    separator = rng.choice([",", " ,\n", ", --[[ ), ]] ", " -- ...)\n,"])
    rest = rng.choice(["select('#', ...), ...", "arg and arg.n"])
    body = " ".join([*rng.sample(FILLERS, 4), f"return show({', '.join([*names, rest])})"])
    arguments = ", ".join(rng.choice(["nil", str(n)]) for n in range(rng.randrange(len(names), 14)))
    return (
        "local function show(...) local s = '' "
        "for i = 1, select('#', ...) do s = s .. tostring((select(i, ...))) .. ' ' "
        f"end return s end {head}({separator.join([*names, '...'])}) {body} end return {call}({arguments})"
    )


def test_results_equal_those_of_the_original_text(client):
    rng = random.Random(1)
    lua = LuaRuntime(encoding=None)
    for _ in range(300):
        script = random_script(rng)
        assert client("EVAL", script, 0) == lua.execute(script.encode()), script


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("function f(a,b,c,...) end", None),
        ("function f(a,b,c,d) return '...' end", None),
        ("function f(a,b,c,d,...) end", b"function f(a,b,c,...) return (function(d,...) end)(...) end"),
        ("function o:f(a,b,c,...) end", b"function o:f(a,b,...) return (function(c,...) end)(...) end"),
    ],
)
def test_only_unsafe_functions_are_rewritten(text, expected):
    assert LuaRuntime(encoding=None).execute(_read_lua_source("varargs"))(text.encode()) == expected


@pytest.mark.parametrize("count", [4, 7, 50])
def test_missing_arguments_do_not_overrun_the_stack(client, count):
    parameters = ",".join(f"p{n}" for n in range(count))
    text = f"""
        local t = setmetatable({{}}, {{__newindex = function() end}})
        local function f({parameters}, ...) local x = ... t.k = 1 return p{count - 1} end
        local function g(...) local a = ... assert(f() == nil) end
        for i = 0, 200 do coroutine.wrap(g)(unpack({{}}, 1, i)) end
        collectgarbage()
        return 1"""
    assert client("EVAL", text, 0) == client("EVAL", "return loadstring(ARGV[1])()", 0, text) == 1


def test_errors_name_the_original_line(client):
    with pytest.raises(CommandError, match="user_script:3: attempt to"):
        client("EVAL", "local function f(a, b, c,\nd, ...)\nreturn d + 1 end\nf()", 0)


@pytest.mark.parametrize("text", ["function f(a,b,c,d,.\0\0) end", "local n=1\0--1 return ...", "local x=1\0end"])
def test_a_nul_byte_cannot_hide_a_function(client, text):
    with pytest.raises(CommandError, match="a NUL byte"):
        client("EVAL", text, 0)
    assert client("EVAL", "return '\0' .. [[\0]] -- \0", 0) == b"\0\0"
