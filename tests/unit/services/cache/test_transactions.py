"""Tests transactions and WATCH."""

import pytest

from services.cache.protocol.reply import NULL_ARRAY_REPLY, CommandError
from tests.unit.services.cache.client import Client


def test_exec_does_not_roll_back_on_error(client: Client) -> None:
    assert client("MULTI") == "OK"
    assert client("SET", "a", "x") == "QUEUED"
    assert client("INCR", "a") == "QUEUED"
    assert client("SET", "b", 2) == "QUEUED"
    assert client.new_client()("EXISTS", "a", "b") == 0
    done, failed, also_done = client("EXEC")
    assert (done, str(failed), also_done) == ("OK", "ERR value is not an integer or out of range", "OK")
    assert client("GET", "b") == b"2"


def test_oversized_transaction_or_script_writes_nothing(client: Client) -> None:
    value = bytes(1 << 20)
    client("MULTI")
    for number in range(128):
        client("SET", number, value)
    with pytest.raises(CommandError, match=r"^EXECABORT .* is limited to 128 MB"):
        client("EXEC")
    with pytest.raises(CommandError, match=r"^ERR Script ended: .* is limited to 128 MB"):
        client("EVAL", "for i = 1, 128 do redis.call('set', 'a', ARGV[1]) end", 0, value)
    assert client("DBSIZE") == 0


def test_queueing_error_aborts_transaction(client: Client) -> None:
    client("MULTI")
    with pytest.raises(CommandError, match="wrong number of arguments for 'get' command"):
        client("GET")
    client("SET", "a", 1)
    with pytest.raises(CommandError, match="EXECABORT"):
        client("EXEC")
    assert client("EXISTS", "a") == 0


@pytest.mark.parametrize(("change", "reply"), [(("SET", "a", 2), NULL_ARRAY_REPLY), (("SET", "b", 2), ["OK"])])
def test_a_watched_key_that_changes_prevents_exec(client: Client, change: tuple[str, str, int], reply: object) -> None:
    client("WATCH", "a")
    client.new_client()(*change)
    client("MULTI")
    client("SET", "c", 3)
    assert client("EXEC") == reply


def test_consumer_groups_do_not_abort_a_watch(client: Client) -> None:
    other = client.new_client()
    other("XADD", "stream", "1-1", "field", "value")
    client("WATCH", "stream")
    other("XGROUP", "CREATE", "stream", "group", 0)
    other("XREADGROUP", "GROUP", "group", "consumer", "STREAMS", "stream", ">")
    client("MULTI")
    client("XLEN", "stream")
    assert client("EXEC") == [1]


def test_a_stream_created_by_a_consumer_group_aborts_a_watch(client: Client) -> None:
    client("WATCH", "stream")
    client.new_client()("XGROUP", "CREATE", "stream", "group", 0, "MKSTREAM")
    client("MULTI")
    assert client("EXEC") is NULL_ARRAY_REPLY
