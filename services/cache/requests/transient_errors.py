"""The transient errors of Redis, and the commands that can get each of them.

The conditions are those of `processCommand` in Redis's server.c, and of `getNodeByQuery` in cluster.c.
"""

from collections.abc import Iterator
from typing import Final

from services.cache.commands.functions import declared_script_flags
from services.cache.commands.table import Argv, Command
from services.cache.commands.transactions import calls_of
from services.cache.dispatch.session import Session
from services.cache.protocol.reply import OutOfMemory
from services.cache.scripts.flags import Flags, is_script_denied_on_oom

MESSAGES: Final = {
    "LOADING": "LOADING Redis is loading the dataset in memory",
    "BUSY": "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.",
    "READONLY": "READONLY You can't write against a read only replica.",
    "OOM": str(OutOfMemory()),
    "NOREPLICAS": "NOREPLICAS Not enough good replicas to write.",
    "MISCONF": "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk."
    " Commands that may modify the data set are disabled, because this instance is configured to report errors during"
    " writes if RDB snapshotting fails (stop-writes-on-bgsave-error option). Please check the Redis logs for details"
    " about the RDB error.",
    "MASTERDOWN": "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'.",
    "NOSCRIPT": "NOSCRIPT No matching script. Please use EVAL.",
    "CLUSTERDOWN": "CLUSTERDOWN The cluster is down",
    "TRYAGAIN": "TRYAGAIN Multiple keys request during rehashing of slot",
}
"""The error replies by code, in the order in which they are the default."""

_CLUSTER_CODES = frozenset({"CLUSTERDOWN", "TRYAGAIN"})
_REPLICA_CODES = frozenset({"READONLY", "MASTERDOWN"})
"""The errors of a replica. In cluster mode, it redirects a command with keys instead."""


def codes_of_command(command: Command) -> list[str]:
    """Returns the errors that some calls of a command can get."""
    if command.name == "exec":
        return [code for code in MESSAGES if code != "NOSCRIPT"]
    script_flags: Flags = None
    if command.is_script:
        script_flags = frozenset({"no-writes"} if "readonly" in command.flags else ())
    codes = set(_server_state_codes(command, script_flags))
    if command.name.startswith("evalsha"):
        codes.add("NOSCRIPT")
    first_key, last_key, _ = command.keys
    has_movable_keys = command.find_keys is not None
    if has_movable_keys or first_key:
        codes.add("CLUSTERDOWN")
    can_have_several_keys = has_movable_keys or first_key != last_key
    if can_have_several_keys and _can_be_split(command):
        codes.add("TRYAGAIN")
    return [code for code in MESSAGES if code in codes]


def codes_of_call(session: Session, command: Command, argv: Argv) -> set[str]:
    """Returns the errors that a client's valid command can get. EXEC can get those of its queued commands."""
    calls = calls_of(session, command, argv)
    codes: set[str] = set()
    for called, call_argv in calls:
        flags = declared_script_flags(session, called, call_argv) if called.is_script else None
        codes.update(_server_state_codes(called, flags))
    if command.name.startswith("evalsha") and session.modes.queued is None:  # A queued script is looked up by EXEC.
        codes.add("NOSCRIPT")
    if session.cluster is None:
        return codes
    keys = {key for called, call_argv in calls for key in called.keys_of(call_argv)}
    if keys:
        codes -= _REPLICA_CODES
        codes.add("CLUSTERDOWN")
        if len(keys) > 1 and _can_be_split(command):
            codes.add("TRYAGAIN")
    return codes


def error_message(command: Command, code: str) -> str:
    """Returns the reply with which Redis rejects a command."""
    is_wrapped = command.name == "exec" and code not in _CLUSTER_CODES
    return f"EXECABORT Transaction discarded because of: {MESSAGES[code]}" if is_wrapped else MESSAGES[code]


def _server_state_codes(command: Command, script_flags: Flags) -> Iterator[str]:
    """Yields the errors that the server's state causes. A script's flags replace those of its command."""
    flags = command.flags
    if script_flags is None:
        is_write = "write" in flags
        may_grow = "denyoom" in flags
        allows_stale = "stale" in flags
    else:
        is_write = "no-writes" not in script_flags
        may_grow = is_script_denied_on_oom(script_flags)
        allows_stale = "allow-stale" in script_flags
    if "loading" not in flags:
        yield "LOADING"
    if "allow_busy" not in flags:
        yield "BUSY"
    if is_write:
        yield from ("READONLY", "NOREPLICAS", "MISCONF")
    if may_grow:
        yield "OOM"
    if not allows_stale:
        yield "MASTERDOWN"


def _can_be_split(command: Command) -> bool:
    """Returns whether a command fails while only some of its keys have migrated to another node."""
    return command.group != "pubsub" and command.name != "migrate"
