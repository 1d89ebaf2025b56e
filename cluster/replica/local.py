"""A `Replicated` without consensus: the public fake for service tests.

It applies every command immediately to a single state machine, and can simulate each failure of a real replica: an
error before or after the command is applied, loss of the leader, a stall, and shutdown.

    replica = LocalReplica(machine)
    result = await replica.propose(command, timeout_s=1)
    replica.fail_next(ProposalTimeout("lost"), applied=True)   # the next one is applied, but its caller gets the error
    replica.set_leader(0)                                      # no leader: proposals wait, then raise NoLeader
    replica.set_leader(replica.member_id)                      # proposals resume
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

from cluster.raft.core.progress_tracker import all_members
from cluster.raft.core.types import Configuration
from cluster.replica.interface import (
    DeferredCommandResult,
    Leadership,
    NoLeader,
    ProposalTimeout,
    ReadTimeout,
    ReplicaError,
    ReplicaStopped,
    StateMachine,
    Status,
)
from runtime.tasks import wait_for_event

ResultT = TypeVar("ResultT")


class LocalReplica(Generic[ResultT]):
    """A single in-process replica for tests. It is always up to date, because it is the only one."""

    def __init__(self, state_machine: StateMachine[ResultT], *, member_id: int = 1) -> None:
        self.log: list[tuple[int, bytes]] = []
        """Every applied command with its log index, which a test can replay to check determinism."""
        self.read_barriers = 0
        self.recovery_status = ""
        """The reported recovery status; a test may set it."""
        self.lagging_members: frozenset[int] = frozenset()
        """The members reported as lagging; a test may set them."""
        self.configuration = Configuration(voters=frozenset({member_id}))
        """The Raft configuration that this replica reports. A test may set it."""
        self._machine = state_machine
        self._member_id = member_id
        self._applied = 0
        self._applying = asyncio.Lock()
        self._leadership = Leadership(term=1, leader=member_id, is_self=True)
        self._callbacks: list[Callable[[Leadership], None]] = []
        self._failures: deque[tuple[ReplicaError, bool]] = deque()
        """The errors of the next proposals, each with whether its command is applied first."""
        self._running = asyncio.Event()
        """Set while calls need not wait: there is a leader and requests are not blocked, or the replica is stopped."""
        self._running.set()
        self._is_blocked = False
        self._stopped = False

    async def propose(self, command: bytes, *, timeout_s: float) -> ResultT:
        """Applies the command immediately. Raises the error from `fail_next`, NoLeader, or ReplicaStopped."""
        if not self._running.is_set():
            has_resumed = await wait_for_event(self._running, timeout_s)
            if not has_resumed:
                error_type = ProposalTimeout if self._is_blocked else NoLeader
                raise error_type(f"not served within {timeout_s} s")
        self._raise_if_stopped()
        error = None
        if self._failures:
            error, is_applied = self._failures.popleft()
            if not is_applied:
                raise error
        async with self._applying:
            self._applied += 1
            self.log.append((self._applied, command))
            (result,) = self._machine.apply([(self._applied, command)], (self._applied,))
            if isinstance(result, DeferredCommandResult):
                result = await result.finish()
        if error is not None:
            raise error
        # Yield before returning the result, as real consensus does.
        await asyncio.sleep(0)
        return result

    async def read_barrier(self, *, timeout_s: float, applied: bool = True) -> None:
        """Returns immediately. Raises ReadTimeout while there is no leader, or ReplicaStopped."""
        if not self._running.is_set():
            has_resumed = await wait_for_event(self._running, timeout_s)
            if not has_resumed:
                raise ReadTimeout(f"not served within {timeout_s} s")
        self._raise_if_stopped()
        await asyncio.sleep(0)
        self.read_barriers += 1

    @property
    def member_id(self) -> int:
        return self._member_id

    @property
    def status(self) -> Status:
        leadership = self._leadership
        return Status(leadership.term, leadership.leader, self._applied, self._applied, self._applied)

    @property
    def leadership(self) -> Leadership:
        return self._leadership

    def on_leadership(self, callback: Callable[[Leadership], None]) -> None:
        """Schedules `callback` with the current leadership, and then at each change, in order."""
        self._callbacks.append(callback)
        asyncio.get_running_loop().call_soon(callback, self._leadership)

    def transfer_leadership(self, target: int) -> None:
        self.set_leader(target)

    def fail_next(self, error: ReplicaError, *, applied: bool = False) -> None:
        """Makes the next proposal raise `error`, after taking effect if `applied`. Repeated calls are queued."""
        self._failures.append((error, applied))

    def set_leader(self, leader: int) -> None:
        """Starts a new term whose leader is the member ID `leader`, which may be another member, or 0 for none."""
        self._leadership = Leadership(self._leadership.term + 1, leader, leader == self._member_id)
        self._update_request_blocking()
        for callback in self._callbacks:
            asyncio.get_running_loop().call_soon(callback, self._leadership)

    @property
    def current_and_pending_members(self) -> frozenset[int]:
        return all_members(self.configuration)

    def block_requests(self) -> None:
        """Blocks proposals and barriers, as a partition would, until `unblock_requests`."""
        self._is_blocked = True
        self._update_request_blocking()

    def unblock_requests(self) -> None:
        """Resumes blocked calls in arrival order."""
        self._is_blocked = False
        self._update_request_blocking()

    def stop(self) -> None:
        """Shuts down: all pending and future calls raise ReplicaStopped."""
        self._stopped = True
        self._update_request_blocking()

    def _update_request_blocking(self) -> None:
        can_serve = not self._is_blocked and self._leadership.leader != 0
        if can_serve or self._stopped:
            self._running.set()
        else:
            self._running.clear()

    def _raise_if_stopped(self) -> None:
        if self._stopped:
            raise ReplicaStopped("the replica is stopped")
