"""`orrery run`: runs a command against a temporary cluster.

The cluster belongs to a controller process (`orrery.testing.controller`), which deletes it even if this process is
killed. The command stays in this process group, so it shares the terminal, Ctrl-C and Ctrl-Z with its caller.
"""

import argparse
import errno
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from types import FrameType
from typing import TYPE_CHECKING, Any

from orrery.cli.cluster_arguments import add_cluster_arguments, add_http_argument
from orrery.project.controller_process import ControllerProcess
from orrery.project.private_hosts import acquire_hosts_privilege
from orrery.project.terraform import terraform_variables
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.real.command_processes import Role, assign_role
from runtime.terminal import print_error

if TYPE_CHECKING:
    from orrery.explore.replay import Replay

FORWARDED = (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1, signal.SIGUSR2)
_KEYBOARD_SIGNALS = (signal.SIGINT, signal.SIGQUIT)
NOT_EXECUTABLE = 126
NOT_FOUND = 127
SIGNAL_BASE = 128
"""A shell reports the death of a process by signal N as the exit code SIGNAL_BASE + N."""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery run`."""
    command.usage = "orrery run [OPTION ...] -- COMMAND [ARGUMENT ...]"
    command.epilog = "Options default to those in orrery.toml, and the profile to small."
    add_cluster_arguments(command)
    add_http_argument(command)
    command.add_argument(
        "--fault",
        metavar="RULE",
        dest="faults",
        action="append",
        default=[],
        help="a fault rule, such as 'redis:INCR*#1 drop-response'; under pytest, it applies to each test's body;"
        " repeatable",
    )
    command.add_argument(
        "--test", metavar="NODE_ID", help="with --fault, run only this test of pytest or of a Node runner"
    )
    command.add_argument(
        "--from",
        metavar="NAME|PATH",
        dest="source",
        help="start with the data of a snapshot or a backup, and skip the seed steps",
    )
    command.add_argument(
        "--keep-on-failure", action="store_true", help="if the command fails, save a snapshot of the cluster's data"
    )
    command.add_argument("--console", action="store_true", help="serve the web console while the command runs")
    command.add_argument(
        "--requests", metavar="FILE", help="save the command's requests, for `orrery requests --file FILE --summary`"
    )
    command.add_argument("argv", nargs=argparse.REMAINDER, metavar="COMMAND", help="the command and its arguments")


def run(
    argv: list[str],
    faults: list[str],
    test: str | None,
    console: bool,
    requests: str | None,
    keep_on_failure: bool,
    **options: Any,
) -> int:
    """Starts the cluster, runs the command, deletes the cluster, and returns the command's exit code."""
    argv = argv[1:] if argv[:1] == ["--"] else argv
    if not argv:
        raise OperatorError("name the command to run, as in `orrery run -- npm test`", code=2)
    if test and not faults:
        raise OperatorError("--test needs --fault", code=2)
    _validate_rules(faults)
    if sys.stderr is None:  # A pipe to the controller would get the closed descriptor.
        descriptor = os.open(os.devnull, os.O_WRONLY)
        os.dup2(descriptor, 2)
        os.set_inheritable(descriptor, descriptor == 2)
    acquire_hosts_privilege()
    saver = None
    if requests is not None:
        from orrery.requests.saved_log import LogSaver

        saver = LogSaver(requests)
    for number in FORWARDED:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, _exit_on_signal)
    controller = ControllerProcess()
    try:
        environment = controller.start_cluster(console=console, saves_requests=saver is not None, **options)
        if saver is not None:
            saver.start(ClusterDirectory(controller.data_dir))
        environment |= terraform_variables(argv, environment)
        if faults:
            from orrery.explore.replay import Replay

            with closing(Replay(controller.data_dir, faults, test or "")) as replay:
                code = _run_command(argv, replay.environment(environment), controller, replay)
                replay.print_hits()
        else:
            code = _run_command(argv, environment, controller, None)
        if saver is not None:
            saver.save(ClusterDirectory(controller.data_dir))
        if code:
            _print_failed_requests(controller)
        if keep_on_failure and code not in (0, SIGNAL_BASE + signal.SIGINT):
            from orrery.snapshots.failed_run import keep_failed_run

            signal.pthread_sigmask(signal.SIG_UNBLOCK, FORWARDED)
            with suppress(OperatorError):  # The save reports the nodes that remain down.
                controller.request("heal")
            keep_failed_run(ClusterDirectory(controller.data_dir), argv)
        return code
    finally:
        signal.pthread_sigmask(signal.SIG_BLOCK, FORWARDED)
        controller.close()


def _validate_rules(rules: Sequence[str]) -> None:
    for text in rules:
        from cluster.pipeline.faults.rule import Rule

        try:
            Rule.parse(text)
        except ValueError as error:
            raise OperatorError(f"--fault {text!r}: {error}", code=2) from error


def _exit_on_signal(number: int, frame: FrameType | None) -> None:
    raise SystemExit(SIGNAL_BASE + number)


def _run_command(
    argv: Sequence[str], environment: Mapping[str, str], controller: ControllerProcess, replay: "Replay | None"
) -> int:
    """Runs the command and forwards signals to it. Returns its exit code as a shell would."""
    awaited = {*FORWARDED, signal.SIGCHLD}
    signal.signal(signal.SIGCHLD, lambda *_: None)  # macOS discards a blocked signal that has no handler.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
    try:
        process = _start_command(argv, environment, mask, ClusterDirectory(controller.data_dir))
    except OSError as error:
        is_missing = isinstance(error, FileNotFoundError)
        print_error(f"{argv[0]}: {'command not found' if is_missing else error.strerror}")
        return NOT_FOUND if is_missing else NOT_EXECUTABLE
    controller.notify("watch_command", pid=process.pid)
    if replay is not None:
        replay.serve(process.kill)  # Its thread inherits the blocked signals.
    while (code := process.poll()) is None:
        number, is_from_terminal = _wait_for_signal(awaited)
        # The terminal has also signalled the command, and many programs skip their cleanup after a second Ctrl-C.
        is_already_delivered = is_from_terminal and number in _KEYBOARD_SIGNALS
        if number != signal.SIGCHLD and not is_already_delivered:
            process.send_signal(number)
        if number == signal.SIGINT and replay is not None:
            replay.on_interrupt()
    return code if code >= 0 else SIGNAL_BASE - code


def _start_command(
    argv: Sequence[str], environment: Mapping[str, str], mask: Iterable[int], directory: ClusterDirectory
) -> "subprocess.Popen[bytes]":
    """Starts a command with a signal mask. As in execvp(3), a script without a shebang line runs in /bin/sh."""

    def prepare_process() -> None:
        # A fast command could send its first request before the controller has assigned this role.
        assign_role(directory.processes_dir, os.getpid(), Role.COMMAND)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def start(arguments: Sequence[str]) -> "subprocess.Popen[bytes]":
        return subprocess.Popen(
            arguments,
            env=environment,
            close_fds=False,  # Such as those of make's job server.
            preexec_fn=prepare_process,  # noqa: PLW1509 - it needs no lock of the relay's threads
        )

    try:
        return start(argv)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
        path = shutil.which(argv[0], path=environment.get("PATH")) or argv[0]
        with Path(path).open("rb") as script:
            if b"\0" in script.readline(256):  # It is a program for another machine.
                raise
        return start(["/bin/sh", script.name, *argv[1:]])


def _wait_for_signal(numbers: set[signal.Signals]) -> tuple[int, bool]:
    """Returns the next signal, and whether the terminal sent it."""
    if hasattr(signal, "sigwaitinfo"):
        received = signal.sigwaitinfo(numbers)
        return received.si_signo, received.si_code > 0  # The codes of kill(2) and sigqueue(3) are not positive.
    number = signal.sigwait(numbers)
    with suppress(OSError):
        return number, os.tcgetpgrp(0) == os.getpgrp()
    return number, False


def _print_failed_requests(controller: ControllerProcess) -> None:
    with suppress(OperatorError):
        if lines := controller.request("failed_requests"):
            print_error(
                "\n  ".join(["the last requests that had an error, which the command may have expected:", *lines])
            )
