"""With `noeviction`, a script or a transaction is rejected before it writes, or it runs to its end."""

import pytest

from services.cache.protocol.reply import CommandError
from tests.unit.services.cache.client import Client

MOVE = "local job = redis.call('RPOP', 'waiting') redis.call('LPUSH', 'active', job) return job"
OOM = "OOM command not allowed when used memory > 'maxmemory'"


@pytest.fixture(autouse=True)
def jobs(client: Client) -> None:
    client("RPUSH", "waiting", "a", "b")


def exhaust_memory(client: Client) -> None:
    client.new_client()("CONFIG", "SET", "maxmemory", 1)


def lengths(client: Client) -> tuple[int, int]:
    return client("LLEN", "waiting"), client("LLEN", "active")


@pytest.mark.parametrize("shebang", ["", "#!lua flags=allow-oom\n"])
def test_a_script_that_has_written_runs_to_its_end(client: Client, shebang: str) -> None:
    exhaust_memory(client)
    assert client("EVAL", shebang + MOVE, 0) == b"b"
    assert lengths(client) == (1, 1)


@pytest.mark.parametrize("script", [f"#!lua\n{MOVE}", f"redis.call('GET', 'a') redis.call('SET', 'a', 1) {MOVE}"])
def test_a_script_is_rejected_before_its_first_write(client: Client, script: str) -> None:
    exhaust_memory(client)
    with pytest.raises(CommandError, match=f"^{OOM}"):
        client("EVAL", script, 0)
    assert lengths(client) == (2, 0)


def test_flags_decide_whether_a_function_starts(client: Client) -> None:
    register = "redis.register_function{{function_name='{}', callback=function() {} end, flags={{{}}}}}"
    functions = [("plain", MOVE, ""), ("allowed", MOVE, "'allow-oom'"), ("reader", "return 1", "'no-writes'")]
    client("FUNCTION", "LOAD", "#!lua name=jobs\n" + "\n".join(register.format(*each) for each in functions))
    exhaust_memory(client)
    with pytest.raises(CommandError, match=f"^{OOM}"):
        client("FCALL", "plain", 0)
    assert (client("FCALL", "allowed", 0), client("FCALL", "reader", 0), lengths(client)) == (b"b", 1, (1, 1))


@pytest.mark.parametrize("shebang", ["", "#!lua\n"])
def test_a_script_may_fill_the_memory(client: Client, shebang: str) -> None:
    client("CONFIG", "SET", "maxmemory", 1000)
    client("EVAL", f"{shebang}redis.call('SET', 'large', string.rep('x', 5000)) {MOVE}", 0)
    assert lengths(client) == (1, 1)


def test_a_transaction_may_fill_the_memory(client: Client) -> None:
    client("CONFIG", "SET", "maxmemory", 1000)
    client("MULTI")
    client("SET", "large", "x" * 5000)
    client("EVAL", f"#!lua\n{MOVE}", 0)
    client("LPUSH", "active", "c")
    assert client("EXEC") == ["OK", b"b", 2]


@pytest.mark.parametrize("write", [("LPUSH", "active", "b"), ("EVAL", f"#!lua\n{MOVE}", 0)])
@pytest.mark.parametrize("is_full_when_queued", [True, False])
def test_a_transaction_is_rejected_as_a_whole(client: Client, write: tuple, is_full_when_queued: bool) -> None:
    client("MULTI")
    client("RPOP", "waiting")
    if is_full_when_queued:
        exhaust_memory(client)
        with pytest.raises(CommandError, match=f"^{OOM}"):
            client(*write)
    else:
        client(*write)
        exhaust_memory(client)
    reason = " previous errors" if is_full_when_queued else f": {OOM}"
    with pytest.raises(CommandError, match=f"^EXECABORT Transaction discarded because of{reason}"):
        client("EXEC")
    assert lengths(client) == (2, 0)


def test_a_transaction_that_needs_no_memory_runs(client: Client) -> None:
    exhaust_memory(client)
    client("MULTI")
    client("LLEN", "waiting")
    client("DEL", "waiting")
    assert client("EXEC") == [2, 1]
