"""A simulated telemetry cluster with full disks, across restarts, and after snapshots and a restored backup."""

import asyncio
import json
from contextlib import closing, suppress
from functools import partial

import pytest

from cluster.raft.driver.options import HostOptions
from cluster.service.free_space import POLL_INTERVAL_S_MAX
from lab.sim.scenario_config import poll_until
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.http.url import parse_url
from runtime.sim import SwarmOptions, run
from services.telemetry.main import RULES_GROUP
from services.telemetry.simulation.client import KINDS, Record, TelemetryClient, Unavailable
from services.telemetry.simulation.cluster import TelemetryCluster
from tests.sim.services.telemetry.test_rules import until
from tests.sim.services.test_backup import back_up_wipe_and_restore, boot_idle_runtime
from tests.unit.services.telemetry.records.local_stores import log, log_request, span, span_request
from tests.unit.services.telemetry.tsdb.test_histograms import observed
from tests.unit.services.telemetry.tsdb.test_otlp import DELTA, export

SETTINGS = {
    "telemetry.snapshot_log_bytes": 64 << 20,
    "telemetry.snapshot_trailing_entries": 5000,
    "tsdb.seal_interval_s": 1800,
}
PROTOBUF = (("content-type", "application/x-protobuf"),)
RULES = "groups:\n- {name: test, interval: 2s, rules: [{alert: %s, expr: vector(1)}]}\n"


class Scenario:
    """Three telemetry processes, and a client that the scenario calls from outside any host."""

    def __init__(self, cluster, runtime, client):
        self.cluster = cluster
        self.runtime = runtime
        self.client = client
        self._records = 0

    def call(self, coroutine):
        return self.cluster.clients[0].spawn(coroutine, name="request")

    async def request(self, host, target, method="GET", body=b"", headers=()):
        """Returns a member's response, and retries while the member does not respond."""
        request = prepare_request(parse_url(f"http://{self.cluster.address(host.name)}{target}"), method, headers, body)

        async def send():
            while True:
                with suppress(FetchFailed):
                    return await fetch(self.runtime.net, request, within_s=20, limits=FetchLimits())
                await asyncio.sleep(0.2)

        return await self.call(send())

    async def wait_for_status(self, status, *arguments):
        while (response := await self.request(*arguments)).status != status:
            await asyncio.sleep(0.2)
        return response

    async def wait_until_ready(self):
        for host in self.cluster.members:
            await self.wait_for_status(200, host, "/-/ready")

    def new_record(self, kind):
        self._records += 1
        return Record(kind, f"group-{self._records}", int(self.runtime.clock.wall_s() * 1000), 1)

    async def write(self, host, record):
        """Returns the retryable error of a write, or an empty string if the write was acknowledged."""
        try:
            await self.call(self.client.write(self.cluster.address(host.name), record))
        except Unavailable as error:
            return str(error)
        return ""

    async def write_each_kind(self, kinds=KINDS):
        records = {self.new_record(kind) for kind in kinds}
        for record in sorted(records):
            while await self.write(self.cluster.members[0], record):
                await asyncio.sleep(0.2)
        return records

    async def read(self, host, kinds=KINDS):
        """Returns a member's records, and retries until the result is current."""

        async def read_all():
            address = self.cluster.address(host.name)
            now_ms = int(self.runtime.clock.wall_s() * 1000)
            while True:
                with suppress(Unavailable):
                    return {record for kind in kinds for record in await self.client.read_all(address, kind, now_ms)}
                await asyncio.sleep(0.2)

        return await self.call(read_all())

    async def restart_all(self, down_s=0):
        for host in self.cluster.members:
            host.crash()
        await asyncio.sleep(down_s)
        self.cluster.boot_all()
        await self.wait_until_ready()


def simulate(settings, test, seed=1):
    async def main(world):
        cluster = TelemetryCluster(world, ["client"], SETTINGS | settings)
        cluster.boot_all()
        runtime = await boot_idle_runtime(cluster.clients[0])
        with closing(TelemetryClient(runtime.net, "test")) as client:
            async with asyncio.timeout(240):
                scenario = Scenario(cluster, runtime, client)
                await scenario.wait_until_ready()
                await test(scenario)
                await poll_until(cluster.compare_replicas)
        assert not cluster.broken

    run(seed, main, options=SwarmOptions())


