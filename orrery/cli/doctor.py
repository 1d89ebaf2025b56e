"""`orrery doctor`: checks this machine for problems that would affect a cluster."""

import json
import os
import resource
import shutil
import socket
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from email.utils import parsedate_to_datetime
from pathlib import Path

from cluster.deployment.catalog import SERVICES, default_services
from cluster.service.free_space import DiskSection
from orrery.addresses.ports import port_unavailable_reason
from orrery.addresses.standard_ports import find_standard_port_conflicts
from orrery.supervision.installations import check_installation
from orrery.supervision.layout import PORT_BASE, node_names
from plugin.admin_client import Unreachable, admin_request
from plugin.errors import OperatorError
from plugin.local.liveness import is_alive, is_process_suspended
from plugin.local.nodes import cluster_nodes, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from runtime.platform import sync_file
from runtime.terminal import colourize

PYTHON_MIN = (3, 11)
FILES_MIN = 256
FILES_GOOD = 4096
"""The minimum open-file limit to start a process, and the recommended limit for a thousand clients."""
FREE_BYTES_MIN = 256 << 20
FREE_BYTES_GOOD = 2 << 30
FREE_INODES_MIN = 1_000
FREE_INODES_GOOD = 10_000
"""The minimum and recommended free inodes. A node uses a few dozen files and keeps creating new ones."""
SYNC_COUNT = 20
SYNC_MS_GOOD = 20.0
"""The highest median fsync latency in milliseconds that counts as good. Every write waits for fsync."""
SYNC_BYTES = 4096
CLOCK_S_GOOD = 10.0
"""Tolerated clock skew of a process in seconds. Its Date header has a resolution of one second."""
_COLOURS = {"ok": "green", "warning": "yellow", "failure": "red"}


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one `orrery doctor` check."""

    name: str
    level: str
    """`ok`, `warning` (works, with a drawback), `failure` (the cluster will not start)."""
    detail: str
    """The observation and, for a warning or failure, the remedy."""
    nodes: tuple[str, ...] = ()
    """The affected nodes, for findings about their disks or clocks."""


def doctor(directory: ClusterDirectory, *, as_json: bool) -> int:
    """Prints the findings. Returns 1 if any of them is a failure."""
    state = None
    findings = list[Finding]()
    try:
        state = directory.load()
    except OperatorError as error:
        findings.append(Finding("state", "failure", str(error)))
    findings += [finding for check in _CHECKS for finding in check(directory, state)]
    if as_json:
        print(json.dumps([asdict(finding) for finding in findings], indent=2))
    else:
        width = max(len(finding.name) for finding in findings)
        for finding in findings:
            level = colourize(f"{finding.level:<8}", _COLOURS[finding.level], sys.stdout)
            node_list = f" ({', '.join(finding.nodes)})" if finding.nodes else ""
            print(f"{level} {finding.name:<{width}}  {finding.detail}{node_list}")
    return 1 if any(finding.level == "failure" for finding in findings) else 0


def _check_python(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    version = ".".join(str(part) for part in sys.version_info[:3])
    if sys.version_info[:2] < PYTHON_MIN:
        yield Finding("python", "failure", f"{version}; 3.11 or later is needed")
    else:
        yield Finding("python", "ok", f"{version} at {sys.executable}")


def _check_ports(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    if state is None:
        names = [(name, service) for service in default_services() for name in node_names(service, "standard")]
        nodes = {name: NodeState(service) for name, service in names}
        state = ClusterState(host="127.0.0.1", port_base=PORT_BASE, profile="standard", cluster_token="", nodes=nodes)
    in_use = 0
    problems = []
    free = 0
    for node in cluster_nodes(state):
        node_state = state.nodes[node.name]
        for name, port in node.service.ports.items():
            if is_alive(node_state.pid, node_state.start):
                in_use += 1
                continue
            problem = port_unavailable_reason(node.host, node.ports[name], datagrams=port.has_datagrams)
            if problem is None:
                free += 1
            else:
                problems.append(problem)
    if problems:
        yield Finding("ports", "failure", "; ".join(problems) + "; free it or choose others with --port-base")
    else:
        used = f", {in_use} in use by this cluster" if in_use else ""
        yield Finding("ports", "ok", f"{free} free from {state.port_base} on{used}")


def _check_standard_ports(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    if state is None or state.ports is None:
        return
    conflicts = list(find_standard_port_conflicts(directory, state, cluster_nodes(state)))
    yield from (Finding("standard ports", "failure", conflict) for conflict in conflicts)
    if not conflicts:
        ports = []
        for service in state.services:
            ports += [f"{port.name} {port.number}" for port in standard_ports(state, service)]
        yield Finding("standard ports", "ok", ", ".join(ports) or "none")


def _check_open_files(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    # Processes raise their soft limit to the hard limit.
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = float("inf") if hard == resource.RLIM_INFINITY else hard
    advice = f"; as root, `ulimit -n {FILES_GOOD}` raises it"
    if limit < FILES_MIN:
        yield Finding("open files", "failure", f"{hard}, at least {FILES_MIN} are needed{advice}")
    elif limit < FILES_GOOD:
        yield Finding("open files", "warning", f"{hard}, many clients need {FILES_GOOD}{advice}")
    else:
        yield Finding("open files", "ok", str(limit))


def _check_disks(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    """Checks the file system of the cluster's directory, and any others that hold nodes' data."""
    root = directory.root
    while not root.exists():  # Finds the nearest existing ancestor.
        root = root.parent
    if (problem := _unwritable_reason(root)) is not None:
        yield Finding("data directory", "failure", f"{root} {problem}; choose another with --data-dir")
        return
    yield Finding("data directory", "ok", f"{directory.root} is writable")
    # Each file system is checked once, at the first path that is found on it.
    root_device = root.stat().st_dev
    path_by_device = {root_device: root}
    nodes_by_device: dict[int, list[str]] = {}
    if state is not None:
        for node in state.nodes:
            path = directory.data_path(node)
            if not path.exists():
                continue
            if (problem := _unwritable_reason(path)) is not None:
                yield Finding("data directory", "failure", f"{path} {problem}", (node,))
                continue
            device = path.stat().st_dev
            path_by_device.setdefault(device, path)
            nodes_by_device.setdefault(device, []).append(node)
    for device, path in path_by_device.items():
        nodes = tuple(nodes_by_device.get(device, ()))
        for finding in _check_file_system(path):
            yield replace(finding, nodes=nodes)


def _unwritable_reason(path: Path) -> str | None:
    try:
        with tempfile.TemporaryFile(dir=path):
            return None
    except OSError as error:
        return f"cannot be written: {error.strerror}"


def _check_file_system(path: Path) -> Iterator[Finding]:
    usage = shutil.disk_usage(path)
    free = usage.free
    reserved = DiskSection().reserved_bytes(usage.total)
    text = f"{free / (1 << 30):.1f} GiB free on {path}"
    if free < max(reserved, FREE_BYTES_GOOD):
        text += f"; writes are refused below {reserved / (1 << 30):.1f} GiB (see the [disk] settings)"
    yield Finding("disk space", _free_space_severity(free, FREE_BYTES_MIN, FREE_BYTES_GOOD), text)
    inodes = os.statvfs(path)
    if inodes.f_files:  # some file systems have no fixed number
        level = _free_space_severity(inodes.f_favail, FREE_INODES_MIN, FREE_INODES_GOOD)
        yield Finding("disk inodes", level, f"{inodes.f_favail} free inodes on {path}")
    try:
        median_ms, worst_ms = measure_fsync_latency_ms(path)
    except OSError as error:
        yield Finding("disk sync", "failure", f"a sync on {path} fails: {error.strerror}")
        return
    level = "ok" if median_ms <= SYNC_MS_GOOD else "warning"
    slow = "" if level == "ok" else "; every write will wait this long, a local SSD takes about 1 ms"
    text = f"median {median_ms:.2f} ms, worst of {SYNC_COUNT} {worst_ms:.2f} ms on {path}{slow}"
    yield Finding("disk sync", level, text)


def _free_space_severity(free: int, minimum: int, good: int) -> str:
    if free < minimum:
        return "failure"
    if free < good:
        return "warning"
    return "ok"


def measure_fsync_latency_ms(place: Path) -> tuple[float, float]:
    """Returns the median and maximum time to append 4 KiB to a file and sync it. Raises OSError."""
    latencies_ms = []
    with tempfile.TemporaryFile(dir=place) as file:
        for _ in range(SYNC_COUNT):
            started_s = time.perf_counter()
            file.write(b"\0" * SYNC_BYTES)
            file.flush()
            sync_file(file.fileno())
            latencies_ms.append((time.perf_counter() - started_s) * 1000)
    return sorted(latencies_ms)[SYNC_COUNT // 2], max(latencies_ms)


def _check_clocks(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    """Compares each process's clock with the local one. Expiry of data, signatures and tokens depends on it."""
    if state is None:
        return
    skews_s = {}  # A positive skew means that the node's clock is ahead.
    for node in cluster_nodes(state):
        pid = state.nodes[node.name].pid
        start = state.nodes[node.name].start
        if pid is None or not is_alive(pid, start) or is_process_suspended(pid):
            continue
        with suppress(Unreachable, KeyError, ValueError, TypeError):
            response = admin_request(node.host, node.ports["admin"], "/healthz", tls=node.client_certificate)
            node_time_s = parsedate_to_datetime(response.headers["date"]).timestamp()
            skews_s[node.name] = node_time_s - time.time()
    skewed_nodes = [name for name, skew_s in skews_s.items() if abs(skew_s) > CLOCK_S_GOOD]
    if skewed_nodes:
        text = ", ".join(_describe_skew(name, skews_s[name]) for name in skewed_nodes)
        yield Finding("clocks", "warning", f"{text}; data may expire early or late", tuple(skewed_nodes))
    elif skews_s:
        yield Finding("clocks", "ok", f"{len(skews_s)} processes agree with this machine's clock")


