"""Deliveries of a simulated scheduler: retries, dead letters, redirects, hanging targets and secrets."""

import asyncio
import hmac
import json
import logging
from contextlib import suppress
from functools import partial

from cluster.delivery import TargetSender
from net.http import HttpServer, Response, parse_url
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.security import egress_filter
from runtime.real.lookups import system_lookup
from runtime.sim import SwarmOptions, run
from services.scheduler.simulation.scenarios import SchedulerCluster
from services.scheduler.timing import format_time


async def slow_body():
    yield b"accepted"
    await asyncio.sleep(3600)


class Scenario:
    """Three scheduler nodes, and webhooks on the hosts `hook`, `other` and `denied`."""

    def __init__(self, cluster, runtime):
        self.cluster = cluster
        self.runtime = runtime
        self.requests = []

    async def handle(self, request):
        self.requests.append((self.cluster.true_time_s(), request))
        kind, _, argument = request.path[1:].partition("/")
        if kind == "hang":
            await asyncio.sleep(3600)
        if kind == "slow-body":
            return Response(200, slow_body())
        if kind == "redirect":
            return Response(307, headers=[("location", f"http://{argument}:80/ok" if argument else "/redirect")])
        return Response(int(argument) if kind == "status" else 200)

    def received(self, path):
        return [request for _, request in self.requests if request.path == path]

    async def call(self, method, path, body=None):
        return await self.request(method, f"{self.cluster.addresses()[0]}/v1/scheduler/schedules{path}", body)

    async def eventbridge(self, method, path, body):
        config = self.cluster.services[self.cluster.members[0].name].config
        host = self.cluster.addresses()[0].split(":")[0]
        port = config.scheduler.eventbridge_listen.split(":")[1]
        return await self.request(method, f"{host}:{port}/schedules{path}", body)

    async def request(self, method, target, body):
        url = parse_url(f"http://{target}")
        request = prepare_request(url, method, body=b"" if body is None else json.dumps(body).encode())
        while True:
            with suppress(FetchFailed):
                response = await fetch(self.runtime.net, request, within_s=20, limits=FetchLimits())
                if response.status != 503:
                    return json.loads(response.body)
            await asyncio.sleep(0.2)

    async def put(self, name, path, expression="at 2020-01-01", http=None, **fields):
        target = {"http": {"url": f"http://hook{path}", **(http or {})}}
        return await self.call("PUT", f"/{name}", {"expression": expression, "target": target, **fields})

    async def result(self, name):
        while True:
            runs = (await self.call("GET", f"/{name}/runs"))["runs"]
            if finished := [each for each in runs if each["finish_time"]]:
                return finished[0]["state"], finished[0]["attempts"], finished[0]["error"]
            await asyncio.sleep(0.2)


def simulate(test):
    async def main(world):
        denied = {"scheduler.networks_denied": (f"{world.host('denied').address}/32",)}
        cluster = SchedulerCluster(world, ("client",), denied)
        cluster.boot_all()

        async def client(runtime):
            scenario = Scenario(cluster, runtime)
            for name in ("hook", "other", "denied"):

                async def serve(runtime, name=name):
                    await HttpServer(runtime.net, runtime.clock, f"{name}:80", scenario.handle).start()
                    await asyncio.Event().wait()

                world.host(name).boot(serve)
            async with asyncio.timeout(120):
                await test(scenario)

        await world.host("client").boot(client)

    run(1, main, options=SwarmOptions())


def test_the_first_lookup_of_a_target_or_a_redirect_does_not_count_toward_the_timeout(monkeypatch):
    async def slow_lookup(host):
        await asyncio.sleep(20)
        return await system_lookup(host)

    async def test(scenario):
        await scenario.put("moved", "/redirect/other", timeout_s=5)
        assert await scenario.result("moved") == ("succeeded", 1, "")

    monkeypatch.setattr(egress_filter, "BoundedResolver", partial(egress_filter.BoundedResolver, slow_lookup))
    simulate(test)


def test_a_run_that_waits_for_a_connection_uses_the_target_of_a_replaced_schedule(monkeypatch):
    async def slow_lookup(host):
        await asyncio.sleep(10)
        return await system_lookup(host)

    async def test(scenario):
        await scenario.put("job", "/old", attempts_max=1)
        await asyncio.sleep(3)
        await scenario.put("job", "/new", attempts_max=1)
        assert await scenario.result("job") == ("succeeded", 1, "")
        assert [request.path for _, request in scenario.requests] == ["/new"]

    monkeypatch.setattr(egress_filter, "BoundedResolver", partial(egress_filter.BoundedResolver, slow_lookup))
    simulate(test)


