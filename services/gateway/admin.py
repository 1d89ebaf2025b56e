"""The gateway's admin endpoints: `/routes` and `/upstreams` (JSON), and `/routes.toml`."""

from collections.abc import Mapping

import msgspec

from net.http import Request, Response, json_response
from services.gateway.proxy.server import Proxy
from services.gateway.reloading import RouteReloader


class AdminPages:
    """The handlers for the admin endpoints of one gateway process."""

    def __init__(self, proxy: Proxy, reloader: RouteReloader) -> None:
        self._proxy = proxy
        self._reloader = reloader

    async def routes(self, request: Request) -> Response:
        """Returns the active routes with their request counts and times, the last reload error, and the route tags."""
        chains = self._proxy.routing.chains
        routes = [
            {
                **_non_default_options(chain.route),
                "requests": sum(chain.latency.counts),
                "seconds": round(chain.latency.sum_s, 3),
            }
            for chain in chains
        ]
        reloader = self._reloader
        rejected = [each._asdict() for each in reloader.rejected_tags]
        return json_response(
            {
                "file": reloader.file,
                "fault": reloader.fault,
                "routes": routes,
                "rejected_tags": rejected,
                "tags": reloader.applied_tags,
            }
        )

    async def get_active_route_file(self, request: Request) -> Response:
        """Returns the active route file, which differs from the one on disk if that is invalid."""
        return Response(200, self._reloader.in_use.encode(), "application/toml")

    async def upstreams(self, request: Request) -> Response:
        return json_response(
            {
                name: {
                    **_non_default_options(upstream.spec),
                    "known": upstream.is_resolved,
                    "failures": dict(upstream.failures),
                    "servers": [
                        {"address": server.address, "state": server.state, "requests": server.in_flight}
                        for server in upstream.servers
                    ],
                }
                for name, upstream in self._proxy.routing.upstreams.items()
            }
        )


def _non_default_options(options: msgspec.Struct) -> Mapping[str, object]:
    kind = type(options)
    defaults = {each.name: each.default for each in msgspec.structs.fields(kind)}
    changed = {name: value for name, value in msgspec.structs.asdict(options).items() if value != defaults[name]}
    return {name: value for name, value in changed.items() if value not in ({}, ())}
