"""Three-node clusters of real processes: Debian's etcd as the reference, and Orrery as the system under test.

Both start empty, in their own directory, on free loopback ports, with members named kv-1, kv-2 and kv-3. A test written
against `Cluster` runs on either.
"""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from cluster.deployment.catalog import SERVICES, service_name
from cluster.deployment.topology import PORTS_PER_NODE, Node
from orrery.supervision.layout import node_names
from plugin.local.liveness import is_alive
from plugin.local.state import ClusterDirectory
from tests.unit.free_ports import free_block

NODES = ("kv-1", "kv-2", "kv-3")
START_SECONDS_MAX = 120.0
STOP_SECONDS_MAX = 30.0

ORRERY = Path(sys.executable).parent / "orrery"
CLUSTER_ORRERY = Path(os.environ.get("CLUSTER_ORRERY") or ORRERY)
"""The executable of an `OrreryCluster`. `make conformance` selects that of the installed wheel."""


class ClusterFailed(Exception):
    """A cluster failed to start or to execute a command. The message includes the processes' output."""


def wait_for(what: str, probe: Callable[[], bool], seconds_max: float, every: float = 0.05) -> None:
    """Polls until `probe` returns true. Raises ClusterFailed, naming `what`, on timeout.

    The last probe starts after the deadline, because the result of a slow probe can be stale when it returns.
    """
    deadline = time.monotonic() + seconds_max
    while True:
        is_last = time.monotonic() > deadline
        if probe():
            return
        if is_last:
            raise ClusterFailed(f"not within {seconds_max:g} s: {what}")
        time.sleep(every)


def orrery_nodes(base: int, service: str = "") -> list[Node]:
    """Returns the nodes of a cluster whose ports start at `base`, optionally of one service only."""
    return [
        Node.on_shared_host(name, each, "127.0.0.1", base)
        for each in ([service] if service else SERVICES)
        for name in node_names(each, "standard")
    ]


def port_offsets(services: str) -> Iterator[int]:
    """Yields the offsets from the port base of the ports of some services, given as for `--services`."""
    for name, spec in SERVICES.items():
        if {name, "all"} & set(map(service_name, services.split(","))):
            yield from range(spec.first_port, spec.first_port + spec.processes * PORTS_PER_NODE)


def addresses(base: int, service: str, port: str = "client") -> list[str]:
    """Returns the `host:port` addresses of a service's nodes."""
    return [node.address(port) for node in orrery_nodes(base, service)]


class Cluster(Protocol):
    """The cluster interface that the test suites use."""

    name: str

    @property
    def client_addresses(self) -> list[str]:
        """`host:port` of every member's client port, in the order of `NODES`."""

    @property
    def peer_addresses(self) -> list[str]:
        """`host:port` of every member's peer port, in the order of `NODES`."""

    def pid(self, node: str) -> int:
        """Returns the process ID of a running member."""

    def kill(self, *nodes: str) -> None:
        """Kills members simultaneously with SIGKILL, and waits until they have exited."""

    def start(self, *nodes: str) -> None:
        """Restarts stopped members on their existing data, and waits until they accept connections."""

    def stop(self, node: str) -> None:
        """Stops a member gracefully, and waits until it has exited."""

    def close(self) -> None:
        """Stops all members."""


def accepts_connections(address: str) -> bool:
    """Returns whether `address` accepts TCP connections."""
    host, port = address.rsplit(":", 1)
    try:
        socket.create_connection((host, int(port)), timeout=1).close()
    except OSError:
        return False
    return True


def refuses_connections(address: str) -> bool:
    """Returns whether `address` refuses TCP connections."""
    return not accepts_connections(address)


