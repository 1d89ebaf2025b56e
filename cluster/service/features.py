"""Detects members of an older release, whose replicas would reject a command that newer replicas apply."""

import asyncio
from collections.abc import Callable, Iterable, Sequence

import grpc
import grpc.aio

RESPONSE_S_MAX = 2.0


class Features:
    """The features that this release of a service supports, and the internal RPC that lists them."""

    def __init__(self, grpc_service: str, method: str, supported: Sequence[str]) -> None:
        self._grpc_service = grpc_service
        self._method = method
        self._supported = supported

    def register_rpc(self, server: grpc.aio.Server) -> None:
        """Registers the RPC with which other members query the features that this process supports."""

        async def respond(request: bytes, context: "grpc.aio.ServicerContext[bytes, bytes]") -> bytes:
            return " ".join(self._supported).encode()

        handler = grpc.unary_unary_rpc_method_handler(respond, bytes, bytes)
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(self._grpc_service, {self._method: handler}),)
        )

    async def is_supported(self, feature: str, members: Sequence[grpc.aio.Channel]) -> bool:
        """Returns whether all `members` support `feature`. An unreachable member counts as supporting it."""

        async def query(channel: grpc.aio.Channel) -> bool:
            try:
                response: bytes = await channel.unary_unary(f"/{self._grpc_service}/{self._method}", bytes, bytes)(
                    b"", timeout=RESPONSE_S_MAX
                )
            except grpc.aio.AioRpcError as error:
                return error.code() is not grpc.StatusCode.UNIMPLEMENTED
            return feature.encode() in response.split()

        return all(await asyncio.gather(*map(query, members)))


class FeatureGate:
    """Queries the other members for a feature until all of them support it, and remembers that result."""

    def __init__(self, features: Features, channels: Callable[[], Iterable[grpc.aio.Channel | None]]) -> None:
        self._features = features
        self._channels = channels
        self._supported: set[str] = set()

    async def is_supported(self, feature: str) -> bool:
        if feature not in self._supported:
            if not await self._features.is_supported(feature, [each for each in self._channels() if each is not None]):
                return False
            self._supported.add(feature)
        return True
