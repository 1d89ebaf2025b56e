"""The output of `orrery up`: live progress on a terminal, and a summary that fits on one screen."""

import os
import re
import shlex
import shutil
import sys
import time
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Self

from cluster.deployment.catalog import default_services
from cluster.deployment.topology import Node, client_certificate
from orrery.monitoring.status import DEV_MODE_NOTICE, StatusReport, StatusRow
from plugin.local.discovery import default_data_dir
from plugin.local.environment import client_environment
from plugin.local.nodes import cluster_nodes, node_with_stable_addresses
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import colourize, escape_unprintable, format_table

LINES_MAX = 29
"""Maximum number of lines in the cluster summary. In the foreground, `orrery up` prints one more."""
ADDRESSES_MAX = 2
"""Maximum number of addresses in a service's row."""
LOG_INTERVAL_S = 20.0
"""Interval in seconds at which a slow start logs its progress to stderr when there is no terminal."""
_CACHE_PASSWORDS = ("cache.password", "cache.password_file")
_KAFKA_LOGIN = (
    '-X security.protocol=sasl_plaintext -X sasl.mechanism=PLAIN -X sasl.username=root -X "sasl.password=$ORRERY_TOKEN"'
)


class StartProgress:
    """Shows one line per service while a cluster starts, and erases the lines when the `with` block ends."""

    def __init__(self, state: ClusterState, names: Sequence[str] = ()) -> None:
        self._services = {name: state.nodes[name].service for name in names or state.nodes}
        self._states = dict.fromkeys(self._services, "pending")
        self._is_live = sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
        self._drawn: list[str] = []
        self._log_due_s = time.monotonic() + LOG_INTERVAL_S

    def __enter__(self) -> Self:
        self._refresh()
        return self

    def __exit__(self, *_: object) -> None:
        self._draw([])

    def update(self, name: str, text: str, colour: str = "") -> None:
        if name in self._states:
            self._states[name] = escape_unprintable(text)
        self._refresh()

    def _refresh(self) -> None:
        if self._is_live:
            self._draw([self._service_line(service) for service in dict.fromkeys(self._services.values())])
        elif time.monotonic() > self._log_due_s and (waiting := self._unready_nodes(list(self._states))):
            self._log_due_s = time.monotonic() + LOG_INTERVAL_S
            ready = f"{len(self._states) - len(waiting)} of {len(self._states)} nodes are ready"
            print(f"{ready}; {waiting[0]}: {self._states[waiting[0]]}", file=sys.stderr, flush=True)

    def _unready_nodes(self, names: Sequence[str]) -> list[str]:
        return [name for name in names if self._states[name] != "ready"]

    def _service_line(self, service: str) -> str:
        names = [name for name, its in self._services.items() if its == service]
        waiting = self._unready_nodes(names)
        line = f"{service:<10} {len(names) - len(waiting)}/{len(names)} ready"
        if not waiting:
            return colourize(line, "green", sys.stdout)
        # A line that wraps would throw off the cursor movement.
        return f"{line}  {waiting[0]}: {self._states[waiting[0]]}"[: shutil.get_terminal_size().columns - 1]

    def _draw(self, lines: list[str]) -> None:
        if lines != self._drawn:
            erase = f"\r\x1b[{len(self._drawn)}A\x1b[J" if self._drawn else ""
            print(erase + "".join(f"{line}\n" for line in lines), end="", flush=True)
            self._drawn = lines