class EtcdCluster:
    """A three-member cluster of Debian's etcd-server."""

    def __init__(self, folder: Path, *flags: str, name: str = "etcd") -> None:
        self.name = name
        self._folder = folder
        self._flags = flags
        self._base = free_block()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        folder.mkdir(parents=True, exist_ok=True)
        try:
            self.start(*NODES)
        except BaseException:
            self.close()
            raise

    @property
    def client_addresses(self) -> list[str]:
        return addresses(self._base, "kv")

    @property
    def peer_addresses(self) -> list[str]:
        return addresses(self._base, "kv", "peer")

    def pid(self, node: str) -> int:
        return self._processes[node].pid

    def start(self, *nodes: str) -> None:
        members = ",".join(f"{node}=http://{address}" for node, address in zip(NODES, self.peer_addresses, strict=True))
        for node in nodes:
            client = "http://" + self.client_addresses[NODES.index(node)]
            peer = "http://" + self.peer_addresses[NODES.index(node)]
            with (self._folder / f"{node}.log").open("ab") as log:
                self._processes[node] = subprocess.Popen(
                    [
                        "etcd",
                        *("--name", node, "--data-dir", str(self._folder / node)),
                        *("--listen-client-urls", client, "--advertise-client-urls", client),
                        *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                        *("--initial-cluster", members, "--initial-cluster-token", self._folder.name),
                        *("--initial-cluster-state", "new", "--logger", "zap"),
                        *self._flags,
                    ],
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    # Do not inherit the host's etcd configuration.
                    env={key: value for key, value in os.environ.items() if not key.startswith("ETCD")},
                )
        for node in nodes:
            address = self.client_addresses[NODES.index(node)]
            wait_for(
                f"{self.name} {node} accepts connections", partial(accepts_connections, address), START_SECONDS_MAX
            )

    def kill(self, *nodes: str) -> None:
        for node in nodes:
            self._processes[node].kill()
        for node in nodes:
            self._processes.pop(node).wait(STOP_SECONDS_MAX)

    def stop(self, node: str) -> None:
        process = self._processes.pop(node)
        process.terminate()
        process.wait(STOP_SECONDS_MAX)

    def close(self) -> None:
        self.kill(*self._processes)


