"""Console views of the gateways: routes with their limits, and upstream servers."""

from collections.abc import Sequence
from typing import TypeVar

import msgspec

from net.http import HttpError
from plugin.service_api import ServiceApiClient
from plugin.views import Row, RowPage, View, ViewQuery
from services.gateway.operations.inspection import RoutesPage, UpstreamStatus, aggregate_route_rows

T = TypeVar("T")


class RoutesView(View):
    """All routes, as listed by `orrery gateway routes`."""

    title = "Routes"
    none = "There are no routes."
    heads = ("Path", "To", "Requests", "Limits")
    has_details = False
    reads_admin_port = True

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        pages = await _fetch_admin_pages(api, "/routes", RoutesPage)
        rows = []
        for route in aggregate_route_rows(pages.values()):
            name = route["path"] if route["host"] == "any" else f"{route['path']} of {route['host']}"
            rows.append(Row(name, (route["to"], route["requests"], route["limits"])))
        faults = [f"{name} still has older routes: {page.fault}" for name, page in pages.items() if page.fault]
        return RowPage([row for row in rows if row.name.startswith(asked.prefix)], note=" ".join(faults))


class UpstreamsView(View):
    """The console view of all upstream servers, as listed by `orrery gateway upstreams`."""

    title = "Upstreams"
    none = "There are no upstreams."
    heads = ("Upstream", "Server", "Gateway", "State", "Requests now")
    has_details = False
    reads_admin_port = True

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        pages = await _fetch_admin_pages(api, "/upstreams", dict[str, UpstreamStatus])
        return RowPage(
            [
                Row(name, (server.address, gateway, server.state, str(server.requests)))
                for gateway, upstreams in pages.items()
                for name, upstream in upstreams.items()
                for server in upstream.servers
                if name.startswith(asked.prefix)
            ]
        )


async def _fetch_admin_pages(api: ServiceApiClient, path: str, kind: type[T]) -> dict[str, T]:
    """Returns an admin page from each gateway that responds, by name. Raises HttpError if none does."""
    pages = await api.query_all_admin_ports(path)
    if not pages:
        raise HttpError(503, "no gateway responds")
    return {node: msgspec.convert(page, kind) for node, page in pages.items()}


VIEWS: Sequence[View] = (RoutesView(), UpstreamsView())
