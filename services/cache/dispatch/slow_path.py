"""The slow path of command dispatch.

`Node.run` directly executes plain commands from unrestricted users. This module handles the rest: subcommands, errors,
transactions, ACL checks, client-side caching, CLIENT REPLY, CLIENT PAUSE and MONITOR. Clients that use none of these
features incur no overhead. While the request pipeline is active, all commands take this path.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import TypeAlias

from cluster.pipeline.names import clip_name
from services.cache.commands.clients import format_client_info
from services.cache.commands.functions import is_denied_on_oom, is_read_only_script
from services.cache.commands.migrate import AUTH_OPTION_ARITY
from services.cache.commands.table import Argv, BlockOnKeys, Command, lookup_command
from services.cache.dispatch.command_shards import shards_accessed_by, shards_in_script
from services.cache.dispatch.session import NodeBase, Session
from services.cache.keyspace.slots import slot_of
from services.cache.protocol.arguments import decode_word
from services.cache.protocol.reply import CommandError, MultiReply, OutOfMemory, PushMessage, Reply
from services.cache.requests.descriptions import REDACTED, resources_of
from services.cache.users.users import AclLogEntry

SHOWN_ARGUMENTS_BYTES_MAX = 128

Admission: TypeAlias = Callable[[Session, Command, Argv], None]

AUDITED_NAME_BYTES_MAX = 200
_REASONS = ("command", "key", "channel")
_NOT_QUEUED = frozenset({"exec", "discard", "multi", "watch", "quit", "reset"})
_SUBSCRIBER_COMMANDS = frozenset(
    {"subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ssubscribe", "sunsubscribe", "ping", "quit", "reset"}
)
"""Commands allowed for a RESP2 subscriber, which could not distinguish other replies from messages."""
_ESCAPED = {"\n": "\\n", "\r": "\\r", "\t": "\\t", "\a": "\\a", "\b": "\\b"}
_SECRET_ARGUMENT_POSITIONS = {"acl|setuser": 2, "acl|getuser": 2, "acl|deluser": 2, "auth": 1, "hello": 2}
"""Commands with secret arguments, and the position from which these are redacted."""


class SlowPath:
    """Validates, queues, pauses and monitors the commands that cannot take the fast path."""

    def __init__(self, node: NodeBase) -> None:
        self._node = node
        self.monitors: dict[Session, None] = {}
        self._admit: Admission | None = None
        self._pause: asyncio.TimerHandle | None = None
        """The timer that ends CLIENT PAUSE, or None if clients are not paused."""
        self._pauses_all = False
        """Whether the pause applies to all commands instead of only writes."""
        self.are_pops_suspended = False

    # ---- Client commands

    def run(self, session: Session, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a command, or queues it inside a MULTI transaction. Raises CommandError."""
        replies_to_skip = session.modes.replies_to_skip
        tracker = self._node.tracker
        if replies_to_skip > 0:
            session.modes.replies_to_skip = 0
        tracker.current_client = session
        try:
            reply = self._run(session, argv)
        except CommandError as error:
            if not replies_to_skip:
                raise
            self._node.requests.report_error(session, argv, str(error))
            reply = MultiReply()
        finally:
            tracker.current_client = None
        # `replies_to_skip` is the value from before the command, which CLIENT REPLY may have changed.
        is_skipped = replies_to_skip > 0 and session.command != "client|reply"
        wants_reply = not session.modes.replies_to_skip and not is_skipped
        if wants_reply or type(reply) is MultiReply:  # SUBSCRIBE replies are push messages, so they are always sent.
            return reply
        if type(reply) is BlockOnKeys:
            return replace(reply, is_silent=True)
        return MultiReply()  # An empty `MultiReply` sends nothing.

    def _run(self, session: Session, argv: Argv) -> "Reply | BlockOnKeys":
        node = self._node
        try:
            command = self.validate(session, argv, "toplevel" if session.modes.queued is None else "multi")
            is_resp2_subscriber = session.modes.is_subscriber and session.protocol == 2
            if is_resp2_subscriber and command.name not in _SUBSCRIBER_COMMANDS:
                raise CommandError(
                    f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET "
                    "are allowed in this context"
                )
            if node.full_disk_error and is_denied_on_oom(session, command, argv):
                node.keyspace.statistics.usages[command.name].rejected += 1
                raise CommandError(node.full_disk_error)
        except CommandError:
            session.is_transaction_aborted = session.modes.queued is not None
            raise
        if self._pause is not None and (self._pauses_all or self._may_write(session, command, argv)):
            return BlockOnKeys((), 0, is_paused=True)
        if session.modes.queued is not None and command.name not in _NOT_QUEUED:
            if "no_multi" in command.flags:
                session.is_transaction_aborted = True
                raise CommandError("ERR Command not allowed inside a transaction")
            if self._is_out_of_memory(session, command, argv):
                session.is_transaction_aborted = True
                node.keyspace.statistics.usages[command.name].rejected += 1
                raise OutOfMemory
            if not (session.is_transaction_aborted or session.is_watched_key_changed):  # Otherwise EXEC runs nothing.
                session.modes.queued.append(argv)
            node.keyspace.statistics.usages[command.name].queued += 1
            return "QUEUED"
        if self.are_pops_suspended and command.has_effects and "blocking" in command.flags:
            return BlockOnKeys((), 0, is_paused=True)
        served = node.keyspace.served_shards
        if served is not None and session.cluster is None:
            missing_shards = {shard for shard in shards_accessed_by(session, command, argv) if not served[shard]}
            if missing_shards:
                node.on_shard_miss(missing_shards)
                return BlockOnKeys((), 0, is_paused=True)
        try:
            return self.execute(session, command, argv)
        finally:
            if session.modes.tracking is not None and command.name != "client|caching" and session.modes.queued is None:
                session.modes.tracking.is_next_other = False
            node.flush_effects()

    def _is_out_of_memory(self, session: Session, command: Command, argv: Argv) -> bool:
        """Evicts keys if necessary, and returns whether a command must not be queued because the memory is full."""
        memory = self._node.keyspace.memory
        if memory is None or not memory.is_full or not self._node.is_primary:
            return False
        if not is_denied_on_oom(session, command, argv):
            return False
        memory.evict_if_full()
        self._node.flush_effects()
        return memory.is_exhausted

    def execute(self, session: Session, command: Command, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a validated command, also within a transaction or script, and records its reads for client tracking."""
        is_monitored = self.monitors and "admin" not in command.flags
        if is_monitored and command.name != "exec":
            self._feed_monitors(session, command, argv)
        try:
            if session.modes.is_no_touch and command.name != "touch":
                reply = self._execute_without_access(session, command, argv)
            else:
                reply = self._node.execute(session, command, argv)
        finally:
            if is_monitored and command.name == "exec":  # As in Redis, monitors see the queued commands before EXEC.
                self._feed_monitors(session, command, argv)
        if session.modes.tracking is None:
            return reply
        if "readonly" in command.flags and command.group != "scripting":
            limit = self._node.settings.get_int("tracking-table-max-keys")
            self._node.tracker.record_reads(session, command.keys_of(argv), limit)
        return reply

    def _execute_without_access(self, session: Session, command: Command, argv: Argv) -> "Reply | BlockOnKeys":
        """Runs a command for CLIENT NO-TOUCH. It keeps the idle times and, for a read, the order of eviction."""
        database = session.database
        keyspace = session.keyspace
        used_ms = {slot: database.used_ms[slot] for slot in map(slot_of, command.keys_of(argv))}
        on_access = keyspace.on_access
        is_read = "readonly" in command.flags and command.group != "scripting"
        if is_read:
            keyspace.on_access = None
        try:
            return self._node.execute(session, command, argv)
        finally:
            if is_read:
                keyspace.on_access = on_access
            for slot, time_ms in used_ms.items():
                database.used_ms[slot] = time_ms

    def validate(self, session: Session, argv: Argv, context: str) -> Command:
        """Looks up a command and checks its arity and the client's permissions. Raises CommandError."""
        command = lookup_command(argv)
        if command is None:
            raise CommandError(unknown_command_message(argv))
        if context == "toplevel" or session.modes.queued is not None:
            session.command = command.name
        user = session.modes.user
        has_valid_arity = command.words_min <= len(argv) <= command.words_max
        served = self._node.keyspace.served_shards
        if context == "lua" and has_valid_arity and served is not None:
            if not all(served[shard] for shard in shards_in_script(command, argv)):
                raise CommandError("ERR Script attempted to access a non local key in a cluster node")
            if command.name == "publish" and not self._node.is_primary:
                raise CommandError("READONLY You can't write against a read only replica.")
        if self._admit is not None:
            self._admit(session, command, argv)
        if has_valid_arity and user is not None and user.is_unrestricted:
            return command
        try:
            if not has_valid_arity:
                raise CommandError(f"ERR wrong number of arguments for '{command.name}' command")
            if user is None:
                if "no_auth" not in command.flags:
                    self._node.requests.deny(session, argv, f"{command.name} without a login")
                    raise CommandError("NOAUTH Authentication required.")
            elif (missing := user.missing_permission(command, argv)) is not None:
                kind, _, denied_name = missing
                reason = _REASONS[kind]
                self.log_acl_denial(session, reason, context, denied_name, user.name)
                self._node.requests.deny(session, argv, _describe_denial(command, argv, reason, denied_name))
                raise CommandError(f"NOPERM {user.denial_message(command, kind)}")
        except CommandError:
            self._node.keyspace.statistics.usages[command.name].rejected += 1
            raise
        return command

    def set_admission_filter(self, admit: Admission | None) -> None:
        """Installs a filter that rejects commands by raising CommandError. None removes the filter."""
        self._admit = admit
        self._node.refresh_fast_path()

    def is_permitted(self, session: Session, argv: Argv) -> bool | None:
        """Returns whether the client's user may run a command, or None if it is unknown or has the wrong arity."""
        command = lookup_command(argv)
        if command is None or not command.words_min <= len(argv) <= command.words_max:
            return None
        return session.modes.user is None or session.modes.user.missing_permission(command, argv) is None

    def admits(self, session: Session, argv: Argv) -> bool:
        """Returns whether a client's command is valid and permitted in the client's state. Has no side effects."""
        command = lookup_command(argv)
        try:
            if command is None or not self.is_permitted(session, argv):
                return False
        except CommandError:  # SORT parses its options to find its keys.
            return False
        if session.modes.user is None:
            return "no_auth" in command.flags
        if self._node.busy_script is not None and "allow_busy" not in command.flags:
            return False
        if session.modes.is_subscriber and session.protocol == 2:
            return command.name in _SUBSCRIBER_COMMANDS
        if session.modes.queued is None:
            return command.name not in ("exec", "discard")
        return "no_multi" not in command.flags

    def log_acl_denial(self, session: Session, reason: str, context: str, what: bytes, user: bytes) -> None:
        node = self._node
        node.keyspace.statistics.denied[reason] += 1
        limit = node.settings.get_int("acllog-max-len")
        if limit:
            now_ms = node.keyspace.now_ms
            client = format_client_info(node.sessions.get(session.id, session)).rstrip()
            node.users.log_denial(AclLogEntry(0, reason, context, what, user, client, now_ms, now_ms), limit)

    def _feed_monitors(self, session: Session, command: Command, argv: Argv) -> None:
        line = b" ".join(b'"%b"' % _escape_argument(arg) for arg in redact_secrets(command, argv))
        is_client = self._node.sessions.get(session.id) is session  # A script has its own session.
        source = session.address if is_client else "lua"
        prefix = f"{self._node.clock.wall_s():.6f} [{session.database.number} {source}] ".encode()
        message = PushMessage(())
        message.written[2] = message.written[3] = b"+%b%b\r\n" % (prefix, line)  # The same in RESP2 and RESP3.
        for monitor in tuple(self.monitors):
            monitor.push(message)

    # ---- CLIENT PAUSE

    def pause(self, seconds: float, *, pauses_all: bool) -> None:
        """Pauses all commands or only writes. Never shortens or relaxes an existing pause."""
        loop = asyncio.get_running_loop()
        until_s = loop.time() + seconds
        if self._pause is not None:
            until_s = max(until_s, self._pause.when())
            pauses_all = pauses_all or self._pauses_all
            self._pause.cancel()
        self._pause = loop.call_at(until_s, self.resume)
        self._pauses_all = pauses_all
        self._node.keyspace.is_expiry_paused = True
        self._node.refresh_fast_path()

    def resume(self) -> None:
        """Ends a CLIENT PAUSE and runs the suspended commands."""
        if self._pause is None:
            return
        self._pause.cancel()
        self._pause = None
        self._node.keyspace.is_expiry_paused = False
        self._node.refresh_fast_path()
        self._node.retry_paused_commands()

    def set_blocking_pops_suspended(self, *, is_suspended: bool) -> None:
        """Suspends or resumes blocking pops, so that clients about to be disconnected take no more elements."""
        self.are_pops_suspended = is_suspended
        self._node.refresh_fast_path()

    @property
    def is_forced(self) -> bool:
        """Whether every command must take the slow path."""
        is_observed = bool(self.monitors) or self._node.requests.pipeline.is_active
        return is_observed or self._pause is not None or self._admit is not None or self.are_pops_suspended

    def _may_write(self, session: Session, command: Command, argv: Argv) -> bool:
        if command.name == "exec":
            queued = [(lookup_command(each), each) for each in session.modes.queued or ()]
            return any(found is not None and self._may_write(session, found, each) for found, each in queued)
        if command.group == "scripting" and command.find_keys is not None:
            return not is_read_only_script(session, command, argv)
        return command.has_effects or command.name in {"publish", "spublish"}


def _describe_denial(command: Command, argv: Argv, reason: str, name: bytes) -> str:
    """Returns the audit detail for a denied command, key or channel."""
    may_be_password = command.name == "migrate" and reason == "key" and name not in resources_of(command, argv)
    shown_name = REDACTED if may_be_password else repr(clip_name(name, AUDITED_NAME_BYTES_MAX))
    return f"{command.name}: {reason} {shown_name}"


def redact_secrets(command: Command, argv: Argv) -> Argv:
    """Returns a command's arguments with secrets redacted."""
    secret_positions = set[int]()
    if command.name == "config|set":
        for position in range(2, len(argv), 2):
            if argv[position].lower() == b"requirepass":
                secret_positions.add(position + 1)
    elif command.name == "migrate":
        for position, arg in enumerate(argv):
            arity = AUTH_OPTION_ARITY.get(arg.upper(), 0)
            secret_positions.update(range(position + 1, position + 1 + arity))
    elif command.name in _SECRET_ARGUMENT_POSITIONS:
        secret_positions.update(range(_SECRET_ARGUMENT_POSITIONS[command.name], len(argv)))
    if not secret_positions:
        return argv
    return [b"(redacted)" if position in secret_positions else arg for position, arg in enumerate(argv)]


def _escape_argument(arg: bytes) -> bytes:
    """Escapes an argument for display in double quotes."""
    text = arg.decode("latin-1").replace("\\", "\\\\").replace('"', '\\"')
    escaped = []
    for letter in text:
        if " " <= letter <= "~":
            escaped.append(letter)
        else:
            escaped.append(_ESCAPED.get(letter) or f"\\x{ord(letter):02x}")
    return "".join(escaped).encode()


def unknown_command_message(argv: Argv) -> str:
    """Returns the error message for an unknown command."""
    shown = []
    length = 0
    for arg in argv[1:]:
        if length >= SHOWN_ARGUMENTS_BYTES_MAX:
            break
        shown.append(f"'{decode_word(arg[: SHOWN_ARGUMENTS_BYTES_MAX - length])}' ")
        length += len(shown[-1])
    name = decode_word(argv[0][:SHOWN_ARGUMENTS_BYTES_MAX])
    return f"ERR unknown command '{name}', with args beginning with: {''.join(shown)}"
