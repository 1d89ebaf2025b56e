"""An in-process cluster of object store nodes, on real loopback ports and disks."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from msgspec.structs import replace

from cluster.membership.config import MembershipSection
from cluster.service import Process, run
from cluster.telemetry.config import AdminSection
from runtime.process import StopSignal
from services.objects.config import ObjectsConfig, ObjectsSection
from services.objects.main import ObjectsService
from tests.unit.free_ports import free_port
from tests.waiting import until


class Cluster:
    """A set of nodes, addressed by name."""

    def __init__(self, directory: Path, nodes: int) -> None:
        self.services: dict[str, ObjectsService] = {}
        """The running services, by node name."""
        members = tuple(f"objects-{number}=127.0.0.1:{free_port()}" for number in range(nodes))
        self._configs = {
            name: ObjectsConfig(
                node=name,
                data_dir=str(directory / name),
                admin=AdminSection(listen="127.0.0.1:0"),
                membership=MembershipSection(keys=("b3JyZXJ5IHNpbXVsYXRlZA==",)),
                objects=ObjectsSection(
                    listen=f"127.0.0.1:{free_port()}", grpc_listen=f"127.0.0.1:{free_port()}", members=members
                ),
            )
            for name in (member.partition("=")[0] for member in members)
        }
        self._running: dict[str, tuple[StopSignal, asyncio.Task[None]]] = {}

    def start(self, name: str) -> None:
        services = self.services

        class Known(ObjectsService):
            def __init__(self, process: Process, config: ObjectsConfig) -> None:
                super().__init__(process, config)
                services[name] = self

        stop = StopSignal()
        self._running[name] = stop, asyncio.create_task(run(Known, self._configs[name], stop))

    def configure(self, name: str, **settings: object) -> None:
        """Changes a node's `objects` settings for its next start."""
        config = self._configs[name]
        self._configs[name] = replace(config, objects=replace(config.objects, **settings))

    async def stop(self, name: str) -> None:
        stop, task = self._running.pop(name)
        stop.set("test")
        await task
        del self.services[name]

    async def wait_for_exit(self, name: str) -> None:
        """Waits until a node exits by itself, and raises its error."""
        await until(self._running[name][1].done)
        self.services.pop(name, None)
        await self._running.pop(name)[1]

    async def wait_for_drives(self, drives: int) -> None:
        """Waits until every node sees `drives` usable drives."""

        async def all_know() -> bool:
            for _, task in self._running.values():
                if task.done():
                    await task
            services = self.services.values()
            return len(services) == len(self._running) and all(each.drives.usable_count == drives for each in services)

        await until(all_know)


@asynccontextmanager
async def running_cluster(directory: Path, nodes: int = 3) -> AsyncIterator[Cluster]:
    """Starts all nodes and waits until they have discovered each other's drives."""
    running = Cluster(directory, nodes)
    names = list(running._configs)
    try:
        for name in names:
            running.start(name)
        await running.wait_for_drives(2 * nodes)
        yield running
    finally:
        await asyncio.gather(*(running.stop(name) for name in list(running._running)))
