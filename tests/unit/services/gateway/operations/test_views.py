"""Tests the console's view of route statistics and limits across all gateways."""

from typing import Any

from net.http import HttpClient
from plugin.local.state import ClusterDirectory
from plugin.service_api import ServiceApiClient
from plugin.views import Row, ViewQuery
from runtime.real import EventLoopNet
from services.gateway.operations.views import RoutesView

LIMITS = {"rate_limits": [{"quota": 1000, "window_s": 60}], "in_flight": {"client_max": 6}}


class TwoGateways(ServiceApiClient):
    """A fake API that returns fixed data for two gateways."""

    async def query_all_admin_ports(self, target: str) -> dict[str, Any]:
        route = {"path": "/a/*", "hosts": ["a.example"], "upstream": "a", "requests": 2, "seconds": 0.5, **LIMITS}
        return {
            "gateway-1": {"fault": "", "routes": [route, {"path": "/", "requests": 0, "seconds": 0}]},
            "gateway-2": {"fault": "line 3", "routes": [route]},
        }


async def test_route_statistics_are_summed_across_gateways() -> None:
    api = TwoGateways("gateway", ClusterDirectory("nowhere"), HttpClient(EventLoopNet()))
    found = await RoutesView().read(api, ViewQuery(prefix="/a"))
    assert found.rows == [Row("/a/* of a.example", ("a", "4", "1,000 in 60 s by address, 6 concurrent per client"))]
    assert found.note == "gateway-2 still has older routes: line 3"
