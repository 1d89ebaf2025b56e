"""The admin port of a process: `/metrics`, `/healthz`, `/readyz`, `/info`.

`/healthz` is the liveness probe for supervisors: it succeeds whenever the event loop is running. `/readyz` is the
readiness probe for load balancers: it returns 200 if every check passes and 503 otherwise. They are separate because a
replica without a leader must not be restarted.
"""

import os
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from prometheus_client import CollectorRegistry

from cluster.pipeline.permissions import ADMIN, PUBLIC, Permission
from cluster.telemetry.metrics import LoopLagMonitor
from cluster.telemetry.metrics_page import MetricsPage
from cluster.telemetry.report import Check, Info
from cluster.version import VERSION
from net.http import Handler, HttpLimits, HttpServer, Request, Response, json_response
from net.http.server import with_local_host_check
from runtime import Clock, Net

if TYPE_CHECKING:
    from cluster.pipeline.rest import RestDispatcher

LIMITS = HttpLimits(body_bytes_max=64 * 1024, receive_s_max=10.0, idle_s_max=300.0, connections_max=64)


class AdminServer:
    """The HTTP server of the admin port."""

    def __init__(
        self,
        net: Net,
        clock: Clock,
        listen: str,
        registry: CollectorRegistry,
        info: Callable[[], Info],
        ready: Callable[[], Sequence[Check]],
        pages: "RestDispatcher",
        guard: Callable[[Handler], Handler] | None = None,
    ) -> None:
        """Creates a server for `listen` (`host:port`; 0 picks a port). Requests call `info` and `ready` anew.

        `pages` is a dispatcher without routes. `guard` wraps it, and replaces the check of the Host header.
        """
        self._clock = clock
        self._info = info
        self._ready = ready
        self._started_wall_s = clock.wall_s()
        self._started_s = clock.monotonic_s()
        self._lag = LoopLagMonitor(registry)
        self._pages = pages
        for path, handler in (
            ("/metrics", MetricsPage(registry)),
            ("/healthz", self._serve_health),
            ("/readyz", self._serve_readiness),
            ("/info", self._serve_info),
        ):
            self.add_page(path, handler, PUBLIC)  # Probes and scrapers have no credentials.
        guarded = with_local_host_check(pages, listen) if guard is None else guard(pages)
        self._server = HttpServer(net, clock, listen, guarded, LIMITS)

    def add_page(self, path: str, handler: Handler, permission: Permission = ADMIN) -> None:
        """Adds a page that responds to GET."""
        self._pages.add(f"GET {path}", path, lambda request: handler(request.http), permission)

    @property
    def address(self) -> str:
        return self._server.address

    async def start(self) -> None:
        """Binds the port and starts measuring event-loop lag. Raises OSError if the port is in use."""
        await self._server.start()
        self._lag.start()

    async def stop(self) -> None:
        self._lag.stop()
        await self._server.stop(within_s=1.0)

    async def _serve_health(self, request: Request) -> Response:
        return Response(200, b"ok\n")

    async def _serve_readiness(self, request: Request) -> Response:
        checks = self._ready()
        status = 200 if all(check.ok for check in checks) else 503
        if _wants_json(request):
            document = {"ready": status == 200, "checks": checks}
            return json_response(document, status)
        lines = [f"[{'+' if check.ok else '-'}] {check.name}: {check.detail or 'ok'}\n" for check in checks]
        lines.append("ready\n" if status == 200 else "not ready\n")
        return Response(status, "".join(lines).encode())

    async def _serve_info(self, request: Request) -> Response:
        info = self._info()
        document = {
            "service": info.service,
            "node": info.node,
            "pid": os.getpid(),
            "version": VERSION,
            "role": info.role,
            "leader": info.leader,
            "endpoints": dict(info.endpoints),
            "data_dir": info.data_dir,
            "uptime_s": round(self._clock.monotonic_s() - self._started_s, 3),
            "started": datetime.fromtimestamp(self._started_wall_s, UTC).isoformat(timespec="milliseconds"),
            "notices": list(info.notices),
            **info.parts,
        }
        return json_response(document)


def _wants_json(request: Request) -> bool:
    return "json" in (request.headers.get("accept") or "") or "format=json" in request.query
