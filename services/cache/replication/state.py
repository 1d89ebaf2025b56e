"""The replicated state: all keys, and whose effects count.

Invariants: within a reign or a loan, effects are applied in the order of their numbers and without a gap; what an older
one has left behind is applied by nobody. At each place of the log, one node may change a key.
"""

import logging
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from itertools import chain, groupby
from operator import itemgetter
from typing import TypeAlias

import msgspec

from cluster.replica import Command
from cluster.replica.command_machine import CommandMachine
from cluster.replica.commands import Steps
from runtime.undecodable import UNDECODABLE
from services.cache.commands.standing import restore_standing, standing
from services.cache.commands.table import find
from services.cache.keyspace.database import Effect
from services.cache.keyspace.frozen import FrozenKeys, read_frozen
from services.cache.node import Node
from services.cache.quick import QUICK
from services.cache.replication.changes import Changes, Merged, Progress, effects_in_steps
from services.cache.replication.hybrid_clock import HybridClock
from services.cache.replication.loans import Loans, Moved, Stream
from services.cache.replication.pieces import joined, split
from services.cache.reply import CommandError
from services.cache.session import Session

Mark: TypeAlias = tuple[int, int]
"""A moment: a reign or a loan, and the number of its effects that came before."""

AT_ONCE = 64
"""So many effects of one kind are applied in one go."""

_log = logging.getLogger(__name__)


