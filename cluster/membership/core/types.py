"""The input and output types of the membership core, and its contract with the driver.

The core is SWIM (Das, Gupta, Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group Membership
Protocol", DSN 2002) with the extensions of Lifeguard (Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for
More Accurate Failure Detection", DSN 2018). It does no I/O and has no clock or randomness of its own: ticks and bytes
go in, bytes and events come out. The driver must:

1. Call `tick()` at a steady rate. After a stall, deliver queued datagrams before the next tick and skip missed ticks,
   so that a paused process does not conclude that the other members were unresponsive.
2. Call `take_output()` after every call, send its `datagrams` (best effort), and run an exchange for each
   `StreamRequest`.
3. In an exchange: connect, send `data`, pass each received message to `handle_stream_message`, and send its result
   until that is None. The accepting side does the same. Failures need not be reported.
4. Deliver events in order. They concern other members, except `NAME_TAKEN`, which terminates this member.

**Member state converges.** Records about a name are ordered by (incarnation, status), and a greater record always
replaces a lesser one, so all connected members reach the same state. Only a member itself increments its incarnation,
so a live member can always refute a claim about it.
"""

from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import NamedTuple

from cluster.telemetry.samples import counter


class Status(IntEnum):
    """The state of a member, numbered as on the wire. For equal incarnations, the higher value wins."""

    ALIVE = 0
    SUSPECT = 1
    """The member did not respond to a probe. It is still a member and may refute."""
    FAILED = 2
    LEFT = 3


class MemberAddress(NamedTuple):
    """The UDP and TCP address of a member. `host` is an IP address."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class MemberDetails(NamedTuple):
    """The attributes that a member announces. Only that member changes them."""

    instance: int
    """The process's start time, which distinguishes processes with the same name. Smaller is older."""
    address: MemberAddress
    metadata: bytes
    """The member's metadata, in the format of `cluster/membership/metadata.py`."""
    incarnation: int
    """The incarnation at which the member announced these details. A later suspicion may carry a higher one."""

    def equals_ignoring_incarnation(self, other: "MemberDetails") -> bool:
        return (self.instance, self.address, self.metadata) == (other.instance, other.address, other.metadata)


class Update(NamedTuple):
    """A gossip update about one member."""

    name: str
    status: Status
    incarnation: int
    details: MemberDetails | None = None
    """The member's announced attributes. Always present for an ALIVE member and in state exchanges."""
    origin: str = ""
    """The member that raised the suspicion. Distinct origins confirm each other (Lifeguard, section IV.B)."""


@dataclass(slots=True)
class SwimMember:
    """The local record of one member."""

    name: str
    status: Status
    incarnation: int
    details: MemberDetails
    changed_tick: int
    mark: int = 0
    """The member's hash in the digest of the member list, or 0 if the member is not live."""

    @property
    def is_live(self) -> bool:
        return self.status <= Status.SUSPECT


class EventKind(Enum):
    """The type of a membership event."""

    JOINED = "joined"
    UPDATED = "updated"
    """The member's metadata or address changed, or its process restarted."""
    SUSPECT = "suspect"
    """The member did not respond to a probe, and has a limited time to refute."""
    REFUTED = "refuted"
    FAILED = "failed"
    LEFT = "left"
    NAME_TAKEN = "name_taken"
    """An older live process has the local member's name, so the local member has stopped. This is the last event."""
    RESET = "reset"
    """Emitted by the driver when a watcher was too slow and events were dropped. `Membership.members` returns the
    current state.
    """


class MembershipEvent(NamedTuple):
    """A membership change, reported to the driver."""

    kind: EventKind
    member: SwimMember
    """A copy of the member's current record."""


class Datagram(NamedTuple):
    """A datagram to send. It may get lost."""

    target: MemberAddress
    data: bytes


class StreamPurpose(Enum):
    """The reason for opening a stream."""

    SYNC = "sync"
    """A state exchange, in which both sides reconcile their member lists."""
    PROBE = "probe"
    """A TCP probe of a member that does not respond over UDP."""


class StreamRequest(NamedTuple):
    """A request for the driver to open a TCP stream to a member and exchange messages on it."""

    target: MemberAddress
    data: bytes
    purpose: StreamPurpose


@dataclass(slots=True)
class SwimOutput:
    """The messages that the driver must send and the membership events that it must deliver."""

    datagrams: list[Datagram] = field(default_factory=list)
    streams: list[StreamRequest] = field(default_factory=list)
    events: list[MembershipEvent] = field(default_factory=list)


@dataclass(slots=True)
class SwimCounters:
    """The cumulative counters of the SWIM protocol core."""

    probes: int = counter("Probes sent to other members.")
    probes_failed: int = counter("Probes with no ack, whether direct, indirect or over TCP.")
    probes_indirect: int = counter("Probes that fell back to indirect probing.")
    probes_by_stream: int = counter("Probes acknowledged only over TCP. Indicates UDP loss, e.g. by a firewall.")
    nacks_missed: int = counter("Indirect probes with neither ack nor nack. Indicates that this member is slow.")
    refutations: int = counter("Suspicions of this member that it refuted.")
    syncs: int = counter("State exchanges, incoming and outgoing.")
    syncs_equal: int = counter("State exchanges that found no difference.")
    misdirected: int = counter("Pings addressed to another member name.")
    members_refused: int = counter("Members rejected because the member list was full.")
    rumours_dropped: int = counter("Gossip updates dropped because the broadcast queue was full.")
