"""The requests of one connection while the pipeline is active.

A request is finished when its reply leaves the node's control, so that the log never shows a result that was withheld:

| state | the request is in | next |
|---|---|---|
| running or blocked | `Session.request` | `end` |
| answered | `_answered` | `flush`, once the connection has passed the reply to its output buffer |
| held until replication | `_held` | `flush`, once the output buffer has released or lost the reply |
"""

from collections import deque
from collections.abc import Iterable
from itertools import islice

from cluster.pipeline import DENIED, FAILED, OK, RECEIVED, Outcome
from services.cache.commands.table import Argv
from services.cache.dispatch.session import Session
from services.cache.protocol.reader import are_strings
from services.cache.requests.protocol import RedisRequest
from services.cache.server.output import OutputBuffer

HELD_REQUESTS_MAX = 4096
"""The number of requests awaiting replication at which a connection stops running commands. The limit on held reply
bytes does not suffice: a request is much larger than `+OK`, and CLIENT REPLY OFF removes even that.
"""
DROPPED_COMMANDS_MAX = 1024
"""The maximum number of unexecuted commands of a closing connection that are reported at a time."""
_IDENTIFYING_OPERATIONS = frozenset({"AUTH", "CLIENT|SETNAME", "HELLO"})
"""The operations that are reported with the user and the client name that they set."""
_CLOSED_BY_NODE = "the node closed the connection because it lost its role or its majority"


class RequestRecorder:
    """Passes each command of a connection to the pipeline exactly once."""

    def __init__(self, session: Session, output: OutputBuffer) -> None:
        self._session = session
        self._output = output
        self._protocol = session.node.requests
        self._answered: list[RedisRequest] = []
        self._held: deque[tuple[int, RedisRequest]] = deque()
        """The requests whose replies are in the output buffer, each with the buffer's `total_bytes` after its reply."""
        self._transaction: RedisRequest | None = None
        """The description of the EXEC that will end the open transaction."""
        self._activity_changes = 0
        """The protocol's `activity_changes` when `_transaction` was created. After a change, it lacks commands."""

    @property
    def is_full(self) -> bool:
        """Whether the connection must wait until replication releases replies."""
        return len(self._held) >= HELD_REQUESTS_MAX

    def begin(self, argv: Argv) -> RedisRequest:
        """Returns the request of a command, and makes it the session's current one."""
        request = self._session.request = self._describe(argv)
        queued = self._session.modes.queued
        if queued is None:
            self._transaction = None
            return request
        if self._transaction is None or self._activity_changes != self._protocol.activity_changes:
            self._activity_changes = self._protocol.activity_changes
            # The session's queue cannot be read at EXEC instead: it omits commands once the transaction must abort.
            self._transaction = self._protocol.new_request([b"EXEC"], "")
            for queued_argv in queued:
                self._add_to_transaction(self._describe(queued_argv))
        if request.operation.name == "EXEC":
            request.resources = self._transaction.resources
            request.has_more_resources = self._transaction.has_more_resources
            request.is_write = self._transaction.is_write
        else:
            self._add_to_transaction(request)
        return request

    def _describe(self, argv: Argv) -> RedisRequest:
        request = self._protocol.new_request(argv if are_strings(argv) else (), self._session.address)
        request.identify_client(self._session)
        return request

    def _add_to_transaction(self, request: RedisRequest) -> None:
        transaction = self._transaction
        assert transaction is not None
        for resource in request.resources:
            transaction.add_resource(resource)
        transaction.has_more_resources |= request.has_more_resources
        transaction.is_write = transaction.is_write or request.operation.is_write

    def end(self) -> None:
        """Records that the current request has its reply, which the connection is about to send."""
        session = self._session
        request = self._take_current()
        if request.operation.name in _IDENTIFYING_OPERATIONS:
            request.identify_client(session)
        if session.modes.queued is None:
            self._transaction = None
        elif request.outcome == OK and request.operation.name not in ("MULTI", "QUIT"):
            request.outcome = RECEIVED  # It is queued, and the entry of EXEC will have the result.
        self._answered.append(request)

    def abandon(self, outcome: Outcome) -> None:
        """Finishes the current request, which was blocked when its connection closed."""
        request = self._take_current()
        _finish_without_reply(request, DENIED if request.denial else outcome)

    def _take_current(self) -> RedisRequest:
        request = self._session.request
        assert request is not None
        self._session.request = None
        return request

    def drop(self, commands: Iterable[Argv], outcome: Outcome) -> None:
        """Reports commands that will not be executed, because their connection is closing."""
        for argv in islice(commands, DROPPED_COMMANDS_MAX):
            _finish_without_reply(self._describe(argv), outcome)

    def flush(self, lost_outcome: Outcome | None) -> None:
        """Finishes the requests whose replies have been sent. If the connection is closed, all get `lost_outcome`."""
        output = self._output
        held = self._held
        held.extend((output.total_bytes, request) for request in self._answered)
        self._answered.clear()
        while held:
            reply_end, request = held[0]
            is_sent = reply_end <= output.total_bytes - output.held_bytes
            if lost_outcome is None and not is_sent:
                break
            held.popleft()
            if lost_outcome is None:
                request.finish(request.outcome)
            else:
                _finish_without_reply(request, lost_outcome)
        output.is_watched = bool(held)


def _finish_without_reply(request: RedisRequest, outcome: Outcome) -> None:
    request.set_error("", _CLOSED_BY_NODE if outcome == FAILED else "")
    request.finish(outcome)
