"""The output of `orrery up`: live progress on a terminal, and a summary that fits on one screen."""

import os
import re
import shlex
import sys
import time
from collections.abc import Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import Self

from cluster.deployment.catalog import SERVICES, default_services
from cluster.deployment.topology import Node, client_certificate
from cluster.deployment.variables import PASSWORD_SETTINGS
from cluster.spec import ExampleClient
from orrery.monitoring.status import DEV_MODE_NOTICE, StatusReport, StatusRow
from plugin.local.discovery import default_data_dir
from plugin.local.environment import chosen_value, client_environment
from plugin.local.nodes import cluster_nodes, node_with_stable_addresses
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import colourize, draw_transient_line, escape_unprintable, format_table

LINES_MAX = 29
"""Maximum number of lines in the cluster summary. In the foreground, `orrery up` prints one more."""
ADDRESSES_MAX = 2
"""Maximum number of addresses in a service's row."""
LOG_INTERVAL_S = 20.0
"""Interval in seconds at which a slow start logs its progress to stderr when there is no terminal."""
_FIXED_COMMAND_COUNT = 3
"""The number of commands that the summary always suggests: `env`, `status` and `down`."""
_CURL = ExampleClient(
    "curl", login='-u "root:$ORRERY_TOKEN"', tls="--proto-default https --cacert {ca} --cert {certificate} --key {key}"
)
_CLIENTS = [_CURL, *(spec.example_client for spec in SERVICES.values() if spec.example_client)]
"""The programs that need options. Others, such as etcdctl and aws, read their credentials from the environment."""


class StartProgress:
    """Shows one line of progress while a cluster starts, and erases it when the `with` block ends."""

    def __init__(self, state: ClusterState, names: Sequence[str] = ()) -> None:
        self._states = dict.fromkeys(names or state.nodes, "pending")
        self._is_live = sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
        self._drawn = ""
        self._log_due_s = time.monotonic() + LOG_INTERVAL_S

    def __enter__(self) -> Self:
        self._refresh()
        return self

    def __exit__(self, *_: object) -> None:
        self._draw("")

    def update(self, name: str, text: str, colour: str = "") -> None:
        if name in self._states:
            self._states[name] = escape_unprintable(text)
        self._refresh()

    def _refresh(self) -> None:
        waiting = [name for name, text in self._states.items() if text != "ready"]
        total = len(self._states)
        line = f"{total - len(waiting)} of {total} nodes are ready"
        if waiting:
            line += f"; {waiting[0]}: {self._states[waiting[0]]}"
        if self._is_live:
            self._draw(line)
        elif waiting and time.monotonic() > self._log_due_s:
            self._log_due_s = time.monotonic() + LOG_INTERVAL_S
            print(line, file=sys.stderr, flush=True)

    def _draw(self, line: str) -> None:
        if line != self._drawn:
            draw_transient_line(line, sys.stdout)
            self._drawn = line


def format_summary(
    directory: ClusterDirectory, state: ClusterState, report: StatusReport, console: str, headline: str
) -> str:
    """Returns the services, the console's address, and as many example commands as fit into LINES_MAX lines."""
    nodes = cluster_nodes(state)
    stable_nodes = []
    for name in state.services:
        service_nodes = [node for node in nodes if node.service.name == name]
        stable_nodes.append(node_with_stable_addresses(directory, state, service_nodes))
    variables = client_environment(directory, state)
    services = [
        (*_service_cells(node.service.name, report.rows), _client_addresses(node, variables)) for node in stable_nodes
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
    # A blank line precedes the heading only if it leaves room for one example of each default service.
    spaced_heading = ["", "Try:"]
    lines_needed = len(lines) + len(spaced_heading) + len(default_services()) + _FIXED_COMMAND_COUNT
    lines += spaced_heading if lines[-1] and lines_needed <= LINES_MAX else ["Try:"]
    is_default_directory = directory.root == Path(default_data_dir()).absolute()
    where = "" if is_default_directory else f" --data-dir {shlex.quote(str(directory.root))}"
    orrery = "orrery" if sys.argv[0].endswith(("main.py", "pytest")) else shlex.quote(sys.argv[0])
    examples = _example_commands(state, stable_nodes, LINES_MAX - len(lines) - _FIXED_COMMAND_COUNT)
    commands = [f'eval "$({orrery} env{where})"', *examples, f"{orrery} status{where}", f"{orrery} down{where}"]
    return "\n".join([*lines, *(f"  {colourize(command, 'cyan', sys.stdout)}" for command in commands)])


def _service_cells(service: str, rows: Sequence[StatusRow]) -> tuple[str, str, str]:
    rows = [row for row in rows if row.service == service]
    ready = sum(row.state == "running" for row in rows)
    leader = next((row.node for row in rows if row.role == "leader"), "-")
    return service, f"{ready}/{len(rows)}", leader


def _client_addresses(node: Node, variables: Mapping[str, str]) -> str:
    """Returns the addresses that `orrery env` gives the original systems' clients, or else the first endpoint."""
    protocols = {port.endpoint for port in node.service.standard_ports}
    names = [variable.name for variable in node.service.environment if variable.endpoint in protocols]
    first_addresses = [variables[name].partition(",")[0] for name in names if name in variables]
    addresses = list(dict.fromkeys(first_addresses))
    return " ".join(addresses[:ADDRESSES_MAX]) or next(iter(node.endpoints.values()))


def _example_commands(state: ClusterState, stable_nodes: Sequence[Node], count: int) -> list[str]:
    """Returns at most `count` commands. Every service gets its first example before any gets a second one."""
    examples_by_service = [_format_examples(node) for node in stable_nodes]
    by_priority = []
    for nth_examples in zip_longest(*examples_by_service):
        by_priority += [command for command in nth_examples if command is not None]
    metrics_command = f"curl {stable_nodes[0].endpoints['admin']}/metrics"
    chosen = [*by_priority, metrics_command][: max(0, count)]
    commands = []
    for examples in (*examples_by_service, [metrics_command]):
        commands += [command for command in examples if command in chosen]
    if state.users_keys_file:  # DNS clients are anonymous, so they see no services by default.
        commands = [command for command in commands if not command.startswith("dig ")]
    for client in _CLIENTS:
        commands = [_add_options(state, client, each, is_public=each == metrics_command) for each in commands]
    return commands


def _format_examples(node: Node) -> list[str]:
    return [example.format_map(node.endpoints) for example in node.service.examples]


def _add_options(state: ClusterState, client: ExampleClient, command: str, *, is_public: bool) -> str:
    """Returns `command` with the certificate and the credentials that the cluster requires of `client`."""
    words = [client.program]
    needs_login = not is_public
    if files := client_certificate(state.certificates):
        quoted_files = {name: shlex.quote(file) for name, file in files._asdict().items()}
        words.append(client.tls.format_map(quoted_files))
        needs_login &= not client.logs_in_with_certificate
    if state.users_keys_file:
        if needs_login:
            words.append(client.login)
    elif client.with_password and any(chosen_value(state, setting) for setting in PASSWORD_SETTINGS):
        pattern, replacement = client.with_password
        command = re.sub(pattern, replacement, command)
    return command.replace(f"{client.program} ", f"{' '.join(words)} ")
