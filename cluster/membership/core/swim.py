"""The public API of the SWIM membership core. `types.py` defines its contract with the driver."""

from collections.abc import Callable, Iterable

from cluster.membership.core import wire
from cluster.membership.core.config import SwimConfig
from cluster.membership.core.exchange import StateExchange
from cluster.membership.core.merge import NameConflicts, StateMerger
from cluster.membership.core.probes import FailureDetector
from cluster.membership.core.state import SwimState
from cluster.membership.core.types import MemberAddress, MemberDetails, Status, SwimMember, SwimOutput, Update

REAP_EVERY_TICKS = 10
_EMPTY_OUTPUT = SwimOutput()


class Swim:
    """The SWIM protocol state machine of one member. Not thread-safe; calls are synchronous and short."""

    def __init__(
        self,
        config: SwimConfig,
        name: str,
        instance: int,
        address: MemberAddress,
        metadata: bytes,
        random: Callable[[int, int], int],
    ) -> None:
        """Starts a cluster of one.

        Args:
            config: this member's settings.
            name: unique in the cluster and stable across restarts.
            instance: identifies this process; greater than that of earlier ones with the same name, and below 2**64.
            address: the numeric address at which other members reach this one.
            metadata: this member's metadata, at most `metadata_bytes_max` bytes.
            random: `random(low, high)` returns an integer in [low, high), like runtime.Randomness.integer.

        Raises:
            ValueError: the name or the address is invalid.
            MetadataTooLarge: see `metadata`.
        """
        wire.validate_member_name(name)
        if not 0 <= instance < 1 << 64:
            raise ValueError(f"instance must be in [0, 2**64), not {instance}")
        if not 0 < address.port < 1 << 16:
            raise ValueError(f"port must be in [1, 65535], not {address.port}")
        _check_metadata(config, metadata)
        core = self._core = SwimState(config, name, MemberDetails(instance, address, metadata, 1), random)
        self.own = core.own
        self.counters = core.counters
        self._conflicts = NameConflicts(core)
        self._merger = StateMerger(core, self._conflicts)
        self._detector = FailureDetector(core, self._merger)
        self._exchange = StateExchange(core, self._merger)
        self._reap_tick = REAP_EVERY_TICKS
        core.broadcast_own_state(core.own.incarnation)

    # Inputs

    def tick(self) -> None:
        """Advances time by one tick. O(1), apart from work that is due."""
        core = self._core
        core.now += 1
        if core.is_name_taken:
            return
        self._conflicts.tick()
        if core.own.status is not Status.LEFT:
            self._detector.tick()
            self._exchange.tick()
        self._merger.tick()
        config = core.config
        if config.mechanisms.gossip and core.now % config.gossip_ticks == 0 and len(core.broadcasts):
            self._gossip()
        if core.now >= self._reap_tick:
            self._reap_tick = core.now + REAP_EVERY_TICKS
            self._reap_departed_members()

    @property
    def skippable_ticks(self) -> int:
        """The number of following ticks that have no work, unless there is other input before them."""
        core = self._core
        if len(core.broadcasts) or self._merger.suspicion_count or self._conflicts.is_contested:
            return 0
        next_work_tick = min(self._detector.next_work_tick, self._exchange.next_work_tick)
        return max(0, next_work_tick - core.now - 1)

    def skip_ticks(self, count: int) -> None:
        """Advances time by `count` ticks, at most `skippable_ticks`."""
        self._core.now += count

    def advance_next_probe(self, ticks: int) -> bool:
        """Starts the next probe after `ticks` ticks, which shifts all later probes. Returns False if that is not
        possible now. It never delays a probe.
        """
        return self._detector.advance_next_probe(ticks)

    def handle_datagram(self, data: bytes, source: MemberAddress) -> None:
        """Handles a received gossip datagram. Raises MalformedMessage, in which case no state has changed."""
        message, updates = wire.decode(data)
        core = self._core
        if core.is_name_taken:
            return
        # Apply updates first, so that the ack can already carry a refutation.
        for update in updates:
            self._merger.apply_update(update)
        if isinstance(message, wire.Ping):
            self._detector.on_ping(message, source)
        elif isinstance(message, wire.Ack):
            self._conflicts.on_ack(message)
            self._detector.on_ack(message)
        elif isinstance(message, wire.PingRequest):
            self._detector.on_ping_request(message, source)
        elif isinstance(message, wire.Nack):
            self._detector.on_nack(message)

    def handle_stream_message(self, data: bytes) -> bytes | None:
        """Handles a message on a stream. Returns the response, or None if the exchange is complete.

        Raises MalformedMessage without changing any state.
        """
        message, updates = wire.decode(data)
        core = self._core
        if core.is_name_taken:
            return None
        if isinstance(message, wire.DigestOffer):
            return self._exchange.on_digest_offer(message)
        if isinstance(message, wire.MemberListState):
            return self._exchange.on_peer_state(message, updates)
        if isinstance(message, wire.DigestsEqual):
            self._exchange.on_digests_equal()
        elif isinstance(message, wire.Ping) and message.target == core.own.name:
            return wire.encode(wire.Ack(message.sequence, core.own.name, core.own.details.instance))
        elif isinstance(message, wire.Ack):
            self._detector.on_ack(message, by_stream=True)
        return None

    def join(self, seeds: Iterable[MemberAddress]) -> None:
        """Sets the seeds and contacts them now. They are also used to reconnect later."""
        self._exchange.set_seeds(seeds)
        self._exchange.join()

    def set_seeds(self, seeds: Iterable[MemberAddress]) -> None:
        """Replaces the seeds without contacting them."""
        self._exchange.set_seeds(seeds)

    def update_metadata(self, metadata: bytes) -> None:
        """Changes the member's own metadata. Raises MetadataTooLarge."""
        core = self._core
        _check_metadata(core.config, metadata)
        details = core.own.details
        if metadata != details.metadata and core.own.status is Status.ALIVE:
            core.broadcast_own_state(core.own.incarnation + 1, details._replace(metadata=metadata))

    def leave(self) -> None:
        """Announces that this member is leaving. `has_left` becomes true once the announcement is fully broadcast."""
        core = self._core
        own = core.own
        if own.status is Status.LEFT or core.is_name_taken:
            return
        core.members.set_status(own, Status.LEFT, own.incarnation, None, core.now)
        core.broadcast(Update(own.name, Status.LEFT, own.incarnation))
        self._gossip()

    # Outputs

    def take_output(self) -> SwimOutput:
        """Returns the messages and events produced since the last call. The caller must not modify them."""
        core = self._core
        output = core.output
        if not (output.datagrams or output.streams or output.events):
            return _EMPTY_OUTPUT
        core.output = SwimOutput()
        return output

    def members(self) -> list[SwimMember]:
        """Returns all live members, including this one unless it has left. The caller must not modify them."""
        return [member for member in self._core.members.by_name.values() if member.is_live]

    def departed_members(self) -> list[SwimMember]:
        """Returns the members that failed or left, until they are reaped. The caller must not modify them."""
        return [member for member in self._core.members.by_name.values() if not member.is_live]

    def member(self, name: str) -> SwimMember | None:
        """Returns the record for a name, even if that member recently failed or left, or None."""
        return self._core.members.get(name)

    @property
    def live_count(self) -> int:
        """The number of live members, including this one."""
        return self._core.members.live_count

    @property
    def suspect_count(self) -> int:
        return self._merger.suspicion_count

    @property
    def digest(self) -> int:
        """The hash of the member list. Two members with the same live members and details have the same digest."""
        return self._core.members.digest

    @property
    def exchange_count(self) -> int:
        """Total number of state exchanges; 0 means that the member has not joined yet."""
        return self._exchange.contacts

    @property
    def is_name_contested(self) -> bool:
        """Whether this member is probing an older process that has the same member name."""
        return self._conflicts.is_contested

    @property
    def is_name_taken(self) -> bool:
        """Whether another process has this member's name. If so, this member sends nothing more."""
        return self._core.is_name_taken

    @property
    def has_left(self) -> bool:
        """Whether the leave announcement is fully broadcast, or there is no member to send it to."""
        core = self._core
        if core.is_name_taken:
            return True
        if core.own.status is not Status.LEFT:
            return False
        return core.own.name not in core.broadcasts or core.members.live_count == 0

    @property
    def health(self) -> int:
        """The local health score, from 0 (healthy) to `health_max`."""
        return self._core.health.score

    @property
    def queued_broadcast_count(self) -> int:
        return len(self._core.broadcasts)

    @property
    def now(self) -> int:
        return self._core.now

    # Internals

    def _gossip(self) -> None:
        core = self._core
        for member in core.members.choose_random(core.config.gossip_fanout):
            if not len(core.broadcasts):
                return
            core.send(member.details.address, member.name, wire.Gossip(core.own.name))

    def _reap_departed_members(self) -> None:
        core = self._core
        for name in core.members.names_departed_before(core.now - core.config.reap_ticks):
            if name != core.own.name:
                core.members.remove(name)


def _check_metadata(config: SwimConfig, metadata: bytes) -> None:
    if len(metadata) > config.metadata_bytes_max:
        raise wire.MetadataTooLarge(f"metadata of {len(metadata)} bytes exceed {config.metadata_bytes_max}")
