"""The membership API that processes use."""

import asyncio
import ipaddress
import logging
from collections import Counter
from collections.abc import Callable, Sequence

from prometheus_client import CollectorRegistry

from cluster.membership import metadata as metadata_codec
from cluster.membership.config import MembershipOptions
from cluster.membership.core import EventKind, MemberAddress, Status, Swim, SwimOutput
from cluster.membership.driver.transport import GossipTransport
from cluster.membership.driver.watch import MembershipChange, MembershipWatch, MemberView
from cluster.membership.envelope import GossipEnvelopeCodec, KeyRing
from cluster.membership.metadata import EMPTY, Metadata
from cluster.telemetry.samples import COUNTER, GAUGE, Sample, ScrapeTimeCollector
from net.http.address import split_address
from runtime import Clock, Net, Randomness
from runtime.tasks import report_task_failure, wait_for_event
from runtime.timers import aligned_delay_s

INSTANCE_RANDOM_BITS = 20
"""Random bits appended to the start time in an instance ID, for processes that start in the same millisecond."""
LATE_TICKS_MAX = 1.0
"""A tick that is late by more than this many ticks is skipped: the process was paused, and must handle queued packets
before time advances. A member on a slow event loop therefore also suspects others more slowly.
"""

_log = logging.getLogger(__name__)


class NameTaken(Exception):
    """An older live process has this member's name, so this process cannot become a member."""

    def __init__(self, name: str, holder: MemberAddress) -> None:
        super().__init__(f"the name {name} is already used by a live member at {holder}")
        self.name = name
        self.holder = holder


