"""Keeps the event loop running during a slow script.

Commands that may run scripts run in a greenlet. After busy-reply-threshold, the script yields to the event loop at
intervals, so the node keeps sending heartbeats and replies BUSY to other clients. Until the command ends, no other
client reads or changes a key, and no effects are replicated.
"""

import asyncio
import logging
from collections.abc import Mapping
from functools import wraps
from time import thread_time  # noqa: TID251 (virtual time stands still while a script runs)
from weakref import WeakKeyDictionary

from greenlet import getcurrent, greenlet

from services.cache.commands.table import COMMANDS, Argv, BlockOnKeys, Command, Handler
from services.cache.dispatch.session import Session
from services.cache.protocol.reply import CommandError, Reply
from services.cache.scripts.interpreter import Interpreter

PROCESSOR_S_MAX = 60.0
"""Maximum CPU seconds for a script, counted from its first yield to the event loop. It is then aborted."""

_SCRIPT_COMMANDS = frozenset(b"EVAL EVALSHA EVAL_RO EVALSHA_RO FCALL FCALL_RO".split())
_log = logging.getLogger(__name__)


class ScriptWorker(greenlet):
    """A reusable greenlet that runs script commands one at a time, to avoid creating one per command."""

    def __init__(self) -> None:
        super().__init__(self._run_commands)
        self.command: tuple[Handler, Session, Argv] | None = None
        """The command that the next `resume` starts. It is None once the command has started."""
        self.reply: Reply | BlockOnKeys | Exception = None
        """The result of the command that has just ended, until `resume` takes it."""

    def resume(self) -> "Reply | BlockOnKeys | Interpreter":
        """Resumes the command. Returns its reply, or the interpreter of its script if the script yields.

        Raises the command's exception.
        """
        script: Interpreter | None = self.switch()
        if script is not None:
            return script
        reply, self.reply = self.reply, None
        if isinstance(reply, Exception):
            raise reply
        return reply

    def _run_commands(self) -> None:
        event_loop = self.parent
        assert event_loop is not None
        while self.command is not None:
            run, session, argv = self.command
            self.command = None
            try:
                self.reply = run(session, argv)
            except Exception as error:  # noqa: BLE001  # `resume` raises it.
                self.reply = error
            del run, session, argv
            event_loop.switch(None)


_workers: "WeakKeyDictionary[object, ScriptWorker]" = WeakKeyDictionary()


def may_run_long(run: Handler) -> Handler:
    """Decorates EVAL, FCALL or EXEC: evicts keys beforehand, and lets slow scripts yield to the event loop."""

    @wraps(run)
    def wrapper(session: Session, argv: Argv) -> "Reply | BlockOnKeys":
        queued = session.modes.queued
        node = session.node
        memory = session.keyspace.memory
        if memory is not None and session.may_wait and node.is_primary:
            memory.evict_if_full()  # No key is evicted during the script or transaction.
        if queued is not None:
            queued_names = [queued_argv[0].upper() for queued_argv in queued]
            if _SCRIPT_COMMANDS.isdisjoint(queued_names):
                return run(session, argv)
        if getcurrent().parent is not None:  # Inside a transaction, which already runs in the worker.
            return run(session, argv)
        worker = _workers.get(node)
        if worker is None:
            worker = _workers[node] = ScriptWorker()
        worker.command = run, session, argv
        reply = worker.resume()
        if not isinstance(reply, Interpreter):
            return reply
        node.busy_script = BusyScript(session, argv, worker, reply)
        return BlockOnKeys((), 0)

    return wrapper


class BusyScript:
    """A command whose script has taken longer than busy-reply-threshold."""

    def __init__(self, session: Session, argv: Argv, worker: ScriptWorker, script: Interpreter) -> None:
        self._session = session
        self._words = argv
        self._worker = worker
        self._script = script
        self._now_ms = session.keyspace.now_ms
        """The keyspace time in milliseconds, which is frozen while the script runs."""
        self._cpu_s = 0.0
        self._may_wait = session.may_wait
        """The session's `may_wait`, which is restored whenever the command resumes."""
        session.may_wait = True  # The client of a transaction waits for it, too.
        session.node.guard.set_admission_filter(self._reject_while_busy)
        asyncio.get_running_loop().call_soon(self._resume)

    @property
    def _elapsed_s(self) -> float:
        return self._session.node.clock.monotonic_s() - self._session.used_s

    def describe(self) -> Mapping[bytes, Reply]:
        return {
            b"name": self._script.invocation.name,
            b"command": self._words,
            b"duration_ms": int(self._elapsed_s * 1000),
        }

    def kill(self, kind: str) -> None:
        """Aborts the script when it resumes, and rolls back its writes. Raises CommandError."""
        if kind != self._script.kind:
            raise CommandError(self._busy_message)
        if not self._script.invocation.can_roll_back:
            raise CommandError(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait "
                "the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command."
            )
        self._script.invocation.abort_reason = f"ERR Script killed by user with {kind} KILL.".encode()

    def abort(self, reason: bytes = b"this node no longer serves these keys") -> None:
        """Aborts the command immediately."""
        while self._session.node.busy_script is self and getcurrent() is not self._worker:
            self._script.invocation.abort_reason = b"ERR Script ended: " + reason
            self._resume()

    def _resume(self) -> None:
        """Runs the command until it yields or ends."""
        node = self._session.node
        session = self._session
        if node.busy_script is not self:
            return
        if self._cpu_s > PROCESSOR_S_MAX:
            self._script.invocation.abort_reason = (
                b"ERR Script ended: it has used %d s of processor time" % PROCESSOR_S_MAX
            )
        node.keyspace.now_ms = self._now_ms
        node.tracker.current_client = session
        session.may_wait = self._may_wait
        began_s = thread_time()
        try:
            reply = self._worker.resume()
        except CommandError as error:
            reply = error
        except Exception:  # noqa: BLE001  # The node keeps serving other clients.
            _log.exception("a command with scripts failed")
            reply = CommandError("ERR the command failed; see this node's log")
        finally:
            node.tracker.current_client = None
            self._cpu_s += thread_time() - began_s
        if isinstance(reply, Interpreter):
            self._script = reply
            asyncio.get_running_loop().call_soon(self._resume)
        else:
            node.guard.set_admission_filter(None)
            node.busy_script = None
            node.finish_async_command(session, self._words, reply, self._elapsed_s)  # type: ignore[arg-type]  # None of these waits.

    @property
    def _busy_message(self) -> str:
        return f"BUSY Redis is busy running a script. You can only call {self._script.kind} KILL or SHUTDOWN NOSAVE."

    def _reject_while_busy(self, session: Session, command: Command, _: Argv) -> None:
        is_script_call = getcurrent() is self._worker
        if "allow_busy" in command.flags or session.modes.user is None or is_script_call:
            return
        session.keyspace.statistics.usages[command.name].rejected += 1
        if command.name == "exec" and session.modes.queued is not None:
            session.node.execute(session, COMMANDS[b"DISCARD"], [b"DISCARD"])
            raise CommandError(f"EXECABORT Transaction discarded because of: {self._busy_message}")
        raise CommandError(self._busy_message)
