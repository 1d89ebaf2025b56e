"""The gateway's rate limits and routes."""

import re

from tests.conformance.clock.apis import request
from tests.conformance.snapshots.calls import LIFETIME_S, send

ROUTES = f"""
[upstreams.limited]
service = "registry"

[[routes]]
path = "/v1/status/peers"
rate_limits = [{{quota = 1000, window_s = {1000 * LIFETIME_S}}}]
upstream = "limited"
"""


def use_quota(apis, name, number):
    """Returns the remaining quota."""
    response = request("GET", f"{apis.env['ORRERY_GATEWAY_URL']}/v1/status/peers")
    assert response.status == 200
    return re.search(r"r=(\d+)", response.headers["ratelimit"])[1]


def fetch_lock(apis, name, number):
    """It is no read, because any request can change the gateway's caches and circuit breakers."""
    return len(send("GET", f"{apis.env['ORRERY_GATEWAY_URL']}/v1/lock/locks/lock-{name}").get("queue", ()))