class Membership:
    """This process's participation in gossip membership. Use it only on the event loop that started it."""

    def __init__(
        self, net: Net, clock: Clock, random: Randomness, options: MembershipOptions, metadata: Metadata
    ) -> None:
        """Creates a member that is not running yet. Callers use `start` instead of this constructor."""
        self._options = options
        self._random = random
        self._metadata = metadata_codec.encode(metadata)
        self._clock = clock
        ring = KeyRing(options.keys, random) if options.keys else None
        self._envelope = GossipEnvelopeCodec(
            options.label, ring, seal_outgoing=options.seal_outgoing, refuse_unsealed=options.refuse_unsealed
        )
        self._transport = GossipTransport(net, self._envelope, options, self._on_datagram, self._on_stream_message)
        self.traffic = self._transport.counters
        self._swim: Swim | None = None
        self._address: MemberAddress | None = None
        self._watches: dict[MembershipWatch, None] = {}
        self._timer: asyncio.TimerHandle | None = None
        """The timer of the next tick that has work. It is None before the start, and while `_tick` runs."""
        self._due_s = 0.0
        """The loop time of the next tick."""
        self._ticks_before_timer = 0
        """The number of ticks without work that precede the tick for which the timer is set."""
        self._are_probes_aligned = False
        """Whether probes start at multiples of their interval. A pause of the process ends the alignment."""
        self._name_taken: asyncio.Future[NameTaken] | None = None
        self._join_task: asyncio.Task[None] | None = None
        self._left = asyncio.Event()
        self._stopped = False
        self.ticks_skipped = 0
        self.on_change: Callable[[MemberView], None] = lambda view: None
        """The callback that receives each member that changes. Unlike `watch`, it needs no task."""

    @classmethod
    async def start(
        cls, net: Net, clock: Clock, random: Randomness, options: MembershipOptions, metadata: Metadata = EMPTY
    ) -> "Membership":
        """Binds the port and starts joining the cluster in the background.

        Raises OSError if the port is in use, and ValueError for invalid options or metadata.
        """
        membership = cls(net, clock, random, options, metadata)
        await membership._start()
        return membership

    # Public API

    @property
    def name(self) -> str:
        return self._options.name

    @property
    def address(self) -> MemberAddress:
        return self.core.own.details.address

    @property
    def has_joined(self) -> bool:
        """Whether the member has joined its cluster, or has no seed other than itself."""
        core = self.core
        if core.exchange_count > 0 or core.live_count > 1:
            return True
        other_seeds = set(self._options.seeds) - {str(self.address)}
        return not other_seeds

    def members(self) -> list[MemberView]:
        """Returns all live members, including this one, sorted by name. O(n log n)."""
        return sorted((MemberView.from_member(member) for member in self.core.members()), key=lambda view: view.name)

    def knows_service(self, service: str) -> bool:
        """Returns whether a service has a member that is live, or that recently failed or left."""
        members = (*self.core.members(), *self.core.departed_members())
        return any(metadata_codec.decode(member.details.metadata).service == service for member in members)

    def member(self, name: str) -> MemberView | None:
        """Returns the member with this name, even if it recently failed or left, or None."""
        member = self.core.member(name)
        return None if member is None else MemberView.from_member(member)

    def watch(self) -> MembershipWatch:
        """Returns a watch that yields JOINED for each current member, then every change. Close it, or use
        `async with`.
        """
        watch = MembershipWatch(self._options.watch_events_max + self.core.live_count, self._remove_watch)
        for view in self.members():
            watch.put(MembershipChange(EventKind.JOINED, view))
        if self._stopped:
            watch.close()
        else:
            self._watches[watch] = None
        return watch

    def update_metadata(self, metadata: Metadata) -> None:
        """Sets this member's metadata; other members see an UPDATED event. Raises ValueError if it is too long."""
        self._skip_elapsed_ticks()
        self.core.update_metadata(metadata_codec.encode(metadata))
        self._dispatch_swim_output()

    async def wait_name_taken(self) -> NameTaken:
        """Waits until this member's name is found to belong to an older process. The service must then stop."""
        assert self._name_taken is not None
        return await asyncio.shield(self._name_taken)

    async def leave(self, within_s: float = 2.0) -> bool:
        """Announces that this member is leaving, so that it is not considered failed. Returns whether the broadcast
        completed in time. The member keeps responding until `stop`.
        """
        self._skip_elapsed_ticks()
        self.core.leave()
        self._dispatch_swim_output()
        return await wait_for_event(self._left, within_s)

    async def stop(self) -> None:
        """Stops the member. Unless `leave` was called first, other members will declare it failed."""
        if self._stopped:
            return
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()
        for watch in tuple(self._watches):
            watch.close()
        join_task, self._join_task = self._join_task, None
        if join_task is not None:
            join_task.cancel()
            await asyncio.wait((join_task,))
        await self._transport.close()

    def register_metrics(self, registry: CollectorRegistry) -> None:
        core = self.core
        ScrapeTimeCollector(
            registry,
            "orrery_membership_",
            core.counters,
            Sample(GAUGE, "members", "Number of members, by status.", self._count_by_status, ("status",)),
            Sample(
                GAUGE,
                "health",
                "Lifeguard local health score: 0 is healthy; higher scores slow down probing.",
                lambda: core.health,
            ),
            Sample(GAUGE, "joined", "Whether this member has joined its cluster.", lambda: self.has_joined),
            Sample(
                GAUGE,
                "incarnation",
                "Incarnation number of this member. Increases with each refutation or metadata change.",
                lambda: core.own.incarnation,
            ),
            Sample(GAUGE, "rumours", "Gossip updates queued for broadcast.", lambda: core.queued_broadcast_count),
            Sample(COUNTER, "ticks_skipped", "Ticks skipped because the process stalled.", lambda: self.ticks_skipped),
        )
        ScrapeTimeCollector(registry, "orrery_membership_", self._transport.counters)

    def _count_by_status(self) -> dict[str, int]:
        counts = Counter(member.status for member in self.core.members())
        return {status.name.lower(): counts[status] for status in (Status.ALIVE, Status.SUSPECT)}

    def info(self) -> dict[str, object]:
        core = self.core
        return {
            "name": core.own.name,
            "address": str(core.own.details.address),
            "incarnation": core.own.incarnation,
            "joined": self.has_joined,
            "health": core.health,
            "digest": f"{core.digest:016x}",
            "sealed": self._envelope.ring is not None,
            "members": [
                {
                    "name": view.name,
                    "status": view.status.name.lower(),
                    "address": str(view.address),
                    "service": view.metadata.service,
                    "endpoints": dict(view.metadata.endpoints),
                }
                for view in self.members()
            ],
        }

    # Running

    async def _start(self) -> None:
        options = self._options
        loop = asyncio.get_running_loop()
        host, port = split_address(options.listen)
        bound = await self._transport.open(host, port)
        try:
            address = await self._resolve_advertised_address(bound)
            instance = int(self._clock.wall_s() * 1000) << INSTANCE_RANDOM_BITS
            instance |= self._random.integer(0, 1 << INSTANCE_RANDOM_BITS)
            self._swim = Swim(options.swim, options.name, instance, address, self._metadata, self._random.integer)
        except BaseException:
            await self._transport.close()
            raise
        self._name_taken = loop.create_future()
        self._due_s = loop.time() + aligned_delay_s(options.tick_s)
        self._timer = loop.call_at(self._due_s, self._tick)
        if self._options.seeds and not self._stopped:
            self._join_task = asyncio.get_running_loop().create_task(self._join_loop(), name="membership/seek")
            self._join_task.add_done_callback(report_task_failure)

    @property
    def core(self) -> Swim:
        assert self._swim is not None, "the membership was not started"
        return self._swim

    async def _resolve_advertised_address(self, bound: MemberAddress) -> MemberAddress:
        host = bound.host
        port = 0
        if self._options.advertise:
            host, port = split_address(self._options.advertise)
        address = await resolve_host(host, port or bound.port)
        numeric = ipaddress.ip_address(address.host)
        if numeric.is_unspecified:
            raise ValueError(f"advertise must be set to the address at which other members reach {bound}")
        resolved_to_loopback = numeric.is_loopback and host != address.host
        if resolved_to_loopback and not ipaddress.ip_address(bound.host).is_loopback:
            # Hosts often resolve their own name to 127.0.1.1. Advertising that would make members contact themselves.
            raise ValueError(f"advertise: {host} is {address.host} here, which is loopback; use a reachable address")
        return address

    def _tick(self) -> None:
        loop = asyncio.get_running_loop()
        tick_s = self._options.tick_s
        self._timer = None
        self._skip_ticks(self._ticks_before_timer)
        late_s = loop.time() - self._due_s
        try:
            if late_s > LATE_TICKS_MAX * tick_s:
                self.ticks_skipped += int(late_s / tick_s)
                delay_s = aligned_delay_s(tick_s)
                if delay_s <= tick_s / 2:  # Leave time to handle the queued packets.
                    delay_s += tick_s
                self._due_s = loop.time() + delay_s
                self._are_probes_aligned = False
            else:
                self._due_s += tick_s
                self.core.tick()
                self._dispatch_swim_output()
        finally:
            # A member that stopped ticking after an error would be declared dead.
            if self._timer is None:
                self._timer = loop.call_at(self._due_s, self._tick)

    def _skip_elapsed_ticks(self) -> None:
        """Brings the core's time up to date before it receives input."""
        if self._ticks_before_timer:
            late_s = asyncio.get_running_loop().time() - self._due_s
            elapsed_ticks = int(late_s // self._options.tick_s) + 1
            if elapsed_ticks > 0:
                self._skip_ticks(min(elapsed_ticks, self._ticks_before_timer))

    def _skip_ticks(self, count: int) -> None:
        self.core.skip_ticks(count)
        self._due_s += count * self._options.tick_s
        self._ticks_before_timer -= count

    def _move_timer(self, core: Swim) -> None:
        """Moves the timer to the next tick that has work."""
        if not self._are_probes_aligned:
            # Probes at multiples of their interval share a wakeup with the other periodic work of both members.
            tick_s = self._options.tick_s
            interval_ticks = self._options.swim.probe_interval_ticks
            probe_s = asyncio.get_running_loop().time() + aligned_delay_s(interval_ticks * tick_s)
            ticks_after_next = round((probe_s - self._due_s) / tick_s) % interval_ticks
            self._are_probes_aligned = core.advance_next_probe(1 + ticks_after_next)
        skippable = core.skippable_ticks
        is_timer_correct = self._timer is not None and skippable == self._ticks_before_timer
        if self._stopped or is_timer_correct:
            return
        if self._timer is not None:
            self._timer.cancel()
        self._ticks_before_timer = skippable
        self._timer = asyncio.get_running_loop().call_at(self._due_s + skippable * self._options.tick_s, self._tick)

    def _on_datagram(self, message: bytes, source: MemberAddress) -> None:
        if self._swim is not None and not self._stopped:
            self._skip_elapsed_ticks()
            self._swim.handle_datagram(message, source)
            self._dispatch_swim_output()

    def _on_stream_message(self, message: bytes) -> bytes | None:
        if self._swim is None or self._stopped:
            return None
        self._skip_elapsed_ticks()
        response = self._swim.handle_stream_message(message)
        self._dispatch_swim_output()
        return response

    def _dispatch_swim_output(self) -> None:
        core = self.core
        self._move_timer(core)
        output: SwimOutput = core.take_output()
        for target, data in output.datagrams:
            self._transport.send(target, data)
        for request in output.streams:
            self._transport.start_exchange(request)
        for kind, member in output.events:
            view = MemberView.from_member(member)
            if kind is EventKind.NAME_TAKEN:
                self._on_name_taken(view)
                continue
            _log.info("member %s %s", view.name, kind.value, extra={"member": view.name, "address": str(view.address)})
            change = MembershipChange(kind, view)
            for watch in tuple(self._watches):
                watch.put(change)
            self.on_change(view)
        if core.has_left:
            self._left.set()

    def _on_name_taken(self, holder: MemberView) -> None:
        error = NameTaken(holder.name, holder.address)
        _log.error("%s", error)
        if self._name_taken is not None and not self._name_taken.done():
            self._name_taken.set_result(error)

    def _remove_watch(self, watch: MembershipWatch) -> None:
        self._watches.pop(watch, None)

    # Joining the cluster

    async def _join_loop(self) -> None:
        """Contacts the seeds until one responds, then periodically updates their resolved addresses."""
        options = self._options
        pause_s = options.join_retry_s
        while True:
            seeds = await self._resolve_seeds()
            if self.core.own.status is Status.LEFT or self.core.is_name_taken:
                return
            if self.core.exchange_count:
                self.core.set_seeds(seeds)
                pause_s = options.seeds_refresh_s
            else:
                self._skip_elapsed_ticks()
                self.core.join(seeds)
                self._dispatch_swim_output()
            await asyncio.sleep(pause_s * (0.5 + self._random.random()))
            if not self.core.exchange_count:
                pause_s = min(2 * pause_s, options.seeds_refresh_s)

    async def _resolve_seeds(self) -> Sequence[MemberAddress]:
        addresses: list[MemberAddress] = []
        for seed in self._options.seeds[: self._options.swim.seeds_max]:
            try:
                addresses.append(await resolve_host(*split_address(seed)))
            except (OSError, UnicodeError) as error:
                # UnicodeError means that the name is not a valid DNS name.
                _log.debug("seed %s: %s", seed, error)
        return addresses


async def resolve_host(host: str, port: int) -> MemberAddress:
    """Resolves a host name to an IP address. Raises OSError if there is none."""
    try:
        return MemberAddress(str(ipaddress.ip_address(host)), port)
    except ValueError:
        results = await asyncio.get_running_loop().getaddrinfo(host, port)
    hosts = [str(socket_address[0]) for *_, socket_address in results]
    # Prefer IPv4: a local name often has both families, and most servers listen only on IPv4.
    preferred = min(hosts, key=lambda address: ":" in address)
    return MemberAddress(preferred, port)
