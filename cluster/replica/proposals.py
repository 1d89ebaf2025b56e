"""The commands that one member has proposed, from their submission until their outcome is known."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, TypeVar

import msgspec

from cluster.replica.interface import NoLeader, Overloaded, ProposalTimeout
from cluster.replica.sessions import ENVELOPE, ENVELOPE_VERSION
from cluster.replica.timeouts import Timeouts

ResultT = TypeVar("ResultT")

PENDING_COUNT_MAX = 16_384
"""Maximum number of pending commands of this replica. Further ones are rejected."""
PENDING_BYTES_MAX = 64 << 20
"""The maximum total bytes of this replica's pending commands. Further commands are rejected."""
PROPOSE_BYTES_MAX = 4 << 20
"""Maximum bytes of commands proposed in one event loop iteration; the rest are proposed later. A follower forwards them
in one message, which must fit the RPC size limit.
"""
REPROPOSE_TICKS = 12
"""Ticks without a result after which a command is proposed again. The interval doubles each time."""
_REPROPOSE_DOUBLINGS_MAX = 6


class PendingProposal(msgspec.Struct, Generic[ResultT]):
    """A command whose outcome is not yet known."""

    command: bytes
    future: "asyncio.Future[ResultT]"
    attempts: int = 0
    due_tick: int = 0


class ProposalQueue(Generic[ResultT]):
    """Assigns sequence numbers to commands, and tracks their retries and timeouts."""

    def __init__(self, is_being_applied: Callable[[int], bool]) -> None:
        """Creates the queue. `is_being_applied` returns whether the command with a sequence number is running."""
        self.pending: OrderedDict[int, PendingProposal[ResultT]] = OrderedDict()
        """The commands by sequence number, in ascending order."""
        self.waiting: list[int] = []
        """The sequence numbers to propose next. Some may no longer be pending."""
        self.reproposals = 0
        self._is_being_applied = is_being_applied
        self._sequence = 0
        self._bytes = 0
        self._taken: list[int] = []
        """The sequence numbers of the commands that the last `take` returned."""
        self._ticks = 0
        self._loop = asyncio.get_running_loop()
        self._timeouts = Timeouts(self._on_timeout)

    def add(self, command: bytes, timeout_s: float) -> "tuple[int, asyncio.Future[ResultT]]":
        """Queues a command, and returns its sequence number and its future result. Raises Overloaded."""
        if len(self.pending) >= PENDING_COUNT_MAX or self._bytes + len(command) > PENDING_BYTES_MAX:
            raise Overloaded(f"{len(self.pending)} commands, {self._bytes} bytes, are not applied yet")
        self._sequence += 1
        sequence = self._sequence
        future: asyncio.Future[ResultT] = self._loop.create_future()
        self._timeouts.add(sequence, timeout_s)
        self.pending[sequence] = PendingProposal(command, future)
        self._bytes += len(command)
        self.waiting.append(sequence)
        return sequence, future

    def wrap_untracked(self, command: bytes, origin: int, incarnation: int) -> bytes:
        """Adds a deduplication header to a command that has no caller and is never proposed again."""
        self._sequence += 1
        sequence = self._sequence
        lowest = next(iter(self.pending), sequence)
        return ENVELOPE.pack(ENVELOPE_VERSION, origin, incarnation, sequence, lowest) + command

    def take(self, origin: int, incarnation: int) -> list[bytes]:
        """Dequeues up to PROPOSE_BYTES_MAX of waiting commands, and adds deduplication headers."""
        waiting, self.waiting = self.waiting, []
        pending_map = self.pending
        if not pending_map:
            return []
        lowest = next(iter(pending_map))
        pack = ENVELOPE.pack
        now = self._ticks
        envelopes: list[bytes] = []
        taken: list[int] = []
        size = 0
        for position, sequence in enumerate(waiting):
            pending = pending_map.get(sequence)
            if pending is None:
                continue
            size += len(pending.command)
            if size > PROPOSE_BYTES_MAX and taken:
                self.waiting = waiting[position:]
                break
            envelopes.append(pack(ENVELOPE_VERSION, origin, incarnation, sequence, lowest) + pending.command)
            doublings = min(pending.attempts, _REPROPOSE_DOUBLINGS_MAX)
            pending.due_tick = now + (REPROPOSE_TICKS << doublings)
            pending.attempts += 1
            taken.append(sequence)
        self._taken = taken
        return envelopes

    def requeue_taken(self) -> None:
        """Reverts the last `take`."""
        for sequence in self._taken:
            pending = self.pending.get(sequence)
            if pending is not None:
                pending.attempts -= 1
        self.waiting = self._taken + self.waiting
        self._taken = []

    def tick(self) -> None:
        """Advances the clock, and queues the commands that are due for another attempt."""
        self._ticks += 1
        due = []
        for sequence, pending in self.pending.items():
            if pending.attempts == 0:
                continue
            if pending.due_tick <= self._ticks:
                due.append(sequence)
            elif pending.attempts == 1:
                # Sequence numbers increase over time, so later commands with one attempt are not due either.
                break
        if due:
            self._retry(sorted({*due, *self.waiting}))

    def retry_all(self) -> None:
        self._retry(list(self.pending))

    def complete(self, sequence: int, result: ResultT) -> None:
        """Passes a result to the command's caller, if it is still waiting."""
        pending = self.pending.pop(sequence, None)
        if pending is not None:
            self._timeouts.discard(sequence)
            self._bytes -= len(pending.command)
            if not pending.future.done():
                pending.future.set_result(result)

    def fail(self, sequence: int, error: Exception) -> None:
        pending = self.remove(sequence)
        if not pending.future.done():
            pending.future.set_exception(error)

    def remove(self, sequence: int) -> PendingProposal[ResultT]:
        pending = self.pending.pop(sequence)
        self._timeouts.discard(sequence)
        self._bytes -= len(pending.command)
        return pending

    def _retry(self, sequences: list[int]) -> None:
        for sequence in sequences:
            if sequence in self.pending and self.pending[sequence].attempts > 0:
                self.reproposals += 1
        self.waiting = sequences

    def close(self) -> None:
        """Releases the timer of an empty queue that will get no more commands."""
        self._timeouts.cancel_timer()

    def _on_timeout(self, sequence: int, timeout_s: float) -> None:
        pending = self.pending.get(sequence)
        if pending is None:
            return
        if self._is_being_applied(sequence):
            # The command is committed and its result will follow, so extend the timeout.
            self._timeouts.add(sequence, timeout_s)
        elif pending.attempts:
            self.fail(sequence, ProposalTimeout(f"the outcome was not known within {timeout_s} s"))
        else:
            self.fail(sequence, NoLeader(f"no leader accepted the command within {timeout_s} s"))
