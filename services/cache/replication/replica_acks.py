"""WAIT and WAITAOF: the number of nodes that have a client's writes."""

import asyncio
from collections.abc import Callable

from cluster.raft.core import ProposalDropped
from cluster.replica import Replica
from services.cache.commands.table import BlockOnKeys
from services.cache.protocol.reply import Reply

POLL_INTERVAL_S = 0.002


class ReplicaAcks:
    """Counts the replicas that have acknowledged the primary's writes, for WAIT and WAITAOF."""

    def __init__(self, replica: Replica[object], when_committed: Callable[[Callable[[], None]], None]) -> None:
        """Creates the tracker. `when_committed` runs a callback once all writes executed so far are committed."""
        self._replica = replica
        self._when_committed = when_committed

    def wait(self, others: int, timeout_ms: int, *, is_synced: bool = False, local: int = 0) -> BlockOnKeys:
        """Waits until `others` replicas have all writes so far, and replies with the replica count (WAIT).

        With `is_synced` (WAITAOF), they must have synced the writes, as must this node if `local` is 1, and the reply
        has both counts.
        """
        loop = asyncio.get_running_loop()
        reply: asyncio.Future[Reply] = loop.create_future()
        until_s = loop.time() + timeout_ms / 1000
        index = 0

        def on_committed() -> None:
            nonlocal index
            try:
                # A member syncs its log before it acknowledges an empty entry.
                index = self._replica.append_noop() if is_synced else self._replica.group.core.commit_index
            except ProposalDropped:
                return

        def poll() -> None:
            if reply.done():
                return
            have = [member for member, progress in self._replica.group.core.progress.items() if progress.match >= index]
            own = self._replica.member_id in have
            count = len(have) - own if index else 0
            if (count >= others and own >= local and index) or (timeout_ms and loop.time() >= until_s):
                reply.set_result([int(own and index > 0), count] if is_synced else count)
            else:
                loop.call_later(POLL_INTERVAL_S, poll)

        self._when_committed(on_committed)
        poll()
        return BlockOnKeys((), 0, otherwise=[0, 0] if is_synced else 0, reply=reply)
