"""Keeps an instance registered while its process runs.

A heartbeat for the TTL check is sent three times per TTL, and whenever the condition changes. If the registry has lost
the instance, it is registered again. While the registry is unreachable, retries use pauses shorter than the TTL, so
that the instance is not considered dead when the registry recovers.

The process does not depend on the registry: nothing here stops it or delays its start.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import grpc

from cluster.clients.registry.calls import NoRegistryEndpoints, RegistryClient, RegistryError, RegistryRefused
from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from net.resilience import Backoff
from runtime import Randomness
from runtime.tasks import wait_for_event
from runtime.timers import EARLY_S_MAX, aligned_delay_s

OUTPUT_CHARACTERS_MAX = 1024
"""Maximum length of the check output that is sent. The registry truncates it at 4 KiB."""
RETRY = Backoff(base_delay_s=0.2, delay_s_max=2.0, jitter=0.2)
_OK = grpc.StatusCode.OK.value[0]
_UNAVAILABLE = grpc.StatusCode.UNAVAILABLE.value[0]
"""The numbers of these gRPC status codes, as they appear in the result of a heartbeat."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class ServiceInstance:
    """The description of a service instance that a process sends to the registry."""

    service: str
    id: str
    """The instance ID, unique within its node."""
    node: str
    """The process's name in the membership. If that member is declared dead, the instance becomes critical. Empty for
    an application that is not a member; all such instances share one node.
    """
    address: str
    port: int
    tags: Sequence[str] = ()
    metadata: Mapping[str, str] | None = None

    @property
    def check_id(self) -> str:
        """The ID of the instance's only health check."""
        return f"service:{self.id}"


@dataclass(frozen=True, slots=True)
class InstanceCondition:
    """The health status that a process reports for its service instance."""

    ok: bool
    output: str = ""
    """A one-line description of the problem."""


@dataclass(frozen=True, slots=True)
class RegistrationTiming:
    """Timing parameters of a registration, in seconds."""

    ttl_s: float = 15.0
    """The time in seconds without a heartbeat after which the instance becomes critical."""
    look_s: float = 0.5
    """Interval at which the instance's health is polled between heartbeats."""
    retry: Backoff = RETRY
    """Backoff while the registry is unreachable. The pauses must be shorter than `ttl_s`."""
    refused_s: float = 30.0
    """The delay before a retry after the registry rejects the registration, which usually needs an operator."""
    forget_s: float | None = 86_400.0
    """Seconds for which an instance may stay critical before the registry removes it, or None for no limit."""

    def __post_init__(self) -> None:
        for name in ("ttl_s", "look_s", "refused_s", "forget_s"):
            seconds = getattr(self, name)
            if seconds is not None and seconds <= 0:
                raise ValueError(f"{name} must be positive, not {seconds}")


