"""Tests of the startup and shutdown order of a process, for every cause of exit."""

import asyncio
import json
import urllib.request
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace

import pytest
from prometheus_client import CollectorRegistry

from cluster.jobs import spawn_job
from cluster.service import Process, Service, ServiceConfig, run
from cluster.service.runner import serve
from cluster.telemetry import Check
from cluster.telemetry.config import AdminSection
from runtime.process import StopSignal
from runtime.real import real_runtime
from runtime.real.shared_ports import SharedPortsNet
from runtime.tasks import TaskScope
from tests.unit.free_ports import free_port
from tests.waiting import until


class RecordingConfig(ServiceConfig, frozen=True, forbid_unknown_fields=True):
    @property
    def endpoints(self) -> dict[str, str]:
        return {"talking": "127.0.0.1:1"}


class RecordingPort:
    def __init__(self, told: list[str]) -> None:
        self.told = told

    async def start(self) -> None:
        self.told.append("port opens")

    async def stop(self, within_s: float) -> None:
        if self.told[-1] != "port closes":
            self.told.append("port closes")


class RecordingService(Service[RecordingConfig]):
    """A service that records the framework's lifecycle calls."""

    name = "talking"
    told: list[str]
    open_now: asyncio.Event
    fails: str
    running: Process

    def __init__(self, process: Process, config: RecordingConfig) -> None:
        super().__init__(process, config)
        assert isinstance(process.metrics, CollectorRegistry)
        process.ports.append(RecordingPort(self.told))

    async def open(self) -> None:
        self.told.append("open")
        self.process.progress.callback_for_step("reading: byte")(3, 10)
        await self.open_now.wait()
        if self.fails == "open":
            raise OSError("no disk")

    def start_tasks(self, scope: TaskScope) -> None:
        self.told.append("start_tasks")
        type(self).running = self.process
        if self.fails == "task":
            scope.spawn(self._fail(), name="fail")
        elif self.fails == "job":
            spawn_job(scope, "failing", self._fail)

    async def _fail(self) -> None:
        raise OSError("a task")

    def checks(self) -> list[Check]:
        return [Check("own", True)]

    async def drain(self) -> None:
        self.told.append("drain")

    async def finish(self) -> None:
        self.told.append("finish")

    async def close(self) -> None:
        self.told.append("close")


def make_service_class(fails: str = "") -> tuple[type[RecordingService], RecordingConfig]:
    state = {"told": [], "open_now": asyncio.Event(), "fails": fails}
    kind = type("Made", (RecordingService,), state)
    return kind, RecordingConfig(node="talking-1", admin=AdminSection(f"127.0.0.1:{free_port()}"))


def get(config: RecordingConfig, path: str) -> Callable[[], tuple[int, dict[str, object]]]:
    def ask() -> tuple[int, dict[str, object]]:
        try:
            with urllib.request.urlopen(f"http://{config.admin.listen}{path}", timeout=5) as answer:
                return answer.status, json.load(answer)
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)

    return ask


async def test_startup_reports_progress_and_shutdown_runs_in_order() -> None:
    kind, config = make_service_class()
    stop = StopSignal()
    serving = asyncio.create_task(run(kind, config, stop))
    await until(lambda: kind.told == ["open"], "the state is read back")
    status, ready = await asyncio.to_thread(get(config, "/readyz?format=json"))
    assert status == 503
    assert ready["checks"] == [
        {"name": "started", "ok": False, "detail": "reading: byte 3 of 10"},
        {"name": "own", "ok": True, "detail": ""},
    ]
    assert (await asyncio.to_thread(get(config, "/info")))[1]["role"] == "starting"
    kind.open_now.set()
    await until(lambda: kind.told[-1] == "start_tasks", "it serves")
    assert (await asyncio.to_thread(get(config, "/readyz?format=json")))[0] == 200
    kind.running.redirect_clients("the disk is full")
    status, ready = await asyncio.to_thread(get(config, "/readyz?format=json"))
    assert status == 503
    assert ready["checks"] == [
        {"name": "own", "ok": True, "detail": ""},
        {"name": "takes clients", "ok": False, "detail": "the disk is full"},
    ]
    stop.set("the test is over")
    await serving
    assert kind.told == ["open", "port opens", "start_tasks", "drain", "port closes", "finish", "port closes", "close"]


@pytest.mark.parametrize(
    ("fails", "told"),
    [
        ("open", ["open", "port closes", "close"]),
        ("task", ["open", "port opens", "start_tasks", "port closes", "close"]),
    ],
)
async def test_resources_are_released_on_any_failure(fails: str, told: list[str]) -> None:
    kind, config = make_service_class(fails)
    kind.open_now.set()
    with pytest.raises((OSError, ExceptionGroup)):
        await run(kind, config, StopSignal())
    assert kind.told == told


async def test_failing_job_is_reported_and_the_process_continues() -> None:
    kind, config = make_service_class("job")
    kind.open_now.set()
    stop = StopSignal()
    serving = asyncio.create_task(run(kind, config, stop))
    await until(lambda: "start_tasks" in kind.told and kind.running.jobs.notices(), "the job has failed")
    assert kind.running.metrics.get_sample_value("orrery_background_job_failing", {"name": "failing"}) == 1
    assert "'failing'" in str((await asyncio.to_thread(get(config, "/info")))[1]["notices"])
    assert (await asyncio.to_thread(get(config, "/readyz?format=json")))[0] == 200
    stop.set("the test is over")
    await serving


async def test_unhealthy_process_delays_accept_on_shared_port(monkeypatch: pytest.MonkeyPatch) -> None:
    kind, config = make_service_class()
    kind.open_now.set()
    runtime = real_runtime("", "", "")
    stop = StopSignal()
    net = SharedPortsNet(runtime.net, [], "")
    serving = asyncio.create_task(serve(kind, replace(runtime, net=net), config, stop))
    await until(lambda: "port opens" in kind.told, "the port is open")
    with monkeypatch.context() as patch:
        core = SimpleNamespace(health=1)
        patch.setattr(kind.running.presence, "_membership", SimpleNamespace(core=core))
        assert net.accept_delay_s() == 0
        core.health = 3
        assert net.accept_delay_s() > 0
    stop.set("the test is over")
    await serving
