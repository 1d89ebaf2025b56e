"""Prometheus's health endpoints, which Grafana and Kubernetes probes request on the client ports."""

from collections.abc import Callable, Sequence

from cluster.pipeline.core import HEALTH
from cluster.pipeline.http_api import HttpRequest
from cluster.pipeline.permissions import PUBLIC
from cluster.pipeline.rest import RestDispatcher
from net.http import Response


class HealthApi:
    """Serves `/-/healthy` and `/-/ready`."""

    def __init__(self, unready_reasons: Callable[[], Sequence[str]]) -> None:
        """Creates the API. `unready_reasons` returns why this member is not ready, or nothing if it is."""
        self._unready_reasons = unready_reasons

    def add_routes(self, rest: RestDispatcher) -> None:
        health = rest.protocol.pipeline.protocol(HEALTH)
        rest.add("GET /-/healthy", "healthy", self._serve_health, PUBLIC, protocol=health)
        rest.add("GET /-/ready", "ready", self._serve_readiness, PUBLIC, protocol=health)

    async def _serve_health(self, _: HttpRequest) -> Response:
        return Response(200, b"Orrery telemetry is Healthy.\n")

    async def _serve_readiness(self, _: HttpRequest) -> Response:
        if reasons := self._unready_reasons():
            return Response(503, f"Orrery telemetry is not ready: {'; '.join(reasons)}\n".encode())
        return Response(200, b"Orrery telemetry is Ready.\n")
