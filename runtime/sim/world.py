"""A seeded world of simulated hosts, and the function that runs a scenario in it.

    async def scenario(world: World) -> None:
        server, client = world.host("server"), world.host("client")
        server.boot(serve)
        await client.spawn(ask(), name="ask")

    outcome = run(7, scenario)

A scenario is ordinary asyncio code that belongs to no host. It can inspect everything and inject faults, but has no
network access of its own. It makes its own assertions, and the run passes if it returns.
"""

import asyncio
import gc
import random
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from typing import Any, TypeVar

from runtime import failpoints
from runtime.real.net import EventLoopNet
from runtime.runtime import Runtime
from runtime.sim.clocks import SeededRandomness, SimClock
from runtime.sim.disk import SimDisk
from runtime.sim.errors import HostCrashed, SimulationFailed
from runtime.sim.guard import detect_leaks
from runtime.sim.heap import isolated_heap
from runtime.sim.incarnation import Incarnation, NetworkHost, SimTask
from runtime.sim.loop import SimLoop
from runtime.sim.net import SimNet
from runtime.sim.swarm import SwarmOptions
from runtime.sim.trace import Trace

T = TypeVar("T")
Main = Callable[[Runtime], Awaitable[None]]
Scenario = Callable[["World"], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class SimLimits:
    """Limits of a run. A run that exceeds one fails with LimitReached."""

    steps_max: int = 50_000_000
    virtual_s_max: float = 3_600.0


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run, which is identical for the same seed and code."""

    seed: int
    trace_hash: str
    virtual_s: float
    steps: int
    connections: int
    messages: int
    """Number of writes sent over the network."""
    bytes: int
    syncs: int
    recorded: list[str] = field(default_factory=list, repr=False)
    """One line per step, if recording was enabled."""


class SimHost(NetworkHost):
    """A host from `World.host`. `boot` starts a process, and `kill` or `crash` ends it, leaving only the disk."""

    def __init__(self, world: "World", net: SimNet, name: str) -> None:
        super().__init__(name)
        self.world = world
        self.process: Incarnation | None = None
        """The current incarnation, or None if no process is running."""
        self.boots = 0
        self.ended: asyncio.Future[None] | None = None
        """A future that completes when the host's latest process incarnation ends."""
        self.disk = self._new_disk()
        self._net = net
        self._loop = world.loop
        clock_random = world.random_stream("clock", name)
        options = world.options
        self.initial_rate = 1.0 + clock_random.uniform(-options.clock_drift_max, options.clock_drift_max)
        """The initial clock rate in host seconds per virtual second, chosen by the seed."""
        self.rate = self.initial_rate
        """The clock rate: host seconds per virtual second."""
        self.clock = SimClock(
            world.loop,
            rate=self.rate,
            start_s=clock_random.uniform(1e3, 1e5),
            wall_offset_s=clock_random.uniform(-options.clock_offset_s_max, options.clock_offset_s_max),
        )
        self._clock_random = clock_random
        net.add_host(self)

    def __repr__(self) -> str:
        if self.process is not None:
            state = "running"
        elif self.powered:
            state = "on"
        else:
            state = "off"
        return f"<SimHost {self.name} {state}>"

    def boot(self, main: Main) -> "asyncio.Future[None]":
        """Starts a process that runs `main(runtime)` and exits when it returns.

        The returned future completes when the process ends for any reason. An exception from `main` fails the run.
        Raises RuntimeError if a process is already running.
        """
        if self.process is not None:
            raise RuntimeError(f"{self.name} is already running")
        self.boots += 1
        self.powered = True
        process = self._loop.add_incarnation(f"{self.name}#{self.boots}", self)
        self.process = process
        process.rate = self.rate
        process.offset_s = self._clock_random.uniform(1e3, 1e5)
        self.record_event(f"boot {self.boots}")
        runtime = Runtime(
            clock=self.clock,
            random=SeededRandomness(self.world.random_stream("user", process.name)),
            disk=self.disk,
            net=EventLoopNet(),
        )
        self._net.resume_unblocked_pipes()
        task = self._loop.create_task(
            _run_main(main, runtime), name=f"{self.name}/main", context=process.context.copy()
        )
        # Handle the exit in the world's context, not inside the task that is ending.
        task.add_done_callback(self._on_main_done, context=self._loop.world.context.copy())
        self.ended = self._loop.create_future()
        return self.ended

    def spawn(self, work: Coroutine[Any, Any, T], *, name: str) -> SimTask[T]:
        """Runs a coroutine in the current process. Scenarios use this to run clients on hosts.

        Awaiting the task raises HostDown if the process ends first. Raises RuntimeError if no process is running.
        """
        if self.process is None:
            work.close()
            raise RuntimeError(f"no process is running on {self.name}")
        return self._loop.create_task(work, name=f"{self.name}/{name}", context=self.process.context.copy())

    def crash(self) -> None:
        """Simulates a power loss. The disk keeps synced data and some unsynced data, and peers are not notified."""
        self._end_process(power_lost=True)

    def kill(self) -> None:
        """Kills the process like `kill -9`. The disk keeps all data, and the kernel closes or resets connections."""
        if self.process is not None:
            self._end_process(power_lost=False)

    def pause(self) -> None:
        """Suspends the process like SIGSTOP. The kernel keeps running."""
        if self.process is not None:
            self.record_event("paused")
            self._loop.pause(self.process)

    def resume(self) -> None:
        if self.process is not None:
            self.record_event("resumed")
            self._loop.resume(self.process)

    def wipe(self) -> None:
        """Replaces the disk with an empty one. Raises RuntimeError if a process is running."""
        if self.process is not None:
            raise RuntimeError(f"cannot wipe {self.name} while it is running")
        self.record_event("disk wiped")
        self.disk = self._new_disk()

    def set_clock_rate(self, rate: float) -> None:
        """Changes the rate of this host's clocks, including its process's loop time.

        No clock jumps, and existing timers keep their virtual deadlines. Raises ValueError unless `rate` is positive.
        """
        if rate <= 0:
            raise ValueError(f"the clock rate must be positive, not {rate}")
        if rate == self.rate:
            return
        self.record_event(f"clocks run at {rate:.6f}")
        self.rate = rate
        self.clock.set_rate(rate)
        if self.process is not None:
            self.process.offset_s += self._loop.virtual_s * (self.process.rate - rate)
            self.process.rate = rate

    def record_event(self, what: str) -> None:
        self.world.trace.record_event(self._loop.virtual_s, self.name, what)

    def _new_disk(self) -> SimDisk:
        options = self.world.options
        disk = SimDisk(self.world.random_stream("disk", f"{self.name}/{self.boots}"))
        disk.latency_s = options.disk_latency_s
        disk.sync_latency_s = options.sync_latency_s
        disk.latency_jitter = True
        disk.on_write = self.world.trace.hash_bytes
        self.world.disks.append(disk)
        return disk

    def _end_process(self, *, power_lost: bool) -> None:
        self.record_event("power lost" if power_lost else "process ended")
        process, self.process = self.process, None
        if power_lost:
            self.powered = False
            self.refuses = self._net.random.random() < self.world.options.refuse_probability
            self.disk.crash()
        else:
            self.disk.simulate_process_exit()
        if process is None:
            return
        is_called_by_process = self._loop.current is process
        # Do this before any `finally` block of the process runs, so that none reaches the disk or network.
        process.alive = process.running = False
        self._net.on_process_exit(self, process, power_lost=power_lost)
        self._loop.end_incarnation(process)
        if self.ended is not None and not self.ended.done():
            self.ended.set_result(None)
        if is_called_by_process:
            raise HostCrashed(self.name)

    def _on_main_done(self, main: "asyncio.Task[None]") -> None:
        process = main.owner if isinstance(main, SimTask) else None
        if process is None or self.process is not process:
            # The process crashed or was killed, so the task's result is irrelevant.
            return
        error = None if main.cancelled() else main.exception()
        if error is not None:
            self.record_event(f"main failed: {type(error).__name__}")
            self._loop.fail(error)
        self._end_process(power_lost=False)


class World:
    """A simulated cluster environment, fully determined by its seed. `run` creates it."""

    def __init__(
        self, seed: int, *, options: SwarmOptions | None = None, limits: SimLimits | None = None, record: bool = False
    ) -> None:
        self.seed = seed
        self.options = options if options is not None else SwarmOptions.sample(self.random_stream("swarm"))
        limits = limits or SimLimits()
        self.trace = Trace(record=record)
        self.loop = SimLoop(
            self.random_stream("schedule"),
            schedule=self.options.schedule,
            steps_max=limits.steps_max,
            virtual_s_max=limits.virtual_s_max,
            trace=self.trace,
        )
        self.net = SimNet(self.loop, self.options, self.random_stream("network"))
        self.loop.network = self.net
        self.random = self.random_stream("scenario")
        """The generator for the scenario's own random choices."""
        self.hosts: dict[str, SimHost] = {}
        self.disks: list[SimDisk] = []
        self.sites = WorldFailpoints(self)

    def random_stream(self, purpose: str, name: str = "") -> random.Random:
        """Returns a separate generator for each purpose, so that an extra draw in one does not affect the others.

        A string seed is hashed with SHA-512, so it does not depend on the process's hash seed.
        """
        return random.Random(f"{self.seed}/{purpose}/{name}")

    def host(self, name: str) -> SimHost:
        """Returns the named host, creating it if necessary."""
        host = self.hosts.get(name)
        if host is None:
            host = self.hosts[name] = SimHost(self, self.net, name)
        return host

    @property
    def virtual_s(self) -> float:
        """Virtual seconds since the start of the run."""
        return self.loop.virtual_s

    def record_event(self, what: str) -> None:
        self.trace.record_event(self.loop.virtual_s, "world", what)

    def outcome(self) -> Outcome:
        counters = self.net.counters
        return Outcome(
            seed=self.seed,
            trace_hash=self.trace.hex(),
            virtual_s=self.loop.virtual_s,
            steps=self.loop.steps,
            connections=counters.connections,
            messages=counters.messages,
            bytes=counters.bytes,
            syncs=sum(disk.syncs for disk in self.disks),
            recorded=self.trace.recorded or [],
        )

    async def _scenario_main(self, scenario: Scenario) -> None:
        await scenario(self)

    def run_scenario(self, scenario: Scenario) -> Outcome:
        """Runs a scenario to completion, then shuts the world down. Raises SimulationFailed."""
        try:
            with isolated_heap(), detect_leaks(self.loop):
                try:
                    main = self.loop.create_task(
                        self._scenario_main(scenario), name="scenario", context=self.loop.world.context.copy()
                    )
                    self.loop.run_until_complete(main)
                    outcome = self.outcome()
                finally:
                    self.loop.close()
                    # Tasks report unretrieved exceptions when they are collected.
                    gc.collect()
            if self.loop.failure is not None:
                raise self.loop.failure
        except Exception as error:
            details = f"{type(error).__name__}: {error}\nThe last events:\n{self.trace.format_recent_events()}"
            raise SimulationFailed(self.seed, self.trace.hex(), self.loop.virtual_s, details) from error
        finally:
            failpoints.disarm_all()
        return outcome


class WorldFailpoints:
    """The failpoints of a simulation. All are disarmed when the simulation ends."""

    def __init__(self, world: World) -> None:
        self._world = world

    def arm(self, host: SimHost, name: str, action: Callable[[], None] | None = None, *, skip: int = 0) -> None:
        """Runs `action` (by default, crashes the host) when `host` hits failpoint `name` for the (skip + 1)-th time.

        Raises FailpointError. Arming a name again replaces the earlier action.
        """
        hits = 0

        def on_hit() -> None:
            nonlocal hits
            if self._world.loop.current is not host.process:
                return
            hits += 1
            if hits == skip + 1:
                host.record_event(f"failpoint {name}")
                (action or host.crash)()

        failpoints.arm(name, on_hit)

    def watch(self, name: str, hit: Callable[[SimHost], None]) -> None:
        """Calls `hit(host)` whenever any host hits the failpoint `name`. Raises FailpointError."""

        def on_hit() -> None:
            host = self._world.loop.current.host
            if host is not None:
                hit(self._world.hosts[host.name])

        failpoints.arm(name, on_hit)

    def disarm(self, name: str) -> None:
        failpoints.disarm(name)


def run(
    seed: int,
    scenario: Scenario,
    *,
    options: SwarmOptions | None = None,
    limits: SimLimits | None = None,
    record: bool = False,
) -> Outcome:
    """Runs a scenario in the world of `seed`. Raises SimulationFailed, with the underlying error as its cause.

    Without `options`, the seed chooses them. With `record`, the outcome includes a line of text for every step.
    """
    return World(seed, options=options, limits=limits, record=record).run_scenario(scenario)


async def _run_main(main: Main, runtime: Runtime) -> None:
    await main(runtime)