class CacheState:
    """The keys of a node, and what is known of the reigns over them."""

    def __init__(self, node: Node, members: Callable[[], Collection[int]] | None = None) -> None:
        """`members` tells who they are by what is applied, where those without a majority go on and are merged."""
        self.node = node
        node.is_copy = True
        self.reign = 0
        """The number of the present one."""
        self.owner = 0
        """Whose reign it is: a member's id, or 0 before the first one."""
        self.address = ""
        """Where its owner takes clients from the others."""
        self.addresses: dict[int, dict[str, str]] = {}
        """Where each member is reached, by protocol."""
        self.runs: dict[int, int] = {}
        """The run of each member; see `Loan.run`."""
        self.stream = Stream()
        """The effects of the owner."""
        self.loans = Loans()
        self.hearers = set[int]()
        """The members that messages of other nodes come to."""
        self.own_reign = 0
        """The reign or loan whose effects this process brought about itself, and does not apply again; 0: none."""
        self.brought_about = 0
        """The number of the last of them."""
        self.is_void = False
        """Whether the keys are being made anew."""
        self.is_apart = False
        """Whether the keys hold what this node has done without a majority."""
        self.time = HybridClock(node.clock)
        self.progress = Progress()
        self._members = members
        self.changes = Changes() if members is not None else None
        """What not all members know; None when nobody will ask."""
        self.on_offer: Callable[[int, list[bytes]], None] = lambda member, entries: None
        """Hears of entries of a member's own log."""
        self.on_mark: Callable[[Mark], None] = lambda mark: None
        """Hears that the copies are compared as they are now."""
        self.on_compared: Callable[[Mark, list[bytes]], None] = lambda mark, branches: None
        """Hears what the owner's keys were at a mark."""
        self.on_merged: Callable[[], None] = lambda: None
        """Hears that `merged` has changed."""
        self.on_end: list[Callable[[], None]] = []
        """Who hears that the keys will change by others' effects: the reign before is over, whoever had it."""
        self.on_reign: Callable[[int], None] = lambda reign: None
        """Hears that a reign begins, before its first effects."""
        self.on_owner: Callable[[], None] = lambda: None
        """Hears that another member may own the keys, or that one has told where it is reached."""
        self.on_void: Callable[[], None] = lambda: None
        """Has the keys made anew."""
        self.on_errand: Callable[[int, int, int, list[bytes]], None] = lambda sender, number, protocol, words: None
        """Hears what the owner is to do for a client of another node."""
        self.on_answer: Callable[[int, int, bytes], None] = lambda sender, number, data: None
        """Hears what came of it."""
        self.on_recall: Callable[[Collection[int]], None] = lambda shards: None
        """Hears that the owner wants shards back."""
        self.on_loans: list[Callable[[], None]] = []
        """Who hears that other nodes may change other keys than before."""
        self._session = Session(node, 0)

    def begin(self, reign: int, owner: int, address: str) -> None:
        """Its owner has the keys from now on. One that was asked for long ago, and comes late, does not count."""
        if reign <= self.reign:
            return
        if self.own_reign >= 0:  # Who has keys on loan keeps them.
            self.end()
            if self.is_ahead:
                self.void()
            self.own_reign = self.brought_about = 0
        self.reign, self.owner, self.address = reign, owner, address
        self.stream = Stream()
        self.loans.begin_reign(owner)
        if not self.is_void:
            self.on_reign(reign)
        self.on_owner()
        self.loans_changed()

    def loans_changed(self) -> None:
        """Tells who may change which keys."""
        for each in self.on_loans:
            each()

    def settle(self, member: int, heard: int) -> None:
        """A member has all until a time. What all have is forgotten."""
        self.progress.settled[member] = heard
        if self.changes is not None and self._members is not None:
            self.changes.forget(min(self.progress.settled.get(each, 0) for each in self._members()))

    def end(self) -> None:
        """Lets nobody run commands."""
        for each in self.on_end:
            each()

    @property
    def is_ahead(self) -> bool:
        """Whether the keys hold what no majority has had."""
        own = self.stream if self.own_reign > 0 else self.loans.by_id.get(self.own_reign)
        return self.is_apart or (own is not None and self.brought_about != own.number)

    def void(self) -> None:
        """The keys are made anew from the log."""
        self.end()
        if not self.is_void:
            self.is_void = True
            self.on_void()

    def take(self, effects: "Effects") -> Steps[bool]:
        """Applies effects. False when they do not count, since the reign or the loan is over."""
        loan = self.loans.by_id.get(effects.reign)
        stream = self.stream if effects.reign == self.reign else None if loan is None or loan.is_revoked else loan
        if stream is None or effects.number != stream.number + 1:
            return False
        stream.number = effects.number
        if effects.time:
            self.progress.heard = effects.time
            self.time.hear(effects.time)
        merged, moved = effects.merged, effects.moved
        if merged is not None:
            self.progress.merged[merged.member] = merged.until
            self.on_merged()
        if effects.reign != self.own_reign and not self.is_void:
            if not self.own_reign and self.node.journal is not None:
                self.end()  # A node without a majority hears from it again.
            if self.is_apart:
                self.void()
                return True
            stream.parts.append(effects.data)
            if effects.is_last:
                data = b"".join(stream.parts)
                stream.parts.clear()
                if self.changes is not None:
                    self.changes.add(effects.time, data, merged)
                yield from self._apply_in_steps(data)
            if effects.is_mark:
                self.on_mark((effects.reign, effects.number))
        if moved is not None:
            if moved.member:
                self.loans.lend(moved)
            else:
                self.loans.give_back(moved.shards)
            self.loans_changed()
        return True

    def _apply_in_steps(self, data: bytes) -> Steps[None]:
        """A script may have a million effects. Who answered nobody for so long would cost the owner its majority."""
        for number, effects in enumerate(effects_in_steps(data)):
            if number:
                self.node.is_half_copied = True
                yield
            self._apply(effects)
        self.node.is_half_copied = False

    def _apply(self, effects: Sequence[Effect]) -> None:
        """Does what another node has done, beside commands of this node's own clients on other keys."""
        node, keyspace = self.node, self.node.keyspace
        own = node.journal, keyspace.effects, keyspace.here, keyspace.ready  # A long script may be under way.
        node.journal = keyspace.effects = keyspace.here = None
        keyspace.ready = {}
        node.channels.is_copying = True
        keyspace.now_ms = 0  # A key expires when its owner removes it, and not before.
        try:
            self._run(effects)
        finally:
            node.channels.is_copying = False
            node.journal, keyspace.effects, keyspace.here, keyspace.ready = own

    def _run(self, effects: Sequence[Effect]) -> None:
        node, session = self.node, self._session
        keyspace = node.keyspace
        for number, of_one in groupby(effects, itemgetter(0)):
            session.database = keyspace.databases[number]
            calls, position = [words for _, words in of_one], 0
            while position < len(calls):
                words = calls[position]
                quick = QUICK.get(words[0])
                if quick is not None and (done := quick(session, calls[position : position + AT_ONCE], [])):
                    position += done
                    continue
                position += 1
                command = find(words)
                assert command is not None
                try:
                    node.call(session, command, words)
                except CommandError as error:
                    # To end the process would end all copies alike.
                    _log.critical("an effect cannot be applied", extra={"command": command.name, "reason": str(error)})


class Reign(Command[CacheState, None]):
    """A member that was elected owns the keys, once it has everything that came before this."""

    reign: int
    """A greater number than all before."""
    owner: int
    address: str
    """Where it takes clients from the others."""

    def apply(self, state: CacheState) -> None:
        state.begin(self.reign, self.owner, self.address)


