"""Every entry point of the search service and the scheduler applies the denials of the resource that it names."""

import json
import re
from unittest.mock import patch

import grpc
import pytest

from cluster.pb.orrery.scheduler.v1 import scheduler_pb2, scheduler_pb2_grpc
from cluster.users.records import Grant
from net.http import Headers, Request
from services.scheduler.api.eventbridge import EventBridgeApi
from services.search.api.rest import RestApi
from services.search.coordinator.cursors import Scroll
from services.search.coordinator.searches import Searches
from tests.sim.services.test_grants import ALL, DENIAL, WRITE, Session, simulate
from tests.unit.cluster.aws.fixed_user import FixedUser

EVERYTHING = '{"query": {"match_all": {}}}'
SEARCH_BODIES = {
    "_bulk": '{"delete": {"_index": "NAME", "_id": "1"}}\n',
    "_mget": '{"docs": [{"_index": "NAME", "_id": "1"}]}',
    "_msearch": '{"index": "NAME"}\n{}\n',
    "_update": '{"doc": {"a": 1}}',
    "_delete_by_query": EVERYTHING,
    "_doc": "{}",
    "_create": "{}",
    "_explain": EVERYTHING,
    "_field_caps": '{"fields": "*"}',
}
PATH_NAMES = {"_stats": "docs", "_block": "write", "_cluster": "metadata"}
REJECTED_WITHOUT_INDEX = {"_bulk", "_mget", "_msearch", "_template", "_index_template", "_analyze"}


def denial(action: str, name: bytes) -> Grant:
    return Grant("*", (action,), deny=True).for_name(name)


async def create_index(session: Session) -> None:
    assert (await session.http("bob", "PUT", "/pay-1", '{"aliases": {"current": {}, "other": {}}}'))[0] == 200
    assert (await session.http("bob", "PUT", "/pay-1/_doc/1?refresh", '{"salary": "secret"}'))[0] == 201


@pytest.mark.parametrize("name", ["pay-1", "current"])
def test_every_search_route_applies_a_denial(name: str) -> None:
    routes = []
    add = RestApi.add_operation

    def record(api: RestApi, operation: str, methods: str, templates: str, *arguments: object, **options: bool) -> None:
        routes.extend((method, template) for method in methods.split() for template in templates.split())
        add(api, operation, methods, templates, *arguments, **options)

    async def script(session: Session) -> None:
        await create_index(session)
        await session.grant_ann(ALL, DENIAL.for_name(name.encode()))
        assert len(routes) > 90
        for method, template in routes:
            endpoint = next(iter(re.findall(r"/(_\w+)", template)), "")
            body = "" if method == "DELETE" else SEARCH_BODIES.get(endpoint, "").replace("NAME", name)
            path = template.format(index=name, name=PATH_NAMES.get(endpoint, "1"), metrics="http", index_metrics="docs")
            path += "?keep_alive=1m" * template.endswith(("}/_pit", "}/_search/point_in_time"))
            text = (await session.http("ann", method, path, body))[1]
            if "{index}" in template or endpoint in REJECTED_WITHOUT_INDEX:
                assert "security_exception" in text, (method, path, text)
            text = re.sub(r'"merges":{[^{}]*}', "", text)  # These statistics have a field named `current`.
            assert name not in text or endpoint in ("_mget", "_bulk"), (method, path, text)

    with patch.object(RestApi, "add_operation", record):
        simulate("search", script)


def test_a_denial_of_one_action_on_an_alias_applies() -> None:
    async def script(session: Session) -> None:
        async def ann(method: str, path: str, body: str = "") -> int:
            return (await session.http("ann", method, path, body))[0]

        await create_index(session)
        await session.grant_ann(ALL, denial("read", b"current"))
        assert await ann("POST", "/current/_update/1?_source=true", '{"doc": {}}') == 403
        assert "current" not in (await session.http("ann", "GET", "/pay-1"))[1]

        await session.grant_ann(ALL, denial("write", b"current"))
        for endpoint in "_update_by_query", "_delete_by_query":
            assert await ann("POST", f"/current/{endpoint}", EVERYTHING) == 403
            assert json.loads((await session.http("ann", "POST", f"/cur*/{endpoint}", EVERYTHING))[1])["total"] == 0
        assert await ann("GET", "/current/_doc/1") == 200

        await session.grant_ann(ALL, denial("admin", b"current"))
        assert await ann("DELETE", "/pay-1/_alias/current") == 403
        assert await ann("POST", "/_aliases", '{"actions": [{"remove": {"index": "*", "alias": "current"}}]}') == 403
        assert await ann("DELETE", "/pay-1/_alias/*") == 200
        assert json.loads((await session.http("bob", "GET", "/_alias"))[1]) == {"pay-1": {"aliases": {"current": {}}}}

    simulate("search", script)


