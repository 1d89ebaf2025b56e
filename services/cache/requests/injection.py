"""Produces the faults of one connection's commands.

| fault | the command | its reply | the connection's later commands |
|---|---|---|---|
| `drop-request` | does not run | none | do not run |
| `drop-response` | runs | none; the connection closes when it would have been sent | do not run |
| `error` | does not run | the error | run |
| `delay` | is postponed | as usual | wait |
| `delay-response` | runs | is held | run, and their replies are held behind it |
| `partial` | runs | an empty page | run |

The replies to earlier commands are always sent. A command is also postponed while another node numbers it for `#NTH`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

from cluster.pipeline import CANCELLED, OK, PARTIAL
from cluster.pipeline.faults import rule
from cluster.pipeline.faults.effects import InjectedDrop, InjectedError, ResponseBacklog, intercept_request
from cluster.pipeline.faults.fault import Fault
from net.bearer import INTERNAL_CLIENT
from services.cache.commands.scans import empty_page
from services.cache.commands.table import Argv, lookup_command
from services.cache.commands.transactions import end_transaction
from services.cache.dispatch import cluster_mode
from services.cache.dispatch.session import Session
from services.cache.node import Node
from services.cache.protocol.reader import are_strings
from services.cache.protocol.reply import CommandError, Reply
from services.cache.protocol.writer import encode_error, encode_reply
from services.cache.requests.faults import prepare_request
from services.cache.requests.protocol import RedisRequest
from services.cache.requests.recorder import RequestRecorder
from services.cache.requests.transient_errors import error_message
from services.cache.server.command_gate import CommandGate
from services.cache.server.output import OutputBuffer

DELAYED_REPLIES_MAX = 1024
"""The number of a connection's replies that can have a delay of their own. Each has a task, however small it is."""
_EMPTY_REPLIES = frozenset(
    {b"$-1\r\n", b"*-1\r\n", b"_\r\n", b"*0\r\n", b"~0\r\n", b":0\r\n", b"*2\r\n$1\r\n0\r\n*0\r\n"}
)
"""Nil, an empty collection, zero, and the last page of a scan if it is empty."""
_EMPTY_REPLY_BYTES_MAX = max(map(len, _EMPTY_REPLIES))
_INTERNAL_CLIENT_NAME = INTERNAL_CLIENT.encode()