def _describe_skew(node: str, skew_s: float) -> str:
    direction = "ahead" if skew_s > 0 else "behind"
    return f"{node} {abs(skew_s):,.0f} s {direction}"


def _check_docker(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    name = "docker"
    address = os.environ.get("DOCKER_HOST", "unix:///var/run/docker.sock")
    if not address.startswith("unix://"):
        yield Finding(name, "warning", f"not checked: DOCKER_HOST is {address}")
        return
    path = address.removeprefix("unix://")
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(2.0)
            connection.connect(path)
            connection.sendall(b"GET /_ping HTTP/1.0\r\n\r\n")
            response = connection.recv(1024)
    except OSError as error:
        yield Finding(name, "warning", f"{path}: {error.strerror or error}; needed for `docker compose up` only")
        return
    status_line = response.split(b"\r\n")[0]
    if status_line.startswith(b"HTTP/1.") and b" 200 " in status_line:
        yield Finding(name, "ok", path)
    else:
        yield Finding(name, "warning", f"{path} responds, but is not a Docker engine")


def _check_client_tools(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    for program, source in (("etcdctl", "Debian's package etcd-client"), ("dig", "Debian's package bind9-dnsutils")):
        path = shutil.which(program)
        if path is None:
            yield Finding(program, "warning", f"not found; install {source}")
        else:
            yield Finding(program, "ok", path)


def _check_installations(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    for service, spec in SERVICES.items():
        if not spec.external:
            continue
        try:
            yield Finding(service, "ok", check_installation(directory, state, service, f"{service}-1"))
        except OperatorError as error:
            is_needed = state is not None and service in state.services
            yield Finding(service, "failure" if is_needed else "warning", str(error))


_CHECKS: tuple[Callable[[ClusterDirectory, ClusterState | None], Iterator[Finding]], ...] = (
    _check_python,
    _check_ports,
    _check_standard_ports,
    _check_open_files,
    _check_disks,
    _check_clocks,
    _check_docker,
    _check_client_tools,
    _check_installations,
)
