"""Runs the parsed commands of a connection in order, and sends their replies in the same order."""

import asyncio
import logging
from abc import ABC, abstractmethod
from functools import partial

from cluster.pipeline import CANCELLED, Outcome
from services.cache.commands.table import Argv, BlockOnKeys, lookup_command
from services.cache.dispatch.cluster_mode import SlotArrived
from services.cache.dispatch.session import Session
from services.cache.node import Node
from services.cache.protocol.reader import CommandReader, are_strings
from services.cache.protocol.reply import CommandError, EncodedReply, Reply
from services.cache.protocol.writer import LARGE_BYTES, encode_error, encode_reply, write_parts
from services.cache.requests.injection import ConnectionFaults
from services.cache.requests.recorder import RequestRecorder
from services.cache.server.command_gate import CommandGate
from services.cache.server.connection_state import (
    FINISHED_STATES,
    READY,
    SUSPENDED,
    TRANSITIONS,
    Event,
    InvalidTransition,
    State,
)
from services.cache.server.output import OutputBuffer

TIME_SLICE_S = 0.002
"""The time in seconds for which one client's commands run before the server serves other clients."""
SLICE_REPLY_BYTES = 1 << 20
"""The total reply size in bytes above which a connection's time slice ends early."""
CLOCK_INTERVAL_COMMANDS = 32
"""The number of commands between checks of whether a client has used up its TIME_SLICE_S."""
FAST_PATH_BATCH_MAX = 64
"""The maximum number of commands in a fast-path batch, and the number of commands between timed batches."""
COMMAND_FAILED = "ERR the command failed; the log of this process says why"

_log = logging.getLogger(__name__)


