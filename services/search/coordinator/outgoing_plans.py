"""Limits the time and the memory that a search takes to send its plan to other nodes, once for each shard."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager

from net.rpc.factories import DEFAULT_OPTIONS
from services.search.coordinator.cursors import Cursor
from services.search.coordinator.plan_size import expanded_size
from services.search.engine.deadline import timed_out
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.peers import ShardRequest

SMALL_BYTES_MAX = 8 << 10
"""The size of a plan above which other tasks run between its shards."""
CONCURRENT_BYTES_MAX = 256 << 10
"""The size of a plan above which its shards are searched one after another."""
_WAIT_S_MIN = 1.0


@asynccontextmanager
async def outgoing_request(cursor: Cursor, timeout_s: float) -> AsyncIterator[ShardRequest]:
    """Yields the search of a cursor, and counts its memory while the caller sends it. Raises SearchError."""
    with ExitStack() as stack:
        try:
            async with asyncio.timeout(max(timeout_s, _WAIT_S_MIN)):
                await cursor.sending.acquire()
        except TimeoutError:
            raise timed_out() from None
        turn = stack.enter_context(ExitStack())
        turn.callback(cursor.sending.release)
        request = ShardRequest(cursor.key, cursor.plan.for_peer(), timeout_s)
        if (size := expanded_size(request)) > SMALL_BYTES_MAX:
            await asyncio.sleep(0)
        if size > (limit := DEFAULT_OPTIONS.message_bytes_max):
            reason = f"a search of a shard on another node must not exceed {limit} bytes; shorten the query"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        cursor.size.add(size)
        stack.callback(cursor.size.remove, size)
        if size <= CONCURRENT_BYTES_MAX:
            turn.close()
        yield request
