"""A fake registry that can be unavailable, lose its state or reject calls. It is a real gRPC server on a free port."""

from types import TracebackType
from typing import Self, TypeVar

import grpc
import grpc.aio

from cluster.pb.orrery.registry.v1.registry_pb2 import (
    Beat,
    BeatResult,
    DeregisterRequest,
    DeregisterResponse,
    Endpoint,
    HeartbeatRequest,
    HeartbeatResponse,
    Instance,
    ListInstancesRequest,
    ListInstancesResponse,
    RegisterRequest,
    RegisterResponse,
)
from cluster.pb.orrery.registry.v1.registry_pb2_grpc import RegistryServicer, add_RegistryServicer_to_server
from net.rpc.factories import create_server, listen
from runtime.real import EventLoopNet
from tests.unit.free_ports import free_port

Asked = TypeVar("Asked")
Answered = TypeVar("Answered")
OK = 0
NOT_FOUND = 5
UNAVAILABLE = 14


class FakeRegistry(RegistryServicer):
    """Stores instances by node and id, and records the heartbeats of each check."""

    def __init__(self) -> None:
        self.instances: dict[tuple[str, str], Instance] = {}
        self.beats: list[Beat] = []
        self.registrations = 0
        self.refusal: tuple[grpc.StatusCode, str] | None = None
        """If set, every call fails with this status and message."""
        self.kv_is_unavailable = False
        """If true, every heartbeat result is UNAVAILABLE."""
        self.address = f"127.0.0.1:{free_port()}"
        """Known before the server starts. No other test can take the port while the server is stopped."""
        self._server: grpc.aio.Server | None = None

    def health(self, node: str, check_id: str) -> int | None:
        """Returns the last reported health of a check."""
        said = [beat.health for beat in self.beats if (beat.node, beat.check_id) == (node, check_id)]
        return said[-1] if said else None

    def clear_state(self) -> None:
        self.instances.clear()
        self.beats.clear()

    async def start(self) -> None:
        self._server = create_server(net=EventLoopNet())
        add_RegistryServicer_to_server(self, self._server)
        await listen(self._server, self.address)
        await self._server.start()

    async def stop(self) -> None:
        if self._server is not None:
            await self._server.stop(0)

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self.stop()

    async def Register(
        self, request: RegisterRequest, context: grpc.aio.ServicerContext[RegisterRequest, RegisterResponse]
    ) -> RegisterResponse:
        await self._abort_if_rejecting(context)
        self.instances[request.instance.node, request.instance.id] = request.instance
        self.registrations += 1
        return RegisterResponse(instance=request.instance, index=1)

    async def Deregister(
        self, request: DeregisterRequest, context: grpc.aio.ServicerContext[DeregisterRequest, DeregisterResponse]
    ) -> DeregisterResponse:
        await self._abort_if_rejecting(context)
        if self.instances.pop((request.node, request.id), None) is None:
            await context.abort(grpc.StatusCode.NOT_FOUND, "there is no such instance")
        return DeregisterResponse(index=2)

    async def Heartbeat(
        self, request: HeartbeatRequest, context: grpc.aio.ServicerContext[HeartbeatRequest, HeartbeatResponse]
    ) -> HeartbeatResponse:
        await self._abort_if_rejecting(context)
        known = {(node, check.id) for (node, _), made in self.instances.items() for check in made.checks}
        results = []
        for beat in request.beats:
            if self.kv_is_unavailable:
                results.append(BeatResult(code=UNAVAILABLE, message="kv is away"))
            elif (beat.node, beat.check_id) in known:
                self.beats.append(beat)
                results.append(BeatResult(code=OK))
            else:
                results.append(BeatResult(code=NOT_FOUND, message="there is no such check"))
        return HeartbeatResponse(results=results)

    async def ListInstances(
        self,
        request: ListInstancesRequest,
        context: grpc.aio.ServicerContext[ListInstancesRequest, ListInstancesResponse],
    ) -> ListInstancesResponse:
        await self._abort_if_rejecting(context)
        found = (each for each in self.instances.values() if each.service == request.service)
        return ListInstancesResponse(endpoints=[Endpoint(instance=each) for each in found])

    async def _abort_if_rejecting(self, context: "grpc.aio.ServicerContext[Asked, Answered]") -> None:
        if self.refusal is not None:
            await context.abort(*self.refusal)


def fake_registry() -> FakeRegistry:
    return FakeRegistry()  # type: ignore[abstract]  # what it lacks is answered with UNIMPLEMENTED, as gRPC does it
