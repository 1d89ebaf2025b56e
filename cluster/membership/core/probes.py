"""The failure detector: probes one member per interval (SWIM, sections 3.1 and 4.3; Lifeguard, section IV.A).

    ping --ack--> alive
      |  no ack in time
      v
    indirect probes through helpers, and a TCP probe --ack within the rest of the interval--> alive
      |  no ack
      v
    suspect. Each helper that did not even send a nack worsens the local health score.

At most one probe is in progress. The interval and the timeout are scaled by the health multiplier.
"""

from dataclasses import dataclass

from cluster.membership.core.merge import StateMerger
from cluster.membership.core.state import SwimState
from cluster.membership.core.types import MemberAddress, StreamPurpose
from cluster.membership.core.wire import Ack, Nack, Ping, PingRequest


@dataclass(slots=True)
class _Probe:
    """The probe that this member has in progress."""

    sequence: int
    name: str
    timeout_tick: int
    end_tick: int
    asked: int = 0
    """The number of helpers that were asked to probe indirectly."""
    nacks: int = 0
    helped: bool = False
    """Whether the direct ping has timed out and the indirect probes have started."""


@dataclass(slots=True)
class _IndirectProbe:
    """An indirect probe that this member performs for another member."""

    asker: MemberAddress
    name: str
    """The name of the member that requested the probe."""
    sequence: int
    """The sequence number of its request, which the relayed ack or the nack repeats."""
    nack_tick: int
    end_tick: int
    nacked: bool = False


class FailureDetector:
    """The failure detector: probes other members, and performs indirect probes for them."""

    def __init__(self, core: SwimState, merger: StateMerger) -> None:
        self._core = core
        self._merger = merger
        self._probe: _Probe | None = None
        self._next_tick = core.random(0, core.config.probe_interval_ticks) + 1
        self._relays: dict[int, _IndirectProbe] = {}
        """The indirect probes for other members, by the sequence number of this member's ping."""

    def tick(self) -> None:
        core = self._core
        probe = self._probe
        if probe is not None:
            if core.now >= probe.end_tick:
                self._on_probe_failed(probe)
            elif core.now >= probe.timeout_tick and not probe.helped:
                self._probe_indirectly(probe)
        if core.now >= self._next_tick:
            self._start_probe()
        if self._relays:
            self._tick_indirect_probes()

    @property
    def next_work_tick(self) -> int:
        """The first tick at which `tick` may have work to do."""
        if self._relays:
            return self._core.now + 1
        probe = self._probe
        return self._next_tick if probe is None or probe.helped else probe.timeout_tick

    def advance_next_probe(self, ticks: int) -> bool:
        """Starts the next probe after `ticks` ticks. Returns False, and does nothing, if that would delay it, a probe
        is in progress, or the local health is degraded.
        """
        tick = self._core.now + ticks
        if tick > self._next_tick or self._probe is not None or self._core.health.score:
            return False
        self._next_tick = tick
        return True

    def on_ping(self, ping: Ping, source: MemberAddress) -> None:
        core = self._core
        if ping.target != core.own.name:
            core.counters.misdirected += 1
            return
        core.send(source, ping.source, Ack(ping.sequence, core.own.name, core.own.details.instance))

    def on_ack(self, ack: Ack, *, by_stream: bool = False) -> None:
        """Handles an ack, which either completes the local probe or is relayed for an indirect probe."""
        probe = self._probe
        core = self._core
        if probe is not None and ack.sequence == probe.sequence:
            self._probe = None
            core.health.improve()
            if by_stream:
                core.counters.probes_by_stream += 1
            return
        relay = self._relays.pop(ack.sequence, None)
        if relay is not None:
            core.send(relay.asker, relay.name, Ack(relay.sequence, ack.source, ack.instance))

    def on_nack(self, nack: Nack) -> None:
        probe = self._probe
        if probe is not None and nack.sequence == probe.sequence and probe.nacks < probe.asked:
            probe.nacks += 1

    def on_ping_request(self, request: PingRequest, source: MemberAddress) -> None:
        """Performs an indirect probe. The target must be a known member and is pinged at its locally known address, so
        that an untrusted peer cannot direct packets at arbitrary hosts.
        """
        core = self._core
        config = self._core.config
        member = core.members.get(request.target)
        if member is None or not member.is_live or len(self._relays) >= config.relays_max:
            core.send(source, request.source, Nack(request.sequence, core.own.name))
            return
        if member is core.own:
            core.send(source, request.source, Ack(request.sequence, core.own.name, core.own.details.instance))
            return
        sequence = core.next_sequence()
        end_tick = core.now + config.probe_interval_ticks * (config.health_max + 1)
        self._relays[sequence] = _IndirectProbe(
            source, request.source, request.sequence, core.now + config.nack_ticks, end_tick
        )
        core.send(member.details.address, member.name, Ping(sequence, core.own.name, member.name))

    def _start_probe(self) -> None:
        core = self._core
        config = self._core.config
        multiplier = core.health.multiplier
        self._next_tick = core.now + config.probe_interval_ticks * multiplier
        member = core.members.next_probe_target()
        if member is None:
            return
        core.counters.probes += 1
        timeout_tick = core.now + config.probe_timeout_ticks * multiplier
        self._probe = _Probe(core.next_sequence(), member.name, timeout_tick, self._next_tick)
        core.send(member.details.address, member.name, Ping(self._probe.sequence, core.own.name, member.name))

    def _probe_indirectly(self, probe: _Probe) -> None:
        core = self._core
        config = self._core.config
        probe.helped = True
        member = core.members.get(probe.name)
        if member is None:
            return
        core.counters.probes_indirect += 1
        for helper in core.members.choose_random(config.helpers, (probe.name,)):
            probe.asked += 1
            request = PingRequest(probe.sequence, core.own.name, probe.name)
            core.send(helper.details.address, helper.name, request)
        if config.mechanisms.stream_probes:
            ping = Ping(probe.sequence, core.own.name, probe.name)
            core.open_stream(member.details.address, ping, StreamPurpose.PROBE)

    def _on_probe_failed(self, probe: _Probe) -> None:
        core = self._core
        self._probe = None
        member = core.members.get(probe.name)
        if member is None or not member.is_live:
            return
        core.counters.probes_failed += 1
        missed = probe.asked - probe.nacks
        core.counters.nacks_missed += missed
        # Nacks show that this member can receive packets. Without helpers, the failed probe is the only evidence.
        core.health.degrade(missed if probe.asked else 1)
        self._merger.suspect(member)

    def _tick_indirect_probes(self) -> None:
        core = self._core
        expired = []
        for sequence, relay in self._relays.items():
            if core.now >= relay.end_tick:
                expired.append(sequence)
            elif not relay.nacked and core.now >= relay.nack_tick:
                relay.nacked = True
                core.send(relay.asker, relay.name, Nack(relay.sequence, core.own.name))
        for sequence in expired:
            del self._relays[sequence]