def test_member_without_a_quorum_is_healthy_but_not_ready():
    async def test(scenario):
        survivor, *others = scenario.cluster.members
        assert (await scenario.request(survivor, "/-/ready", "HEAD")).status == 200
        for host in others:
            host.crash()
        assert b"waiting for a leader" in (await scenario.wait_for_status(503, survivor, "/-/ready")).body
        assert (await scenario.request(survivor, "/-/healthy")).status == 200
        scenario.cluster.boot_all()
        await scenario.wait_until_ready()

    simulate({}, test)


@pytest.mark.parametrize("is_exhausted", [False, True])
def test_full_disks_reject_writes_and_keep_acknowledged_data(is_exhausted):
    """The disks are below their reserve, or another program has used every byte."""

    async def test(scenario):
        members = scenario.cluster.members
        services = scenario.cluster.services
        stored = await scenario.write_each_kind()
        await poll_until(scenario.cluster.compare_replicas)
        for host in members:
            host.disk.capacity_bytes = host.disk.used_bytes * (1 if is_exhausted else 10)
        # Writes that race with the detection of the full disk may or may not be stored.
        racing = {scenario.new_record(kind) for kind in KINDS}
        for record in sorted(racing):
            if not await scenario.write(members[0], record):
                stored.add(record)
        await until(lambda: all(service.full_disks.reject_reason for service in services.values()))
        for host in members:
            for kind in KINDS:
                assert await scenario.write(host, scenario.new_record(kind)) == "status 503"
            for target, text in (
                ("/api/traces?service=test&start=1", b'"write"'),
                ("/v1/telemetry/logs", b'"write"'),
                ("/api/v1/query?query=orrery_test_sample[1h]", b'"values"'),
            ):
                assert text in (await scenario.request(host, target)).body
            if not is_exhausted:
                assert stored <= await scenario.read(host) <= stored | racing
        members[0].crash()
        scenario.cluster.heal()
        stored |= await scenario.write_each_kind()
        await scenario.restart_all()
        for host in members:
            assert stored <= await scenario.read(host) <= stored | racing

    simulate({"disk.kept_free_share": 0.95}, test)


async def commit_journal(disk):
    """Syncs all directories periodically, as a file system does. The simulator frees a removed file only then."""
    while True:
        await asyncio.sleep(5)
        for directory in sorted({path.rpartition("/")[0] for path in disk.paths() if "/" in path}):
            await disk.sync_directory(directory)


def test_retention_frees_a_full_disk(monkeypatch):
    small_log = partial(HostOptions, wal_segment_bytes=64 << 10, pin_bytes_max=128 << 10)
    monkeypatch.setattr("cluster.service.replicated.HostOptions", small_log)

    async def test(scenario):
        members = scenario.cluster.members
        services = scenario.cluster.services
        random = scenario.cluster.world.random
        samples = await scenario.write_each_kind(["sample"])
        for host in members:
            # 1.8 MiB are usable. The reserve must hold a flush of all data and a rewrite of the WAL's live entries.
            host.disk.capacity_bytes = host.disk.used_bytes + (9 << 20)
        await asyncio.sleep(POLL_INTERVAL_S_MAX)  # Each member learns the new size of its disk.
        number = 0
        status = 200
        while status == 200:
            number += 1
            tags = {"blob": random.randbytes(50_000)}
            signal = "traces"
            body = span_request("web", span(number, tags=tags))
            if number % 2:
                signal = "logs"
                body = log_request("web", log("large", tags=tags))
            status = (await scenario.request(members[0], f"/v1/{signal}", "POST", body, PROTOBUF)).status
            await asyncio.sleep(0.1)
        assert (status, number > 10) == (503, True)
        for host in members:
            host.spawn(commit_journal(host.disk), name="journal")
        await until(lambda: all(host.disk.used_bytes < number * 50_000 / 4 for host in members))
        await until(lambda: not any(service.free_space.reject_reason for service in services.values()))
        stored = samples | await scenario.write_each_kind()
        for host in members:
            assert await scenario.read(host) == stored

    retention = {"traces.retention_s": 30, "logs.retention_s": 30}
    simulate({"disk.kept_free_share": 0.8, "telemetry.snapshot_trailing_entries": 0, **retention}, test)


def test_span_and_log_retention_continues_across_restarts():
    async def test(scenario):
        members = scenario.cluster.members
        kinds = ("span", "log")

        async def have_exactly(expected):
            return all([await scenario.read(host, kinds) == expected for host in members])

        old = await scenario.write_each_kind(kinds)
        await asyncio.sleep(30)
        new = await scenario.write_each_kind(kinds)
        await scenario.restart_all()
        assert await have_exactly(old | new)
        # The old records expire while the cluster is down. A restart must not restart the retention period.
        await scenario.restart_all(down_s=30)
        await poll_until(partial(have_exactly, new))
        await scenario.restart_all()
        assert await have_exactly(new)
        await poll_until(partial(have_exactly, set()))
        assert await have_exactly(await scenario.write_each_kind(kinds))

    simulate({"traces.retention_s": 60, "logs.retention_s": 60}, test)


