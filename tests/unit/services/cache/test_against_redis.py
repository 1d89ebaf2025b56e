"""Tests that a node and Redis give the same replies to random commands, including invalid ones."""

import asyncio
import random
import shutil
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from threading import Thread
from typing import Any

import hiredis
import pytest

from services.cache.commands.table import BlockOnKeys
from services.cache.dispatch.session import Session
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.protocol.writer import encode_error, encode_reply
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness
from tests.unit.services.cache.random_commands import GROUPS, UNORDERED, fill_template, parse_templates
from tests.waiting import until

pytestmark = pytest.mark.slow

REDIS = shutil.which("redis-server")
COMMANDS = 4000

CHANGED_SINCE_7_0 = {
    b"command|getkeys",
    b"command|getkeysandflags",
    b"hello",
    b"pfcount",
    b"wait",
    b"zrank",
    b"zrevrank",
}
ADDED_SINCE_7_0 = """
client|no-touch client|setinfo waitaof delex digest msetex xackdel xdelex hsetex hgetex hgetdel hpersist
hexpire hpexpire hexpireat hpexpireat httl hpttl hexpiretime hpexpiretime import import|apply import|hold import|help
"""
MISSING = {
    "the nodes copy each other by themselves": "failover psync",
    "every node serves all keys: there are no slots to move": "restore-asking",
    "nobody is answered while somebody steps through a script": "script|debug",
    "it tests Redis itself": "pfselftest",
}


@pytest.fixture
async def redis(tmp_path: Path) -> AsyncIterator[socket.socket]:
    """A connection to a dedicated Redis server."""
    if REDIS is None:
        pytest.skip("needs Debian's redis-server")
    path = tmp_path / "redis"
    options: list[str | Path] = [
        "--port",
        "0",
        "--unixsocket",
        path,
        "--save",
        "",
        "--dir",
        tmp_path,
        "--logfile",
        "log",
    ]
    process = await asyncio.create_subprocess_exec(REDIS, *options)
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            await until(lambda: connection.connect_ex(str(path)) == 0)
            yield connection
    finally:
        process.kill()
        await process.wait()


@pytest.mark.parametrize("templates", GROUPS.values(), ids=GROUPS)
def test_replies_match_redis(redis: socket.socket, templates: str) -> None:
    rng = random.Random(templates)
    choices = parse_templates(templates)
    commands = [fill_template(rng.choice(choices), rng) for _ in range(COMMANDS)]
    expected = _send_commands(redis, commands)
    node = Node(ManualClock(), SeededRandomness())
    session = Session(node, 1)
    done: list[list[bytes]] = []
    for argv, reply in zip(commands, expected, strict=True):
        done.append(argv)
        try:
            answer = node.run(session, argv)
            own = encode_reply(answer.otherwise if isinstance(answer, BlockOnKeys) else answer, 2)
        except CommandError as error:
            own = encode_error(error)
        assert _comparable(argv, _parse_reply(own)) == _comparable(argv, reply), done[-5:]


def test_command_metadata_matches_redis(redis: socket.socket) -> None:
    """Each Redis 7.0 command has the same arity, flags, keys, group and categories, or is a listed exception."""
    [entries, documents] = _send_commands(redis, [[b"COMMAND"], [b"COMMAND", b"DOCS"]])
    client = Client(Node(ManualClock(), SeededRandomness()), ManualClock())
    theirs = _command_properties(entries, documents)
    ours = _command_properties(
        *(_parse_reply(encode_reply(client(*argv), 2)) for argv in (["COMMAND"], ["COMMAND", "DOCS"]))
    )
    different = {name for name in ours.keys() & theirs.keys() if ours[name] != theirs[name]}
    assert different == CHANGED_SINCE_7_0
    assert ours.keys() - theirs.keys() == {name.encode() for name in ADDED_SINCE_7_0.split()}
    missing = {name.decode() for name in theirs.keys() - ours.keys() if not name.startswith(b"cluster|")}
    assert missing == {name for names in MISSING.values() for name in names.split()}


def _command_properties(entries: list[Any], documents: list[Any]) -> dict[bytes, Any]:
    facts = {}
    described = {name: dict(zip(about[::2], about[1::2], strict=True)) for name, about in _pairs(documents)}
    for name, arity, flags, first, last, step, categories, _, _, inner in entries:
        known = {*flags} - {b"movablekeys"}
        facts[name] = arity, known, first, last, step, {*categories}, described[name][b"group"]
        facts |= _command_properties(inner, described[name].get(b"subcommands", []))
    return facts


def _pairs(flat: list[Any]) -> list[tuple[Any, Any]]:
    return list(zip(flat[::2], flat[1::2], strict=True))


def _send_commands(redis: socket.socket, commands: list[list[bytes]]) -> list[Any]:
    request = b"".join(
        b"*%d\r\n" % len(argv) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in argv) for argv in commands
    )
    Thread(target=redis.sendall, args=(request,)).start()
    replies = list[Any]()
    reader = hiredis.Reader()
    while len(replies) < len(commands):
        reader.feed(redis.recv(1 << 16))
        while (reply := reader.gets()) is not False:
            replies.append(reply)
    return replies


def _comparable(argv: list[bytes], reply: Any) -> Any:
    if isinstance(reply, hiredis.ReplyError):
        return str(reply)
    if argv[0] in UNORDERED and isinstance(reply, list):
        return sorted(map(repr, reply if argv[0][1:] != b"SCAN" else reply[1]))
    return reply


def _parse_reply(reply: bytes) -> Any:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()
