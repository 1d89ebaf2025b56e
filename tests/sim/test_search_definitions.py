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


def test_a_field_alias_can_refer_to_another_layer():
    async def steps(call):
        alias = {"mappings": {"properties": {"other": {"type": "alias", "path": "year"}}}}
        target = {"mappings": {"properties": {"year": {"type": "long"}}}}
        await succeed(call, "PUT", "/_template/a", {"index_patterns": "a", **target})
        await succeed(call, "PUT", "/a", alias)
        await succeed(call, "PUT", "/_component_template/alias", {"template": alias})
        composed = {"index_patterns": "b", "composed_of": ["alias"], "template": target}
        await succeed(call, "PUT", "/_index_template/b", composed)
        for name in "ab":
            await succeed(call, "PUT", f"/{name}/_doc/1?refresh", {"year": 5})
        assert (await succeed(call, "GET", "/_count?q=other:5"))["count"] == 2
        await assert_rejected(call, "field alias", "PUT", "/c", alias)

    run_client(steps)