class ConnectionFaults:
    """Asks for the fault of each command of a connection, and produces it. The command is in `Session.request`.

    While a reply is delayed, it is also the output buffer's `ReplyGate`, and holds all later output.
    """

    holds = True

    def __init__(
        self,
        node: Node,
        session: Session,
        recorder: RequestRecorder,
        output: OutputBuffer,
        gate: CommandGate,
        resume: Callable[[Argv], None],
    ) -> None:
        """`resume` runs a postponed command, and calls `before_command` for it again."""
        self.postponed: asyncio.Future[Reply] | None = None
        """A placeholder for a postponed command's reply. It never gets a result. Cancelling it drops the command."""
        self._node = node
        self._session = session
        self._recorder = recorder
        self._output = output
        self._gate = gate
        self._resume = resume
        self._backlog = ResponseBacklog(lambda: None, self._restore_gate, session.close)  # `output` limits the bytes.
        self._claim: asyncio.Task[None] | None = None
        """The task that waits until another node has numbered the current command."""
        self._is_chosen = False
        """Whether the injector has been asked for the current command's fault."""
        self._has_waited = False
        """Whether the current command has already been postponed for its `delay` fault."""

    @property
    def is_delaying_replies(self) -> bool:
        return self._output.gate is self

    # ---- before a command

    def before_command(self, argv: Argv, replies: list[bytes]) -> bool:
        """Returns whether a command runs now. Otherwise it is `postponed`, or its request has ended."""
        session = self._session
        request = session.request
        if request is None:
            request = self._recorder.begin(argv)
            request.admit()
            self._is_chosen = self._has_waited = False
        if not self._is_chosen:
            claim = self._choose(request, argv)
            if claim is not None:
                postponed = self._postpone()
                self._claim = asyncio.get_running_loop().create_task(self._await_claim(claim, postponed, argv))
                return False
        fault = request.fault
        if fault is None:
            return True
        if fault.kind == rule.DELAY and not self._has_waited:
            self._has_waited = True
            postponed = self._postpone()
            command_bytes = sum(map(len, argv))
            fault.run_late(partial(self._end_delay, postponed, argv), command_bytes)
            fault.is_applied = False  # Until it has run: the node may close the connection first.
            return False
        try:
            intercept_request(request, fault)
        except InjectedDrop:
            self._node.requests.report_outcome(argv, CANCELLED)
            self._recorder.abandon(CANCELLED)
            self._close_connection()
        except InjectedError as error:
            replies.append(self._reject(argv, error.code))
            self._recorder.end()
        else:
            return True
        return False

    def _choose(self, request: RedisRequest, argv: Argv) -> Coroutine[Any, Any, Fault | None] | None:
        """Sets `request.fault`, or returns the coroutine that does. A command that the node rejects gets no fault."""
        session = self._session
        injector = self._node.requests.pipeline.fault_injector
        if injector is None or not are_strings(argv) or not self._node.admits(session, argv):
            return None
        if request.operation.name == "HELLO" and argv[-1] == _INTERNAL_CLIENT_NAME:
            return None  # The request that identifies Orrery's own client.
        if session.cluster is not None and not cluster_mode.is_served_here(self._node, session, argv):
            request.awaits_slot = not session.modes.replies_to_skip
            return None
        self._is_chosen = True
        prepare_request(request, session, argv)
        choice = injector.choose_or_defer(request)
        return None if isinstance(choice, Fault) else choice

    def _reject(self, argv: Argv, code: str) -> bytes:
        """Returns an error reply, which aborts an open transaction, as `rejectCommand` in Redis does."""
        session = self._session
        command = lookup_command(argv)
        assert command is not None
        error = CommandError(error_message(command, code))
        session.command = command.name
        session.is_transaction_aborted = session.modes.queued is not None
        if command.name == "exec":
            end_transaction(session)
        session.keyspace.statistics.usages[command.name].rejected += 1
        session.keyspace.statistics.count_error(error)
        self._node.requests.report_error(session, argv, str(error))
        return encode_error(error)

    # ---- postponed commands

    def restart(self, argv: Argv) -> "asyncio.Future[Reply]":
        """Briefly postpones a command that has waited for its slot, so that it can get a fault when it resumes."""
        self._session.commands += 1  # The connection has already subtracted the blocked command.
        postponed = self._postpone()
        asyncio.get_running_loop().call_soon(self._resume_when_possible, postponed, argv)
        return postponed

    def _postpone(self) -> "asyncio.Future[Reply]":
        statistics = self._session.keyspace.statistics  # The command counts when it is resumed.
        statistics.commands -= 1
        if self._session.cluster is not None:
            statistics.cluster_commands -= 1
        self._session.commands -= 1
        self.postponed = asyncio.get_running_loop().create_future()
        return self.postponed

    async def _await_claim(
        self, claim: Awaitable[Fault | None], postponed: "asyncio.Future[Reply]", argv: Argv
    ) -> None:
        try:
            fault = await claim
            if fault is not None and postponed.cancelled():
                fault.withdraw()
        finally:
            asyncio.get_running_loop().call_soon(self._resume_when_possible, postponed, argv)

    async def _end_delay(self, postponed: "asyncio.Future[Reply]", argv: Argv) -> None:
        self._resume_when_possible(postponed, argv)

    def _resume_when_possible(self, postponed: "asyncio.Future[Reply]", argv: Argv) -> None:
        if postponed.cancelled():
            return
        if self._gate.is_open and not self._gate.has_capacity:
            self._gate.call_when_capacity_available(partial(self._resume_when_possible, postponed, argv))
            return
        if not self._gate.is_open or not self._node.requests.pipeline.is_active:
            self._session.request = None  # The connection reports the command as dropped, or runs it unrecorded.
        self.postponed = None
        self._resume(argv)

    # ---- after a command

    def after_command(self, argv: Argv, replies: list[bytes], start: int) -> bool:
        """Ends the request of a command whose reply is `replies[start:]`. Returns False if it has dropped the reply."""
        request = self._session.request
        assert request is not None
        if request.command is not None:
            request.is_reply_empty = _is_empty(replies[start : start + _EMPTY_REPLY_BYTES_MAX + 1])
        self._recorder.end()
        fault = request.fault
        if fault is None:
            return True
        fault.is_applied = request.outcome in (OK, PARTIAL)
        has_too_many_delays = fault.kind == rule.DELAY_RESPONSE and len(self._backlog.delays) >= DELAYED_REPLIES_MAX
        if fault.kind == rule.PARTIAL and fault.is_applied:
            replies[start:] = [encode_reply(empty_page(argv), self._session.protocol)]
        elif fault.kind == rule.PARTIAL or has_too_many_delays:
            fault.withdraw()
        elif fault.kind in (rule.DELAY_RESPONSE, rule.DROP_RESPONSE):
            self._session.keyspace.statistics.sent_bytes += sum(map(len, replies[:start]))
            self._output.send_parts(replies[:start])  # The fault does not affect the earlier replies.
            del replies[:start]
            try:
                self._backlog.intercept(fault)
            except InjectedDrop:
                replies.clear()
                self._output.send(b"")  # The gate holds it like the reply, and the connection closes only afterwards.
                self._close_connection()
                return False
            self._output.gate = self
        return True

    def _close_connection(self) -> None:
        self._session.close_after_reply = True
        self._node.reset_session(self._session)  # No message may follow a reply that is missing.

    def close(self) -> None:
        """Stops the timers of a connection that has closed."""
        self._restore_gate()
        self._backlog.cancel()

    # ---- delayed replies

    def call_when_committed(self, release: Callable[[], None]) -> None:
        self._backlog.send(partial(self._pass_to_gate, release))

    def _pass_to_gate(self, release: Callable[[], None]) -> None:
        if self._gate.holds:
            self._gate.call_when_committed(release)
        else:
            release()

    def _restore_gate(self) -> None:
        self._output.gate = self._gate


def _is_empty(parts: list[bytes]) -> bool:
    return sum(map(len, parts)) <= _EMPTY_REPLY_BYTES_MAX and b"".join(parts) in _EMPTY_REPLIES
