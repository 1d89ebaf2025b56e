"""Alerts and their delivery in a simulated telemetry cluster whose leader and receivers fail."""

import asyncio
import json
from unittest.mock import patch

import pytest

from lab.sim.cluster import SimCluster
from net.http import HttpServer, Response
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.http.url import parse_url
from runtime.sim import SwarmOptions, run

FILE = "/v1/telemetry/rule-files/test.yml"
RULES = """
groups:
- name: test
  interval: 2s
  rules:
  - {record: "answer", expr: 42}
  - {alert: Answered, expr: answer > 0, for: %s, annotations: {summary: "the answer is {{ $value }}"}}
"""


class Scenario:
    """Three telemetry processes, and a client host that also serves the receivers."""

    def __init__(self, world, settings, *, with_registry=False):
        self.settings = {"rules.default_rules": False, **settings}
        services = {"telemetry": 3}
        all_settings = {"telemetry": self.settings}
        if with_registry:
            services |= {"kv": 1, "registry": 1}
            self.settings |= {"registration.enabled": True, "registration.endpoints": ("registry-1:8500",)}
        self.cluster = SimCluster(world, services, ["client"], all_settings)
        self.members = self.cluster.hosts_of_service("telemetry")
        self.received = {}
        """The accepted request bodies, by path."""
        self.statuses = {}
        """The response status of each path; by default 200. None means no response."""
        self.attempts = {}

    async def receive(self, request):
        self.attempts[request.path] = self.attempts.get(request.path, 0) + 1
        status = self.statuses.get(request.path, 200)
        if status is None:
            await asyncio.Event().wait()
        if status == 200:
            self.received.setdefault(request.path, []).append(json.loads(request.body))
        return Response(status)

    def webhook_statuses(self, path):
        return [message["status"] for message in self.received.get(path, [])]

    def leader(self):
        running = [host for host in self.members if host.process and host.name in self.cluster.services]
        return next((h for h in running if self.cluster.services[h.name].rules.replica.leadership.is_self), None)

    async def request(self, target, method="GET", body=None):
        """Returns the status and body of the first response from a member that has a quorum."""
        data = b"" if body is None else json.dumps(body).encode()
        while True:
            for name in (host.name for host in self.members):
                request = prepare_request(parse_url(f"http://{self.cluster.address(name)}{target}"), method, (), data)
                try:
                    response = await fetch(self.runtime.net, request, within_s=3, limits=FetchLimits())
                except FetchFailed:
                    continue
                if response.status != 503 and "warnings" not in (found := json.loads(response.body)):
                    return response.status, found
            await asyncio.sleep(0.2)

    async def wait_for_alert(self, state):
        while True:
            alerts = (await self.request("/api/v1/alerts"))[1]["data"]["alerts"]
            if [alert["state"] for alert in alerts] == ([state] if state else []):
                return alerts[0] if state else None
            await asyncio.sleep(0.5)


async def until(condition):
    while not condition():
        await asyncio.sleep(0.1)


def simulate(seed, settings, client, **options):
    async def main(world):
        scenario = Scenario(world, settings, **options)
        scenario.cluster.boot_all()

        async def run_client(runtime):
            scenario.runtime = runtime
            await HttpServer(runtime.net, runtime.clock, "0.0.0.0:9093", scenario.receive).start()
            await client(scenario)

        async with asyncio.timeout(300):
            await scenario.cluster.clients[0].boot(run_client)
        assert not scenario.cluster.broken

    run(seed, main, options=SwarmOptions())


@pytest.mark.parametrize("seed", [1, 2])
def test_for_duration_and_notifications_survive_failover(seed):
    async def client(scenario):
        scenario.statuses["/hook"] = 503
        assert (await scenario.request(FILE, "PUT", {"text": RULES % "20s"}))[0] == 200
        pending = await scenario.wait_for_alert("pending")
        await asyncio.sleep(5)
        (crashed := scenario.leader()).crash()
        firing = await scenario.wait_for_alert("firing")
        assert firing["activeAt"] == pending["activeAt"]
        (alert,) = scenario.cluster.services[scenario.leader().name].rules.state.alerts()
        assert 20_000 <= alert.fired_at_ms - alert.active_at_ms <= 22_000
        scenario.cluster.boot(crashed)

        await until(lambda: len(scenario.received.get("/api/v2/alerts", [])) >= 3)
        for (sent,) in scenario.received["/api/v2/alerts"]:
            assert (sent["labels"], sent["annotations"]) == ({"alertname": "Answered"}, {"summary": "the answer is 42"})
            assert sent["endsAt"] > sent["startsAt"] > pending["activeAt"]

        # The alert resolves, and the next leader crashes, before the webhook has accepted anything.
        assert (await scenario.request(FILE, "DELETE"))[0] == 200
        await scenario.wait_for_alert(None)
        assert (await scenario.request("/api/v1/query?query=ALERTS+or+answer"))[1]["data"]["result"] == []
        scenario.leader().crash()
        scenario.statuses["/hook"] = 200
        await until(lambda: "resolved" in scenario.webhook_statuses("/hook"))
        assert scenario.webhook_statuses("/hook") == ["firing", "resolved"]
        (resolved,) = scenario.received["/hook"][1]["alerts"]
        await until(lambda: scenario.received["/api/v2/alerts"][-1][0]["endsAt"] == resolved["endsAt"])
        await until(lambda: not scenario.cluster.services[scenario.leader().name].rules.state.queue)

    settings = {
        "rules.webhook_urls": ("http://client:9093/hook",),
        "rules.alertmanager_urls": ("http://client:9093",),
        "rules.alertmanager_resend_s": 3,
    }
    simulate(seed, settings, client)


