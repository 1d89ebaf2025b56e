"""The actions behind the console's buttons. Each corresponds to an `orrery` command, which it reports."""

import asyncio
import sys
from typing import Literal

import msgspec

from net.http import HttpError
from orrery.chaos import faults
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.decode_errors import DECODE_ERRORS

RUNNING_MAX = 8
OUTPUT_BYTES_MAX = 16 * 1024


class Action(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A cluster operation, such as `kill` or `heal`, that the user requests with a button in the console."""

    command: Literal["kill", "stop", "start", "pause", "resume", "partition", "heal"]
    nodes: list[str] = []
    """The names of the target nodes. `partition` isolates one node from all others, or several from each other."""
    one_way: bool = False
    """Whether `partition` drops only the first node's outgoing traffic."""

    @property
    def command_line(self) -> str:
        words = ["orrery", self.command, *self.nodes]
        if self.one_way:
            words.append("--one-way")
        return " ".join(words)


class ActionOutcome(msgspec.Struct, frozen=True):
    """The result of an action."""

    command: str
    ok: bool
    problem: str


class ActionRunner:
    """Runs actions. The cluster directory's lock serializes those that change the cluster."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self._directory = directory
        self._running = 0

    async def run(self, body: bytes) -> ActionOutcome:
        """Runs the JSON-encoded Action in `body`. Raises HttpError."""
        try:
            action = msgspec.json.decode(body, type=Action)
        except DECODE_ERRORS as error:
            raise HttpError(400, str(error)) from error
        known = self._directory.require_state().nodes
        needs_nodes = action.command != "heal"  # `heal` applies to the whole cluster.
        has_nodes = bool(action.nodes)
        has_unknown_node = any(node not in known for node in action.nodes)
        if has_nodes != needs_nodes or has_unknown_node:
            raise HttpError(400, f"`nodes` must name some of: {', '.join(known)}")
        if self._running >= RUNNING_MAX:
            raise HttpError(429, "too many commands are running")
        self._running += 1
        try:
            if action.command == "start":
                problem = await self._start_nodes(action.nodes)
            else:
                problem = await asyncio.get_running_loop().run_in_executor(None, self._run_blocking, action)
        finally:
            self._running -= 1
        return ActionOutcome(action.command_line, not problem, problem)

    def _run_blocking(self, action: Action) -> str:
        """Runs an action. Returns the error message, or an empty string on success."""
        directory = self._directory
        nodes = action.nodes
        try:
            match action.command:
                case "kill" | "stop":
                    supervisor = Supervisor(directory)
                    with directory.locked():
                        if action.command == "stop":
                            supervisor.stop(directory.require_state(), nodes)
                        else:
                            for node in nodes:
                                supervisor.kill(node)
                case "pause":
                    faults.pause(directory, nodes)
                case "resume":
                    faults.resume(directory, nodes)
                case "partition":
                    faults.partition(directory, [[node] for node in nodes], one_way=action.one_way)
                case "heal":
                    faults.heal_partitions(directory)
                    faults.clear_rules(directory, directory.require_state())
        except OperatorError as error:
            return str(error)
        return ""

    async def _start_nodes(self, nodes: list[str]) -> str:
        """Runs `orrery start` in a subprocess: nodes are forked from a threadless parent that imported the service."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "orrery.main", "start", "--wait", "0", "--data-dir", str(self._directory.root)),
            *nodes,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output, _ = await process.communicate()
        return output[-OUTPUT_BYTES_MAX:].decode(errors="replace") if process.returncode else ""
