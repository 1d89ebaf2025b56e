"""The work that a push causes does not depend on the number of blocked clients."""

import pytest


@pytest.mark.parametrize(
    ("blocking", "push"),
    [
        (("BRPOP", "other", "jobs", 0), ("LPUSH", "jobs", "a")),
        (("BLMOVE", "jobs", "taken", "LEFT", "LEFT", 0), ("LPUSH", "jobs", "a")),
        (("BZPOPMIN", "jobs", 0), ("ZADD", "jobs", 1, "a")),
        (("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "stream", ">"), ("XADD", "stream", "*", "a", 1)),
    ],
)
async def test_a_push_runs_only_the_first_blocked_commands(client, monkeypatch, blocking, push):
    client("XGROUP", "CREATE", "stream", "g", "$", "MKSTREAM")
    replies = [client.new_client().call_blocking(*blocking) for _ in range(100)]
    retried = []
    retry = client.node._retry
    monkeypatch.setattr(client.node, "_retry", lambda waiting: retried.append(waiting) or retry(waiting))
    client(*push)
    assert [reply.done() for reply in replies] == [True] + [False] * 99
    assert len(retried) <= 3


async def test_commands_that_do_not_compete_are_all_served(client):
    for group in "gh":
        client("XGROUP", "CREATE", "s", group, "$", "MKSTREAM")
    ahead = client.new_client().call_blocking("XREAD", "BLOCK", 0, "STREAMS", "s", "9-9")
    readers = [client.new_client().call_blocking("XREAD", "BLOCK", 0, "STREAMS", "s", "$") for _ in range(2)]
    consumers = [
        client.new_client().call_blocking("XREADGROUP", "GROUP", g, "c", "BLOCK", 0, "STREAMS", "s", ">")
        for g in "gggh"
    ]
    client("XADD", "s", "1-1", "a", 1)
    assert [each.done() for each in (ahead, *readers, *consumers)] == [False, True, True, True, False, False, True]
    client("DEL", "s")
    assert all("NOGROUP" in str(each.exception()) for each in consumers[1:3])
    client.node.unblock(2)
    assert not client.node.keyspace.blocked_keys
