"""The `/metrics` page of the admin port."""

import asyncio
from collections.abc import Callable

import msgspec
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from net.http import Request, Response

Encoder = Callable[[Collector], bytes]


class _Families(Collector):
    """A collector of metric families that have already been collected."""

    def __init__(self, *families: Metric) -> None:
        self._families = families

    def collect(self) -> tuple[Metric, ...]:
        return self._families


class MetricsPage:
    """Renders the metrics of a process.

    Rendering blocks the event loop for milliseconds, so all requests in one loop iteration share a response. Otherwise
    a thousand concurrent scrapes could cost a leader its leadership. Encoding takes most of that time, so the text of a
    metric family is reused while its samples do not change.
    """

    def __init__(self, registry: CollectorRegistry) -> None:
        self._registry = registry
        self._rendering: dict[str, asyncio.Task[Response]] = {}
        """The responses being rendered, by content type."""
        self._encoded: dict[tuple[str, bytes], bytes] = {}
        """The text of each family in the latest response, by content type and serialized family."""

    async def __call__(self, request: Request) -> Response:
        encode, content_type = choose_encoder(request.headers.get("accept") or "")
        rendering = self._rendering.get(content_type)
        if rendering is None:
            rendering = self._rendering[content_type] = asyncio.create_task(self._render(encode, content_type))
        return await asyncio.shield(rendering)

    async def _render(self, encode: Encoder, content_type: str) -> Response:
        await asyncio.sleep(0)
        # Later requests need a fresh rendering.
        del self._rendering[content_type]
        return Response(200, self._encode(encode, content_type), content_type=content_type)

    def _encode(self, encode: Encoder, content_type: str) -> bytes:
        trailer = encode(_Families())
        previous, self._encoded, parts = self._encoded, {}, []
        for family in self._registry.collect():
            fields = family.name, family.type, family.unit, family.documentation, family.samples
            try:
                key = content_type, msgspec.msgpack.encode(fields, enc_hook=repr)
            except OverflowError:  # An integer has more than 64 bits.
                key = content_type, repr(fields).encode()
            text = self._encoded[key] = previous.get(key) or encode(_Families(family)).removesuffix(trailer)
            parts.append(text)
        return b"".join([*parts, trailer])