def test_retries_dead_letters_redirects_and_secrets(caplog):
    async def test(scenario):
        secrets = {"headers": {"Authorization": "SECRET-1"}, "secret": "SECRET-2"}
        dead_letter = {"http": {"url": "http://hook/dead"}}
        await scenario.put("retried", "/status/503", attempts_max=3, dead_letter=dead_letter, body="payload")
        await scenario.put("rejected", "/status/404?key=SECRET-3", http=secrets, body="SECRET-4")
        await scenario.put("moved", "/redirect/other", http=secrets)
        await scenario.put("denied", "/redirect/denied")
        await scenario.put("loop", "/redirect")
        await scenario.put("slow", "/slow-body", timeout_s=1)

        assert await scenario.result("slow") == ("succeeded", 1, "")

        assert await scenario.result("retried") == ("dead-lettered", 3, "HTTP 503")
        ids = [request.headers.get("idempotency-key") for request in scenario.received("/status/503")]
        assert ids == ["retried@2020-01-01T00:00:00Z"] * 3
        (letter,) = scenario.received("/dead")
        assert (letter.body, letter.headers.get("orrery-error")) == (b"payload", "HTTP 503")

        assert await scenario.result("rejected") == ("failed", 1, "HTTP 404")
        (request,) = scenario.received("/status/404")
        time, _, digest = request.headers.get("orrery-signature").removeprefix("t=").partition(",v1=")
        signed = f"{time}.rejected@2020-01-01T00:00:00Z.SECRET-4".encode()
        assert digest == hmac.new(b"SECRET-2", signed, "sha256").hexdigest()
        assert request.headers.get("authorization") == "SECRET-1"

        assert await scenario.result("moved") == ("succeeded", 1, "")
        assert await scenario.result("loop") == ("failed", 1, "more than 5 redirects")
        state, attempts, error = await scenario.result("denied")
        assert (state, attempts, "denied network" in error) == ("failed", 1, True)
        (redirected,) = scenario.received("/ok")
        assert [redirected.headers.get(name) for name in ("host", "authorization")] == ["other", None]
        for path in ("", "/rejected", "/rejected/runs"):
            assert "SECRET" not in json.dumps(await scenario.call("GET", path))

    with caplog.at_level(logging.INFO):
        simulate(test)
    logged = str([vars(record) for record in caplog.records])
    assert "a run failed" in logged
    assert "SECRET" not in logged


def test_a_hanging_target_delays_no_other_schedule():
    async def test(scenario):
        await asyncio.gather(*(scenario.put(f"hang-{n}", "/hang", "every 1s", timeout_s=900) for n in range(20)))
        await asyncio.sleep(4)
        await scenario.put("healthy", "/ok", "every 1s")
        created_s = scenario.cluster.true_time_s()
        await asyncio.sleep(3.5)
        delays_s = [time_s - created_s for time_s, request in scenario.requests if request.path == "/ok"]
        assert [round(delay_s * 4) for delay_s in delays_s] == [4, 8, 12]
        assert len(scenario.received("/hang")) == 32

    simulate(test)


def test_a_recreated_schedule_is_not_a_duplicate_for_its_queue(monkeypatch):
    deduplication_ids = []

    async def send_to_broker(_sender, _target, deduplication_id, _body, _headers, _sqs_rules):
        deduplication_ids.append(deduplication_id)
        if len(deduplication_ids) == 1:
            raise ConnectionResetError

    async def test(scenario):
        for attempts in (2, 1):
            await scenario.call("PUT", "/job", {"expression": "at 2020-01-01", "target": {"queue": {"name": "jobs"}}})
            assert (await scenario.result("job"))[:2] == ("succeeded", attempts)
            await scenario.call("DELETE", "/job")

    monkeypatch.setattr(TargetSender, "_send_to_broker", send_to_broker)
    simulate(test)
    first, retry, recreated = deduplication_ids
    assert first == retry != recreated