def test_failing_receivers_do_not_delay_others():
    async def client(scenario):
        scenario.statuses.update({"/silent": None, "/invalid": 400})
        status, error = await scenario.request(FILE, "PUT", {"text": RULES % "soon"})
        assert (status, error["message"]) == (400, 'test.yml:7: for: not a valid duration string: "soon"')
        assert (await scenario.request(FILE))[0] == 404
        await scenario.request(FILE, "PUT", {"text": RULES % "0s"})
        await until(lambda: scenario.webhook_statuses("/hook") == ["firing"])
        assert scenario.attempts.get("/silent", 0) <= 1
        (group,) = (await scenario.request("/api/v1/rules?type=alert"))[1]["data"]["groups"]
        assert [(group["file"], rule["name"], rule["state"], rule["health"]) for rule in group["rules"]] == [
            ("api:test.yml", "Answered", "firing", "ok")
        ]
        await until(lambda: scenario.attempts.get("/silent") == 3)
        scenario.statuses["/silent"] = 200
        await until(lambda: scenario.webhook_statuses("/silent") == ["firing"])
        assert (scenario.attempts["/invalid"], scenario.attempts["/hook"]) == (1, 1)

    urls = tuple(f"http://client:9093/{path}" for path in ("silent", "invalid", "hook"))
    simulate(3, {"rules.webhook_urls": urls, "rules.delivery_timeout_s": 3}, client)


def test_receiver_added_by_a_restart_gets_the_firing_alerts():
    async def client(scenario):
        await scenario.request(FILE, "PUT", {"text": RULES % "0s"})
        firing = await scenario.wait_for_alert("firing")
        scenario.settings["rules.webhook_urls"] = ("http://client:9093/hook",)
        for host in scenario.cluster.members:
            host.crash()
        scenario.cluster.heal()
        await until(lambda: scenario.webhook_statuses("/hook"))
        await asyncio.sleep(20)
        assert scenario.webhook_statuses("/hook") == ["firing"]
        assert await scenario.wait_for_alert("firing") == firing

    simulate(5, {}, client)


def test_denied_networks_receive_nothing():
    async def client(scenario):
        await scenario.request(FILE, "PUT", {"text": RULES % "0s"})
        await scenario.wait_for_alert("firing")
        counters = scenario.cluster.services[scenario.leader().name].rules.notifier.counters
        await until(lambda: counters.notification_errors.total() >= 2)
        assert not scenario.attempts

    simulate(
        4, {"rules.webhook_urls": ("http://client:9093/",), "rules.networks_denied": ("0.0.0.0/0", "::/0")}, client
    )


def test_default_rules_fire_only_after_a_process_crashes():
    async def client(scenario):
        while len((await scenario.request("/api/v1/query?query=up"))[1]["data"]["result"]) < 3:
            await asyncio.sleep(1)
        await asyncio.sleep(80)  # Longer than the `for` duration of the rules on availability.
        await scenario.wait_for_alert(None)
        assert not scenario.received
        (crashed := scenario.leader()).crash()
        await until(lambda: scenario.received)
        ((alert,),) = [message["alerts"] for message in scenario.received["/hook"]]
        assert (alert["labels"]["alertname"], alert["labels"]["node"]) == ("ProcessDown", crashed.name)
        scenario.cluster.boot(crashed)
        await until(lambda: scenario.webhook_statuses("/hook") == ["firing", "resolved"])

    settings = {"rules.default_rules": True, "rules.webhook_urls": ("http://client:9093/hook",)}
    simulate(6, settings, client, with_registry=True)


def test_restarted_rules_job_adds_no_callback_and_evaluates_again():
    async def client(scenario):
        assert (await scenario.request(FILE, "PUT", {"text": RULES % "0s"}))[0] == 200
        service = scenario.cluster.services[scenario.leader().name]
        service.process.jobs.fail_fast = False
        callbacks = len(service.rules.replica._callbacks)
        with patch.object(service.rules, "_due_time_ms", side_effect=KeyError):
            await asyncio.sleep(10)
        assert "'rules'" in service.process.jobs.notices()[0]
        assert len(service.rules.replica._callbacks) == callbacks
        await scenario.wait_for_alert("firing")

    simulate(1, {}, client)
