"""Makes the clients of a process that cannot reach a quorum fail fast and reconnect.

`QuorumMonitor` polls the service's `QuorumDetector`. While the quorum is lost, every poll drains the client ports and
then fails the requests that wait for the quorum. Requests are never checked on arrival, so a healthy process does no
extra work, reads that need no quorum are still served, and a caller that retries at once cannot spin.
Decision: docs/decisions/0112-nodes-without-a-quorum.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from typing import Any, Protocol

from cluster.membership.core import Status
from cluster.membership.driver import Membership, MemberView
from cluster.replica.replica import Replica
from net.draining import Drainable
from net.http.address import split_address
from runtime import Net
from runtime.tasks import wait_for_event
from runtime.timers import aligned_delay_s

POLL_S = 1.0
SUSPECT_POLL_S = 0.25
"""Seconds between polls while the quorum is reachable, and while it is in doubt or lost."""
ELAPSED_S_MAX = 1.5
"""The most time that counts between two polls. More means that this process was paused, which is no evidence."""
UNREACHABLE_ELECTIONS = 2
"""Election timeouts without a leader after which a group has lost its quorum, if no majority responds."""
LEADERLESS_ELECTIONS = 5
"""Election timeouts without a leader after which a group has lost its quorum, even if a majority responds."""
CONNECT_TIMEOUT_S = 1.0
ROUND_INTERVAL_S = 2.0
"""Minimum seconds between the rounds in which an `IsolationDetector` connects to other processes."""
FAILED_ROUNDS_MIN = 2
PROBED_PEERS_MAX = 64

_log = logging.getLogger(__name__)


class QuorumDetector(Protocol):
    """Decides whether a process can reach the quorum that its requests need."""

    @property
    def is_suspect(self) -> bool:
        """Whether the last poll found the quorum in doubt or lost."""

    async def poll(self, elapsed_s: float) -> str:
        """Returns why the quorum is lost, or an empty string. `elapsed_s` is the time since the previous poll."""

    def fail_waiting_requests(self, reason: str) -> None:
        """Ends the requests that wait for the quorum."""


class QuorumMonitor:
    """Drains the client ports of a process while it has no quorum."""

    def __init__(self, ports: Iterable[object]) -> None:
        """Creates a monitor for the client ports `ports`. Those that are not `Drainable` are left alone."""
        self._ports = ports
        self._wakeup = asyncio.Event()
        self.lost_reason = ""
        """The reason that the quorum is lost, or an empty string."""

    def poll_now(self) -> None:
        self._wakeup.set()

    async def run(self, detector: QuorumDetector) -> None:
        loop = asyncio.get_running_loop()
        polled_s = loop.time()
        while True:
            await wait_for_event(self._wakeup, aligned_delay_s(SUSPECT_POLL_S if detector.is_suspect else POLL_S))
            self._wakeup.clear()
            elapsed_s = min(loop.time() - polled_s, ELAPSED_S_MAX)
            polled_s = loop.time()
            reason = await detector.poll(elapsed_s)
            if reason and not self.lost_reason:
                _log.info("no quorum; asking clients to reconnect", extra={"reason": reason})
            self.lost_reason = reason
            if reason:
                # The ports come first, so that the error responses close their connections.
                for port in self._ports:
                    if isinstance(port, Drainable):
                        port.drain_connections(reason)
                detector.fail_waiting_requests(reason)


class RaftQuorumDetector:
    """Detects Raft groups that stay without a leader. An election among members that respond gets more time."""

    def __init__(
        self,
        replicas: Mapping[int, Replica[Any]],
        election_s: float,
        responsive_members: Callable[[], Awaitable[Collection[int]]],
        new_groups: Callable[[], Collection[int]] = lambda: (),
    ) -> None:
        """Creates a detector. `responsive_members` polls the other members. `new_groups` need no leader yet."""
        self._replicas = replicas
        self._election_s = election_s
        self._responsive_members = responsive_members
        self._new_groups = new_groups
        self._leaderless_s: dict[int, float] = {}
        """The time without a leader, by Raft group."""
        self._unreachable: set[int] = set()
        """The leaderless groups of which no majority responded to the last probe."""
        self._lost: set[int] = set()
        """The leaderless groups that have lost their quorum."""

    @property
    def is_suspect(self) -> bool:
        return bool(self._leaderless_s)

    async def poll(self, elapsed_s: float) -> str:
        previous_s = self._leaderless_s
        self._leaderless_s = {
            group: previous_s[group] + elapsed_s if group in previous_s else 0.0 for group in self._leaderless_groups()
        }
        self._unreachable.intersection_update(self._leaderless_s)
        self._lost.intersection_update(self._leaderless_s)
        for group, leaderless_s in self._leaderless_s.items():
            elections = UNREACHABLE_ELECTIONS if group in self._unreachable else LEADERLESS_ELECTIONS
            if leaderless_s >= elections * self._election_s:
                self._lost.add(group)
        if self._lost:
            return "this node cannot reach a quorum"
        longest_s = max(self._leaderless_s.values(), default=0.0)
        if not self._unreachable and longest_s >= self._election_s:
            responsive = await self._responsive_members()
            self._unreachable = {
                group for group in self._leaderless_groups() if not _is_majority(self._replicas[group], responsive)
            }
        return ""

    def fail_waiting_requests(self, reason: str) -> None:
        for group in sorted(self._lost):
            self._replicas[group].fail_waiting_requests(reason)

    def _leaderless_groups(self) -> list[int]:
        groups = [group for group, replica in self._replicas.items() if not replica.leadership.leader]
        new = self._new_groups() if groups else ()
        return [group for group in groups if group not in new]


def _is_majority(replica: Replica[Any], others: Collection[int]) -> bool:
    voters = replica.configuration.voters
    return 2 * len(voters & {replica.member_id, *others}) > len(voters)


class ConditionDetector:
    """Reports a lost quorum when a condition has lasted for some time, for a process without Raft groups."""

    def __init__(
        self, condition: Callable[[], bool], reason: str, after_s: float, end_waits: Callable[[], None] = lambda: None
    ) -> None:
        """Creates a detector. `end_waits` ends the requests that wait for the quorum."""
        self._condition = condition
        self._reason = reason
        self._after_s = after_s
        self._end_waits = end_waits
        self._lasted_s = 0.0
        self.is_suspect = False

    async def poll(self, elapsed_s: float) -> str:
        was_suspect = self.is_suspect
        self.is_suspect = self._condition()
        self._lasted_s = self._lasted_s + elapsed_s if was_suspect else 0.0
        is_lost = self.is_suspect and self._lasted_s >= self._after_s
        return self._reason if is_lost else ""

    def fail_waiting_requests(self, reason: str) -> None:
        self._end_waits()


class IsolationDetector:
    """Detects that a process without Raft groups cannot connect to a majority of the cluster's processes.

    It acts only after a gossip probe has failed. The kernel completes or refuses the connections of a slow or killed
    process, so only a network failure counts.
    """

    def __init__(self, membership: Membership, net: Net) -> None:
        self._membership = membership
        self._net = net
        self._peers: list[MemberView] = []
        """The processes to probe. They stay fixed during a partition, in which gossip declares the others failed."""
        self._failed_rounds = 0
        """The number of consecutive rounds that did not reach a majority."""
        self._since_round_s = 0.0

    @property
    def is_suspect(self) -> bool:
        return self._failed_rounds > 0

    async def poll(self, elapsed_s: float) -> str:
        self._since_round_s += elapsed_s
        needs_confirmation = 0 < self._failed_rounds < FAILED_ROUNDS_MIN
        is_due = needs_confirmation or self._since_round_s >= ROUND_INTERVAL_S
        # The Lifeguard health score is 0 while gossip probes succeed.
        if is_due and (self.is_suspect or self._membership.core.health):
            if await self._reaches_majority():
                self._failed_rounds = 0
            else:
                self._failed_rounds += 1
            self._since_round_s = 0.0
        return "this node cannot reach the cluster" if self._failed_rounds >= FAILED_ROUNDS_MIN else ""

    def fail_waiting_requests(self, reason: str) -> None:
        """Does nothing: the requests wait for other processes, and have their own timeouts."""

    async def _reaches_majority(self) -> bool:
        if not self.is_suspect:
            members = self._membership.members()
            stride = 1 + len(members) // PROBED_PEERS_MAX
            self._peers = members[::stride]
        reached = await asyncio.gather(*map(self._is_reachable, self._peers))
        return 2 * sum(reached) >= len(reached)

    async def _is_reachable(self, peer: MemberView) -> bool:
        current = self._membership.member(peer.name)
        if current is None or current.status is Status.LEFT or peer.name == self._membership.name:
            return True
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                transport, _ = await self._net.connect(asyncio.Protocol, *split_address(str(current.address)))
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
        transport.close()
        return True