def test_pause_run_now_resume_and_delete():
    async def test(scenario):
        assert "hour field" in json.dumps(await scenario.put("job", "/ok", "0 25 * * *"))
        await scenario.put("job", "/ok", "every 2s")
        assert (await scenario.call("POST", "/job/pause", {}))["next_run_time"] == ""
        await asyncio.sleep(5)
        started = await scenario.call("POST", "/job/runs", {})
        assert await scenario.result("job") == ("succeeded", 1, "")
        assert [request.headers.get("idempotency-key") for request in scenario.received("/ok")] == [started["id"]]
        await scenario.call("POST", "/job/resume", {})
        await asyncio.sleep(3)
        states = [each["state"] for each in (await scenario.call("GET", "/job/runs"))["runs"]]
        assert states == ["upcoming"] * 3 + ["succeeded"] * 2
        await scenario.call("DELETE", "/job")
        await asyncio.sleep(5)
        assert len(scenario.received("/ok")) == 2

    simulate(test)


def test_changing_a_schedule_does_not_repeat_its_runs():
    async def test(scenario):
        now_ms = int(scenario.runtime.clock.wall_s() * 1000)
        schedules = {
            "daily": {"expression": "every 24h", "missed": "all", "start_time": format_time(now_ms - 84 * 3_600_000)},
            "once": {"expression": "at 2020-01-01T00:00Z"},
        }
        changes = [{}, {"end_time": "2100-01-01"}, {"time_zone": "Asia/Tokyo"}, {"paused": True}, {}]
        for change in [*changes, {"start_time": format_time(now_ms - 108 * 3_600_000)}]:
            for name, fields in schedules.items():
                assert "next_run_time" in await scenario.put(name, f"/{name}", **fields | change)
            await asyncio.sleep(2)
        for name in schedules:
            for action in ("pause", "resume"):
                await scenario.call("POST", f"/{name}/{action}", {})
        await asyncio.sleep(2)
        assert [len(scenario.received(f"/{name}")) for name in schedules] == [4, 1]

        await scenario.put("once", "/once", "at 2020-01-02T00:00Z")
        await asyncio.sleep(2)
        assert len(scenario.received("/once")) == 2

    simulate(test)


def test_update_schedule_does_not_repeat_runs(monkeypatch):
    bodies = []

    async def send_to_broker(_sender, _target, _deduplication_id, body, _headers, _sqs_rules):
        bodies.append(body)

    async def test(scenario):
        async def send(method, name, expression, **fields):
            target = {"Arn": "arn:aws:sqs:us-east-1:000000000000:jobs", "RoleArn": "role", "Input": name}
            body = {"ScheduleExpression": expression, "Target": target, "FlexibleTimeWindow": {"Mode": "OFF"}}
            assert "ScheduleArn" in await scenario.eventbridge(method, f"/{name}", body | fields)
            await asyncio.sleep(2)

        await scenario.call("GET", "")  # It waits for a leader.
        changes = [{"ScheduleExpressionTimezone": "Asia/Tokyo"}, {"EndDate": 4e9}, {"State": "DISABLED"}, {}]
        for name, expression in (("once", "at(2020-01-01T00:00:00)"), ("daily", "rate(1 day)")):
            start = {"StartDate": int(scenario.runtime.clock.wall_s()) + 2}
            await send("POST", name, expression, **start)
            for change in changes:
                await send("PUT", name, expression, **start | change)
        assert bodies == [b"once", b"daily"]

        for expression in ("at(2020-01-01T00:00:00)", "at(2019-01-01T00:00:00)", "at(2020-01-01T00:00:00)"):
            await send("PUT", "daily", expression)
        assert bodies == [b"once", *[b"daily"] * 3]

    monkeypatch.setattr(TargetSender, "_send_to_broker", send_to_broker)
    simulate(test)


def test_changes_during_a_backfill_neither_repeat_nor_drop_runs():
    async def test(scenario):
        start = format_time(int(scenario.runtime.clock.wall_s() * 1000) - 149 * 3_600_000 - 1000)
        for year in range(2100, 2160):
            fields = {"missed": "all", "start_time": start, "end_time": f"{year}-01-01"}
            await scenario.put("job", "/ok", "every 1h", **fields)
        await asyncio.sleep(10)
        ids = [request.headers.get("idempotency-key") for request in scenario.received("/ok")]
        assert len(ids) == len(set(ids)) == 150

    simulate(test)
