"""Relays a session's messages, and applies the faults of its statements.

To inject an error, the relay replaces the statement with one that fails, and rewrites the server's error. The server
thus aborts the transaction and skips the rest of the pipeline itself.
"""

import asyncio
from functools import partial
from itertools import islice

from cluster.pipeline.faults.effects import InjectedDrop, InjectedError, ResponseBacklog, intercept_request
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import DELAY, DROP_REQUEST, DROP_RESPONSE, ERROR
from cluster.sql.dialect import Dialect, Message, Read, Session
from cluster.sql.requests import SqlProtocol, StatementRequest
from net.relay import Backlog, RelayEnd

SYNC_WAIT_S = 1.0
"""Seconds for which `drop-response` waits for the end of a pipeline whose statements have all been executed."""
JOURNAL_BYTES_MAX = 3 << 10
"""The number of bytes that a connection forwards before it examines them, while the pipeline is inactive. A larger
batch delays the other connections for so long that the server becomes idle."""

_OTHER_BYTES = 0
"""The kind with which `_forward_response` receives the bytes between the framer's messages."""


class SessionRelay:
    """The relay of a connection on which statements are reported.

    While the pipeline is inactive, it forwards each read at once and replays the reads to the session in batches. A
    batch costs much less than its single reads, each of which would find the processor's caches cold.
    """

    def __init__(
        self, protocol: SqlProtocol, dialect: Dialect, session: Session, client: RelayEnd, server: RelayEnd
    ) -> None:
        self._pipeline = protocol.pipeline
        self._replayers = protocol.replayers
        self._now_s = self._pipeline.now_s
        self._is_bypassing = not self._pipeline.is_active
        """Whether reads are forwarded at once and journaled, instead of being examined first."""
        self._journal: list[Read] = []
        """The reads that the session has not seen."""
        self._journal_bytes = 0
        self._dialect = dialect
        self._session = session
        self._client = client
        self._server = server
        self._requests, self._responses = dialect.new_framers()
        self._input = Backlog(client.pause, client.resume, client.transport.abort)
        self._output = ResponseBacklog(server.pause, server.resume, server.transport.abort)
        self._replaced_bytes = 0
        """The number of bytes of a replaced query that have not arrived."""
        self._last_faulted: asyncio.Event | None = None
        """Set when the last request with a fault has finished."""
        self._closing: StatementRequest | None = None
        """The request whose fault closes the connection."""
        self._is_input_cut = False
        """Whether further requests are discarded, because a fault closes the connection."""
        self._is_output_cut = False
        """Whether further responses are discarded."""
        self._held = b""
        """The responses that precede an injected error."""

    async def run(self) -> None:
        """Relays until the client's connection is closed and its delayed requests are sent."""
        self._replayers.add(self._replay)
        try:
            on_client_end = partial(self._input.add, self._server.write_eof)
            self._client.relay_to(self._server, partial(self._on_read, True), on_client_end)
            self._server.relay_to(self._client, partial(self._on_read, False), self._on_server_end)
            await self._client.closed
            await self._input.wait()
        finally:
            self._input.cancel()
            self._output.cancel()
            self._replayers.remove(self._replay)
            self._replay()

    def _on_read(self, is_request: bool, data: bytes) -> None:
        should_bypass = not self._pipeline.is_active
        if self._is_bypassing != should_bypass:
            self._replay()
            # The mode cannot change during a fault, or while a framer holds a part of a message.
            is_faulted = self._input.is_busy or self._replaced_bytes or self._last_faulted
            if not (is_faulted or self._requests.held or self._responses.held):
                self._is_bypassing = not self._is_bypassing
        if not self._is_bypassing:
            if is_request:
                self._on_requests(data)
            else:
                self._on_responses(data)
            return
        receiver = self._server if is_request else self._client
        receiver.write(data)
        self._journal.append((is_request, data, self._now_s()))
        self._journal_bytes += len(data)
        if self._journal_bytes > JOURNAL_BYTES_MAX:
            self._replay()

    def _replay(self) -> None:
        """Passes the journaled reads to the session, and clears the journal."""
        session = self._session
        journal = self._journal
        at = 0
        while at < len(journal):
            is_request, _, _ = journal[at]
            if is_request and self._requests.is_between_messages and self._responses.is_between_messages:
                at = session.count_round_trips(journal, at)
            is_request, data, arrival_s = journal[at]
            session.replayed_s = arrival_s
            if is_request:
                session.track_requests(*self._requests.split(data))
            else:
                session.track_responses(*self._responses.split(data))
            at += 1
        self._journal = []
        self._journal_bytes = 0
        session.replayed_s = None

    def _on_requests(self, data: bytes) -> None:
        data, messages = self._requests.split(data)
        if self._pipeline.fault_injector or self._input.is_busy or self._replaced_bytes or self._closing:
            self._input.add(partial(self._forward_requests, data, messages), len(data))
        else:
            self._server.write(data)
            self._session.track_requests(data, messages)

    async def _forward_requests(self, data: bytes, messages: list[Message]) -> None:
        """Forwards a read of the client, and chooses and applies a fault for each statement in it."""
        dialect = self._dialect
        pending = self._session.pending
        sent = self._replaced_bytes  # The offset in `data` up to which bytes have been sent or replaced.
        boundary = sent  # The start of the current statement's messages. A delay includes its Bind, which takes locks.
        for message in messages:
            kind, start, end = message
            follows_sync = pending and pending[-1] is None
            if kind in dialect.statement_kinds and self._closing and follows_sync:
                # The connection closes after the preceding responses, so this statement must not run.
                self._server.write(b"" if self._is_input_cut else data[sent:boundary])
                self._is_input_cut = True
            if self._is_input_cut:
                return
            count_before = len(pending)
            self._session.track_requests(data, (message,))
            added_count = max(0, len(pending) - count_before)
            newest_first = [*islice(reversed(pending), added_count)]
            for request in filter(None, newest_first[::-1]):
                injector = self._pipeline.fault_injector
                request.finished = asyncio.Event()
                if self._closing or injector is None:
                    continue
                fault = await injector.choose(request)
                if fault is None:
                    continue
                self._server.write(data[sent:boundary])
                sent = boundary
                replacement = await self._apply(request, fault, data[start:end])
                if replacement is not None:
                    self._server.write(data[sent:start] + replacement)
                    sent = end
                    break
            if kind in dialect.statement_kinds or kind == dialect.sync_kind:
                boundary = end
        self._server.write(b"" if self._is_input_cut else data[sent:])
        self._replaced_bytes = max(0, sent - len(data))

    async def _apply(self, request: StatementRequest, fault: Fault, message: bytes) -> bytes | None:
        """Applies a fault before a statement is sent. Returns the message's replacement, if it has one."""
        finished = request.finished
        self._last_faulted = finished
        assert finished is not None
        if fault.kind == DELAY:
            is_due = asyncio.Event()

            async def execute() -> None:
                is_due.set()
                await finished.wait()

            fault.run_late(execute)
            await is_due.wait()
        if fault.kind in (DROP_REQUEST, DROP_RESPONSE) or fault.code == self._dialect.fatal_error:
            self._closing = request
        try:
            intercept_request(request, fault)
        except (InjectedDrop, InjectedError):
            self._is_input_cut = self._closing is not None
            return self._dialect.failing_replacement(request, message, is_closing=self._is_input_cut)
        return None

    def _on_responses(self, data: bytes) -> None:
        data, messages = self._responses.split(data)
        if self._last_faulted is None:
            self._client.write(data)
            self._session.track_responses(data, messages)
            return
        position = 0
        for kind, start, end in messages:
            self._forward_response(data[position:start], _OTHER_BYTES)
            self._forward_response(data[start:end], kind)
            position = end
        self._forward_response(data[position:], _OTHER_BYTES)
        if self._session.pending:
            return
        if self._closing:
            asyncio.get_running_loop().call_later(SYNC_WAIT_S, self._disconnect_if_idle)
        elif self._last_faulted.is_set() and not self._output.is_busy:
            self._last_faulted = None

    def _forward_response(self, data: bytes, kind: int) -> None:
        """Forwards one of the framer's messages or, with `_OTHER_BYTES`, the bytes between such messages."""
        session = self._session
        request = session.pending[0] if data and session.pending else None
        fault = None if request is None else request.fault
        if request is not None and fault is not None:
            if request is self._closing and fault.kind != DROP_RESPONSE:
                self._disconnect()
                return
            if fault.kind == ERROR:
                if kind != self._dialect.error_kind:
                    self._held += data
                    return
                data = self._rewrite_error(request, fault, data)
            elif self._dialect.is_result(request, kind):
                try:
                    self._output.intercept(fault)
                except InjectedDrop:
                    self._is_output_cut = True
        if kind != _OTHER_BYTES:
            session.track_responses(data, ((kind, 0, len(data)),))
        if kind == self._dialect.ready_kind and self._closing:
            finished = self._closing.finished
            if finished and finished.is_set():
                self._disconnect()
        self._send(data)

    def _rewrite_error(self, request: StatementRequest, fault: Fault, error: bytes) -> bytes:
        """Sends the held responses, except those to the proxy's own messages, and returns the error for the client."""
        held, self._held = self._held, b""
        if not self._dialect.is_replacement_error(error):  # The statement has failed for another reason.
            fault.withdraw()
        else:
            injected = self._dialect.errors[fault.code]
            error = injected.encoded
            request.message = injected.message
            held = self._dialect.strip_replacement_responses(request, held)
        self._send(held)
        return error

    def _disconnect_if_idle(self) -> None:
        if not self._session.pending:
            self._disconnect()

    def _disconnect(self) -> None:
        request = self._closing
        if request and request.fault and request.fault.code == self._dialect.fatal_error:
            injected = self._dialect.errors[request.fault.code]
            request.set_error(injected.code, injected.message)
            self._send(injected.encoded)
        self._is_input_cut = True
        self._is_output_cut = True
        self._output.add(self._client.close)

    def _send(self, data: bytes) -> None:
        if data and not self._is_output_cut:
            self._output.send(partial(self._client.write, data), len(data))

    def _on_server_end(self) -> None:
        self._send(b"" if self._is_bypassing else self._responses.held)
        self._input.cancel()
        self._output.add(self._client.close)
