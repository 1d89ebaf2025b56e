"""Merges updates about members into the local state, times suspicions, and resolves name conflicts.

| update about X      | state at the same incarnation | new state of X                                         |
|---------------------|-------------------------------|--------------------------------------------------------|
| higher incarnation  | any                           | as in the update                                       |
| ALIVE               | SUSPECT, FAILED, LEFT         | unchanged: only X can refute, by a higher incarnation  |
| SUSPECT             | ALIVE                         | SUSPECT, then FAILED unless X refutes                  |
| SUSPECT             | SUSPECT                       | SUSPECT, with a shorter timeout if the origin is new   |
| FAILED              | ALIVE, SUSPECT                | FAILED; SUSPECT if the update is from a state exchange |
| LEFT                | ALIVE, SUSPECT, FAILED        | LEFT                                                   |

A failure reported in a state exchange may be stale, so it counts only as a suspicion, which X can refute.
"""

import math
from dataclasses import dataclass, field

from cluster.membership.core.state import SwimState
from cluster.membership.core.types import EventKind, MemberDetails, Status, SwimMember, Update
from cluster.membership.core.wire import Ack, Ping
from structures.deadline_heap import DeadlineHeap

CHALLENGE_PINGS = 5
"""Pings sent to an older process before its name is taken over. At 5% loss, all fail about once in a million."""
FAILURES_PER_TICK_MAX = 64
"""Maximum number of suspicions that expire in one tick. The rest expire in later ticks."""


@dataclass(slots=True)
class Suspicion:
    """The suspicion timer for one member (SWIM, section 4.2; Lifeguard, section IV.B).

    The timeout starts long, because the suspecting member may itself be slow. Independent confirmations shorten it
    logarithmically, down to a minimum.
    """

    incarnation: int
    started_tick: int
    ticks_min: int
    ticks_max: int
    wanted: int
    """The number of confirmations that reduce the suspicion timeout to its minimum; 0 starts at the minimum."""
    origins: set[str] = field(default_factory=set)
    """Names of the members that raised the suspicion."""

    @property
    def confirmations(self) -> int:
        return max(0, len(self.origins) - 1)

    def confirm(self, origin: str) -> bool:
        """Records a suspicion from `origin`. Returns whether it was independent and shortened the timeout."""
        if origin in self.origins or self.confirmations >= self.wanted:
            return False
        self.origins.add(origin)
        return True

    @property
    def deadline_tick(self) -> int:
        """The tick at which the member is declared failed unless it refutes."""
        if not self.wanted:
            return self.started_tick + self.ticks_min
        share = math.log(self.confirmations + 1) / math.log(self.wanted + 1)
        ticks = self.ticks_max - share * (self.ticks_max - self.ticks_min)
        return self.started_tick + max(self.ticks_min, math.ceil(ticks))


def min_suspicion_ticks(factor: int, members: int, interval_ticks: int) -> int:
    """Returns the minimum suspicion timeout. A refutation needs O(log members) time to spread."""
    return math.ceil(factor * max(1.0, math.log10(max(1, members))) * interval_ticks)


@dataclass(slots=True)
class _NameConflictProbe:
    details: MemberDetails
    incarnation: int
    sequence: int
    end_tick: int
    next_ping_tick: int