def test_uploaded_rules_survive_a_snapshot_and_a_restored_backup():
    async def test(scenario):
        cluster = scenario.cluster
        lagging, writer, _ = cluster.members

        async def upload(name):
            body = json.dumps({"text": RULES % name}).encode()
            await scenario.wait_for_status(200, writer, f"/v1/telemetry/rule-files/{name}.yml", "PUT", body)

        async def check_rules():
            for host in cluster.members:
                response = await scenario.wait_for_status(200, host, "/v1/telemetry/rule-files")
                assert json.loads(response.body)["files"] == [{"name": "Kept.yml", "text": RULES % "Kept"}]
                state = partial(lambda name: cluster.services[name].rules.state, host.name)
                assert [*state().alerts()] == [alert]
                evaluated_ms = state().groups["api:Kept.yml", "test"].time_ms
                await until(lambda: state().groups["api:Kept.yml", "test"].time_ms > evaluated_ms)  # noqa: B023

        def raft(host):
            return cluster.services[host.name].host.raft.groups[RULES_GROUP].core

        needed_index = raft(lagging).last_index + 1
        lagging.crash()
        await upload("Kept")
        await until(lambda: [*cluster.services[writer.name].rules.state.alerts()])
        (alert,) = cluster.services[writer.name].rules.state.alerts()
        uploaded_index = raft(writer).applied_index
        await until(lambda: all(raft(host).first_index > uploaded_index > needed_index for host in cluster.members[1:]))
        cluster.boot(lagging)
        await check_rules()
        await scenario.restart_all()
        await check_rules()
        stored = await scenario.write_each_kind()
        await back_up_wipe_and_restore(cluster, "telemetry", partial(upload, "Later"))
        await check_rules()
        assert await scenario.read(lagging) == stored

    simulate({"telemetry.snapshot_log_bytes": 2 << 10, "telemetry.snapshot_trailing_entries": 0}, test)


def test_histograms_and_exemplars_survive_crashes_and_reach_a_member_by_snapshot():
    async def test(scenario):
        first, second, lagging = members = scenario.cluster.members

        async def add(host, number):
            time_ns = int(scenario.runtime.clock.wall_s() * 1e9)
            exemplars = [{"as_int": number, "trace_id": b"t" * 16}]
            body = export(observed([3], 2, temporality=DELTA, time_unix_nano=time_ns, exemplars=exemplars))
            for _ in range(2):  # The second request is a retry.
                await scenario.wait_for_status(200, host, "/v1/metrics", "POST", body, PROTOBUF)

        async def read(host, target):
            while "warnings" in (body := json.loads((await scenario.request(host, f"/api/v1/{target}")).body)):
                await asyncio.sleep(0.2)
            return body["data"]

        lagging.crash()
        for number in range(20):
            await add((first, second)[number % 2], number)
        await scenario.restart_all()
        await add(lagging, 20)
        await scenario.restart_all()
        for host in members:
            (sample,) = (await read(host, "query?query=histogram_sum(h)"))["result"]
            (series,) = await read(host, "query_exemplars?query=h")
            assert sample["value"][1] == "63"
            assert [int(each["value"]) for each in series["exemplars"]] == [*range(21)]
        await poll_until(scenario.cluster.compare_replicas)

    snapshots = {"telemetry.snapshot_log_bytes": 2 << 10, "telemetry.snapshot_trailing_entries": 0}
    simulate(snapshots | {"tsdb.seal_interval_s": 2}, test)


def test_any_member_lists_the_dropped_data_of_all():
    async def test(scenario):
        first, second, third = scenario.cluster.members
        for host in (first, second, second):
            await scenario.request(host, "/v1/traces", "POST", span_request("web", span(0)), PROTOBUF)
        for count, warnings in (("3", []), ("1", [f"{second.name} is unreachable, so its counts are missing"])):
            report = json.loads((await scenario.request(third, "/v1/telemetry/dropped")).body)
            assert [(each["reason"], each["count"]) for each in report["dropped"]] == [("invalid_id", count)]
            assert report["warnings"] == warnings
            if not warnings:
                second.crash()

    simulate({}, test)
