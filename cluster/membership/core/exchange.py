"""State exchanges (anti-entropy): two members compare their member lists and send each other the differences.

    A                                   B
    Offer(digest)                 ->    equal:     Same
                                  <-    different: State(B's full list, reply wanted)
    State(what B is missing)      ->

A joining member starts with State. Gossip is fast but may miss a member; exchanges are slow but complete (Demers et
al., "Epidemic Algorithms for Replicated Database Maintenance", PODC 1987, section 1.3). When the digests are equal,
which is almost always, an exchange costs a few dozen bytes.

Failed members, and seeds that are not members, are contacted periodically. Otherwise a partition in which each side
declared the other failed would never heal.
"""

import math
from collections.abc import Iterable
from itertools import islice

from cluster.membership.core.merge import StateMerger
from cluster.membership.core.state import SwimState
from cluster.membership.core.types import MemberAddress, Status, StreamPurpose, SwimMember, Update
from cluster.membership.core.wire import DigestOffer, DigestsEqual, MemberListState, encode, encode_update

SCALE_FROM_MEMBERS = 32
"""Up to this cluster size, each member starts an exchange every `sync_ticks`. Each doubling of the cluster adds another
`sync_ticks` to the interval.
"""


class StateExchange:
    """Runs anti-entropy for one member: reconciles its member list with those of its peers."""

    def __init__(self, core: SwimState, merger: StateMerger) -> None:
        self._core = core
        self._merger = merger
        self._seeds: dict[MemberAddress, None] = {}
        self.contacts = 0
        """Total number of exchanges with other members."""
        self._interval_ticks = core.config.first_sync_ticks or core.config.sync_ticks
        if core.config.first_sync_ticks:
            self._next_tick = core.config.first_sync_ticks
        else:
            self._next_tick = core.random(0, core.config.sync_ticks) + 1
        self._reconnect_tick = core.random(0, core.config.reconnect_ticks) + 1

    def set_seeds(self, seeds: Iterable[MemberAddress]) -> None:
        """Replaces the seed addresses with the first `seeds_max` of `seeds`, excluding this member's own."""
        core = self._core
        others = (seed for seed in seeds if seed != core.own.details.address)
        self._seeds = dict.fromkeys(islice(others, core.config.seeds_max))

    def join(self) -> None:
        core = self._core
        for seed in self._seeds:
            core.open_stream(
                seed,
                MemberListState(core.own.name, reply_wanted=True),
                StreamPurpose.SYNC,
                self._encode_differences({}),
            )

    def tick(self) -> None:
        core = self._core
        config = self._core.config
        if core.now >= self._next_tick:
            self._interval_ticks = min(2 * self._interval_ticks, config.sync_ticks)
            self._next_tick = core.now + self._interval_ticks * self._interval_multiplier()
            for member in core.members.choose_random(1):
                self._send_digest_offer(member.details.address)
        if core.now >= self._reconnect_tick:
            self._reconnect_tick = core.now + config.reconnect_ticks
            self._contact_failed_member()

    @property
    def next_work_tick(self) -> int:
        """The first tick at which `tick` has work to do."""
        return min(self._next_tick, self._reconnect_tick)

    def on_digest_offer(self, offer: DigestOffer) -> bytes:
        core = self._core
        self.contacts += 1
        core.counters.syncs += 1
        if offer.digest == core.members.digest:
            core.counters.syncs_equal += 1
            return encode(DigestsEqual(core.own.name))
        return encode(MemberListState(core.own.name, reply_wanted=True), self._encode_differences({}))

    def on_digests_equal(self) -> None:
        self.contacts += 1
        self._core.counters.syncs += 1
        self._core.counters.syncs_equal += 1

    def on_peer_state(self, state: MemberListState, updates: list[Update]) -> bytes | None:
        """Merges the peer's state. Returns the records that the peer is missing, if it requested a reply."""
        core = self._core
        self.contacts += 1
        core.counters.syncs += 1
        # A joining member learns only what the others already know, so it does not rebroadcast it.
        spread = core.members.live_count > 1
        for update in updates:
            self._merger.apply_update(update, exchanged=True, spread=spread)
        if not state.reply_wanted:
            return None
        peer_updates = {update.name: update for update in updates}
        return encode(MemberListState(core.own.name, reply_wanted=False), self._encode_differences(peer_updates))

    def _send_digest_offer(self, target: MemberAddress) -> None:
        core = self._core
        offer = DigestOffer(core.own.name, core.members.digest)
        core.open_stream(target, offer, StreamPurpose.SYNC)

    def _encode_differences(self, known: dict[str, Update]) -> list[bytes]:
        """Encodes the state of each member whose entry in `known` is missing or differs from the local one."""
        differences = []
        for member in self._core.members.by_name.values():
            update = _member_to_update(member, self._core.own.name)
            if update != known.get(member.name):
                differences.append(encode_update(update))
        return differences

    def _interval_multiplier(self) -> int:
        live_count = self._core.members.live_count
        if live_count <= SCALE_FROM_MEMBERS:
            return 1
        return 1 + math.ceil(math.log2(live_count / SCALE_FROM_MEMBERS))

    def _contact_failed_member(self) -> None:
        """Contacts a failed member or an absent seed. Cluster-wide, each is tried about once per `reconnect_ticks`."""
        core = self._core
        members = self._core.members
        failed = [member.details.address for member in members.departed_with_status(Status.FAILED)]
        if self._seeds:
            live_addresses = {member.details.address for member in members.by_name.values() if member.is_live}
            failed += [seed for seed in self._seeds if seed not in live_addresses]
        if not failed:
            return
        # The live members share the attempts: each makes one with the probability len(failed) / others.
        others = members.live_count - 1
        if others <= 0 or core.random(0, others) < len(failed):
            self._send_digest_offer(failed[core.random(0, len(failed))])


def _member_to_update(member: SwimMember, reporter: str) -> Update:
    origin = reporter if member.status in (Status.SUSPECT, Status.FAILED) else ""
    return Update(member.name, member.status, member.incarnation, member.details, origin)
