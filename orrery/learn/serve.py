"""`orrery learn serve`: runs the learner's code in a new, temporary cluster.

This process installs the code and forks every node. No setting, variable or file makes a node load code.
"""

import os
import re
import shlex
import shutil
import signal
import socket
import sys
import tempfile
import textwrap
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn

from cluster.deployment.catalog import SERVICES
from lab.learn.check import function_names
from lab.learn.lesson import Deployment, Lesson
from lab.learn.loader import CodeError, Source
from lab.learn.model import Code
from orrery.addresses.port_ranges import reserve_ports
from orrery.cli.logs import format_log_line
from orrery.learn.clients import running_clients
from orrery.learn.workspace import read_code, started_lessons
from orrery.supervision import fork_server, layout, processes
from orrery.supervision.keys import create_key_file
from orrery.supervision.processes import ChildProcess
from orrery.supervision.readiness import NodeFailed
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.terminal import print_error

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
PARENT_POLL_S = 0.2


def serve(names: Sequence[str]) -> int:
    """Runs the cluster until a signal arrives, and then deletes it."""
    lessons = [lesson for lesson in started_lessons(names) if lesson.deployment() is not None]
    if not lessons:
        raise OperatorError("this lesson runs only under `orrery learn check`", code=2)
    try:
        sources = [read_code(lesson) for lesson in lessons]
        deployments = list(map(_load_deployment, lessons, sources))
    except CodeError as error:
        raise OperatorError(str(error)) from error
    for number in STOP_SIGNALS:
        signal.signal(number, lambda *_: sys.exit(0))
    with (
        reserve_ports(layout.HOST, layout.PORT_SPAN) as port_base,
        tempfile.TemporaryDirectory(prefix="orrery-learn-") as root,
        _removed_if_killed(ClusterDirectory(root)),
    ):
        directory = ClusterDirectory(root)
        directory.create()
        supervisor = Supervisor(directory)
        state = _install(supervisor, port_base, deployments)
        try:
            with directory.locked():
                supervisor.start_all(state, lambda node, text, colour: None)
                listener = fork_server.listen(directory)
            with listener:
                _announce(directory, deployments, sources)
                with running_clients(deployments, client_variables_with_secrets(directory, state)):
                    _start_nodes_on_request(supervisor, listener, sources)
        except OperatorError as error:
            failure = error.__cause__
            if not isinstance(failure, NodeFailed):
                raise
            log = supervisor.log_tail(state, failure.node)
            raise OperatorError(_explain_failure(failure, log, sources)) from failure
        finally:
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            state = directory.load() or state
            supervisor.stop_console(state)
            supervisor.stop(state, list(state.nodes))


@contextmanager
def _removed_if_killed(directory: ClusterDirectory) -> Iterator[None]:
    """Forks a process that stops the nodes and deletes the directory if this process is killed in the block."""
    parent = os.getpid()

    def remove_when_orphaned() -> int:
        while os.getppid() == parent:
            time.sleep(PARENT_POLL_S)
        if state := directory.load():
            supervisor = Supervisor(directory)
            supervisor.stop_console(state)
            supervisor.stop(state, list(state.nodes))
        shutil.rmtree(directory.root)
        return 0

    watcher = processes.fork(remove_when_orphaned, Path(os.devnull), dict(os.environ), directory.root)
    try:
        yield
    finally:
        os.kill(watcher.pid, signal.SIGKILL)
        watcher.wait()


def _load_deployment(lesson: Lesson, source: Source) -> tuple[Deployment, Code]:
    """Returns the lesson's `serve.py` and the learner's code. Raises CodeError."""
    deployment = lesson.deployment()
    assert deployment is not None
    code = source.load(function_names(lesson.manifest.stages))
    print(f"Loaded {source.file}.", flush=True)
    return deployment, code


def _install(supervisor: Supervisor, port_base: int, deployments: Sequence[tuple[Deployment, Code]]) -> ClusterState:
    """Installs the code in this process, and returns the state of a cluster with the services that it needs."""
    services = [service for deployment, _ in deployments for service in deployment.SERVICES]
    state = supervisor.prepare_state(services, layout.HOST, port_base, None)
    for service in state.services:
        for secret in SERVICES[service].secrets:
            create_key_file(supervisor.directory.secrets / secret)
    for deployment, code in deployments:
        deployment.install(code)
        if hasattr(deployment, "configure"):
            deployment.configure(client_variables_with_secrets(supervisor.directory, state))
    return state


def _announce(
    directory: ClusterDirectory, deployments: Sequence[tuple[Deployment, Code]], sources: Sequence[Source]
) -> None:
    if any(deployment.SERVICES for deployment, _ in deployments):
        print("The cluster is ready. In another terminal, run:\n")
        print(f"    export ORRERY_DATA_DIR={shlex.quote(str(directory.root))}")
        print('    eval "$(orrery env)"')
    for source, (deployment, _) in zip(sources, deployments, strict=True):
        print(f"\nTo try {source.file}:\n")
        print(textwrap.indent(textwrap.dedent(deployment.USAGE).strip(), "    "))
    print("\nCtrl-C stops and deletes the cluster.", flush=True)


def _start_nodes_on_request(supervisor: Supervisor, listener: socket.socket, sources: Sequence[Source]) -> NoReturn:
    """Starts nodes for other commands, and reports nodes that fail."""

    def fork_node(name: str) -> ChildProcess:
        supervisor.children[name] = supervisor.fork_node(supervisor.directory.require_state(), name)
        return supervisor.children[name]

    while True:
        for name, child in list(supervisor.children.items()):
            exit_code = child.poll()
            if exit_code is None:
                continue
            del supervisor.children[name]
            if exit_code > 0:
                log = supervisor.log_tail(supervisor.directory.require_state(), name)
                failure = NodeFailed(name, f"{name} exited with code {exit_code}", log)
                print_error(_explain_failure(failure, log, sources))
        fork_server.handle_request(listener, fork_node)


def _explain_failure(failure: NodeFailed, log: Sequence[str], sources: Sequence[Source]) -> str:
    """Returns the message for a failed node, with the learner's line if a traceback in the log has one."""
    parts = [str(failure)]
    text = "\n".join(map(format_log_line, log))
    for source in sources:
        if lines := re.findall(rf'File "{re.escape(source.file)}", line (\d+)', text):
            innermost = int(lines[-1])
            parts.append(source.at_line(innermost, "this line raised an exception"))
    parts.append("Run `orrery learn check` to test your code.")
    return "\n\n".join(parts)