@pytest.mark.parametrize(("name", "status"), [(b"pay-1", 403), (b"current", 403), (b"other", 200)])
def test_a_denial_applies_to_an_open_scroll(name: bytes, status: int) -> None:
    async def script(session: Session) -> None:
        await create_index(session)
        scroll_id = json.loads((await session.http("ann", "GET", "/current/_search?scroll=1m"))[1])["_scroll_id"]
        await session.grant_ann(ALL, denial("read", name))
        assert (await session.http("ann", "GET", f"/_search/scroll/{scroll_id}"))[0] == status
        await session.grant_ann(ALL)
        assert (await session.http("ann", "GET", f"/_search/scroll/{scroll_id}"))[0] == (404 if status == 403 else 200)

    simulate("search", script)


@pytest.mark.parametrize("name", [b"pay-1", b"current"])
@pytest.mark.parametrize("action", ["read", "write"])
def test_a_denial_ends_a_change_by_query(monkeypatch: pytest.MonkeyPatch, action: str, name: bytes) -> None:
    async def script(session: Session) -> None:
        next_page = Searches.next_page

        async def deny(searches: Searches, scroll: Scroll) -> object:
            await session.grant_ann(ALL, denial(action, name))
            return await next_page(searches, scroll)

        await create_index(session)
        assert (await session.http("bob", "PUT", "/pay-1/_doc/2?refresh", "{}"))[0] == 201
        monkeypatch.setattr(Searches, "next_page", deny)
        status, text = await session.http("ann", "POST", "/current/_delete_by_query?scroll_size=1&refresh", EVERYTHING)
        assert (status, json.loads(text)["deleted"]) == (403, 1)
        assert json.loads((await session.http("bob", "GET", "/pay-1/_count"))[1])["count"] == 1

    simulate("search", script)


def test_every_scheduler_operation_applies_a_denial_and_reveals_nothing_to_a_writer() -> None:
    async def script(session: Session) -> None:
        ann, bob = (scheduler_pb2_grpc.SchedulerStub(session.channel(user)) for user in session.tokens)
        schedule = scheduler_pb2.Schedule(
            name="a", expression="rate(1 day)", target={"http": {"url": "http://client:80/"}}, description="secret"
        )
        named = scheduler_pb2.ScheduleRequest(name="a")
        await bob.Put(schedule)
        assert (await ann.Pause(named)).description == "secret"
        await session.grant_ann(WRITE)
        for method in ann.Resume, ann.RunNow, ann.Pause:
            assert "secret" not in str(response := await method(named))
        assert (response.name, response.paused) == ("a", True)

        await session.grant_ann(ALL, DENIAL.for_prefix(b"a"))
        requests = {"Put": schedule, "List": scheduler_pb2.ListSchedulesRequest()}
        for each in scheduler_pb2.DESCRIPTOR.services_by_name["Scheduler"].methods:
            with pytest.raises(grpc.aio.AioRpcError, match="PERMISSION_DENIED"):
                await getattr(ann, each.name)(requests.get(each.name, named))
        caller = FixedUser(session.service.process.users.access.find_token(session.tokens["ann"]))
        api = EventBridgeApi(session.service.process.pipeline, caller, session.runtime.random, session.service.store)
        target = {"Arn": "arn:aws:sqs:us-east-1:000000000000:jobs", "RoleArn": "arn:aws:iam::000000000000:role/r"}
        body = {"ScheduleExpression": "rate(1 day)", "Target": target, "FlexibleTimeWindow": {"Mode": "OFF"}}
        for method, path in map(str.split, api.operations):
            resource = "arn:aws:scheduler:us-east-1:000000000000:schedule-group/a" if path == "/tags/" else "a"
            data = json.dumps(body if path == "/schedules/" else {"Tags": []}).encode()
            request = Request(method, path + resource * path.endswith("/"), Headers([]), data, "1.1")
            response = await api(request)
            assert response.status == (403 if path.endswith("/") else 200), (method, path)
            assert b'"a"' not in response.body

    simulate("scheduler", script)


def test_a_change_by_query_checks_every_index_before_it_writes() -> None:
    async def script(session: Session) -> None:
        for name in ("pay-1", "pay-2"):
            assert (await session.http("bob", "PUT", f"/{name}", '{"aliases": {"both": {}}}'))[0] == 200
            assert (await session.http("bob", "PUT", f"/{name}/_doc/1?refresh", "{}"))[0] == 201
        await session.grant_ann(ALL, denial("write", b"pay-2"))
        assert (await session.http("ann", "POST", "/both/_delete_by_query", EVERYTHING))[0] == 403
        assert (await session.http("ann", "GET", "/pay-1/_doc/1"))[0] == 200
        status, text = await session.http("ann", "POST", "/bo*/_delete_by_query", EVERYTHING)
        assert (status, json.loads(text)["deleted"]) == (200, 1)

    simulate("search", script)