class CommandRunner(ABC):
    """The command loop of a connection; the base class of `Connection`, which decides when the loop runs."""

    _session: Session
    _output: OutputBuffer
    _faults: ConnectionFaults
    """The fault injection state, which `_get_recorder` creates together with `_recorder`."""

    def __init__(self, node: Node, gate: CommandGate) -> None:
        self.state = State.READY
        self._node = node
        self._gate = gate
        self._statistics = node.keyspace.statistics
        self._requests = node.requests
        self._pipeline = node.requests.pipeline
        self._recorder: RequestRecorder | None = None
        """The connection's requests, or None until it runs a command while the pipeline is active."""
        self._lost_outcome: Outcome = CANCELLED
        """The outcome of the requests that get no reply because the connection closes."""
        self._reader = CommandReader(partial(node.settings.get_int, "proto-max-bulk-len"))
        self._pending_commands: list[list[bytes]] = []
        self._is_gated = False
        """Whether the connection is waiting until replication has capacity for more commands."""
        self._blocked_reply: asyncio.Future[Reply] | None = None
        """The future reply of the blocked or postponed command, or None. Later commands wait for it."""
        self._deferred_pushes: list[bytes] | None = None
        """The running command's messages to its own client, sent after its reply; None if no command runs."""

    def _transition(self, event: Event) -> None:
        try:
            self.state = TRANSITIONS[event][self.state]
        except KeyError:
            raise InvalidTransition(f"{event} in the state {self.state}") from None

    @abstractmethod
    def fail(self) -> None: ...

    @abstractmethod
    def _schedule_next_step(self) -> None: ...

    @abstractmethod
    def _run_next_slice(self) -> None: ...

    @abstractmethod
    def _on_gate_opened(self) -> None: ...

    @abstractmethod
    def _drop_input(self) -> None: ...

    # ---- commands

    def _run_commands(self) -> None:
        """Runs parsed commands until one of them blocks or the connection's event-loop time slice ends.

        The steps are inline because this loop runs for every request.
        """
        gate = self._gate
        session = self._session
        modes = session.modes
        node = self._node
        if not gate.is_open:
            self.fail()  # A write might never reach the replicas.
            return
        if not gate.has_capacity:
            self._is_gated = True
            self._transition(SUSPENDED)
            gate.call_when_capacity_available(self._on_gate_opened)
            return
        keyspace = node.keyspace
        clock = node.clock.monotonic_s
        commands = self._pending_commands
        served = keyspace.served_shards
        replies: list[bytes] = []
        deferred_pushes = self._deferred_pushes = []
        position = 0
        count = len(commands)
        check_at = CLOCK_INTERVAL_COMMANDS
        keyspace.update_time()
        session.used_s = clock()
        session.reply_bytes = 0
        while position < count:
            argv = commands[position]
            name = argv[0]
            fast_path = None
            if type(name) is bytes:
                if modes.is_plain:
                    fast_path = node.fast_paths.get(name)
                elif modes.restricted_user is not None and name in modes.restricted_user.fast_paths:
                    fast_path = node.fast_paths.get(name)
                    if fast_path is not None:
                        # A restricted user has its own handler, and shares the command's statistics.
                        _, usage = fast_path
                        fast_path = modes.restricted_user.fast_paths[name], usage
            done = 0
            if fast_path is not None:
                run, usage = fast_path
                is_timed = usage.timed * FAST_PATH_BATCH_MAX <= usage.calls
                began_s = clock() if is_timed else 0.0
                calls = commands[position : position + FAST_PATH_BATCH_MAX]
                if served is not None:
                    calls = keyspace.locally_served_prefix(session.database, calls)
                done = run(session, calls, replies) if calls else 0
                if done and began_s:
                    usage.record_duration((clock() - began_s) * 1e6 / done)
                usage.calls += done
                position += done
            if not done:
                position += 1
                if keyspace.effects:  # WAIT must count the fast paths' writes, and a slow script must not delay them.
                    node.flush_effects()
                if self._pipeline.is_active:
                    self._run_recorded_command(session, argv, replies)
                else:
                    self._run_general_command(session, argv, replies)
                if deferred_pushes:
                    replies += deferred_pushes
                    deferred_pushes.clear()
                if self._blocked_reply is not None or session.close_after_reply or self.state in FINISHED_STATES:
                    break
            if session.reply_bytes > SLICE_REPLY_BYTES:
                break
            if position >= check_at:
                check_at = position + CLOCK_INTERVAL_COMMANDS
                if clock() > session.used_s + TIME_SLICE_S:
                    break
        del commands[:position]
        if keyspace.effects:
            node.flush_effects()
        self._deferred_pushes = None
        if deferred_pushes:
            replies += deferred_pushes
        statistics = self._statistics
        output = self._output
        reader = self._reader
        statistics.commands += position
        session.commands += position
        if session.cluster is not None:
            statistics.cluster_commands += position
        if session.reply_bytes > SLICE_REPLY_BYTES:
            statistics.sent_bytes += sum(map(len, replies))
            output.send_parts(replies)
        elif replies:
            data = b"".join(replies)
            statistics.sent_bytes += len(data)
            output.send(data)
        # In the usual case, all commands were answered and the connection only has to wait for more input.
        is_answered = not commands and replies and self.state is READY
        if not is_answered or output.is_congested or reader.fault or reader.is_unauthenticated:
            if commands is not self._pending_commands and self._pipeline.is_active:  # A command dropped the input.
                self._get_recorder().drop(commands, self._lost_outcome)
            self._schedule_next_step()

    def _run_general_command(self, session: Session, argv: list[bytes], replies: list[bytes]) -> None:
        """Runs a command that has no fast path, and appends its reply."""
        try:
            if not are_strings(argv):
                session.close_after_reply = True
                argv = []
                raise CommandError("ERR Protocol error: expected '$'")
            node = self._node
            if session.cluster is not None:
                session.cluster.is_informed = False
                reply = node.run(session, argv)
            else:
                reply = node.run_locally(session, argv)
            if type(reply) is bytes and len(reply) < LARGE_BYTES:
                replies.append(b"$%d\r\n%b\r\n" % (len(reply), reply))
                session.reply_bytes += len(reply)
            elif type(reply) is int:
                replies.append(b":%d\r\n" % reply)
            elif type(reply) is BlockOnKeys:
                self._await_reply(argv, node.block(session, argv, reply))
                session.commands -= 1  # It counts when it has finished.
            else:
                session.reply_bytes += write_parts(reply, session.protocol, replies)  # type: ignore[arg-type]
        except CommandError as error:
            self._statistics.count_error(error)
            self._requests.report_error(session, argv, str(error))
            replies.append(encode_error(error))
        except Exception:  # noqa: BLE001  # One failed command must not end the connection.
            _log.exception("a command failed", extra={"command": argv[0][:64].decode("latin-1")})
            self._requests.report_error(session, argv, COMMAND_FAILED)
            replies.append(encode_error(CommandError(COMMAND_FAILED)))
        if session.close_after_reply:
            self._transition(SUSPENDED)

    def _await_reply(self, argv: Argv, reply: "asyncio.Future[Reply]") -> None:
        self._blocked_reply = reply
        self._transition(SUSPENDED)
        reply.add_done_callback(partial(self._on_unblocked, argv))

    def _on_unblocked(self, argv: Argv, future: "asyncio.Future[Reply]") -> None:
        session = self._session
        self._blocked_reply = None
        if session.request is None and self._pipeline.is_active:  # It became active while the command was blocked.
            self._get_recorder().begin(argv).started_s = session.used_s
        if session.request is not None:
            session.request.is_long_poll = _is_blocking_command(argv)
        must_restart = not future.cancelled() and isinstance(future.exception(), SlotArrived)
        if future.cancelled() or (must_restart and self.state in FINISHED_STATES):
            self._requests.report_outcome(argv, self._lost_outcome)
            if session.request is not None:
                self._get_recorder().abandon(self._lost_outcome)
            self._drop_input()
        elif must_restart:
            self._await_reply(argv, self._faults.restart(argv))
        else:
            session.commands += 1
            self._send_late_reply(argv, future)
        self._schedule_next_step()

    def _send_late_reply(self, argv: Argv, future: "asyncio.Future[Reply]") -> None:
        session = self._session
        error = future.exception()
        if error is None:
            reply = future.result()
            if type(reply) is EncodedReply and session.cluster is not None and reply.startswith(b"-"):
                message = reply[1:-2].decode(errors="replace")  # The primary's reply to a forwarded command.
                self._requests.report_error(session, argv, message)
            data = encode_reply(reply, session.protocol)
        else:
            reply_error = error if isinstance(error, CommandError) else CommandError("ERR the command failed")
            self._statistics.count_error(reply_error)
            self._requests.report_error(session, argv, str(reply_error))
            data = encode_error(reply_error)
        replies = [data]
        if session.request is None or self._faults.after_command(argv, replies, 0):
            self._send(replies[0])

    def _send(self, data: bytes) -> None:
        if data and self.state not in FINISHED_STATES:
            self._statistics.sent_bytes += len(data)
            self._output.send(data)

    # ---- the request pipeline

    def _get_recorder(self) -> RequestRecorder:
        if self._recorder is None:
            self._recorder = recorder = RequestRecorder(self._session, self._output)
            self._faults = ConnectionFaults(self._node, self._session, recorder, self._output, self._gate, self._resume)
        return self._recorder

    def _run_recorded_command(self, session: Session, argv: list[bytes], replies: list[bytes]) -> None:
        self._get_recorder()
        faults = self._faults
        start = len(replies)
        if faults.before_command(argv, replies):
            self._run_general_command(session, argv, replies)
            if self._blocked_reply is None:
                keeps_reply = faults.after_command(argv, replies, start)
                if not keeps_reply and self._deferred_pushes:
                    self._deferred_pushes.clear()
        elif faults.postponed is not None:
            self._await_reply(argv, faults.postponed)
        # `_schedule_next_step` then runs after the replies are sent, and finishes the requests.
        self._transition(SUSPENDED)

    def _resume(self, argv: Argv) -> None:
        """Runs a command that a fault rule has postponed."""
        self._blocked_reply = None
        self._pending_commands.insert(0, list(argv))
        self._run_next_slice()


def _is_blocking_command(argv: Argv) -> bool:
    command = lookup_command(argv)
    return command is not None and "blocking" in command.flags
