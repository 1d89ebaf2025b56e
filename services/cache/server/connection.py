"""A client connection: its transport events, flow control and closing. `command_runner.py` runs its commands.

Input that arrives while the connection is busy is buffered without being parsed. `Connection._schedule_next_step`
chooses the next step:

| situation | commands | reading, once INPUT_BYTES_MAX are buffered |
|---|---|---|
| its time slice ended, or the gate has no capacity | continue later | pauses |
| a command is blocked | continue after its reply | continues, so that a disconnect is noticed |
| the client does not read its replies | continue when it does | continues: it may be sending a long pipeline |
| the client has closed its end | all run, unless one blocks on a key | - |

`client-query-buffer-limit` bounds the input that is buffered in the second and third situation.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol, cast

from cluster.pipeline import FAILED
from runtime.open_files import connection_limit
from runtime.real.keepalive import set_keepalive
from services.cache.commands.table import lookup_command
from services.cache.dispatch.session import BufferStats, Session
from services.cache.node import Node
from services.cache.protocol.reply import CommandError, PushMessage
from services.cache.protocol.writer import encode_error, encode_push
from services.cache.server.client_limits import ClientLimits
from services.cache.server.command_gate import CommandGate
from services.cache.server.command_runner import CommandRunner
from services.cache.server.connection_state import (
    DISCONNECTED_STATES,
    FINISHED_STATES,
    INPUT_ENDED_STATES,
    READY,
    RESUMED,
    SUSPENDED,
    Event,
)
from services.cache.server.input import InputBuffer
from services.cache.server.output import HELD_BYTES_MAX, OutputBuffer
from services.cache.server.topology import ClusterView

INPUT_BYTES_MAX = 256 << 10
"""The buffered input size in bytes above which a connection stops reading, if it can be paused."""
LINGER_S = 1.0
"""Seconds that a rejected client has to read the error reply before its connection is closed."""
ABANDONED_S_MAX = 10.0
"""The maximum seconds for which a command stays blocked after its client half-closes the connection."""
DROPPED_INPUT_BYTES_MAX = 64 << 10
"""The number of buffered bytes of a closing connection that are parsed to report their commands as not executed."""
TOO_MANY_CLIENTS = b"-ERR max number of clients reached\r\n"


class AcceptingPort(Protocol):
    """The port that accepted a connection."""

    node: Node
    gate: CommandGate
    cluster: Callable[[], ClusterView | None]
    connections: "dict[Connection, None]"


class Connection(CommandRunner, asyncio.Protocol):
    """A client's connection to a cache node."""

    _transport: asyncio.Transport
    _input: InputBuffer
    _limits: ClientLimits

    def __init__(self, port: AcceptingPort) -> None:
        super().__init__(port.node, port.gate)
        self._port = port
        self._received_bytes = 0
        self._next_slice: asyncio.Handle | None = None
        """The scheduled call of `_run_next_slice`, or None."""
        self._drained: asyncio.Future[None] | None = None
        """A future that `_send_and_drain` awaits until the output buffer has drained, or None."""

    # ---- transport events

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        node = self._node
        self._input = InputBuffer(self._transport)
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
        session.modes.user = node.users.initial_client_user
        self._reader.is_unauthenticated = session.modes.user is None
        node.sessions[session.id] = session
        self._statistics.connections += 1
        self._port.connections[self] = None

    def data_received(self, data: bytes) -> None:
        self._statistics.received_bytes += len(data)
        self._received_bytes += len(data)
        if self.state is READY:
            self._pending_commands = self._reader.feed(data)
            self._run_commands()
        elif self.state not in INPUT_ENDED_STATES:
            self._input.append(data)
            self._schedule_next_step()

    def eof_received(self) -> bool:
        """Keeps the connection open until the received commands are answered. TLS cannot stay half open."""
        self._transition(Event.INPUT_ENDED)
        self._schedule_next_step()
        return self.state not in FINISHED_STATES and self._transport.can_write_eof()

    def connection_lost(self, exc: Exception | None) -> None:
        """Runs the commands already received, as Redis would have, and discards their replies."""
        self._transition(Event.TRANSPORT_LOST)
        self._output.discard()
        if self.state in FINISHED_STATES:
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
        if self.state in FINISHED_STATES:
            return
        session = self._session
        output = self._output
        reader = self._reader
        self._transition(SUSPENDED)
        reader.is_unauthenticated = session.modes.user is None
        if self._limits.check_buffer_overflow(self._input.size_bytes + reader.buffered_bytes):
            self.abort()
            return
        if self._drained is not None and not self._drained.done() and not output.is_congested:
            self._drained.set_result(None)
        has_input_ended = self.state in INPUT_ENDED_STATES
        must_drop_input = session.close_after_reply or (has_input_ended and self._is_blocked_on_key_or_pause())
        if must_drop_input:
            self._drop_input()
        is_stalled = output.is_blocked and self._limits.is_output_full()
        has_commands = bool(self._pending_commands or (self._input.chunks and reader.fault is None))
        is_waiting = self._blocked_reply is not None or self._next_slice is not None or self._is_gated
        expects_input = self.state not in INPUT_ENDED_STATES and reader.fault is None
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
            self._transition(RESUMED)
        must_read = (is_stalled or self._blocked_reply is not None) and not reader.is_unauthenticated
        self._input.set_reading(must_read or self._input.size_bytes <= INPUT_BYTES_MAX)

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
        if not self._pending_commands and self._input.chunks and self._reader.fault is None:
            self._pending_commands = self._reader.feed(self._input.pop_oldest())
        self._run_commands()
        self._schedule_next_step()

    def _on_gate_opened(self) -> None:
        self._is_gated = False
        if self.state not in FINISHED_STATES:
            self._run_next_slice()

    # ---- the request pipeline

    def _finish_requests(self) -> None:
        """Finishes the requests whose replies have been sent or lost."""
        is_running_commands = self._deferred_pushes is not None
        if self._recorder is not None and not is_running_commands:
            is_closed = (
                self.state in DISCONNECTED_STATES or self.state in FINISHED_STATES or self._transport.is_closing()
            )
            self._recorder.flush(self._lost_outcome if is_closed else None)

    def _report_dropped_input(self) -> None:
        # While `_run_commands` is running, it reports its own remaining commands.
        is_running_commands = self._deferred_pushes is not None
        commands = [] if is_running_commands else self._pending_commands
        bytes_left = DROPPED_INPUT_BYTES_MAX
        for data in self._input.chunks:
            if bytes_left <= 0 or self._reader.fault is not None:
                break
            commands = commands + self._reader.feed(data[:bytes_left])
            bytes_left -= len(data)
        self._get_recorder().drop(commands, self._lost_outcome)

    # ---- output

    def _send_push_message(self, message: PushMessage) -> None:
        if self.state in FINISHED_STATES:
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
        while self._output.is_congested and self.state not in FINISHED_STATES:
            self._drained = asyncio.get_running_loop().create_future()
            await self._drained
        if self.state in FINISHED_STATES or self._transport.is_closing():
            raise ConnectionResetError("the client has disconnected")

    def _buffer_stats(self) -> BufferStats:
        socket = None if self.state in DISCONNECTED_STATES else self._transport.get_extra_info("socket")
        return BufferStats(
            -1 if socket is None else socket.fileno(),
            self._input.size_bytes + self._reader.buffered_bytes,
            self._output.unread_bytes + self._output.held_bytes,
            self._received_bytes,
            self._output.total_bytes,
        )

    # ---- closing

    def check_timeouts(self, now_s: float) -> None:
        """Closes the connection if it has exceeded a time limit. Called about once a second."""
        is_waiting = self._session.id in self._node.waiting  # This excludes a postponed command, which must still run.
        is_blocked = self._blocked_reply is not None or self._is_gated
        is_abandoned = (
            is_waiting and self.state in INPUT_ENDED_STATES and now_s - self._session.used_s > ABANDONED_S_MAX
        )
        if is_abandoned:
            # WAIT for more replicas than exist would keep the connection forever.
            if self.state in DISCONNECTED_STATES or self._session.command in {"wait", "waitaof"}:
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
        if self.state not in DISCONNECTED_STATES:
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
        self._transition(Event.FINISHED)
        if self._transport.can_write_eof():
            self._transport.write_eof()
        asyncio.get_running_loop().call_later(LINGER_S, self._transport.abort)

    def _close_or_abort(self) -> None:
        """Closes the connection gracefully, or aborts it if the client is not reading or a fault delays a reply."""
        is_delayed = self._recorder is not None and self._faults.is_delaying_replies
        if self._output.is_blocked or self.state in FINISHED_STATES or is_delayed:
            self.abort()
        else:
            self.close_gracefully()

    def _drop_input(self) -> None:
        if self._pipeline.is_active and (self._pending_commands or self._input.chunks):
            self._report_dropped_input()
        self._transition(Event.INPUT_ENDED)
        self._pending_commands = []
        self._input.discard()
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
        self._input.set_reading(True)  # The client may have to finish writing before it reads.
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
        self._transition(Event.FINISHED)
        if self._recorder is not None:
            self._faults.close()
        if self._drained is not None and not self._drained.done():
            self._drained.set_result(None)
        if self.state in DISCONNECTED_STATES:
            asyncio.get_running_loop().call_soon(self._unregister)  # The caller may be iterating over subscribers.

    def _unregister(self) -> None:
        self._port.connections.pop(self, None)
        self._node.remove_session(self._session)


def socket_address(transport: asyncio.BaseTransport, end: str) -> str:
    """Returns the `host:port` of a connection's `peername` or `sockname`, or an empty string."""
    address = transport.get_extra_info(end)
    return f"{address[0]}:{address[1]}" if isinstance(address, tuple) and len(address) > 1 else ""
