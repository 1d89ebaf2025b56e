import re

import pytest

from services.cache.commands.functions import library_sources
from services.cache.commands.server_state import restore_server_state
from services.cache.keyspace.database import Effect
from services.cache.protocol.reply import CommandError
from services.cache.rdb.crc64 import crc64
from services.cache.rdb.values import VERSION_8_8
from tests.unit.services.cache.client import Client

LIBRARY = """#!lua name=mine
local function put(keys, arguments) return redis.call('set', keys[1], arguments[1]) end
redis.register_function('put', put)
redis.register_function{
    function_name='get', callback=function(keys) return redis.call('get', keys[1]) end, flags={'no-writes'}
}
redis.register_function('fail', function() return missing end)"""


def test_functions_are_called_by_name(client: Client) -> None:
    assert client("FUNCTION", "LOAD", LIBRARY) == b"mine"
    assert client("FCALL", "PUT", 1, "a", "b") == "OK"
    assert client("FCALL_RO", "get", 1, "a") == b"b"
    [library] = client("FUNCTION", "LIST", "WITHCODE", "LIBRARYNAME", "m*")
    assert library[b"library_code"] == LIBRARY.encode()
    assert library[b"functions"][1] == {b"name": b"get", b"description": None, b"flags": [b"no-writes"]}
    assert client("EVAL", "return redis.register_function == nil", 0) == 1


def test_a_library_is_replaced_and_deleted(client: Client) -> None:
    client("FUNCTION", "LOAD", LIBRARY)
    client("FUNCTION", "LOAD", "REPLACE", "#!lua name=mine\nredis.register_function('get', function() return 7 end)")
    assert client("FCALL", "get", 0) == 7
    with pytest.raises(CommandError, match=r"^ERR Function not found$"):
        client("FCALL", "put", 0)
    client("FUNCTION", "DELETE", "mine")
    assert client("FUNCTION", "LIST") == []


def test_libraries_are_dumped_and_restored(client: Client) -> None:
    client("FUNCTION", "LOAD", LIBRARY)
    dumped = client("FUNCTION", "DUMP")
    with pytest.raises(CommandError, match=r"^ERR Library mine already exists$"):
        client("FUNCTION", "RESTORE", dumped)
    client("FUNCTION", "FLUSH")
    client("FUNCTION", "RESTORE", dumped)
    assert client("FCALL", "put", 1, "a", "b") == "OK"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "refusal"),
    [
        (["FCALL_RO", "put", 1, "a", "b"], "ERR Can not execute a script with write flag using *_ro command."),
        (["FCALL", "put", "a"], "ERR Bad number of keys provided"),
        (["FCALL", "fail", 0], "ERR user_function:7: Script attempted to access nonexistent global variable 'missing'"),
        (["FUNCTION", "LOAD", LIBRARY], "ERR Library 'mine' already exists"),
        (["FUNCTION", "LOAD", "return 1"], "ERR Missing library metadata"),
        (["FUNCTION", "LOAD", "#!\nx"], "ERR Library name was not given"),
        (["FUNCTION", "LOAD", "#!\r\nx"], "ERR Library name was not given"),
        (["FUNCTION", "LOAD", "#!lua\nreturn 1"], "ERR Library name was not given"),
        (["FUNCTION", "LOAD", "#!lua name=a\nreturn 1"], "ERR No functions registered"),
        (["FUNCTION", "LOAD", "#!lua name=a\nno no"], "ERR Error compiling function: user_function:2: '='"),
        (["FUNCTION", "LOAD", "#!lua name=a\nwhile true do end"], "ERR FUNCTION LOAD timeout"),
        (["FUNCTION", "LOAD", LIBRARY.replace("mine", "other")], "ERR Function put already exists"),
        (
            ["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('f')"],
            "ERR Error registering functions: ERR calling redis.register_function with a single argument",
        ),
        (
            ["FUNCTION", "LOAD", "#!lua name=a\nredis.register_function{function_name='f', callback=error, flags=1}"],
            "ERR Error registering functions: ERR flags argument to redis.register_function must be a table",
        ),
        (
            ["FUNCTION", "LOAD", "#!lua name=a\nredis.call('get', 'a')"],
            "ERR Error registering functions: ERR user_function:2: Script attempted to access nonexistent",
        ),
        (["FUNCTION", "DELETE", "none"], "ERR Library not found"),
    ],
)
def test_bad_calls_and_libraries_are_refused(client: Client, words: list[str], refusal: str) -> None:
    client("FUNCTION", "LOAD", LIBRARY)
    with pytest.raises(CommandError, match=f"^{re.escape(refusal)}"):
        client(*words)
    assert len(client("FUNCTION", "LIST")) == 1


def test_newer_redis_payload_is_replicated_in_compatible_version(client: Client) -> None:
    client("FUNCTION", "LOAD", LIBRARY)
    own = client("FUNCTION", "DUMP")
    newer = own[:-10] + VERSION_8_8.to_bytes(2, "little")
    effects: list[Effect] = []
    client.node.set_journal(effects.extend)
    client("FUNCTION", "RESTORE", newer + crc64(newer), "REPLACE")
    assert effects == [(0, (b"FUNCTION", b"RESTORE", own, b"REPLACE"))]


@pytest.mark.parametrize(
    ("statement", "loads"), [("unpack({1}, 2^32 + 1)", False), ("pcall(unpack, {}, 0, 2^31 - 1)", True)]
)
def test_a_stored_library_that_cannot_load_is_kept_without_its_functions(client: Client, statement, loads) -> None:
    code = f"""#!lua name=old
        redis.register_function('seven', function(a, b, c, d, e, f, g, ...) return 7 end)
        {statement}""".encode()
    restore_server_state(client.node, [[b"FUNCTION", b"LOAD", each] for each in (code, LIBRARY.encode())])
    assert library_sources(client.node) == [code, LIBRARY.encode()]
    assert client("FCALL", "put", 1, "a", "b") == "OK"
    assert (b"seven" in str(client("FUNCTION", "LIST")).encode()) == loads
    assert client("FUNCTION", "DELETE", "old") == "OK"
