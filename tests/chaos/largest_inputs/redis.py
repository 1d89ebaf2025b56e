"""Redis: the largest command, each data type, a transaction, a script, a function library, and expiry."""

import socket
from functools import partial

import hiredis

from tests.chaos.largest_inputs.clients import WAIT_S_MAX, Clients, Retryable, Verify, eventually, retry
from tests.chaos.largest_inputs.content import MIB, Content, assert_same, digest

VALUE_BYTES = 128 * MIB - 64
"""The command limit, less the encoding of a SET."""


def _send(clients: Clients, *commands: tuple) -> object:
    """Sends commands on a new connection, and returns the last reply."""
    host, port = clients.variables["REDIS_URL"].rpartition("@")[2].partition("/")[0].split(":")
    reader = hiredis.Reader()
    with socket.create_connection((host, int(port)), WAIT_S_MAX) as connection:
        for command in (("AUTH", "root", clients.token), *commands):
            connection.sendall(hiredis.pack_command(command))
            while (reply := reader.gets()) is False:
                if not (data := connection.recv(MIB)):
                    raise Retryable("the connection was closed")
                reader.feed(data)
            if isinstance(reply, hiredis.ReplyError):
                is_retryable = str(reply).startswith(("CLUSTERDOWN", "LOADING", "TRYAGAIN", "MASTERDOWN", "READONLY"))
                raise Retryable(reply) if is_retryable else reply
    return reply


def write(clients: Clients, content: Content) -> Verify:
    send = partial(retry, _send, clients)
    value = content.randbytes(VALUE_BYTES)
    send(("SET", "string", value))
    send(("PEXPIREAT", "string", 2**63 - 1))
    expected = {("GET", "string"): digest(value), ("PEXPIRETIME", "string"): digest(2**63 - 1)}

    # Collections have no size limit. The transaction, and the expiring keys together, exceed one Raft command.
    a, b, c, d = sorted(content.randbytes(MIB) for _ in range(4))
    writes = [
        (("HSET", "hash", a, b, c, d), ("HMGET", "hash", a, c), [b, d]),
        (("RPUSH", "list", a, b, c, d), ("LRANGE", "list", 0, -1), [a, b, c, d]),
        (("SADD", "set", a, b, c, d), ("SORT_RO", "set", "ALPHA"), [a, b, c, d]),
        (("ZADD", "zset", 1, a, 2, b, 3, c, 4, d), ("ZRANGE", "zset", 0, -1), [a, b, c, d]),
        (("XADD", "stream", "1-1", a, b, c, d), ("XRANGE", "stream", "-", "+"), [[b"1-1", [a, b, c, d]]]),
    ]
    send(("MULTI",), ("DEL", "list", "stream"), *(command for command, _, _ in writes), ("EXEC",))
    expected |= {read: digest(reply) for _, read, reply in writes}
    send(("EVAL", "return redis.call('SET', KEYS[1], string.rep(ARGV[1], 17))", 1, "script", a))
    expected["GET", "script"] = digest(a * 17)
    send(("RESTORE", "restored", 0, send(("DUMP", "hash")), "REPLACE"))
    expected["HMGET", "restored", a, c] = digest([b, d])
    send(("PUBLISH", a, value[: 17 * MIB]))
    text = content.text(MIB)
    library = f"#!lua name=large\nredis.register_function('text', function() return '{text}' end)"
    send(("FUNCTION", "LOAD", "REPLACE", library))
    expected["FCALL", "text", 0] = digest(text.encode())
    send(("MULTI",), *(("SET", content.randbytes(MIB), "", "PX", 1000) for _ in range(17)), ("EXEC",))
    eventually("the keys expire", lambda: send(("DBSIZE",)) == 8)

    def verify() -> None:
        assert_same("replies", {read: digest(send(read)) for read in expected}, expected)
        assert send(("DBSIZE",)) == 8

    return verify
