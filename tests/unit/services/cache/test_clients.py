"""Tests authentication, client management and command introspection."""

import re

import pytest

from services.cache.protocol.reply import CommandError
from tests.unit.services.cache.client import Client


def test_requirepass_requires_authentication(client: Client) -> None:
    client("CONFIG", "SET", "requirepass", "secret")
    other = client.new_client()
    with pytest.raises(CommandError, match="NOAUTH Authentication required"):
        other("GET", "a")
    with pytest.raises(CommandError, match="WRONGPASS"):
        other("AUTH", "default", "wrong")
    assert other("HELLO", 3, "AUTH", "default", "secret", "SETNAME", "worker")[b"proto"] == 3
    assert (other("GET", "a"), other("CLIENT", "GETNAME")) == (None, b"worker")
    other("RESET")
    with pytest.raises(CommandError, match="NOAUTH"):
        other("GET", "a")


def test_password_can_be_set_at_startup(client: Client) -> None:
    client.node.settings.set_initial("requirepass", b"secret")
    client.node.settings.reset()
    other = client.new_client()
    with pytest.raises(CommandError, match="NOAUTH"):
        other("GET", "a")
    assert other("AUTH", "secret") == "OK"


async def test_client_list_and_unblock(client: Client) -> None:
    other = client.new_client()
    other("CLIENT", "SETINFO", "LIB-NAME", "redis-py")
    reply = other.call_blocking("BLPOP", "a", 0)
    line = client("CLIENT", "LIST", "ID", other.session.id)
    assert re.search(rb"id=2 .* flags=b .* cmd=blpop .* lib-name=redis-py", line)
    assert client("CLIENT", "UNBLOCK", other.session.id, "ERROR") == 1
    assert str(reply.exception()).startswith("UNBLOCKED")
    assert client("CLIENT", "UNBLOCK", other.session.id) == 0
    with pytest.raises(CommandError, match="ERR No such client"):
        client("CLIENT", "KILL", "127.0.0.1:1")


def test_commands_are_described(client: Client) -> None:
    [get, none] = client("COMMAND", "INFO", "get", "none")
    assert (get[:6], none) == ([b"get", 2, ["fast", "readonly"], 1, 1, 1], None)
    assert client("COMMAND", "GETKEYS", "MSET", "a", 1, "b", 2) == [b"a", b"b"]
    assert b"config|get" in client("COMMAND", "LIST", "FILTERBY", "PATTERN", "config|*")
    assert client("COMMAND", "DOCS", "get")[b"get"][b"group"] == b"string"