def format_summary(
    directory: ClusterDirectory, state: ClusterState, report: StatusReport, console: str, headline: str
) -> str:
    """Returns the services, the console's address, and as many example commands as fit into LINES_MAX lines."""
    nodes = cluster_nodes(state)
    stable = [
        node_with_stable_addresses(directory, state, [n for n in nodes if n.service.name == name])
        for name in state.services
    ]
    variables = client_environment(directory, state)
    services = [
        (*_service_cells(node.service.name, report.rows), _client_addresses(node, variables)) for node in stable
    ]
    lines = [
        headline,
        "",
        *format_table(("SERVICE", "READY", "LEADER", "ADDRESS"), services, sys.stdout).splitlines(),
        "",
    ]
    if any(row.problem or row.notices for row in report.rows):
        lines.append("Some nodes report problems; see `orrery status`.")
    if state.dev:
        lines.append(DEV_MODE_NOTICE)
    if console:
        lines.append(f"Console: {colourize(console, 'cyan', sys.stdout)}")
    if console and state.certificates:
        from orrery.supervision.certificates import (  # A large library that most clusters do not need.
            BUNDLE_PASSWORD,
            CertificateAuthority,
        )

        bundle = CertificateAuthority(directory.certificates).write_pkcs12_bundle("client")
        lines.append("Browsers warn about the cluster's own certificate authority. Other pages need a certificate:")
        lines.append(f"import {bundle}, password {BUNDLE_PASSWORD.decode()}.")
    has_room = len(lines) + 2 + len(default_services()) + 3 <= LINES_MAX  # With an example for each default service.
    lines += ["", "Try:"] if lines[-1] and has_room else ["Try:"]
    where = (
        ""
        if directory.root == Path(default_data_dir()).absolute()
        else f" --data-dir {shlex.quote(str(directory.root))}"
    )
    orrery = "orrery" if sys.argv[0].endswith(("main.py", "pytest")) else shlex.quote(sys.argv[0])
    examples = _example_commands(state, stable, LINES_MAX - len(lines) - 3)
    commands = [f'eval "$({orrery} env{where})"', *examples, f"{orrery} status{where}", f"{orrery} down{where}"]
    return "\n".join([*lines, *(f"  {colourize(command, 'cyan', sys.stdout)}" for command in commands)])


def _service_cells(service: str, rows: Sequence[StatusRow]) -> tuple[str, str, str]:
    rows = [row for row in rows if row.service == service]
    ready = sum(row.state == "running" for row in rows)
    return service, f"{ready}/{len(rows)}", next((row.node for row in rows if row.role == "leader"), "-")


def _client_addresses(node: Node, variables: Mapping[str, str]) -> str:
    """Returns the addresses that `orrery env` gives the original systems' clients, or else the first endpoint."""
    protocols = {each.endpoint for each in node.service.standard_ports}
    names = [each.name for each in node.service.environment if each.endpoint in protocols]
    addresses = list(dict.fromkeys(variables[name].partition(",")[0] for name in names if name in variables))
    return " ".join(addresses[:ADDRESSES_MAX]) or next(iter(node.endpoints.values()))


def _example_commands(state: ClusterState, stable: Sequence[Node], count: int) -> list[str]:
    """Returns at most `count` commands. Every service gets its first example before any gets a second one."""
    groups = [[example.format_map(node.endpoints) for example in node.service.examples] for node in stable]
    ranked = [command for rank in zip_longest(*groups) for command in rank if command is not None]
    metrics = f"curl {stable[0].endpoints['admin']}/metrics"
    chosen = [*ranked, metrics][: max(0, count)]
    commands = [command for group in (*groups, [metrics]) for command in group if command in chosen]
    if not state.users_keys_file and any(map(state.settings.get("cache", {}).get, _CACHE_PASSWORDS)):
        commands = [
            re.sub(r"^redis-cli -u \S+", 'redis-cli --no-auth-warning -u "$REDIS_URL"', each) for each in commands
        ]
    if state.users_keys_file:
        # etcdctl and aws read their credentials from the environment, and Kafka accepts root's certificate.
        logins = {
            "curl": '-u "root:$ORRERY_TOKEN"',
            "redis-cli": '--user root --pass "$ORRERY_TOKEN" --no-auth-warning',
            **({} if state.certificates else {"kcat": _KAFKA_LOGIN}),
        }
        for program, added in logins.items():
            commands = [
                each if each == metrics else each.replace(f"{program} ", f"{program} {added} ") for each in commands
            ]
        # DNS clients are anonymous, so they see no services by default.
        commands = [command for command in commands if not command.startswith("dig ")]
    if (files := client_certificate(state.certificates)) is None:
        return commands
    tls = shlex.join(["--cacert", files.ca, "--cert", files.certificate, "--key", files.key])
    kafka = " ".join(f"-X ssl.{name}.location={shlex.quote(file)}" for name, file in files._asdict().items())
    options = {"curl": f"--proto-default https {tls}", "redis-cli": tls, "kcat": f"-X security.protocol=ssl {kafka}"}
    for program, added in options.items():
        commands = [command.replace(f"{program} ", f"{program} {added} ") for command in commands]
    return commands
