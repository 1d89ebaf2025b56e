"""The member list, its probe order and its digest.

Invariants:
- `digest` is the XOR of the hashes (`mark`) of all live members, including the local one. Lists with equal digests have
  the same live members with the same details. Suspicions are excluded because they are transient.
- `ring` contains every other live member once, and possibly some that have failed or left.

The ring is probed in order and shuffled after each round. A new member gets a random position. Each member is therefore
probed within two rounds, and on average as soon as with random selection (SWIM, section 4.3).
"""

from collections.abc import Callable, Collection
from functools import lru_cache
from hashlib import blake2b

from cluster.membership.core.types import MemberDetails, Status, SwimMember, Update
from cluster.membership.core.wire import encode_update

HASH_CACHE_SIZE = 8_192
"""Size of the hash cache. Suspicions are raised and refuted often, so most hashes were computed before."""


class MemberList:
    """All known members by name, including the local one. `random(low, high)` returns an integer in [low, high)."""

    def __init__(self, own: SwimMember, members_max: int, random: Callable[[int, int], int]) -> None:
        self.own = own
        self.by_name: dict[str, SwimMember] = {}
        self.ring: list[str] = []
        self.digest = 0
        self.live_count = 0
        """The number of live members, including the local one."""
        self._members_max = members_max
        self._random = random
        self._ring_position = 0
        self._departed: dict[str, int] = {}
        """Members that failed or left, with the tick at which they did; oldest first."""
        self.by_name[own.name] = own
        self._add_to_digest(own)

    def get(self, name: str) -> SwimMember | None:
        return self.by_name.get(name)

    def insert(self, update: Update, details: MemberDetails, tick: int) -> SwimMember | None:
        """Adds a member and returns it, or returns None if the member list is full."""
        if len(self.by_name) >= self._members_max:
            # Only a live member can take the place of the one that departed first.
            oldest = next((name for name in self._departed if name != self.own.name), None)
            if oldest is None or update.status > Status.SUSPECT:
                return None
            self.remove(oldest)
        name = update.name
        member = SwimMember(name, update.status, update.incarnation, details, tick)
        self.by_name[name] = member
        if member.is_live:
            self._add_to_digest(member)
            self._insert_into_probe_order(name)
        else:
            self._departed[name] = tick
        return member

    def set_status(
        self, member: SwimMember, status: Status, incarnation: int, details: MemberDetails | None, tick: int
    ) -> None:
        if member.is_live:
            self._remove_from_digest(member)
        was_live = member.is_live
        if status != member.status:
            member.status = status
            member.changed_tick = tick
        member.incarnation = incarnation
        if details is not None:
            member.details = details
        if member.is_live:
            self._add_to_digest(member)
            if not was_live:
                self._departed.pop(member.name, None)
                if member.name not in self.ring:
                    self._insert_into_probe_order(member.name)
        elif was_live:
            self._departed[member.name] = tick

    def set_details(self, member: SwimMember, details: MemberDetails) -> None:
        """Stores a member's address and metadata that arrived after a newer status update about it."""
        if member.is_live:
            self._remove_from_digest(member)
        member.details = details
        if member.is_live:
            self._add_to_digest(member)

    def remove(self, name: str) -> None:
        del self._departed[name]
        del self.by_name[name]

    def names_departed_before(self, tick: int) -> list[str]:
        names = []
        for name, since in self._departed.items():
            if since >= tick:
                break
            names.append(name)
        return names

    def departed_with_status(self, status: Status) -> list[SwimMember]:
        """Returns the members with `status`, which is FAILED or LEFT."""
        departed = [self.by_name[name] for name in self._departed]
        return [member for member in departed if member.status is status]

    def next_probe_target(self) -> SwimMember | None:
        """Returns the next member to probe, or None if there is none."""
        for _ in range(len(self.ring) + 1):
            if self._ring_position >= len(self.ring):
                self._shuffle_probe_order()
                if not self.ring:
                    return None
            member = self.by_name.get(self.ring[self._ring_position])
            self._ring_position += 1
            if member is not None and member.is_live:
                return member
        return None

    def choose_random(self, count: int, but: Collection[str] = ()) -> list[SwimMember]:
        """Returns up to `count` other live members, chosen at random. O(count + skipped members)."""
        ring = self.ring
        chosen = list[SwimMember]()
        # A partial Fisher-Yates shuffle that records only the moved entries.
        moved: dict[int, str] = {}
        for index in range(len(ring)):
            if len(chosen) == count:
                break
            position = self._random(index, len(ring))
            name = moved.get(position, ring[position])
            moved[position] = moved.get(index, ring[index])
            member = self.by_name.get(name)
            if member is not None and member.is_live and name not in but:
                chosen.append(member)
        return chosen

    def _insert_into_probe_order(self, name: str) -> None:
        ring = self.ring
        ring.append(name)
        position = self._random(0, len(ring))
        ring[position], ring[-1] = ring[-1], ring[position]

    def _shuffle_probe_order(self) -> None:
        """Starts a new round: drops failed and departed members and shuffles the rest (Fisher-Yates)."""
        ring = []
        for name in self.ring:
            member = self.by_name.get(name)
            if member is not None and member.is_live:
                ring.append(name)
        for end in range(len(ring) - 1, 0, -1):
            position = self._random(0, end + 1)
            ring[position], ring[end] = ring[end], ring[position]
        self.ring = ring
        self._ring_position = 0

    def _add_to_digest(self, member: SwimMember) -> None:
        member.mark = _member_hash(member.name, member.incarnation, member.details)
        self.digest ^= member.mark
        self.live_count += 1

    def _remove_from_digest(self, member: SwimMember) -> None:
        self.digest ^= member.mark
        member.mark = 0
        self.live_count -= 1


@lru_cache(maxsize=HASH_CACHE_SIZE)
def _member_hash(name: str, incarnation: int, details: MemberDetails) -> int:
    encoded = encode_update(Update(name, Status.ALIVE, incarnation, details))
    return int.from_bytes(blake2b(encoded, digest_size=8).digest(), "big")
