"""Delays the writers of a shard whose index is far behind, so that the feeder can reach the end and commit.

On a nearly full disk, writers also wait for a flush of the records.
"""

import asyncio

from services.search.catalog.validation import SHARDS_TOTAL_MAX
from services.search.coordinator.holders import Holders
from services.search.indexing.feeder import Feeder
from services.search.peers import BacklogRequest, PeerResponse

THROTTLE_S = 0.5
CHECK_WRITES = 5000
"""The number of writes to a shard on other nodes after which this node checks the index of a holder."""
_BEHIND = b"true"
_NOT_BEHIND = b"false"


class WriteThrottle:
    """Checks the local index before every batch, or else that of the holder that gets this node's searches."""

    def __init__(self, feeder: Feeder, holders: Holders) -> None:
        self._feeder = feeder
        self._holders = holders
        self._unchecked: dict[bytes, int] = {}
        """The number of writes to each remote shard since its index was last found close enough."""
        holders.peers.handle(BacklogRequest, self._serve)

    async def wait(self, key: bytes, writes: int) -> None:
        """Delays a batch of writes if necessary."""
        await self._feeder.keep_records_out_of_reserve()
        if self._feeder.is_local(key):
            is_behind = self._feeder.is_far_behind(key)
        else:
            is_behind = await self._is_holder_behind(key, writes)
        if is_behind:
            await asyncio.sleep(THROTTLE_S)

    async def _is_holder_behind(self, key: bytes, writes: int) -> bool:
        if len(self._unchecked) > SHARDS_TOTAL_MAX:  # Some of them belong to deleted indexes.
            self._unchecked.clear()
        self._unchecked[key] = self._unchecked.get(key, 0) + writes
        if self._unchecked[key] < CHECK_WRITES:
            return False
        holder = self._holders.ordered(key)[0]
        response = await self._holders.call_member(holder, BacklogRequest(key), 0)
        if response is not None and response.json == _BEHIND:
            return True
        self._unchecked.pop(key, None)
        return False

    async def _serve(self, request: BacklogRequest) -> PeerResponse:
        is_behind = self._feeder.is_far_behind(request.key)
        return PeerResponse(json=_BEHIND if is_behind else _NOT_BEHIND)
