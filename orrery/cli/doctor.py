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
            whose = f" ({', '.join(finding.nodes)})" if finding.nodes else ""
            print(f"{level} {finding.name:<{width}}  {finding.detail}{whose}")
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
        state = ClusterState("127.0.0.1", PORT_BASE, "standard", "", nodes)
    ours = 0
    problems = []
    free = 0
    for node in cluster_nodes(state):
        known = state.nodes[node.name]
        for name, port in node.service.ports.items():
            if is_alive(known.pid, known.start):
                ours += 1
            elif (
                problem := port_unavailable_reason(node.host, node.ports[name], datagrams=port.has_datagrams)
            ) is not None:
                problems.append(problem)
            else:
                free += 1
    if problems:
        yield Finding("ports", "failure", "; ".join(problems) + "; free it or choose others with --port-base")
    else:
        used = f", {ours} in use by this cluster" if ours else ""
        yield Finding("ports", "ok", f"{free} free from {state.port_base} on{used}")


def _check_standard_ports(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    if state is None or state.ports is None:
        return
    conflicts = list(find_standard_port_conflicts(directory, state, cluster_nodes(state)))
    yield from (Finding("standard ports", "failure", conflict) for conflict in conflicts)
    if not conflicts:
        ports = (f"{each.name} {each.number}" for service in state.services for each in standard_ports(state, service))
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
    while not root.exists():  # ends at the root
        root = root.parent
    if (problem := _unwritable_reason(root)) is not None:
        yield Finding("data directory", "failure", f"{root} {problem}; choose another with --data-dir")
        return
    yield Finding("data directory", "ok", f"{directory.root} is writable")
    systems = {root.stat().st_dev: (root, list[str]())}
    if state is not None:
        for node in state.nodes:
            path = directory.data_path(node)
            if not path.exists():
                continue
            if (problem := _unwritable_reason(path)) is not None:
                yield Finding("data directory", "failure", f"{path} {problem}", (node,))
            else:
                systems.setdefault(path.stat().st_dev, (path, []))[1].append(node)
    for path, nodes in systems.values():
        yield from (replace(finding, nodes=tuple(nodes)) for finding in _check_file_system(path))


def _unwritable_reason(place: Path) -> str | None:
    try:
        with tempfile.TemporaryFile(dir=place):
            return None
    except OSError as error:
        return f"cannot be written: {error.strerror}"


def _check_file_system(place: Path) -> Iterator[Finding]:
    usage = shutil.disk_usage(place)
    free = usage.free
    kept = DiskSection().reserved_bytes(usage.total)
    text = f"{free / (1 << 30):.1f} GiB free on {place}"
    if free < max(kept, FREE_BYTES_GOOD):
        text += f"; writes are refused below {kept / (1 << 30):.1f} GiB (see the [disk] settings)"
    yield Finding("disk space", _free_space_severity(free, FREE_BYTES_MIN, FREE_BYTES_GOOD), text)
    inodes = os.statvfs(place)
    if inodes.f_files:  # some file systems have no fixed number
        level = _free_space_severity(inodes.f_favail, FREE_INODES_MIN, FREE_INODES_GOOD)
        yield Finding("disk inodes", level, f"{inodes.f_favail} free inodes on {place}")
    try:
        median_ms, worst_ms = measure_fsync_latency_ms(place)
    except OSError as error:
        yield Finding("disk sync", "failure", f"a sync on {place} fails: {error.strerror}")
        return
    level = "ok" if median_ms <= SYNC_MS_GOOD else "warning"
    slow = "" if level == "ok" else "; every write will wait this long, a local SSD takes about 1 ms"
    text = f"median {median_ms:.2f} ms, worst of {SYNC_COUNT} {worst_ms:.2f} ms on {place}{slow}"
    yield Finding("disk sync", level, text)


def _free_space_severity(free: int, least: int, good: int) -> str:
    if free < least:
        return "failure"
    if free < good:
        return "warning"
    return "ok"


def measure_fsync_latency_ms(place: Path) -> tuple[float, float]:
    """Returns the median and maximum time to append 4 KiB to a file and sync it. Raises OSError."""
    taken = []
    with tempfile.TemporaryFile(dir=place) as file:
        for _ in range(SYNC_COUNT):
            begun_s = time.perf_counter()
            file.write(b"\0" * SYNC_BYTES)
            file.flush()
            sync_file(file.fileno())
            taken.append((time.perf_counter() - begun_s) * 1000)
    return sorted(taken)[SYNC_COUNT // 2], max(taken)


def _check_clocks(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    """Compares each process's clock with the local one. Expiry of data, signatures and tokens depends on it."""
    if state is None:
        return
    ahead_s = {}
    for node in cluster_nodes(state):
        known = state.nodes[node.name]
        if known.pid is not None and is_alive(known.pid, known.start) and not is_process_suspended(known.pid):
            with suppress(Unreachable, KeyError, ValueError, TypeError):
                answer = admin_request(node.host, node.ports["admin"], "/healthz", tls=node.client_certificate)
                ahead_s[node.name] = parsedate_to_datetime(answer.headers["date"]).timestamp() - time.time()
    if wrong := {name: each for name, each in ahead_s.items() if abs(each) > CLOCK_S_GOOD}:
        text = ", ".join(f"{name} {abs(s):,.0f} s {'ahead' if s > 0 else 'behind'}" for name, s in wrong.items())
        yield Finding("clocks", "warning", f"{text}; data may expire early or late", tuple(wrong))
    elif ahead_s:
        yield Finding("clocks", "ok", f"{len(ahead_s)} processes agree with this machine's clock")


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
            answer = connection.recv(1024)
    except OSError as error:
        yield Finding(name, "warning", f"{path}: {error.strerror or error}; needed for `docker compose up` only")
        return
    if answer.startswith(b"HTTP/1.") and b" 200 " in answer.split(b"\r\n")[0]:
        yield Finding(name, "ok", path)
    else:
        yield Finding(name, "warning", f"{path} responds, but is not a Docker engine")


def _check_client_tools(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    for program, source in (("etcdctl", "Debian's package etcd-client"), ("dig", "Debian's package bind9-dnsutils")):
        found = shutil.which(program)
        if found is None:
            yield Finding(program, "warning", f"not found; install {source}")
        else:
            yield Finding(program, "ok", found)


def _check_installations(directory: ClusterDirectory, state: ClusterState | None) -> Iterator[Finding]:
    for service in (name for name, spec in SERVICES.items() if spec.runs_external_server):
        try:
            yield Finding(service, "ok", check_installation(directory, state, service, f"{service}-1"))
        except OperatorError as error:
            yield Finding(service, "failure" if state and service in state.services else "warning", str(error))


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
