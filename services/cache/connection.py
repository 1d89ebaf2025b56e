"""A client connection: reads commands, runs them in order, and sends their replies in the same order.

Input that arrives while the connection is busy is buffered without being parsed. `Connection._schedule_next_step`
chooses the next step:

| state | commands | reading, once INPUT_BYTES_MAX are buffered |
|---|---|---|
| its time slice ended, or the gate has no capacity | continue later | pauses |
| a command is blocked | continue after its reply | continues, so that a disconnect is noticed |
| the client does not read its replies | continue when it does | continues: it may be sending a long pipeline |
| the client has closed its end | all run, unless one blocks on a key | - |

`client-query-buffer-limit` bounds the input that is buffered in the second and third state.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Protocol, cast

from cluster.pipeline import CANCELLED, FAILED, Outcome
from runtime.open_files import connection_limit
from runtime.real.keepalive import set_keepalive
from services.cache.client_limits import ClientLimits
from services.cache.cluster_mode import SlotArrived
from services.cache.command_gate import CommandGate
from services.cache.commands.table import Argv, BlockOnKeys, lookup_command
from services.cache.node import Node
from services.cache.output import HELD_BYTES_MAX, OutputBuffer
from services.cache.protocol.reader import CommandReader, are_strings
from services.cache.protocol.writer import LARGE_BYTES, encode_error, encode_push, encode_reply, write_parts
from services.cache.reply import CommandError, EncodedReply, PushMessage, Reply
from services.cache.requests.injection import ConnectionFaults
from services.cache.requests.recorder import RequestRecorder
from services.cache.session import BufferStats, Session
from services.cache.topology import ClusterView

TIME_SLICE_S = 0.002
"""The time in seconds for which one client's commands run before the server serves other clients."""
SLICE_REPLY_BYTES = 1 << 20
"""The total reply size in bytes above which a connection's time slice ends early."""
CLOCK_INTERVAL_COMMANDS = 32
"""The number of commands between checks of whether a client has used up its TIME_SLICE_S."""
FAST_PATH_BATCH_MAX = 64
"""The maximum number of commands in a fast-path batch, and the number of commands between timed batches."""
INPUT_BYTES_MAX = 256 << 10
"""The buffered input size in bytes above which a connection stops reading, if it can be paused."""
SMALL_INPUT_BYTES = 4 << 10
"""Size in bytes below which buffered input chunks are merged, to bound their memory overhead."""
LINGER_S = 1.0
"""Seconds that a rejected client has to read the error reply before its connection is closed."""
ABANDONED_S_MAX = 10.0
"""The maximum seconds for which a command stays blocked after its client half-closes the connection."""
DROPPED_INPUT_BYTES_MAX = 64 << 10
"""The number of buffered bytes of a closing connection that are parsed to report their commands as not executed."""
COMMAND_FAILED = "ERR the command failed; the log of this process says why"
TOO_MANY_CLIENTS = b"-ERR max number of clients reached\r\n"

_log = logging.getLogger(__name__)


class AcceptingPort(Protocol):
    """The port that accepted a connection."""

    node: Node
    gate: CommandGate
    cluster: Callable[[], ClusterView | None]
    connections: "dict[Connection, None]"


