"""One run of a script or a function: the rules for starting it and for the commands that it calls.

Reaching `maxmemory` never stops a running script. Only the memory state before the client's command matters:

| script | out of memory |
|---|---|
| no shebang line | commands that may use more memory fail until the script has called a write command |
| flags with `allow-oom` or `no-writes` | runs normally |
| other flags, and functions | rejected before it starts |
"""

from services.cache.commands.table import Argv, Command
from services.cache.dispatch.modes import SessionModes
from services.cache.dispatch.session import Session
from services.cache.keyspace.slots import slot_of
from services.cache.protocol.reader import COMMAND_BYTES_MAX, TOO_LONG
from services.cache.protocol.reply import CommandError, OutOfMemory, Reply
from services.cache.scripts.flags import Flags, is_script_denied_on_oom
from services.cache.scripts.undo import UndoLog

ABORTED = "ERR Script ended"
"""Prefix of the error of a script that the server has aborted."""


class Invocation:
    """The state of a running script."""

    def __init__(self, caller: Session, name: bytes, flags: Flags, keys: list[bytes], *, is_read_only: bool) -> None:
        """Prepares a script run. Raises CommandError if it must not start. `is_read_only` marks an _RO command."""
        memory = caller.keyspace.memory
        is_out_of_memory = memory is not None and memory.is_exhausted
        if is_out_of_memory and is_script_denied_on_oom(flags):
            raise OutOfMemory
        if flags is not None and "no-cluster" in flags and caller.is_in_cluster_mode:
            raise CommandError("ERR Can not run script on cluster, 'no-cluster' flag is set.")
        if flags is not None and is_read_only and "no-writes" not in flags:
            raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
        self.name = name
        """The SHA1 of the script, or the name of the function."""
        self.abort_reason: bytes | None = None
        """The reason for aborting the script, if any. It takes effect at the next command or time check."""
        modes = SessionModes(caller.modes.user, caller.modes.tracking)
        self.session = session = Session(caller.node, caller.id, caller.address, modes=modes)
        """The script's own session, so that SELECT and redis.setresp affect neither the client nor a later script."""
        session.database = caller.database
        session.name = caller.name
        session.cluster = caller.cluster
        session.may_wait = False
        self._caller = caller
        self._is_read_only = is_read_only or (flags is not None and "no-writes" in flags)
        self._denies_oom = is_out_of_memory and flags is None
        """Whether commands that may use more memory fail. The script's first write command ends this."""
        self._full_disk_error = caller.node.full_disk_error
        """The error for the same commands if the disks are full. The first write command also ends this."""
        self._slots: set[int] | None = None
        """The hash slots that the script has used, or None if it may use keys in several slots."""
        if caller.is_in_cluster_mode and flags is not None and "allow-cross-slot-keys" not in flags:
            self._slots = {slot_of(key) for key in keys}
        self._undo: UndoLog | None = None
        """The undo log, or None until the script calls a command that has effects."""
        self._written_bytes = 0

    @property
    def can_roll_back(self) -> bool:
        return self._undo is None or self._undo.is_possible

    def roll_back(self) -> None:
        """Undoes the writes of an aborted script, if possible."""
        if self._undo is not None:
            self._undo.roll_back()

    def call(self, argv: Argv) -> Reply:
        """Runs a command for redis.call or redis.pcall. Raises CommandError."""
        session = self.session
        guard = self.session.node.guard
        try:
            command = guard.validate(session, argv, "lua")
        except CommandError as error:
            raise CommandError(_script_error_message(str(error))) from None
        try:
            self._check_allowed(command, argv)
        except CommandError:
            session.keyspace.statistics.usages[command.name].rejected += 1
            raise
        if command.has_effects:
            self._written_bytes += sum(map(len, argv))
            if self._written_bytes > COMMAND_BYTES_MAX:
                self.abort_reason = f"{ABORTED}: {TOO_LONG}".encode()
                return None
            if "write" in command.flags:
                self._denies_oom = False
                self._full_disk_error = ""
            self._undo = self._undo or UndoLog(session)
            self._undo.save_keys(command, argv)
        self._caller.commands += 1
        reply = guard.execute(session, command, argv)
        request = self._caller.request
        if request is not None and request.writes is not None:
            request.writes.add_executed(command, argv, reply, session.keyspace.now_ms)
        session.node.keyspace.statistics.usages[command.name].request_offset -= 1
        if command.has_effects and session.keyspace.rewrites:
            # The command is replicated in a rewritten form, which can be longer than the arguments counted above.
            rewritten_bytes = sum([sum(map(len, rewrite)) for rewrite in session.keyspace.rewrites])
            argv_bytes = sum(map(len, argv))
            self._written_bytes += max(0, rewritten_bytes - argv_bytes)
        return reply  # type: ignore[return-value]  # The session never blocks.

    def _check_allowed(self, command: Command, argv: Argv) -> None:
        flags = command.flags
        if "noscript" in flags and "blocking" not in flags:
            raise CommandError("ERR This Redis command is not allowed from script")
        if self._is_read_only and (command.has_effects or "publish" in command.name):
            raise CommandError("ERR Write commands are not allowed from read-only scripts.")
        if self._denies_oom and "denyoom" in flags:
            raise OutOfMemory
        if self._full_disk_error and "denyoom" in flags:
            raise CommandError(self._full_disk_error)
        if self._slots is not None:
            slots = self._slots.union(map(slot_of, command.keys_of(argv)))
            if len(slots) > 1:
                raise CommandError("ERR Script attempted to access keys that do not hash to the same slot")
            self._slots = slots


def _script_error_message(message: str) -> str:
    """Rewrites the error message of a command that a script called to match Redis's wording for scripts."""
    if message.startswith("ERR unknown command"):
        return "ERR Unknown Redis command called from script"
    if message.startswith("ERR wrong number"):
        return "ERR Wrong number of args calling Redis command from script"
    return message
