"""The operations of the Redis protocol, and the reporting of their errors and denials."""

from collections.abc import Collection, Iterable
from typing import Any, Protocol

from cluster.pipeline import OK, PARTIAL, REJECTED, ClientRequest, Operation, Outcome, Pipeline
from cluster.pipeline.core import UNKNOWN
from net.bearer import INTERNAL_CLIENT
from services.cache.commands.table import Argv, Command, iter_all_commands, lookup_command
from services.cache.dispatch.modes import SessionModes
from services.cache.requests.counts import RequestCounts
from services.cache.requests.descriptions import (
    WATCH_CONFLICT_CODE,
    classify_error,
    is_module_command,
    is_write_command,
    redact_message,
    resources_of,
)
from services.cache.requests.writes import WriteSummary

PROTOCOL = "redis"
_INTERNAL_CLIENT_NAME = INTERNAL_CLIENT.encode()


class ClientSession(Protocol):
    """The parts of `Session` that describe a request. That class depends on this module."""

    id: int
    name: bytes
    address: str
    modes: SessionModes
    request: "RedisRequest | None"

    @property
    def node(self) -> Any: ...

    @property
    def keyspace(self) -> Any: ...


class RedisRequest(ClientRequest):
    """A command in the pipeline. It has no principal, because the cache checks permissions as Redis's ACL does."""

    _claims_internal = False
    awaits_slot = False
    """Whether the command could not be asked for its fault, because this node did not serve its slot."""

    # `faults.prepare_request` sets the following attributes, while the pipeline has a fault injector.
    command: Command | None = None
    possible_faults: Collection[str] = ()
    possible_errors: Collection[str] = ()
    writes: WriteSummary | None = None
    identity = ""
    block_s: float | None = None
    is_conditional = False
    """Whether the command has written nothing if its reply is empty."""
    is_reply_empty = False

    @property
    def claims_internal(self) -> bool:
        return self._claims_internal

    def identify_client(self, session: ClientSession) -> None:
        """Records the session's user and client name. The default user is anonymous unless it has a password."""
        user = session.modes.user
        if user is None or (user is session.node.users.default and not user.needs_password):
            self.user = ""
        else:
            self.user = user.name.decode(errors="replace")
        # The log trusts the claim of anonymous clients and of `root`, but ACL rules can restrict both.
        self._claims_internal = session.name == _INTERNAL_CLIENT_NAME and user is not None and user.is_unrestricted

    def add_resources_of(self, argv: Argv) -> None:
        """Records the keys and channels of a command, or the name of an unknown one if it cannot be a password."""
        command = lookup_command(argv)
        if command is None:
            if is_module_command(argv[0]):
                self.add_resource(argv[0].upper())
            return
        for resource in resources_of(command, argv):
            self.add_resource(resource)
            if self.has_more_resources and not self.sought_patterns:
                break


class RedisProtocol:
    """The Redis protocol of one process, which the cache and its Sentinel share.

    The `report_` methods count a result. While the pipeline is active, they also describe `Session.request`.
    """

    def __init__(self, pipeline: Pipeline) -> None:
        self.pipeline = pipeline
        self.counts = RequestCounts()
        self._protocol = pipeline.protocol(PROTOCOL)
        self._protocol.own_counts = self.counts.collect
        self._unknown = self._protocol.operation(UNKNOWN, has_own_counts=True)
        self._operations = {
            command.name: self._declare(command.name, is_write=is_write_command(command))
            for command in iter_all_commands()
        }
        self._sentinel_operations: dict[bytes, Operation] = {}
        """SENTINEL's operations by subcommand. The empty name stands for a missing or unknown subcommand."""
        self.activity_changes = 0
        """The number of times that the pipeline has become active or inactive."""
        pipeline.activity_observers.append(self._count_activity_change)

    def _count_activity_change(self) -> None:
        self.activity_changes += 1

    def _declare(self, name: str, *, is_write: bool = False) -> Operation:
        return self._protocol.operation(name.upper(), is_write=is_write, has_own_counts=True)

    def declare_sentinel_operations(self, subcommands: Iterable[str]) -> None:
        """Declares SENTINEL and its subcommands, which are not in the command table."""
        self._sentinel_operations = {name.encode(): self._declare(f"sentinel|{name}") for name in subcommands}
        self._sentinel_operations[b""] = self._declare("sentinel")

    def operation_of(self, argv: Argv) -> Operation:
        """Returns the operation of a command. An empty `argv` stands for input that is not a command."""
        if not argv:
            return self._unknown
        if (command := lookup_command(argv)) is not None:
            return self._operations[command.name]
        operations = self._sentinel_operations
        if operations and argv[0].lower() == b"sentinel":
            subcommand = argv[1].lower() if len(argv) > 1 else b""
            return operations.get(subcommand, operations[b""])
        return self._unknown

    def new_request(self, argv: Argv, connection: str) -> RedisRequest:
        """Returns the description of a command, without its user."""
        request = RedisRequest(self.operation_of(argv), connection)
        if argv:
            request.add_resources_of(argv)
        return request

    # ---- results

    def report_error(self, session: ClientSession, argv: Argv, message: str) -> None:
        """Reports that a client's command has failed, even if CLIENT REPLY suppresses the error."""
        outcome, code = classify_error(message)
        self.counts.add(self.operation_of(argv).name, outcome, code)
        if (request := session.request) is not None:
            request.outcome = outcome
            request.set_error(code, redact_message(argv, message))

    def report_failed_transaction_command(self, session: ClientSession, argv: Argv, message: str) -> None:
        """Reports the first failed command of an EXEC that is about to succeed."""
        _, code = classify_error(message)
        session.keyspace.statistics.usages["exec"].request_offset -= 1
        self.counts.add("EXEC", PARTIAL, code)
        if session.request is not None:
            session.request.set_error(code, redact_message(argv, message))

    def report_watch_conflict(self, session: ClientSession) -> None:
        """Reports an EXEC that runs no command and replies with nil, because a watched key has changed."""
        session.keyspace.statistics.usages["exec"].request_offset -= 1
        self.counts.add("EXEC", REJECTED, WATCH_CONFLICT_CODE)
        if (request := session.request) is not None:
            request.outcome = REJECTED
            request.set_error(WATCH_CONFLICT_CODE, "a watched key has changed")

    def report_outcome(self, argv: Argv, outcome: Outcome = OK) -> None:
        """Counts a command without an error reply that the command statistics omit."""
        self.counts.add(self.operation_of(argv).name, outcome)

    def report_rejected_connection(self, connection: str, reply: bytes, argv: Argv = ()) -> None:
        """Reports a connection that gets only the encoded error `reply`. `argv` is its first command, if known."""
        message = reply[1:].decode().rstrip()
        outcome, code = classify_error(message)
        request = self.new_request(argv, connection)
        self.counts.add(request.operation.name, outcome, code)
        request.set_error(code, message)
        request.finish(outcome)

    def deny(self, session: ClientSession, argv: Argv, detail: str) -> None:
        """Passes a denial to the audit log, also while the pipeline is inactive. `detail` must contain no secret.

        `argv` is the denied command, which may be part of a script or transaction, or empty for the whole connection.
        """
        if self.pipeline.denial_hooks:
            denied = RedisRequest(self.operation_of(argv), session.address)
            denied.identify_client(session)
            denied.deny(detail)
        client = session.node.sessions.get(session.id, session)  # A script has its own session, with its client's ID.
        if client.request is not None:
            client.request.denial = client.request.denial or detail
