"""Tracks reads across the cluster, so that unreferenced data is kept until its last reader finishes.

    with readers.pin(blob.id): ...

Each process reports its active reads on the internal port. A process that does not respond, or whose release predates
this RPC, may be reading any blob, and so may a backup. Only a long grace period protects these reads.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import grpc
import grpc.aio

SERVICE = "orrery.objects.v1.Readers"
METHOD = "Reading"
ID_BYTES = 16
RPC_TIMEOUT_S = 5.0
UNKNOWN_BLOBS = bytes(ID_BYTES)
"""The ID that stands for reads whose blobs are unknown."""


class ActiveReads:
    """The blobs and uploads that this process's requests are reading."""

    def __init__(self) -> None:
        self._reading: Counter[bytes] = Counter()
        self.has_recent_backup: Callable[[], bool] = lambda: False
        """Returns whether a backup may still be reading the blobs of the metadata that this process sent to it."""

    @contextmanager
    def pin(self, identity: bytes) -> Iterator[None]:
        """Protects a blob, or all parts of an upload, from garbage collection."""
        self._reading[identity] += 1
        try:
            yield
        finally:
            self._reading[identity] -= 1
            if not self._reading[identity]:
                del self._reading[identity]

    def register_rpc_handler(self, server: grpc.aio.Server) -> None:
        handler = grpc.unary_unary_rpc_method_handler(self._handle_rpc, bytes, bytes)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler}),))

    async def pinned_blob_ids(self, others: Sequence[grpc.aio.Channel]) -> set[bytes]:
        """Returns the IDs of the blobs being read by this process or by the processes behind the channels `others`."""
        answers = await asyncio.gather(*map(_fetch_pinned_ids, others))
        answers.append(self._encode_ids())
        return {answer[at : at + ID_BYTES] for answer in answers for at in range(0, len(answer), ID_BYTES)}

    async def _handle_rpc(self, request: bytes, context: "grpc.aio.ServicerContext[bytes, bytes]") -> bytes:
        return self._encode_ids()

    def _encode_ids(self) -> bytes:
        unknown = UNKNOWN_BLOBS if self.has_recent_backup() else b""
        return b"".join(self._reading) + unknown


async def _fetch_pinned_ids(channel: grpc.aio.Channel) -> bytes:
    try:
        return await channel.unary_unary(f"/{SERVICE}/{METHOD}", bytes, bytes)(b"", timeout=RPC_TIMEOUT_S)
    except grpc.aio.AioRpcError:
        return UNKNOWN_BLOBS
