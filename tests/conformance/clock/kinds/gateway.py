"""The kinds of expiry in the gateway. They are only in memory."""

from tests.conformance.clock.apis import Apis, call, request
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, Ages

ROUTES = """
[upstreams.application]
addresses = ["{address}"]

[[routes]]
path = "/cached"
cache = {{}}
upstream = "application"

[[routes]]
path = "/limited"
rate_limits = [{{quota = 1, window_s = 3600}}]
upstream = "application"
"""


def cached_response(apis: Apis, _: str) -> Ages:
    url = f"{apis.env['ORRERY_GATEWAY_URL']}/cached"
    first = call("GET", url)
    yield BEFORE_AN_HOUR
    assert call("GET", url) == first
    yield AFTER_AN_HOUR
    assert call("GET", url) > first


def rate_limit(apis: Apis, _: str) -> Ages:
    url = f"{apis.env['ORRERY_GATEWAY_URL']}/limited"
    call("GET", url)
    yield BEFORE_AN_HOUR
    assert request("GET", url).status == 429
    yield AFTER_AN_HOUR
    call("GET", url)
