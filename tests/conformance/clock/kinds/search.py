"""The kinds of expiry in search. They are only in memory, and each use renews them."""

from tests.conformance.clock.apis import Apis, call, request
from tests.conformance.clock.timeline import AFTER_AN_HOUR, BEFORE_AN_HOUR, Ages


def scroll(apis: Apis, name: str) -> Ages:
    url = apis.env["OPENSEARCH_URL"]
    assert request("PUT", f"{url}/{name}/_doc/1?refresh=true", {"name": "Mars"}).status == 201
    scroll_id = call("POST", f"{url}/{name}/_search?scroll=1h", {})["_scroll_id"]
    next_page = {"scroll": "1h", "scroll_id": scroll_id}
    yield BEFORE_AN_HOUR
    call("POST", f"{url}/_search/scroll", next_page)
    yield BEFORE_AN_HOUR + AFTER_AN_HOUR
    assert request("POST", f"{url}/_search/scroll", next_page).status == 404


def point_in_time(apis: Apis, name: str) -> Ages:
    url = apis.env["OPENSEARCH_URL"]
    assert request("PUT", f"{url}/{name}/_doc/1?refresh=true", {"name": "Io"}).status == 201
    point = call("POST", f"{url}/{name}/_search/point_in_time?keep_alive=1h")["pit_id"]
    search = {"pit": {"id": point, "keep_alive": "1h"}}
    yield BEFORE_AN_HOUR
    call("POST", f"{url}/_search", search)
    yield BEFORE_AN_HOUR + AFTER_AN_HOUR
    assert request("POST", f"{url}/_search", search).status == 404
