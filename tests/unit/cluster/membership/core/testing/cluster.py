"""A cluster of independently ticking SWIM cores on a network with loss, duplication, delay and partitions.

It uses only an event heap, without the tasks, transports and clocks of `runtime.sim`, so it can run a thousand members.
Time is measured in fractional ticks. All randomness comes from the source that is passed in.

A slow member's timers keep running while its messages are held in both directions, as in Lifeguard, section V.A.
"""

import heapq
from collections import Counter, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from cluster.membership.core.config import SwimConfig
from cluster.membership.core.swim import Swim
from cluster.membership.core.types import EventKind, MemberAddress, StreamRequest, Update
from runtime import Randomness

PORT = 7946
HELD_MAX = 1_000
"""Maximum messages held for a slow member in each direction. Further messages are dropped, as a kernel
would drop them.
"""
STREAM_STEPS_MAX = 4
"""Maximum messages in one stream exchange."""


class ObservedEvent(NamedTuple):
    """A membership event emitted by one core."""

    tick: float
    listener: str
    kind: EventKind
    subject: str


@dataclass(slots=True)
class NetworkConditions:
    """Datagram loss, duplication and latency settings."""

    loss: float = 0.0
    double: float = 0.0
    latency_ticks: float = 0.005
    """Mean one-way latency. Each datagram takes between 0.5 and 1.5 times this value."""
    late: float = 0.0
    """The share of datagrams that take up to `late_ticks` longer."""
    late_ticks: float = 10.0


@dataclass(slots=True)
class Node:
    """A member's core and its traffic counters."""

    name: str
    address: MemberAddress
    swim: Swim
    running: bool = True
    slow: bool = False
    incarnation: int = 0
    """Restart count. Timers of an earlier incarnation are ignored."""
    inbox: deque[tuple[bytes, MemberAddress]] = field(default_factory=deque)
    outbox: deque[Callable[[], None]] = field(default_factory=deque)
    sent: int = 0
    sent_bytes: int = 0
    received: int = 0
    received_bytes: int = 0
    streams: int = 0
    stream_bytes: int = 0


