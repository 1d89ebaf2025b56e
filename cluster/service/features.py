"""Detects members of an older release, whose replicas would reject a command that newer replicas apply."""

import asyncio
from collections.abc import Callable, Iterable, Sequence

import grpc
import grpc.aio

RESPONSE_S_MAX = 2.0
POLL_S = 2.0


class Features:
    """The features that this release of a service supports, and the internal RPC that lists them."""

    def __init__(self, grpc_service: str, method: str, supported: Sequence[str]) -> None:
        self._grpc_service = grpc_service
        self._method = method
        self.supported = supported

    def register_rpc(self, server: grpc.aio.Server) -> None:
        """Registers the RPC with which other members query the features that this process supports."""

        async def respond(request: bytes, context: "grpc.aio.ServicerContext[bytes, bytes]") -> bytes:
            return " ".join(self.supported).encode()

        handler = grpc.unary_unary_rpc_method_handler(respond, bytes, bytes)
        server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler(self._grpc_service, {self._method: handler}),)
        )

    async def query(self, member: grpc.aio.Channel) -> frozenset[str] | None:
        """Returns the features of a member, or None if it is unreachable."""
        call = member.unary_unary(f"/{self._grpc_service}/{self._method}", bytes, bytes)
        try:
            response: bytes = await call(b"", timeout=RESPONSE_S_MAX)
        except grpc.aio.AioRpcError as error:
            return frozenset() if error.code() is grpc.StatusCode.UNIMPLEMENTED else None
        return frozenset(response.decode().split())


class FeatureGate:
    """Tracks the features of the other members.

    An unreachable member has the features that it last reported, because an older one can return without having been
    upgraded. A member that has never responded counts as supporting all features.
    """

    def __init__(self, features: Features, channels: Callable[[], Iterable[grpc.aio.Channel | None]]) -> None:
        self._features = features
        self._channels = channels
        self._reported: dict[grpc.aio.Channel, frozenset[str]] = {}
        self._supported: set[str] = set()

    async def run(self) -> None:
        """Queries the members until each has reported all features, so that an older one is known before it stops."""
        while True:
            await asyncio.sleep(POLL_S)
            if all(each is not None and each.issuperset(self._features.supported) for each in await self._refresh()):
                return

    async def is_supported(self, feature: str) -> bool:
        """Returns the result of `check`, and remembers it once it is true."""
        if feature not in self._supported:
            if not await self.check(feature):
                return False
            self._supported.add(feature)
        return True

    async def check(self, feature: str) -> bool:
        """Queries the members, and returns whether all of them support a feature."""
        return all(each is None or feature in each for each in await self._refresh())

    async def _refresh(self) -> list[frozenset[str] | None]:
        members = [each for each in self._channels() if each is not None]
        for member, features in zip(members, await asyncio.gather(*map(self._features.query, members)), strict=True):
            if features is not None:
                self._reported[member] = features
        return [self._reported.get(member) for member in members]