class OrreryCluster:
    """An Orrery cluster started with `orrery up --detach`: three kv members and, optionally, other services."""

    def __init__(
        self,
        folder: Path,
        name: str = "orrery",
        services: str = "kv",
        options: Sequence[str] = (),
        orrery: Path = CLUSTER_ORRERY,
        later_services: str = "",
    ) -> None:
        """Passes `options` to `orrery up`. `orrery` is the executable, which may belong to another checkout.

        The port base also suits `later_services`, which the test starts itself.
        """
        self.name = name
        self.orrery = orrery
        self._services = services
        self._folder = folder
        self._base = free_block(port_offsets(f"{services},{later_services}"))
        folder.mkdir(parents=True, exist_ok=True)
        try:
            self.command("up", "--services", self._services, "--port-base", str(self._base), "--detach", *options)
        except BaseException:
            self.close()
            raise

    def command(self, *arguments: str) -> str:
        """Runs an `orrery` command on this cluster's data directory, and returns its stdout."""
        done = subprocess.run(
            [str(self.orrery), *arguments, "--data-dir", str(self._folder)],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=START_SECONDS_MAX,
            check=False,
            env={key: value for key, value in os.environ.items() if not key.startswith("ORRERY_")},
        )
        if done.returncode != 0:
            raise ClusterFailed(
                f"orrery {' '.join(arguments)} exited {done.returncode}\n{done.stdout}\n{done.stderr}\n{self.logs()}"
            )
        return done.stdout

    def logs(self) -> str:
        """Returns the last lines of every log in the data directory, for failure reports."""
        parts = []
        for path in sorted(self._folder.rglob("*.log")):
            lines = path.read_text(errors="replace").splitlines()[-15:]
            parts.append("\n".join([f"--- {path.relative_to(self._folder)}", *lines]))
        return "\n".join(parts)

    def status(self) -> list[dict[str, Any]]:
        """Returns the output of `orrery status --json`."""
        rows: list[dict[str, Any]] = json.loads(self.command("status", "--json"))
        return rows

    def wait_for_role(self, service: str, role: str = "leader") -> dict[str, Any]:
        """Waits until a node of `service` has `role`, and returns its status. An election can occur at any time."""
        rows: list[dict[str, Any]] = []

        def has_role() -> bool:
            rows[:] = [row for row in self.status() if (row["service"], row["role"]) == (service, role)]
            return bool(rows)

        wait_for(f"{service} has a {role}", has_role, START_SECONDS_MAX)
        return rows[0]

    def _running_pids(self) -> Iterator[tuple[str, int]]:
        """Yields each running node and its process ID from the state file, which is faster than `orrery status`."""
        state = ClusterDirectory(str(self._folder)).load()
        if state:
            for name, node in state.nodes.items():
                if node.pid is not None and is_alive(node.pid, node.start):
                    yield name, node.pid

    @property
    def client_addresses(self) -> list[str]:
        return addresses(self._base, "kv")

    @property
    def peer_addresses(self) -> list[str]:
        return addresses(self._base, "kv", "peer")

    @property
    def port_base(self) -> int:
        return self._base

    @property
    def lock_addresses(self) -> list[str]:
        """`host:port` of the lock processes' client ports."""
        return addresses(self._base, "lock")

    @property
    def registry_addresses(self) -> list[str]:
        """`host:port` of the registry processes' client ports."""
        return addresses(self._base, "registry")

    @property
    def broker_addresses(self) -> list[str]:
        """`host:port` of the brokers' Kafka ports."""
        return addresses(self._base, "broker")

    @property
    def gateway_addresses(self) -> list[str]:
        """`host:port` of the gateways' client ports."""
        return addresses(self._base, "gateway")

    @property
    def queue_addresses(self) -> list[str]:
        """`host:port` of the brokers' gRPC ports."""
        return addresses(self._base, "broker", "grpc")

    def pids(self) -> dict[str, int]:
        """Returns the process ID of each running node."""
        return dict(self._running_pids())

    def pid(self, node: str) -> int:
        return self.pids()[node]

    def kill(self, *nodes: str) -> None:
        pids = dict(self._running_pids())
        # Use signals, not `orrery kill`, so that the members die simultaneously.
        for node in nodes:
            os.kill(pids[node], signal.SIGKILL)
        for node in nodes:
            address = self.client_addresses[NODES.index(node)]
            wait_for(f"{node} is gone", partial(refuses_connections, address), STOP_SECONDS_MAX)

    def start(self, *nodes: str) -> None:
        if set(nodes) == set(NODES):
            # Start all members together, as after a power loss: a single member has no quorum and never becomes ready.
            self.command("up", "--services", self._services, "--port-base", str(self._base), "--detach")
        else:
            for node in nodes:
                self.command("start", node)
        for node in nodes:
            address = self.client_addresses[NODES.index(node)]
            wait_for(f"{node} accepts connections", partial(accepts_connections, address), START_SECONDS_MAX)

    def stop(self, node: str) -> None:
        self.command("stop", node)

    def data_folder(self, node: str) -> Path:
        """Returns a member's data directory."""
        return next(Path(row["data_dir"]) for row in self.status() if row["node"] == node)

    def info(self, node: str) -> dict[str, Any]:
        """Returns the `/info` document of a running process."""
        admin = next(each.address("admin") for each in orrery_nodes(self._base) if each.name == node)
        with urllib.request.urlopen(f"http://{admin}/info", timeout=5) as answer:
            document: dict[str, Any] = json.load(answer)
        return document

    def kill_processes(self, *nodes: str) -> None:
        """Kills processes of any service with SIGKILL, and waits until they have exited."""
        pids = dict(self._running_pids())
        for node in nodes:
            os.kill(pids[node], signal.SIGKILL)
        killed = {(node, pids[node]) for node in nodes}
        wait_for("the killed processes exit", lambda: killed.isdisjoint(self._running_pids()), STOP_SECONDS_MAX)

    def role(self, node: str) -> str:
        """Returns a member's role in `orrery status`: `leader`, `follower`, `recovering`, or "" if it is
        not running.
        """
        return next(str(row["role"]) for row in self.status() if row["node"] == node)

    def close(self) -> None:
        with contextlib.suppress(ClusterFailed, subprocess.TimeoutExpired):
            self.command("down")
            return
        # Kill any process that `down` failed to stop, so that it does not outlive the test.
        with contextlib.suppress(ProcessLookupError):
            for _, pid in self._running_pids():
                os.kill(pid, signal.SIGKILL)


def etcd_skip_reason() -> str | None:
    """Returns a skip reason if etcd is not installed, otherwise None."""
    if shutil.which("etcd") is None:
        return "etcd not found: apt-get install etcd-server"
    return None


def etcdctl_skip_reason() -> str | None:
    """Returns a skip reason if etcdctl is not installed, otherwise None."""
    if shutil.which("etcdctl") is None:
        return "etcdctl not found: apt-get install etcd-client"
    return None


def orrery_skip_reason() -> str | None:
    """Returns a skip reason if the `orrery` command is not installed, otherwise None."""
    if not ORRERY.exists():
        return f"{ORRERY} not found: make setup"
    return None
