"""Probes gRPC's health service (grpc.health.v1): SERVING passes, anything else fails.

A server that does not know the service, or has no health service, also fails. Working channels are reused between
probes. A failed channel is discarded, because it would keep reconnecting to a target that is probed only occasionally.
"""

import asyncio
import ssl
from collections import OrderedDict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import grpc
import grpc.aio
from grpc_health.v1 import health_pb2, health_pb2_grpc

from net.rpc.factories import RpcOptions, create_channel
from runtime import Net, Randomness
from services.registry.checks.probes.network import REFUSED, ProbeTarget, TlsContexts, parse_target
from services.registry.checks.results import CheckResult
from services.registry.domain import CheckDefinition, Health

CHANNELS_MAX = 256
OPTIONS = RpcOptions(answer_bytes_max=64 * 1024)
"""The RPC options of probes. The response limit is low because a health check response has two bytes."""
SERVING = health_pb2.HealthCheckResponse.SERVING
_CHANNEL_HEALTHY_CODES = frozenset(
    {grpc.StatusCode.NOT_FOUND, grpc.StatusCode.UNIMPLEMENTED, grpc.StatusCode.UNAUTHENTICATED}
)
"""The gRPC error codes that prove that the channel works, so that it can be reused."""


@dataclass(slots=True)
class SharedChannel:
    """A channel and the number of probes using it."""

    channel: grpc.aio.Channel
    users: int = 0
    broken: bool = False
    """Whether a probe failed on this channel, so that it must not be reused."""


class ChannelCache:
    """An LRU cache of channels. An evicted channel is closed when its last probe finishes."""

    def __init__(self, net: Net, random: Randomness, channels_max: int = CHANNELS_MAX) -> None:
        self._net = net
        self._random = random
        self._channels_max = channels_max
        self._channels: OrderedDict[tuple[str, int, bool, bool], SharedChannel] = OrderedDict()
        """The channels by (host, port, uses TLS, verifies certificates), least recently used first."""

    def __len__(self) -> int:
        return len(self._channels)

    @asynccontextmanager
    async def acquire(
        self, target: ProbeTarget, *, tls: ssl.SSLContext | None, verify: bool
    ) -> AsyncIterator[SharedChannel]:
        """Yields a gRPC channel for one probe. The probe must set `broken` if it cannot reach the target."""
        key = (target.host, target.port, tls is not None, verify)
        shared = self._channels.get(key)
        if shared is None:
            channel = create_channel(target.address, OPTIONS, net=self._net, random=self._random, tls=tls)
            shared = self._channels[key] = SharedChannel(channel)
        self._channels.move_to_end(key)
        shared.users += 1
        try:
            yield shared
        finally:
            shared.users -= 1
            if shared.broken and self._channels.get(key) is shared:
                del self._channels[key]
            if shared.broken and shared.users == 0:
                await shared.channel.close()
            await self._evict_excess()

    async def close(self) -> None:
        channels, self._channels = self._channels, OrderedDict()
        for shared in channels.values():
            shared.broken = True
            await shared.channel.close()

    async def _evict_excess(self) -> None:
        while len(self._channels) > self._channels_max:
            _, shared = self._channels.popitem(last=False)
            shared.broken = True
            if shared.users == 0:
                await shared.channel.close()


async def probe_grpc(
    channels: ChannelCache, tls: TlsContexts, definition: CheckDefinition, timeout_s: float
) -> CheckResult:
    """Runs one gRPC health check against a target. Raises only CancelledError."""
    label = f"gRPC check {definition.target}"
    try:
        target = parse_target(definition.target)
        verify = not definition.skip_tls_verification
        context = tls.get(verify=verify, protocol="h2") if definition.use_tls else None
        async with channels.acquire(target, tls=context, verify=verify) as shared:
            is_channel_healthy = False
            try:
                async with asyncio.timeout(timeout_s):
                    request = health_pb2.HealthCheckRequest(service=target.service)
                    response = await health_pb2_grpc.HealthStub(shared.channel).Check(request)
                is_channel_healthy = True
            except grpc.aio.AioRpcError as error:
                is_channel_healthy = error.code() in _CHANNEL_HEALTHY_CODES
                text = f"{label}: {error.code().name}: {error.details()}"
                return CheckResult(Health.CRITICAL, text, by_itself=is_channel_healthy or REFUSED in text)
            except TimeoutError:
                return CheckResult(Health.CRITICAL, f"{label}: no response within {timeout_s:g} s")
            finally:
                shared.broken = shared.broken or not is_channel_healthy
    except (OSError, ValueError) as error:
        return CheckResult(Health.CRITICAL, f"{label}: {error}")
    if response.status == SERVING:
        return CheckResult(Health.PASSING, f"{label}: success")
    names = health_pb2.HealthCheckResponse.ServingStatus
    name = names.Name(response.status) if response.status in names.values() else str(response.status)
    return CheckResult(Health.CRITICAL, f"{label}: {name}", by_itself=True)
