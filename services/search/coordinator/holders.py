"""Selects a holder of a shard's replica for a request that needs its index, and tries the others after a failure."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus

from cluster.replica.fixed_shards import FixedShards
from cluster.replica.remote import RemoteUnreachable
from cluster.replica.shard_router import RETRY_INTERVAL_S, ShardRouter
from cluster.replica.state import QUERY_TIMEOUT_S
from services.search.errors import QUERY_SHARD, IndexBehind, SearchError
from services.search.peers import PeerResponse, Peers, Request
from services.search.store.documents import UNAVAILABLE
from services.search.store.records import Records, group_of


def _may_succeed_elsewhere(error: SearchError) -> bool:
    """Returns whether another holder could execute a request that has failed."""
    if error.status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE):
        return True
    # A damaged index reports the same type of error as a query that is too complex.
    return error.error_type == QUERY_SHARD


class Holders:
    """Sends requests to the members that hold a shard."""

    def __init__(self, peers: Peers, groups: FixedShards[Records], router: ShardRouter) -> None:
        self.peers = peers
        self._groups = groups
        self._router = router

    @property
    def is_sparse(self) -> bool:
        """Whether a shard can be on other members only. All members then support the requests that this needs."""
        return self._groups.is_sparse

    def ordered(self, key: bytes) -> list[int]:
        """Returns the holders of a shard in the order in which this node tries them.

        The order differs among nodes, which spreads the load. It is stable, so that a client's consecutive searches
        do not alternate between indexes with different watermarks. The caller has already tried this node.
        """
        group = self._groups.group_ids[group_of(key)]
        local_member = self.peers.identity.member.id
        placement = self._groups.placement(group)

        def cost(member: int) -> tuple[bool, bool, bool, int]:
            is_local = member == local_member
            is_joining = placement is not None and member == placement.joining
            return is_local, self._router.is_suspect(member), is_joining, member ^ local_member

        return sorted(self._groups.holders(group), key=cost)

    async def call_member(self, member: int, request: Request, timeout_s: float) -> PeerResponse | None:
        """Returns a member's response, or None as soon as it stops responding to probes. Raises SearchError."""
        send = partial(self.peers.call, member, request, timeout_s)
        if member == self.peers.identity.member.id:
            return await send()
        with suppress(RemoteUnreachable):
            return await self._router.call_member(member, send)
        return None

    async def call(self, key: bytes, request: Callable[[bool], Request], timeout_s: float) -> PeerResponse:
        """Returns the first successful response of a holder. Raises SearchError.

        `request` receives whether every holder has been tried before. An index that is behind is awaited for
        `timeout_s`, and a quorum for no longer than on a holder.
        """
        now_s = asyncio.get_running_loop().time
        started_s = now_s()
        is_retry = False
        while True:
            errors = []
            for member in self.ordered(key):
                response = await self.call_member(member, request(is_retry), timeout_s)
                if response is None:
                    continue
                if response.error is None:
                    return response
                error = SearchError(*response.error)
                if not _may_succeed_elsewhere(error):
                    raise error
                # Each holder waits for a quorum, so trying all of them could take several times that long.
                if error.error_type == UNAVAILABLE and now_s() - started_s >= 2 * QUERY_TIMEOUT_S:
                    raise error
                errors.append(error)
            for error in errors:
                if error.status != HTTPStatus.SERVICE_UNAVAILABLE:
                    raise error
            elapsed_s = now_s() - started_s
            is_behind = any(error.reason == IndexBehind.REASON for error in errors)
            if is_behind and is_retry and elapsed_s >= timeout_s:
                raise IndexBehind
            if not is_behind and elapsed_s >= QUERY_TIMEOUT_S:
                raise SearchError(UNAVAILABLE, "no node with a replica of the shard has a quorum", 503)
            await asyncio.sleep(RETRY_INTERVAL_S if is_retry else 0)
            is_retry = True
