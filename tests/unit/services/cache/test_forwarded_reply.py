"""The reply to a forwarded command must fit into one log entry."""

from types import SimpleNamespace

from cluster.replica.replica import COMMAND_BYTES_MAX
from services.cache.replication.forwarder import REPLY_TOO_LONG, CommandForwarder


async def test_oversized_reply_becomes_an_error():
    proposed = []
    spawned = []

    async def propose(command, timeout_s):
        proposed.append(command)

    journal = SimpleNamespace(call_when_replicated=lambda call: call(), spawn=spawned.append)
    forwarder = SimpleNamespace(_journal=journal, _replica=SimpleNamespace(propose=propose))
    CommandForwarder._send_reply(forwarder, 1, 1, 2, bytes(COMMAND_BYTES_MAX))
    await spawned[0]
    assert len(proposed[0]) < 1000
    assert REPLY_TOO_LONG.encode() in proposed[0]
