"""The SWIM state of the local member, which all parts of the protocol core share."""

import math
from collections.abc import Callable, Iterator
from copy import copy

from cluster.membership.core.config import SwimConfig
from cluster.membership.core.members import MemberList
from cluster.membership.core.types import (
    Datagram,
    EventKind,
    MemberAddress,
    MemberDetails,
    MembershipEvent,
    Status,
    StreamPurpose,
    StreamRequest,
    SwimCounters,
    SwimMember,
    SwimOutput,
    Update,
)
from cluster.membership.core.wire import Message, encode, encode_update


class LocalHealth:
    """The local health score, from 0 (healthy) to `health_max` (Lifeguard, section IV.A).

    A member that misses responses from several others is probably slow itself, so it lengthens its timeouts instead of
    suspecting them.
    """

    def __init__(self, score_max: int) -> None:
        self._score_max = score_max
        self.score = 0

    @property
    def multiplier(self) -> int:
        """The factor applied to the probe interval and timeout; 1 when healthy."""
        return self.score + 1

    def degrade(self, by: int) -> None:
        """Records evidence that this member is slow: a missed nack, or a suspicion that it had to refute."""
        self.score = min(self._score_max, self.score + by)

    def improve(self) -> None:
        """Improves the Lifeguard local health score after a probe was acknowledged in time."""
        if self.score:
            self.score -= 1


class BroadcastQueue:
    """The broadcast queue of updates to gossip (SWIM, section 4.1).

    It holds at most one update per name; a newer one replaces it. The least often sent updates go first, and among
    those the newest. An update is dropped after `times_max` transmissions. Beyond `rumours_max` entries, the most often
    sent updates are dropped, and state exchanges repair the loss.

    put: O(1). take: O(returned updates + distinct transmission counts).
    """

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._count = 0
        self._buckets: list[dict[str, bytes]] = [{}]
        """Updates indexed by transmission count. Each bucket is in arrival order."""
        self._transmissions: dict[str, int] = {}

    def __len__(self) -> int:
        return self._count

    def __contains__(self, name: str) -> bool:
        return name in self._transmissions

    def put(self, name: str, encoded: bytes) -> bool:
        """Queues a gossip update about member `name`. Returns False if another update had to be evicted."""
        transmissions = self._transmissions.pop(name, None)
        if transmissions is not None:
            del self._buckets[transmissions][name]
            self._count -= 1
        fits = self._count < self._count_max
        if not fits:
            self._drop_most_transmitted()
        self._buckets[0][name] = encoded
        self._transmissions[name] = 0
        self._count += 1
        return fits

    def discard(self, name: str) -> None:
        transmissions = self._transmissions.pop(name, None)
        if transmissions is not None:
            del self._buckets[transmissions][name]
            self._count -= 1

    def take(self, bytes_max: int, times_max: int, *, but: str = "") -> list[bytes]:
        """Returns updates up to `bytes_max`, skipping those about member `but`; each at most `times_max` times."""
        if not self._count:
            return []
        chosen = list(self._select_updates_that_fit(bytes_max, but))
        parts = []
        for transmissions, name, encoded in chosen:
            parts.append(encoded)
            del self._buckets[transmissions][name]
            if transmissions + 1 >= times_max:
                del self._transmissions[name]
                self._count -= 1
                continue
            if transmissions + 1 == len(self._buckets):
                self._buckets.append({})
            self._buckets[transmissions + 1][name] = encoded
            self._transmissions[name] = transmissions + 1
        return parts

    def _select_updates_that_fit(self, bytes_max: int, but: str) -> Iterator[tuple[int, str, bytes]]:
        free_bytes = bytes_max
        smallest = 8  # bytes: no update is shorter, so stop when less space remains
        for transmissions, bucket in enumerate(self._buckets):
            for name in reversed(bucket):
                encoded = bucket[name]
                if len(encoded) <= free_bytes and name != but:
                    free_bytes -= len(encoded)
                    yield transmissions, name, encoded
                if free_bytes < smallest:
                    return

    def _drop_most_transmitted(self) -> None:
        for bucket in reversed(self._buckets):
            if bucket:
                name = next(iter(bucket))
                del bucket[name]
                del self._transmissions[name]
                self._count -= 1
                return


class SwimState:
    """The state shared by all parts of the core: the member list and the pending output."""

    def __init__(
        self, config: SwimConfig, name: str, details: MemberDetails, random: Callable[[int, int], int]
    ) -> None:
        self.config = config
        self.random = random
        self.now = 0
        """The number of ticks since this member started."""
        self.own = SwimMember(name, Status.ALIVE, details.incarnation, details, 0)
        self.members = MemberList(self.own, config.members_max, random)
        self.broadcasts = BroadcastQueue(config.rumours_max)
        self.health = LocalHealth(config.health_max if config.mechanisms.health_aware_probes else 0)
        self.counters = SwimCounters()
        self.output = SwimOutput()
        self.is_name_taken = False
        """Whether an older live process has this member's name. If so, this member sends nothing more."""
        self._sequence = random(0, 1 << 32)
        self._cached_retransmit_limit = (0, 0)
        """The number of live members for which the limit was last computed, and that limit."""

    # Sending

    def next_sequence(self) -> int:
        """Returns the next ping sequence number, which wraps at 32 bits."""
        self._sequence = (self._sequence + 1) & 0xFFFF_FFFF
        return self._sequence

    def send(self, target: MemberAddress, name: str, message: Message) -> None:
        """Sends a message with as many piggybacked updates as fit. `name` is the target's name, or empty if unknown."""
        data = encode(message)
        suspect_name = ""
        member = self.members.get(name) if self.config.mechanisms.buddy else None
        if member is not None and member.status is not Status.ALIVE and member is not self.own:
            # Inform the suspect first, so that it can refute (Lifeguard, section IV.C).
            suspect_name = name
            data += encode_update(Update(name, member.status, member.incarnation, None, self.own.name))
        if self.broadcasts:
            free_bytes = self.config.packet_bytes_max - len(data)
            data += b"".join(self.broadcasts.take(free_bytes, self.retransmit_limit, but=suspect_name))
        self.output.datagrams.append(Datagram(target, data))

    def open_stream(
        self, target: MemberAddress, message: Message, purpose: StreamPurpose, updates: list[bytes] | None = None
    ) -> None:
        self.output.streams.append(StreamRequest(target, encode(message, updates or ()), purpose))

    @property
    def retransmit_limit(self) -> int:
        """The number of times that each update is gossiped."""
        live_count, limit = self._cached_retransmit_limit
        if live_count != self.members.live_count:
            live_count = self.members.live_count
            limit = self.config.retransmit_factor * max(1, math.ceil(math.log10(live_count + 1)))
            self._cached_retransmit_limit = (live_count, limit)
        return limit

    def broadcast(self, update: Update) -> None:
        if not self.broadcasts.put(update.name, encode_update(update)):
            self.counters.rumours_dropped += 1

    def broadcast_own_state(self, incarnation: int, details: MemberDetails | None = None) -> None:
        """Broadcasts the local member's state at a new incarnation."""
        announced = (details or self.own.details)._replace(incarnation=incarnation)
        self.members.set_status(self.own, self.own.status, incarnation, announced, self.now)
        self.broadcast(Update(self.own.name, self.own.status, incarnation, self.own.details))

    def emit_event(self, kind: EventKind, member: SwimMember) -> None:
        self.output.events.append(MembershipEvent(kind, copy(member)))
