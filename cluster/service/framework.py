"""The base class of services. `runner.py` runs one, in production and in the simulator.

A service subclasses `Service` and adds only what is specific to it:

    class EchoService(Service[EchoConfig]):
        name = "echo"

        def __init__(self, process: Process, config: EchoConfig) -> None:
            super().__init__(process, config)
            port = process.grpc_port(config.echo.listen, [echo_pb2.DESCRIPTOR])
            add_EchoServicer_to_server(Echo(), port.server)

    await serve(EchoService, runtime, config, stop)

Startup order: the admin port, so that a slow start can be monitored; `open`, which loads stored data; the ports; the
membership and the registration; the tasks. Shutdown order: announce the shutdown, `drain`, close the ports, `finish`,
cancel the tasks. `close` always runs. Decision: docs/decisions/0034-service-framework.md.
"""

from collections.abc import Mapping
from typing import ClassVar, Generic, TypeVar

from cluster.pipeline.grpc_calls import name_grpc_method
from cluster.pipeline.permissions import Permission
from cluster.service.config import ServiceConfig
from cluster.service.process import Process
from cluster.service.quorum import IsolationDetector, QuorumDetector
from cluster.service.savepoints import Savepoints, UnchangedSavepoints
from cluster.telemetry import Check
from runtime.tasks import TaskScope

ConfigT = TypeVar("ConfigT", bound=ServiceConfig)


class Service(Generic[ConfigT]):
    """The base class of services. Overriding any method is optional."""

    name: ClassVar[str]
    permissions: ClassVar[Mapping[str, Permission]] = {}
    """The permission for each gRPC method (`Service/Method`) and HTTP route (`GET /path/{name}`) of the client ports.
    In a cluster with users, all others are available only with the cluster key.
    """
    drain_s: float = 2.0
    """The grace period in seconds for calls in progress at shutdown."""
    followers_proxy: ClassVar[bool] = False
    """Whether followers proxy clients to the leader. If so, the leader has priority on shared ports."""

    def __init__(self, process: Process, config: ConfigT) -> None:
        """Constructs the service's components, without any I/O."""
        self.process = process
        self.config = config
        self.savepoints: Savepoints = UnchangedSavepoints(self.count_changes)
        """A service that can undo changes while it runs replaces this, at the latest in `open`."""

    @staticmethod
    def name_grpc_method(path: str) -> tuple[str, str]:
        """Returns the names of the protocol and the operation of the method `/package.Service/Method`."""
        return name_grpc_method(path)

    async def open(self) -> None:
        """Loads stored data, before the ports open."""

    def start_tasks(self, scope: TaskScope) -> None:
        """Starts the background work. A failing job (`cluster.jobs`) is restarted; any other task stops the process."""

    def checks(self) -> list[Check]:
        """Returns the readiness checks. It may be called before `open` has finished."""
        return []

    def role(self) -> tuple[str, str]:
        """Returns this process's role (`leader` or `follower`) and the leader's name; empty if the service has none."""
        return "", ""

    def notices(self) -> list[str]:
        """Returns warnings that do not affect readiness, one sentence each, for `orrery status`."""
        return []

    def quorum_detector(self) -> QuorumDetector | None:
        """Returns the detector that decides when clients must leave this process, or None to keep them always."""
        membership = self.process.presence.membership
        return None if membership is None else IsolationDetector(membership, self.process.runtime.net)

    def info_sections(self) -> Mapping[str, object]:
        """Returns additional top-level fields for `/info`."""
        return {}

    def count_changes(self) -> int:
        """Returns a number that grows whenever the service's data may have changed, or UNKNOWN_COUNT."""
        return self.process.clock_offset.move_count

    def hand_over(self) -> object:
        """Returns `Process.handover` for the instance that follows a restore. The clients are still connected."""
        return None

    def stays_member_after_stop(self) -> bool:
        """Returns whether the cluster still expects this process after it stops. If so, it stays in the registry."""
        return False

    async def drain(self) -> None:
        """Hands work over to other processes and ends long-lived streams. Called at shutdown."""

    async def finish(self) -> None:
        """Persists the service's state at shutdown. The framework calls it after closing the client ports."""

    async def close(self) -> None:
        """Releases all resources. Always called, even if `open` failed."""