class Registration:
    """Keeps one service instance registered. Call `run`, then `deregister` and `close` when the process ends."""

    def __init__(
        self,
        calls: RegistryClient,
        service: ServiceInstance,
        condition: Callable[[], InstanceCondition],
        random: Randomness,
        timing: RegistrationTiming = RegistrationTiming(),
        *,
        polls_condition: bool = True,
    ) -> None:
        """Creates a registration that owns the client `calls` and often polls the health callback `condition`.

        An owner that already polls its health can disable `polls_condition`, and call `update_condition` instead.
        """
        self._calls = calls
        self._service = service
        self._condition = condition
        self._random = random
        self._timing = timing
        self._polls_condition = polls_condition
        self._changed = asyncio.Event()
        self._reported: InstanceCondition | None = None
        """The condition in the last heartbeat that the registry accepted."""
        self._last_failure = ""
        self._last_logged: tuple[type[RegistryError], str] | None = None
        self._may_be_registered = False
        """Whether a registration was ever sent, with or without a response."""
        self.is_registered = False
        """Whether the registry has the instance, as far as is known."""
        self.registrations = 0
        """Number of successful registrations. More than one means that the registry lost the instance."""

    @property
    def failures(self) -> int:
        return self._calls.failures

    def info(self) -> dict[str, object]:
        """Returns the registration status that the `/info` admin endpoint reports."""
        return {
            "registered": self.is_registered,
            "registrations": self.registrations,
            "registry": self._calls.current_address,
            "failure": self._last_failure,
        }

    def update_condition(self, condition: InstanceCondition) -> None:
        """Triggers a heartbeat if `condition` differs from the one that the registry has."""
        if condition != self._reported:
            self._changed.set()

    async def run(self) -> None:
        timing = self._timing
        failures = 0
        while True:
            try:
                if not self.is_registered:
                    await self.register()
                accepted = await self._send_heartbeat(self._condition())
            except RegistryRefused as refused:
                self._record_failure(refused, logging.WARNING)
                # Register again on the next attempt, even if an earlier registration succeeded.
                self.is_registered = False
                await asyncio.sleep(self._jitter(timing.refused_s))
                continue
            except NoRegistryEndpoints as unknown:
                # Polling is cheap, and the registry appears soon when the entire cluster is starting.
                self._record_failure(unknown, logging.DEBUG)
                await asyncio.sleep(self._jitter(timing.look_s))
                continue
            except RegistryError as error:
                self._record_failure(error, logging.INFO)
                accepted = False
            if accepted:
                failures = 0
                self._last_failure = ""
                self._last_logged = None
                # Aligned heartbeats of the processes of a machine share wakeups, and lease renewals in kv.
                await self._wait_for_next_heartbeat(aligned_delay_s(timing.ttl_s / 3))
            else:
                await asyncio.sleep(timing.retry.delay_s(failures, self._random))
                failures += 1

    async def deregister(self, within_s: float) -> bool:
        """Removes the instance at shutdown. `run` must have ended. Returns whether the instance is definitely removed.
        Does not raise if the registry is unreachable.
        """
        if not self._may_be_registered:
            return True
        self.is_registered = False
        try:
            async with asyncio.timeout(within_s):
                await self._calls.deregister(pb.DeregisterRequest(node=self._service.node, id=self._service.id))
        except RegistryRefused as refused:
            return refused.code is grpc.StatusCode.NOT_FOUND
        except (RegistryError, TimeoutError) as error:
            reason = str(error) or f"no response within {within_s:g} s"
            _log.info("failed to deregister this process from the registry", extra={"reason": reason})
            return False
        return True

    async def report_stopped(self, within_s: float) -> None:
        """Marks the instance critical because its process ends. `run` must have ended. If the registry does not
        respond, the check becomes critical when its TTL expires."""
        if self._may_be_registered:
            with suppress(RegistryError, TimeoutError):
                async with asyncio.timeout(within_s):
                    await self._send_heartbeat(InstanceCondition(False, "the process was stopped"))

    async def close(self) -> None:
        await self._calls.close()

    async def register(self) -> None:
        """Registers the instance now; `run` does this automatically. Raises RegistryError."""
        service = self._service
        timing = self._timing
        check = pb.CheckDefinition(
            id=service.check_id,
            name="what the process says of itself",
            ttl=pb.TtlCheck(ttl_ms=int(timing.ttl_s * 1000)),
            deregister_critical_after_ms=int((timing.forget_s or 0) * 1000),
            initial=pb.PASSING if self._condition().ok else pb.CRITICAL,
        )
        instance = pb.Instance(
            service=service.service,
            id=service.id,
            node=service.node,
            address=service.address,
            port=service.port,
            tags=service.tags,
            metadata=dict(service.metadata or {}),
            checks=[check],
        )
        self._may_be_registered = True  # even if the response is lost
        node_address = service.address if service.node else ""
        await self._calls.register(pb.RegisterRequest(instance=instance, node_address=node_address))
        self.is_registered = True
        self.registrations += 1
        _log.info("registered", extra={"instance": service.id, "registry": self._calls.current_address})

    async def _send_heartbeat(self, condition: InstanceCondition) -> bool:
        """Reports the instance's health. Returns whether the registry accepted it. Raises RegistryError."""
        service = self._service
        beat = pb.Beat(
            node=service.node,
            check_id=service.check_id,
            health=pb.PASSING if condition.ok else pb.CRITICAL,
            # Unencodable text, such as a lone surrogate from a file name, must not stop the heartbeats.
            output=condition.output[:OUTPUT_CHARACTERS_MAX].encode(errors="replace").decode(),
        )
        response = await self._calls.heartbeat(pb.HeartbeatRequest(beats=[beat]))
        if not response.results:
            self._last_failure = "no result"
            return False
        result = response.results[0]
        if result.code == _OK:
            self._reported = condition
            return True
        self._last_failure = result.message
        if result.code != _UNAVAILABLE:
            # The registry does not know the check, or the check was replaced.
            self.is_registered = False
        return False

    async def _wait_for_next_heartbeat(self, within_s: float) -> None:
        """Waits until the next heartbeat is due: after `within_s` seconds, or when the instance's health changes."""
        if not self._polls_condition:
            self._changed.clear()
            await wait_for_event(self._changed, within_s)
            return
        loop = asyncio.get_running_loop()
        due_s = loop.time() + within_s
        while (left_s := due_s - loop.time()) > EARLY_S_MAX:
            # Poll less often while healthy: that state rarely changes, and each poll wakes the process.
            is_healthy = self._reported is not None and self._reported.ok
            interval_s = 2 * self._timing.look_s if is_healthy else self._timing.look_s
            await asyncio.sleep(min(left_s, aligned_delay_s(interval_s)))
            if self._condition() != self._reported:
                return

    def _record_failure(self, error: RegistryError, level: int) -> None:
        self._last_failure = error.message
        # Log only the first of consecutive similar errors, so that a long outage does not flood the log.
        error_key = (type(error), error.message if isinstance(error, RegistryRefused) else "")
        if error_key != self._last_logged:
            self._last_logged = error_key
            _log.log(level, "registration or heartbeat with the registry failed: %s", error.message)

    def _jitter(self, seconds: float) -> float:
        """Returns a random 80 to 100% of `seconds`, to desynchronize processes that started together."""
        return seconds * (0.8 + 0.2 * self._random.random())
