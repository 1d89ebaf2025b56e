"""Changes of settings, and definitions that consist of several layers."""

from tests.sim.test_search_api import assert_rejected, succeed
from tests.sim.test_search_requests import run_client


def test_settings_that_decide_which_values_are_indexed_cannot_change():
    async def steps(call):
        await succeed(call, "PUT", "/a", {"settings": {"knn": True}})
        await succeed(call, "POST", "/a/_close")
        await succeed(call, "PUT", "/a/_settings", {"mapping.coerce": True, "mapping.ignore_malformed": True})
        for change in ({"mapping.coerce": False}, {"mapping.ignore_malformed": None}, {"knn.space_type": "l1"}):
            await assert_rejected(call, "cannot be changed", "PUT", "/a/_settings", change)

    run_client(steps)