class Cluster:
    """Simulated members by name. `run` advances time."""

    def __init__(
        self, randomness: Randomness, weather: NetworkConditions | None = None, *, overhead_bytes: int = 0
    ) -> None:
        self.random = randomness
        self.conditions = weather or NetworkConditions()
        self.now = 0.0
        self.nodes: dict[str, Node] = {}
        self.events: list[ObservedEvent] = []
        self.cuts: set[tuple[str, str]] = set()
        """Directed links (source, target) that drop all traffic."""
        self.kinds: Counter[int] = Counter()
        """Datagrams sent, by wire message type."""
        self._overhead_bytes = overhead_bytes
        self._by_address: dict[MemberAddress, Node] = {}
        self._agenda: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        self._instances = 0

    # Members

    def add(
        self, name: str, config: SwimConfig, *, metadata: bytes = b"", address: MemberAddress | None = None
    ) -> Node:
        """Adds a member that has no peers yet."""
        number = len(self.nodes) + 1
        address = address or MemberAddress(f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}", PORT)
        node = Node(name, address, self._new_core(name, config, address, metadata))
        self.nodes[name] = node
        self._by_address[address] = node
        self._start_ticking(node, node.incarnation)
        return node

    def introduce_all(self) -> None:
        """Adds every member to every member list directly, as in a converged cluster."""
        updates = [
            Update(node.name, node.swim.own.status, node.swim.own.incarnation, node.swim.own.details)
            for node in self.nodes.values()
        ]
        for node in self.nodes.values():
            members = node.swim._core.members
            for update in updates:
                if update.details is not None and update.name != node.name:
                    members.insert(update, update.details, 0)
            node.swim._core.broadcasts.discard(node.name)
            node.swim.take_output()

    def stop(self, name: str) -> None:
        """Stops a member without announcing that it leaves."""
        node = self.nodes[name]
        node.running = node.slow = False
        node.incarnation += 1
        node.inbox.clear()
        node.outbox.clear()

    def restart(self, name: str, config: SwimConfig, seeds: Iterable[str] = (), *, metadata: bytes = b"") -> None:
        """Starts a new incarnation of a member, which joins through `seeds`."""
        node = self.nodes[name]
        if node.running:
            self.stop(name)
        node.swim = self._new_core(name, config, node.address, metadata)
        node.running = True
        self._start_ticking(node, node.incarnation)
        node.swim.join([self.nodes[seed].address for seed in seeds])
        self.flush(node)

    def join(self, name: str, *seeds: str) -> None:
        """Makes a member join through `seeds`."""
        node = self.nodes[name]
        node.swim.join([self.nodes[seed].address for seed in seeds])
        self.flush(node)

    def set_slow(self, name: str, slow: bool) -> None:
        """Starts holding a member's messages, or releases all held messages."""
        node = self.nodes[name]
        if not node.running or node.slow == slow:
            return
        node.slow = slow
        if not slow:
            while node.outbox and not node.slow:
                node.outbox.popleft()()
            while node.inbox and not node.slow:
                self._receive(node, *node.inbox.popleft())

    # Network

    def partition(self, *sides: Iterable[str]) -> None:
        """Cuts all links between members of different sides."""
        groups = [list(side) for side in sides]
        for number, side in enumerate(groups):
            for other in groups[number + 1 :]:
                for a in side:
                    for b in other:
                        self.cuts |= {(a, b), (b, a)}

    def heal(self) -> None:
        """Restores all links."""
        self.cuts.clear()

    # Time

    def run(self, ticks: float, until: Callable[[], bool] | None = None) -> bool:
        """Advances time by `ticks`, or until `until` is true, which is checked once per tick. Returns `until()`."""
        end = self.now + ticks
        look = self.now + 1
        agenda = self._agenda
        while agenda and agenda[0][0] <= end:
            at, _, action = heapq.heappop(agenda)
            self.now = at
            action()
            if until is not None and at >= look:
                look = at + 1
                if until():
                    return True
        self.now = end
        return until is not None and until()

    def schedule(self, tick: float, action: Callable[[], None]) -> None:
        """Schedules `action` at `tick`."""
        self._order += 1
        heapq.heappush(self._agenda, (tick, self._order, action))

    # Membership views

    def running(self) -> list[Node]:
        """Returns the running members."""
        return [node for node in self.nodes.values() if node.running]

    def has_converged(self) -> bool:
        """Returns whether every running member's view holds exactly the running members, with no suspects."""
        running = self.running()
        names = {node.name for node in running}
        digests = {node.swim.digest for node in running}
        if len(digests) > 1 or any(node.swim.suspect_count for node in running):
            return False
        return {member.name for member in running[0].swim.members()} == names if running else True

    # Internals

    def _new_core(self, name: str, config: SwimConfig, address: MemberAddress, metadata: bytes) -> Swim:
        self._instances += 1
        return Swim(config, name, self._instances, address, metadata, self.random.integer)

    def _start_ticking(self, node: Node, incarnation: int) -> None:
        phase = self.random.random()

        def beat() -> None:
            if node.incarnation != incarnation:
                return
            node.swim.tick()
            self.flush(node)
            self.schedule(self.now + 1, beat)

        self.schedule(self.now + phase, beat)

    def flush(self, node: Node) -> None:
        """Processes a core's pending output."""
        output = node.swim.take_output()
        for kind, member in output.events:
            self.events.append(ObservedEvent(self.now, node.name, kind, member.name))
        for target, data in output.datagrams:
            node.sent += 1
            node.sent_bytes += len(data) + self._overhead_bytes
            self.kinds[data[0]] += 1
            self._send_or_hold(node, partial(self._send, node, target, data))
        for call in output.streams:
            node.streams += 1
            self._send_or_hold(node, partial(self._open_stream, node, call))

    def _send_or_hold(self, node: Node, action: Callable[[], None]) -> None:
        if not node.slow:
            action()
        elif len(node.outbox) < HELD_MAX:
            node.outbox.append(action)

    def _latency(self) -> float:
        return self.conditions.latency_ticks * (0.5 + self.random.random())

    def _send(self, source: Node, target: MemberAddress, data: bytes) -> None:
        there = self._by_address.get(target)
        weather = self.conditions
        random = self.random
        if there is None or (weather.loss and random.random() < weather.loss):
            return
        copies = 2 if weather.double and random.random() < weather.double else 1
        for _ in range(copies):
            due = self.now + self._latency()
            if weather.late and random.random() < weather.late:
                due += random.random() * weather.late_ticks
            self.schedule(due, partial(self._deliver_or_hold, source, there, data))

    def _deliver_or_hold(self, source: Node, there: Node, data: bytes) -> None:
        if not there.running or (self.cuts and (source.name, there.name) in self.cuts):
            return
        if there.slow:
            if len(there.inbox) < HELD_MAX:
                there.inbox.append((data, source.address))
            return
        self._receive(there, data, source.address)

    def _receive(self, node: Node, data: bytes, source: MemberAddress) -> None:
        node.received += 1
        node.received_bytes += len(data) + self._overhead_bytes
        node.swim.handle_datagram(data, source)
        self.flush(node)

    def _open_stream(self, source: Node, call: StreamRequest) -> None:
        there = self._by_address.get(call.target)
        if there is not None:
            # The handshake adds one round trip.
            due = self.now + 3 * self._latency()
            self.schedule(due, lambda: self._stream_step(source, there, call.data, STREAM_STEPS_MAX))

    def _stream_step(self, source: Node, there: Node, data: bytes, steps: int) -> None:
        pair = {(source.name, there.name), (there.name, source.name)}
        if not steps or not there.running or not source.running or pair & self.cuts:
            return
        if there.slow or source.slow:
            self.schedule(self.now + 1, lambda: self._stream_step(source, there, data, steps))
            return
        source.stream_bytes += len(data) + self._overhead_bytes
        answer = there.swim.handle_stream_message(data)
        self.flush(there)
        if answer is not None:
            self.schedule(self.now + self._latency(), lambda: self._stream_step(there, source, answer, steps - 1))
