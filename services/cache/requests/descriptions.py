"""Describes commands and error replies for the request pipeline. No result contains a password."""

import re
from itertools import takewhile
from typing import Final

from cluster.pipeline import DENIED, FAILED, REJECTED, Outcome
from services.cache.commands.key_access_flags import channels_of
from services.cache.commands.table import Argv, Command, lookup_command
from services.cache.protocol.reply import CommandError

OTHER_CODE: Final = "other"
"""The code of an error whose first word Redis does not define. Scripts can return any word."""
WATCH_CONFLICT_CODE: Final = "watch_conflict"
"""The code of an EXEC that WATCH has aborted, for which Redis defines no error."""
REDACTED: Final = "(redacted)"

_CODES_BY_OUTCOME: dict[Outcome, str] = {
    REJECTED: "ASK BUSYGROUP BUSYKEY CROSSSLOT ERR EXECABORT INVALIDOBJ MOVED NOGROUP NOPROTO NOSCRIPT NOTBUSY"
    " UNBLOCKED UNKILLABLE WRONGTYPE",
    DENIED: "NOAUTH NOPERM WRONGPASS",
    # A node replies READONLY to a write if it has no majority.
    FAILED: "BUSY CLUSTERDOWN IOERR LOADING MASTERDOWN MISCONF NOQUORUM NOREPLICAS OOM READONLY TRYAGAIN",
}
_OUTCOMES = {code: outcome for outcome, codes in _CODES_BY_OUTCOME.items() for code in codes.split()}
_SERVER_ERRORS = (
    "ERR the command failed",
    "ERR max number of clients",
    "EXECABORT Transaction discarded because of: BUSY",
    "EXECABORT Transaction discarded because of: OOM",
)
"""The prefixes of the server errors whose code usually means a client error."""

_OTHER_WRITE_NAMES = (
    "acl|deluser acl|load acl|setuser client|kill client|pause client|unblock client|unpause cluster|reset"
    " config|resetstat config|set debug eval evalsha fcall function|kill import|hold latency|reset publish replicaof"
    " script|flush script|kill script|load shutdown slaveof slowlog|reset spublish"
)
_OTHER_WRITES = frozenset(_OTHER_WRITE_NAMES.split())
"""The commands that can change keys or the server's state, although they do not have the flag `write`."""
_UNSUBSCRIBE_COMMANDS = frozenset({"unsubscribe", "punsubscribe"})
_NUMSUB_COMMANDS = frozenset({"pubsub|numsub", "pubsub|shardnumsub"})
_COMMANDS_WITH_PASSWORDS = frozenset({"acl", "auth", "config", "hello", "migrate"})
_MESSAGES_WITHOUT_ARGUMENTS = ("ERR wrong number of arguments", "NOPERM")
_QUOTATION = re.compile("['`:]")
_MODULE_COMMAND = re.compile(rb"(?i)(?:BF|CF|CMS|FT|GRAPH|JSON|TDIGEST|TOPK|TS)\.[A-Z_]{1,24}")
_UNKNOWN_COMMAND = re.compile(r"ERR unknown command '[A-Za-z._]{1,32}'(?=, with args beginning with: ')")


def is_write_command(command: Command) -> bool:
    """Returns whether a command can change keys, deliver a message, or change the server's state."""
    return "write" in command.flags or command.name in _OTHER_WRITES


def is_module_command(name: bytes) -> bool:
    """Returns whether a name is that of a command of a well-known module. Any other unknown word can be a password."""
    return _MODULE_COMMAND.fullmatch(name) is not None


def resources_of(command: Command, argv: Argv) -> Argv:
    """Returns the keys and channels that a call names. Of an invalid call, it returns at most the first key."""
    if command.words_min <= len(argv) <= command.words_max:
        try:
            return _resources_of_valid_call(command, argv)
        except CommandError:
            pass  # SORT parses its options to find its keys.
    first_key = command.keys[0]  # The position of the first key, or 0 if it has no fixed position.
    if not first_key or command.name == "migrate":
        return ()
    return argv[first_key : first_key + 1]


def _resources_of_valid_call(command: Command, argv: Argv) -> Argv:
    name = command.name
    if name == "migrate":  # An AUTH option after KEYS is a common mistake, and makes the password a key.
        return list(takewhile(lambda key: key.upper() not in (b"AUTH", b"AUTH2"), command.keys_of(argv)))
    if name in _UNSUBSCRIBE_COMMANDS:
        return argv[1:]
    if name in _NUMSUB_COMMANDS:
        return argv[2:]
    return command.keys_of(argv) or channels_of(command, argv)


def classify_error(message: str) -> tuple[Outcome, str]:
    """Returns the outcome and the code of an error reply."""
    code = message.partition(" ")[0]
    outcome = _OUTCOMES.get(code)
    if outcome is None:
        return REJECTED, OTHER_CODE
    if message.startswith(_SERVER_ERRORS):
        return FAILED, code
    return outcome, code


def redact_message(argv: Argv, message: str) -> str:
    """Returns the error message of a call without the quoted arguments that can be passwords."""
    if message.startswith("ERR unknown command"):
        # A mistyped AUTH has a password among its arguments, and a single word can be a password itself.
        with_name = _UNKNOWN_COMMAND.match(message)
        return with_name[0] if with_name else "ERR unknown command"
    if message.startswith("ERR Protocol error"):
        return message.partition(", got")[0]
    command = lookup_command(argv) if argv else None
    if command is None:
        return message
    base_name = command.name.partition("|")[0]
    if base_name not in _COMMANDS_WITH_PASSWORDS or message.startswith(_MESSAGES_WITHOUT_ARGUMENTS):
        return message
    quotation = _QUOTATION.search(message)
    if quotation is None:
        return message
    return f"{message[: quotation.start()].rstrip()} {REDACTED}"