class Introduction(Command[CacheState, None]):
    """A member tells where it is reached."""

    member: int
    addresses: dict[str, str]
    """`host:port` by protocol."""
    run: int = 0
    """The number of the process, as `Loan.run` has it."""

    def apply(self, state: CacheState) -> None:
        state.addresses[self.member], state.runs[self.member] = self.addresses, self.run
        state.on_owner()


class Recall(Command[CacheState, None]):
    """The owner wants shards back."""

    shards: list[int]

    def apply(self, state: CacheState) -> None:
        state.on_recall(self.shards)


class Revoke(Command[CacheState, None]):
    """Nothing counts any more that a node does with its loan."""

    loan: int

    def apply(self, state: CacheState) -> None:
        loan = state.loans.by_id.get(self.loan)
        if loan is not None:
            loan.is_revoked = True
            state.loans_changed()


class Reclaim(Command[CacheState, None]):
    """The owner has the shards of a loan again, which certainly nobody serves."""

    loan: int

    def apply(self, state: CacheState) -> None:
        state.loans.give_back(state.loans.shards_of(self.loan))
        state.loans_changed()


class Settled(Command[CacheState, None]):
    """A member has the cluster's keys, and no log of its own."""

    member: int
    heard: int
    """The time of the last effects that it has."""

    def apply(self, state: CacheState) -> None:
        state.settle(self.member, self.heard)


class Effects(Command[CacheState, bool]):
    """What the owner's commands have done."""

    reign: int
    number: int
    data: bytes
    is_last: bool = True
    """False: the next ones go on with it."""
    time: int = 0
    """The hybrid clock's."""
    merged: Merged | None = None
    is_mark: bool = False
    """Whether the copies are compared as they are behind it."""
    moved: Moved | None = None
    """Behind it another node may change some keys."""

    def apply(self, state: CacheState) -> Steps[bool]:
        return state.take(self)


class _Header(msgspec.Struct, array_like=True):
    """What a snapshot begins with."""

    reign: int
    owner: int
    address: str
    number: int
    parts: list[bytes]
    standing: list[list[bytes]]
    """The commands that make what holds beside the keys."""
    progress: Progress = msgspec.field(default_factory=Progress)
    has_changes: bool = False
    """Whether chunks of changes come before the keys."""
    addresses: dict[int, dict[str, str]] = msgspec.field(default_factory=dict)
    runs: dict[int, int] = msgspec.field(default_factory=dict)
    loans: Loans = msgspec.field(default_factory=Loans)
    hearers: set[int] = msgspec.field(default_factory=set)


class CacheMachine(CommandMachine[CacheState]):
    """Applies what the log holds, and saves all keys while they change on."""

    def snapshot(self) -> Iterator[bytes]:
        state = self.state
        frozen = FrozenKeys(state.node.keyspace)
        changes = iter(()) if state.changes is None else state.changes.saved()
        first = next(changes, None)  # It has them as they are now.
        stream = state.stream
        header = _Header(state.reign, state.owner, state.address, stream.number, stream.parts, standing(state.node))
        header.progress, header.has_changes, header.addresses = state.progress, first is not None, state.addresses
        header.runs, header.loans, header.hearers = state.runs, state.loans, state.hearers
        try:
            yield from split(chain([msgspec.msgpack.encode(header)], [] if first is None else [first], changes, frozen))
        finally:
            frozen.end()

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        state, reading = self.state, joined(chunks)
        first = await anext(reading, None)
        try:
            header = _Header(0, 0, "", 0, [], []) if first is None else msgspec.msgpack.decode(first, type=_Header)
            changes = Changes()
            while header.has_changes and changes.load(await anext(reading)):
                pass
            databases = await read_frozen(state.node.keyspace, reading)
        except UNDECODABLE as error:
            raise ValueError(f"not the keys of a cache: {error}") from error
        state.end()  # No command may run on the new keys before a reign begins.
        state.node.keyspace.adopt(databases)
        restore_standing(state.node, header.standing)
        state.reign, state.owner, state.address = header.reign, header.owner, header.address
        state.stream, state.addresses = Stream(header.number, header.parts), header.addresses
        state.runs, state.loans, state.hearers = header.runs, header.loans, header.hearers
        state.own_reign = state.brought_about = 0
        state.progress, state.changes = header.progress, None if state.changes is None else changes
        state.time.hear(header.progress.heard)
        state.is_void = state.is_apart = False
        state.on_owner()
        state.loans_changed()
