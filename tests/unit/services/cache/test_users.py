"""Tests that ACL users can do exactly what their rules allow."""

import re

import pytest

from services.cache.protocol.reply import CommandError
from tests.unit.services.cache.client import Client


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rules", "allowed", "refused"),
    [
        ("+get ~a*", ["GET ab"], ["GET b", "SET ab 1", "CLIENT ID"]),
        ("+@all -@write ~*", ["GET a", "CONFIG GET port"], ["SET a 1", "FLUSHALL"]),
        ("+@all -client +client|id", ["CLIENT ID"], ["CLIENT GETNAME"]),
        ("+select|0", ["SELECT 0"], ["SELECT 1"]),
        ("+@all %R~in* %W~out*", ["GET in", "SET out x", "COPY in out"], ["GET out", "SET in x", "SET out x GET"]),
        ("+echo (+get ~a) (+set ~b)", ["ECHO a", "GET a", "SET b 1"], ["GET b", "SET a 1"]),
        ("+@pubsub &new*", ["PUBLISH new x", "SUBSCRIBE new1"], ["PUBLISH old x", "PSUBSCRIBE new1*"]),
        ("+@all ~* reset +get", ["AUTH any"], ["GET a", "ECHO a"]),
    ],
)
def test_rules_allow_and_refuse(client: Client, rules: str, allowed: list[str], refused: list[str]) -> None:
    client("ACL", "SETUSER", "worker", *rules.split())
    [described] = [line for line in client("ACL", "LIST") if line.startswith(b"user worker")]
    client("ACL", "SETUSER", "other", *described.split()[2:])
    for user in "worker", "other":
        assert {client("ACL", "DRYRUN", user, *call.split()) for call in allowed} == {"OK"}
        assert all(b"no permissions" in client("ACL", "DRYRUN", user, *call.split()) for call in refused)


@pytest.mark.parametrize(
    ("rules", "refusal"),
    [
        ("+none", "Unknown command or category name in ACL"),
        ("+@none", "Unknown command or category name in ACL"),
        ("+config|get|port", "Allowing first-arg of a subcommand is not supported"),
        ("allkeys ~a", "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid"),
        ("#abc", "The password hash must be exactly 64 characters"),
        ("<never", "The password you are trying to remove from the user does not exist"),
        ("%X~a", "Syntax error"),
    ],
)
def test_a_bad_rule_changes_nothing(client: Client, rules: str, refusal: str) -> None:
    with pytest.raises(CommandError, match=f"^ERR Error in ACL SETUSER modifier '.*': {re.escape(refusal)}"):
        client("ACL", "SETUSER", "worker", "on", *rules.split())
    assert client("ACL", "USERS") == [b"default"]


def test_denials_are_recorded_in_acl_log(client: Client) -> None:
    client("ACL", "SETUSER", "worker", "on", ">secret", "+eval", "+get", "~a")
    other = client.new_client()
    for argv in ["AUTH", "worker", "wrong"], ["AUTH", "worker", "secret"], ["GET", "b"], ["GET", "b"], ["SET", "a", 1]:
        if argv[-1] != "secret":
            with pytest.raises(CommandError, match=r"WRONGPASS|NOPERM"):
                other(*argv)
        else:
            other(*argv)
    with pytest.raises(CommandError, match=r"^NOPERM User worker has no permissions to run the 'incr' command"):
        other("EVAL", "return redis.call('incr', 'a')", 1, "a")
    told = [[entry[name] for name in (b"reason", b"context", b"object", b"count")] for entry in client("ACL", "LOG")]
    assert told == [
        [b"command", b"lua", b"incr", 1],
        [b"command", b"toplevel", b"set", 1],
        [b"key", b"toplevel", b"b", 2],
        [b"auth", b"toplevel", b"AUTH", 1],
    ]


def test_acl_changes_apply_immediately(client: Client) -> None:
    other = client.new_client()
    ended = list[str]()
    other.session.close = lambda: ended.append("subscriber")
    client("ACL", "SETUSER", "worker", "on", "nopass", "+@all", "~*", "&*")
    other("AUTH", "worker", "any")
    other("SET", "a", 1)
    other("SUBSCRIBE", "news")
    client("ACL", "SETUSER", "worker", "-set")
    assert ended == []
    with pytest.raises(CommandError, match="NOPERM"):
        other("SET", "a", 2)
    client("ACL", "SETUSER", "worker", "resetchannels", "&old")
    assert ended == ["subscriber"]