class NameConflicts:
    """Resolves conflicts between two processes with the same member name.

    - A restarted process receives updates about its predecessor. It takes the name over with a higher incarnation,
      immediately if the predecessor failed, left, or had the same address.
    - Otherwise the predecessor may still be running, so it is pinged. If it responds, it keeps the name and the newer
      process is rejected (NAME_TAKEN). If not, the newer process takes over.
    - The older process refutes the newer one's announcements, as it would refute a suspicion.
    """

    def __init__(self, core: SwimState) -> None:
        self._core = core
        self._challenge: _NameConflictProbe | None = None
        """The probe of an older process with this member's name, or None while there is no conflict."""

    @property
    def is_contested(self) -> bool:
        return self._challenge is not None

    def on_update_about_self(self, update: Update) -> None:
        """Handles an update about the local member, and refutes it if it is wrong."""
        core = self._core
        own = self._core.own
        if own.status is Status.LEFT or core.is_name_taken:
            return
        details = update.details
        is_other_process = details is not None and details.instance != own.details.instance
        is_newer = (update.incarnation, update.status) > (own.incarnation, own.status)
        shares_incarnation = is_other_process and update.incarnation == own.incarnation
        if not is_newer and not shares_incarnation:
            return
        if is_other_process and details is not None and update.status <= Status.SUSPECT:
            is_older = details.instance < own.details.instance
            if is_older and details.address != own.details.address:
                self._start_probing_older_process(details, update.incarnation)
                return
        if not core.config.mechanisms.refutation:
            return
        if update.status in (Status.SUSPECT, Status.FAILED) and not is_other_process:
            core.counters.refutations += 1
            core.health.degrade(1)
        core.broadcast_own_state(max(own.incarnation, update.incarnation) + 1)

    def on_ack(self, ack: Ack) -> None:
        """Marks this member's name as taken if `ack` answers the probe of an older process with the same name."""
        challenge = self._challenge
        if challenge is None or ack.sequence != challenge.sequence or ack.instance != challenge.details.instance:
            return
        core = self._core
        self._challenge = None
        core.is_name_taken = True
        core.broadcasts.discard(core.own.name)
        holder = SwimMember(core.own.name, Status.ALIVE, challenge.incarnation, challenge.details, core.now)
        core.emit_event(EventKind.NAME_TAKEN, holder)

    def tick(self) -> None:
        """Pings an older process that has this member's name, or reasserts the name once the probe times out."""
        challenge = self._challenge
        core = self._core
        if challenge is None:
            return
        if core.now >= challenge.end_tick:
            self._challenge = None
            core.broadcast_own_state(max(core.own.incarnation, challenge.incarnation) + 1)
        elif core.now >= challenge.next_ping_tick:
            self._ping(challenge)

    def _start_probing_older_process(self, details: MemberDetails, incarnation: int) -> None:
        challenge = self._challenge
        core = self._core
        if challenge is not None and challenge.details.instance == details.instance:
            challenge.incarnation = max(challenge.incarnation, incarnation)
            return
        end_tick = core.now + core.config.challenge_ticks
        self._challenge = challenge = _NameConflictProbe(details, incarnation, core.next_sequence(), end_tick, core.now)
        self._ping(challenge)

    def _ping(self, challenge: _NameConflictProbe) -> None:
        core = self._core
        challenge.next_ping_tick = core.now + max(1, core.config.challenge_ticks // CHALLENGE_PINGS)
        core.send(challenge.details.address, "", Ping(challenge.sequence, core.own.name, core.own.name))


class StateMerger:
    """Merges gossip updates about other members into the member list, and times out suspicions."""

    def __init__(self, core: SwimState, claims: NameConflicts) -> None:
        self._core = core
        self._conflicts = claims
        self._suspicions: dict[str, Suspicion] = {}
        self._deadlines: DeadlineHeap[str] = DeadlineHeap()

    @property
    def suspicion_count(self) -> int:
        return len(self._suspicions)

    def apply_update(self, update: Update, *, exchanged: bool = False, spread: bool = True) -> None:
        """Applies a member update (from a state exchange if `exchanged`), and rebroadcasts it if `spread`."""
        core = self._core
        if update.name == core.own.name:
            self._conflicts.on_update_about_self(update)
            return
        member = core.members.get(update.name)
        if member is None:
            self._add_member(update, spread=spread)
            return
        status = update.status
        if exchanged and status is Status.FAILED and member.is_live:
            status = Status.SUSPECT
        newer_details = _newer_member_details(update, member)
        if (update.incarnation, status) > (member.incarnation, member.status):
            self._change_status(member, status, update, newer_details, spread=spread)
            return
        if newer_details is not None:
            self._update_details(member, newer_details)
        if status is Status.SUSPECT and member.status is Status.SUSPECT and update.incarnation == member.incarnation:
            self._confirm_suspicion(member, update)

    def suspect(self, member: SwimMember) -> None:
        self.apply_update(Update(member.name, Status.SUSPECT, member.incarnation, None, self._core.own.name))

    def tick(self) -> None:
        """Marks suspected members as failed if they have not refuted the suspicion in time."""
        if not self._suspicions:
            return
        for name in self._deadlines.pop_due(self._core.now, FAILURES_PER_TICK_MAX):
            member = self._core.members.get(name)
            suspicion = self._suspicions.get(name)
            if member is not None and suspicion is not None:
                self.apply_update(Update(name, Status.FAILED, suspicion.incarnation, None, self._core.own.name))

    def _add_member(self, update: Update, *, spread: bool) -> None:
        core = self._core
        details = update.details
        if details is None:
            # The address is unknown. It will arrive with an ALIVE update or a state exchange.
            return
        member = core.members.insert(update, details, core.now)
        if member is None:
            core.counters.members_refused += 1
            return
        if member.is_live:
            core.emit_event(EventKind.JOINED, member)
            if spread:
                core.broadcast(Update(update.name, Status.ALIVE, details.incarnation, details))
            if member.status is Status.SUSPECT:
                self._start_suspicion(member, update)

    def _change_status(
        self, member: SwimMember, status: Status, update: Update, details: MemberDetails | None, *, spread: bool
    ) -> None:
        core = self._core
        old_status = member.status
        was_live = member.is_live
        old_details = member.details
        core.members.set_status(member, status, update.incarnation, details, core.now)
        self._suspicions.pop(member.name, None)
        self._deadlines.remove(member.name)
        if spread:
            core.broadcast(_to_gossip_update(update, status))
        if member.is_live and not was_live:
            core.emit_event(EventKind.JOINED, member)
        elif status is Status.ALIVE:
            if old_status is Status.SUSPECT:
                core.emit_event(EventKind.REFUTED, member)
            if not member.details.equals_ignoring_incarnation(old_details):
                core.emit_event(EventKind.UPDATED, member)
        elif was_live and not member.is_live:
            core.emit_event(EventKind.FAILED if status is Status.FAILED else EventKind.LEFT, member)
        if status is Status.SUSPECT:
            self._start_suspicion(member, update, was_suspect=old_status is Status.SUSPECT)

    def _update_details(self, member: SwimMember, details: MemberDetails) -> None:
        old_details = member.details
        self._core.members.set_details(member, details)
        if member.is_live and not details.equals_ignoring_incarnation(old_details):
            self._core.emit_event(EventKind.UPDATED, member)

    def _start_suspicion(self, member: SwimMember, update: Update, *, was_suspect: bool = False) -> None:
        core = self._core
        config = self._core.config
        live_count = core.members.live_count
        ticks_min = min_suspicion_ticks(config.suspicion_factor, live_count, config.probe_interval_ticks)
        ticks_max = ticks_min * config.suspicion_max_factor
        confirmations = config.confirmations if config.mechanisms.shrinking_suspicion else 0
        # Neither this member nor the suspect can confirm. With too few other members, expect no confirmations.
        if live_count - 2 < confirmations:
            confirmations = 0
        suspicion = Suspicion(update.incarnation, core.now, ticks_min, ticks_max, confirmations, {update.origin})
        self._suspicions[member.name] = suspicion
        self._deadlines.set(member.name, suspicion.deadline_tick)
        if not was_suspect:
            core.emit_event(EventKind.SUSPECT, member)

    def _confirm_suspicion(self, member: SwimMember, update: Update) -> None:
        suspicion = self._suspicions.get(member.name)
        if suspicion is not None and update.origin and suspicion.confirm(update.origin):
            self._deadlines.set(member.name, suspicion.deadline_tick)
            # Rebroadcast it, so that other members shorten their timeouts too.
            self._core.broadcast(_to_gossip_update(update, Status.SUSPECT))


def _newer_member_details(update: Update, member: SwimMember) -> MemberDetails | None:
    """Returns the update's address and metadata if newer than `member`'s, else None. Older processes win ties."""
    details = update.details
    if details is None:
        return None
    reported = (details.incarnation, -details.instance)
    known = (member.details.incarnation, -member.details.instance)
    return details if reported > known else None


def _to_gossip_update(update: Update, status: Status) -> Update:
    """Returns an update in the form used for gossip, which includes details only for ALIVE."""
    details = update.details if status is Status.ALIVE else None
    return Update(update.name, status, update.incarnation, details, update.origin)