class Connection(asyncio.Protocol):
    """A client's connection to a cache node."""

    _transport: asyncio.Transport
    _session: Session
    _output: OutputBuffer
    _limits: ClientLimits
    _faults: ConnectionFaults
    """The fault injection state, which `_get_recorder` creates together with `_recorder`."""

    def __init__(self, port: AcceptingPort) -> None:
        self._port = port
        self._node = port.node
        self._gate = port.gate
        self._statistics = port.node.keyspace.statistics
        self._requests = port.node.requests
        self._pipeline = port.node.requests.pipeline
        self._recorder: RequestRecorder | None = None
        """The connection's requests, or None until it runs a command while the pipeline is active."""
        self._lost_outcome: Outcome = CANCELLED
        """The outcome of the requests that get no reply because the connection closes."""
        self._reader = CommandReader(partial(port.node.settings.get_int, "proto-max-bulk-len"))
        self._pending_commands: list[list[bytes]] = []
        self._unparsed_input: deque[bytes] = deque()
        self._input_bytes = 0
        """The total size of `_unparsed_input`."""
        self._received_bytes = 0
        self._is_busy = False
        """Whether new input must be buffered instead of being run."""
        self._is_reading = True
        """Whether the transport is reading, that is, `_set_reading` has not paused it."""
        self._next_slice: asyncio.Handle | None = None
        """The scheduled call of `_run_next_slice`, or None."""
        self._is_gated = False
        """Whether the connection is waiting until replication has capacity for more commands."""
        self._blocked_reply: asyncio.Future[Reply] | None = None
        """The future reply of the blocked or postponed command, or None. Later commands wait for it."""
        self._drained: asyncio.Future[None] | None = None
        """A future that `_send_and_drain` awaits until the output buffer has drained, or None."""
        self._deferred_pushes: list[bytes] | None = None
        """The running command's messages to its own client, sent after its reply; None if no command runs."""
        self._has_input_ended = False
        """Whether no more input is accepted. The connection closes when the buffered commands are answered."""
        self._is_disconnected = False
        """Whether the transport has reported the loss of the connection. Buffered commands may still run."""
        self._is_finished = False
        """Whether the connection is done with commands and replies. It is unregistered once it is also disconnected."""

    # ---- transport events

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        node = self._node
        self._output = OutputBuffer(self._transport, self._gate, self._schedule_next_step)
        self._session = session = Session(
            node, node.next_client_id(), socket_address(transport, "peername"), self._send_push_message
        )
        self._limits = ClientLimits(session, self._output)
        if len(node.sessions) >= connection_limit(node.settings.get_int("maxclients")):
            self._reject_over_maxclients()
            return
        set_keepalive(transport, node.settings.get_int("tcp-keepalive"))
        session.local_address = socket_address(transport, "sockname")
        session.close = self._close_or_abort
        session.buffer_stats = self._buffer_stats
        session.stream = self._send_and_drain
        session.cluster = self._port.cluster()
        session.user = node.users.initial_client_user
        session.refresh_fast_path()
        self._reader.is_unauthenticated = session.user is None
        node.sessions[session.id] = session
        self._statistics.connections += 1
        self._port.connections[self] = None

    def data_received(self, data: bytes) -> None:
        self._statistics.received_bytes += len(data)
        self._received_bytes += len(data)
        if not self._is_busy:
            self._pending_commands = self._reader.feed(data)
            self._run_commands()
        elif not self._has_input_ended:
            self._input_bytes += len(data)
            if self._unparsed_input and len(self._unparsed_input[-1]) < SMALL_INPUT_BYTES:
                data = self._unparsed_input.pop() + data
            self._unparsed_input.append(data)
            self._schedule_next_step()

    def eof_received(self) -> bool:
        """Keeps the connection open until the received commands are answered. TLS cannot stay half open."""
        self._has_input_ended = True
        self._schedule_next_step()
        return not self._is_finished and self._transport.can_write_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        """Runs the commands already received, as Redis would have, and discards their replies."""
        self._has_input_ended = self._is_disconnected = True
        self._output.discard()
        if self._is_finished:
            self._unregister()
        else:
            self._schedule_next_step()

    def pause_writing(self) -> None:
        self._output.pause()

    def resume_writing(self) -> None:
        self._output.resume()

    # ---- flow control

    def _schedule_next_step(self) -> None:
        """Schedules the connection's next action after an event outside the fast path. Never runs a command itself."""
        if self._recorder is not None:
            self._finish_requests()
        if self._is_finished:
            return
        session = self._session
        output = self._output
        reader = self._reader
        self._is_busy = True
        reader.is_unauthenticated = session.user is None
        if self._limits.check_buffer_overflow(self._input_bytes + reader.buffered_bytes):
            self.abort()
            return
        if self._drained is not None and not self._drained.done() and not output.is_congested:
            self._drained.set_result(None)
        must_drop_input = session.close_after_reply or (self._has_input_ended and self._is_blocked_on_key_or_pause())
        if must_drop_input:
            self._drop_input()
        is_stalled = output.is_blocked and self._limits.is_output_full()
        has_commands = bool(self._pending_commands or (self._unparsed_input and reader.fault is None))
        is_waiting = self._blocked_reply is not None or self._next_slice is not None or self._is_gated
        expects_input = not self._has_input_ended and reader.fault is None
        if is_waiting:
            pass  # The callback that ends the wait schedules the next step.
        elif not has_commands and not expects_input:
            self._close_when_flushed()
            return
        elif is_stalled or output.held_bytes > HELD_BYTES_MAX or (self._recorder and self._recorder.is_full):
            pass  # Commands continue when earlier replies have been sent.
        elif has_commands:
            self._next_slice = asyncio.get_running_loop().call_soon(self._run_next_slice)
        else:
            self._is_busy = False
        must_read = (is_stalled or self._blocked_reply is not None) and not reader.is_unauthenticated
        self._set_reading(must_read or self._input_bytes <= INPUT_BYTES_MAX)

    def _set_reading(self, is_reading: bool) -> None:
        if is_reading != self._is_reading and not self._transport.is_closing():
            self._is_reading = is_reading
            if is_reading:
                self._transport.resume_reading()
            else:
                self._transport.pause_reading()

    def _is_blocked_on_key_or_pause(self) -> bool:
        """Returns whether the blocked command waits for a key or for the end of CLIENT PAUSE.

        A half-closed connection looks the same as a closed one, and a client that is gone must not pop an element.
        """
        waiting = self._node.waiting.get(self._session.id)
        if waiting is None:
            return False
        if not waiting.wait.is_paused:
            return bool(waiting.wait.keys)
        command = lookup_command(waiting.words)
        is_pop = command is not None and "blocking" in command.flags and command.has_effects
        return is_pop or self._node.keyspace.is_expiry_paused

    def _run_next_slice(self) -> None:
        self._next_slice = None
        if not self._pending_commands and self._unparsed_input and self._reader.fault is None:
            data = self._unparsed_input.popleft()
            self._input_bytes -= len(data)
            self._pending_commands = self._reader.feed(data)
        self._run_commands()
        self._schedule_next_step()

    def _on_gate_opened(self) -> None:
        self._is_gated = False
        if not self._is_finished:
            self._run_next_slice()

    # ---- commands

    def _run_commands(self) -> None:
        """Runs parsed commands until one of them blocks or the connection's event-loop time slice ends.

        The steps are inline because this loop runs for every request.
        """
        gate = self._gate
        session = self._session
        node = self._node
        if not gate.is_open:
            self.fail()  # A write might never reach the replicas.
            return
        if not gate.has_capacity:
            self._is_gated = self._is_busy = True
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
                if session.is_plain:
                    fast_path = node.fast_paths.get(name)
                elif session.restricted_user is not None and name in session.restricted_user.fast_paths:
                    fast_path = node.fast_paths.get(name)
                    if fast_path is not None:
                        # A restricted user has its own handler, and shares the command's statistics.
                        _, usage = fast_path
                        fast_path = session.restricted_user.fast_paths[name], usage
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
                if self._blocked_reply is not None or session.close_after_reply or self._is_finished:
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
        is_answered = not commands and replies and not self._is_busy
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
            self._is_busy = True

    def _await_reply(self, argv: Argv, reply: "asyncio.Future[Reply]") -> None:
        self._blocked_reply = reply
        self._is_busy = True
        reply.add_done_callback(partial(self._on_unblocked, argv))

    def _on_unblocked(self, argv: Argv, future: "asyncio.Future[Reply]") -> None:
        session = self._session
        self._blocked_reply = None
        if session.request is None and self._pipeline.is_active:  # It became active while the command was blocked.
            self._get_recorder().begin(argv).started_s = session.used_s
        if session.request is not None:
            session.request.is_long_poll = _is_blocking_command(argv)
        must_restart = not future.cancelled() and isinstance(future.exception(), SlotArrived)
        if future.cancelled() or (must_restart and self._is_finished):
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
        self._is_busy = True  # `_schedule_next_step` then runs after the replies are sent, and finishes the requests.

    def _resume(self, argv: Argv) -> None:
        """Runs a command that a fault rule has postponed."""
        self._blocked_reply = None
        self._pending_commands.insert(0, list(argv))
        self._run_next_slice()

    def _finish_requests(self) -> None:
        """Finishes the requests whose replies have been sent or lost."""
        is_running_commands = self._deferred_pushes is not None
        if self._recorder is not None and not is_running_commands:
            is_closed = self._is_disconnected or self._is_finished or self._transport.is_closing()
            self._recorder.flush(self._lost_outcome if is_closed else None)

    def _report_dropped_input(self) -> None:
        # While `_run_commands` is running, it reports its own remaining commands.
        is_running_commands = self._deferred_pushes is not None
        commands = [] if is_running_commands else self._pending_commands
        bytes_left = DROPPED_INPUT_BYTES_MAX
        for data in self._unparsed_input:
            if bytes_left <= 0 or self._reader.fault is not None:
                break
            commands = commands + self._reader.feed(data[:bytes_left])
            bytes_left -= len(data)
        self._get_recorder().drop(commands, self._lost_outcome)

    # ---- output

    def _send(self, data: bytes) -> None:
        if data and not self._is_finished:
            self._statistics.sent_bytes += len(data)
            self._output.send(data)

    def _send_push_message(self, message: PushMessage) -> None:
        if self._is_finished:
            return
        session = self._session
        output = self._output
        data = encode_push(message, session.protocol)
        if self._deferred_pushes is not None:
            if self._limits.check_unsent_messages(session.reply_bytes):
                self.abort()
                return
            self._deferred_pushes.append(data)
            session.reply_bytes += len(data)
        elif output.is_congested and self._limits.check_unsent_messages(output.held_bytes):
            self.abort()
        else:
            self._send(data)
            if output.is_congested:
                self._schedule_next_step()

    async def _send_and_drain(self, data: bytes) -> None:
        self._send(data)
        while self._output.is_congested and not self._is_finished:
            self._drained = asyncio.get_running_loop().create_future()
            await self._drained
        if self._is_finished or self._transport.is_closing():
            raise ConnectionResetError("the client has disconnected")

    def _buffer_stats(self) -> BufferStats:
        socket = None if self._is_disconnected else self._transport.get_extra_info("socket")
        return BufferStats(
            -1 if socket is None else socket.fileno(),
            self._input_bytes + self._reader.buffered_bytes,
            self._output.unread_bytes + self._output.held_bytes,
            self._received_bytes,
            self._output.total_bytes,
        )

    # ---- closing

    def check_timeouts(self, now_s: float) -> None:
        """Closes the connection if it has exceeded a time limit. Called about once a second."""
        is_waiting = self._session.id in self._node.waiting  # This excludes a postponed command, which must still run.
        is_blocked = self._blocked_reply is not None or self._is_gated
        is_abandoned = is_waiting and self._has_input_ended and now_s - self._session.used_s > ABANDONED_S_MAX
        if is_abandoned:
            # WAIT for more replicas than exist would keep the connection forever.
            if self._is_disconnected or self._session.command in {"wait", "waitaof"}:
                self.close_gracefully()
        elif self._limits.is_idle(now_s, self._received_bytes, is_blocked=is_blocked):
            self._close_or_abort()
        elif self._output.is_congested:
            self._schedule_next_step()

    def close_gracefully(self) -> None:
        """Closes the connection when the queued replies are sent. Commands that have not started do not run."""
        self._drop_input()
        self._schedule_next_step()

    def abort(self) -> None:
        """Closes the connection immediately and discards its commands and replies."""
        self._drop_input()
        if not self._is_disconnected:
            self._transport.abort()
        self._output.discard()
        self._mark_finished()
        self._finish_requests()

    def fail(self) -> None:
        """Aborts the connection because this node no longer serves its keys. Unanswered requests count as failed."""
        self._lost_outcome = FAILED
        self.abort()

    def _reject_over_maxclients(self) -> None:
        """Sends the `maxclients` error. It does not close at once, because a TCP reset could discard the error."""
        self._statistics.rejected_connections += 1
        self._drop_input()
        self._requests.report_rejected_connection(self._session.address, TOO_MANY_CLIENTS)
        self._transport.write(TOO_MANY_CLIENTS)
        self._is_finished = True
        if self._transport.can_write_eof():
            self._transport.write_eof()
        asyncio.get_running_loop().call_later(LINGER_S, self._transport.abort)

    def _close_or_abort(self) -> None:
        """Closes the connection gracefully, or aborts it if the client is not reading or a fault delays a reply."""
        is_delayed = self._recorder is not None and self._faults.is_delaying_replies
        if self._output.is_blocked or self._is_finished or is_delayed:
            self.abort()
        else:
            self.close_gracefully()

    def _drop_input(self) -> None:
        if self._pipeline.is_active and (self._pending_commands or self._unparsed_input):
            self._report_dropped_input()
        self._has_input_ended = self._is_busy = True
        self._pending_commands = []
        self._unparsed_input.clear()
        self._input_bytes = 0
        self._reader.fault = None
        if self._blocked_reply is not None:
            self._blocked_reply.cancel()
        if self._next_slice is not None:
            self._next_slice.cancel()
            self._next_slice = None

    def _close_when_flushed(self) -> None:
        fault = self._reader.fault
        self._drop_input()
        if fault is not None:
            self._send_protocol_error(f"ERR Protocol error: {fault}")
        self._output.is_watched = True
        self._set_reading(True)  # The client may have to finish writing before it reads.
        if self._output.is_flushed and self._deferred_pushes is None:
            self._transport.close()
            self._mark_finished()

    def _send_protocol_error(self, message: str) -> None:
        if self._pipeline.is_active:
            self._get_recorder().begin(())
        self._requests.report_error(self._session, (), message)
        if self._session.request is not None:
            self._get_recorder().end()
        self._send(encode_error(CommandError(message)))
        self._finish_requests()

    def _mark_finished(self) -> None:
        self._is_finished = True
        if self._recorder is not None:
            self._faults.close()
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        if self._is_disconnected:
            asyncio.get_running_loop().call_soon(self._unregister)  # The caller may be iterating over subscribers.

    def _unregister(self) -> None:
        self._port.connections.pop(self, None)
        self._node.remove_session(self._session)


def _is_blocking_command(argv: Argv) -> bool:
    command = lookup_command(argv)
    return command is not None and "blocking" in command.flags


def socket_address(transport: asyncio.BaseTransport, end: str) -> str:
    """Returns the `host:port` of a connection's `peername` or `sockname`, or an empty string."""
    address = transport.get_extra_info(end)
    return f"{address[0]}:{address[1]}" if isinstance(address, tuple) and len(address) > 1 else ""
