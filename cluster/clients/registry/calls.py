"""Calls to the registry. They go to the process that responded last, and fail over to the next one.

Any registry process accepts any call. The endpoint list is refreshed for each call. A call may be sent more than once:
registration is idempotent.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, TypeVar

import grpc
import grpc.aio

from cluster.clients.errors import ClientError, Refused, Unavailable
from cluster.discovery.failover import FailoverList
from cluster.discovery.source import StaticSource
from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryStub
from net.rpc.factories import RpcOptions
from runtime import Net, Randomness

if TYPE_CHECKING:
    from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryAsyncStub

T = TypeVar("T")
ATTEMPT_S_MAX = 2.0
"""The timeout in seconds of one attempt. The registry may be waiting for kv to elect a leader."""
ENDPOINTS_MAX = 8
_REJECTION_CODES = frozenset(
    {
        grpc.StatusCode.INVALID_ARGUMENT,
        grpc.StatusCode.NOT_FOUND,
        grpc.StatusCode.ALREADY_EXISTS,
        grpc.StatusCode.FAILED_PRECONDITION,
        grpc.StatusCode.OUT_OF_RANGE,
        grpc.StatusCode.PERMISSION_DENIED,
        grpc.StatusCode.UNAUTHENTICATED,
    }
)
"""Status codes that every process would return, so they are not retried."""
_OPTIONS = RpcOptions(reconnect_backoff_s_max=1.0)


class RegistryError(ClientError):
    """The base class of errors from calls to the service registry."""


class RegistryRefused(RegistryError, Refused):
    """A registry process rejected the call. A retry would fail in the same way."""

    def __init__(self, code: grpc.StatusCode, message: str, *, definite: bool) -> None:
        super().__init__(message, definite=definite)
        self.code = code


class RegistryUnavailable(RegistryError, Unavailable):
    """No process of the registry responded."""


class NoRegistryEndpoints(RegistryUnavailable):
    """No process of the registry is known."""

    def __init__(self) -> None:
        super().__init__("no process of the registry is known", definite=True)


class RegistryClient:
    """A client of all registry processes. Must be closed."""

    def __init__(self, endpoints: Callable[[], Sequence[str]], *, net: Net, random: Randomness) -> None:
        """Initializes the client. `endpoints` returns the registry's known `host:port` addresses, possibly none."""
        self._endpoints = endpoints
        self._source = StaticSource(())
        self._roster: FailoverList[RegistryAsyncStub] = FailoverList(
            self._source, RegistryStub, _OPTIONS, net=net, random=random
        )
        self.failures = 0

    @property
    def current_address(self) -> str:
        """The `host:port` of the process that is tried first; empty while none is known."""
        return self._roster.current.address if self._roster.current is not None else ""

    async def register(self, request: pb.RegisterRequest) -> pb.RegisterResponse:
        """Registers or changes an instance. Raises RegistryError."""
        return await self._call(lambda stub: stub.Register(request, timeout=ATTEMPT_S_MAX))

    async def heartbeat(self, request: pb.HeartbeatRequest) -> pb.HeartbeatResponse:
        """Reports the results of TTL checks. The response has one result per check. Raises RegistryError."""
        return await self._call(lambda stub: stub.Heartbeat(request, timeout=ATTEMPT_S_MAX))

    async def deregister(self, request: pb.DeregisterRequest) -> pb.DeregisterResponse:
        """Removes an instance. Raises RegistryError; RegistryRefused with NOT_FOUND when it does not exist."""
        return await self._call(lambda stub: stub.Deregister(request, timeout=ATTEMPT_S_MAX))

    async def list_instances(self, request: pb.ListInstancesRequest) -> pb.ListInstancesResponse:
        """Returns the instances of a service. Raises RegistryError."""
        return await self._call(lambda stub: stub.ListInstances(request, timeout=ATTEMPT_S_MAX))

    async def close(self) -> None:
        await self._roster.close()

    async def _call(self, attempt: Callable[["RegistryAsyncStub"], Awaitable[T]]) -> T:
        """Tries each process once, and returns the first response. Raises RegistryError."""
        definite = True
        message = ""
        endpoints = self._endpoints()
        if not endpoints:
            raise NoRegistryEndpoints
        self._source.replace(endpoints)
        for _ in range(min(len(self._roster), ENDPOINTS_MAX)):
            member = await self._roster.wait_for_member()
            try:
                return await attempt(member.stubs)
            except grpc.aio.AioRpcError as error:
                code = error.code()
                message = f"{member.address}: {error.details() or error.code().name}"
                if code in _REJECTION_CODES:
                    raise RegistryRefused(code, error.details() or code.name, definite=definite) from error
                definite &= bool(getattr(error, "definite", False))
                self.failures += 1
                self._roster.fail_over(member)
        raise RegistryUnavailable(message, definite=definite)
