"""MULTI, EXEC, DISCARD, WATCH and UNWATCH."""

from itertools import chain

from services.cache.commands.functions import is_denied_on_oom
from services.cache.commands.table import Argv, BlockOnKeys, Command, command, lookup_command
from services.cache.dispatch.session import Session
from services.cache.protocol.reader import COMMAND_BYTES_MAX, TOO_LONG
from services.cache.protocol.reply import NULL_ARRAY_REPLY, CommandError, OutOfMemory, Reply
from services.cache.protocol.reply_size import REPLY_DISCARDED, estimate_bytes, reply_bytes_max
from services.cache.scripts.busy_scripts import may_run_long

WRITES_TOO_LARGE = "ERR the command was not executed, because the transaction's writes exceed proto-max-bulk-len"
_SHORT_ERROR_CHARACTERS = 256
"""The length to which errors are truncated once the replies exceed their limit. A script's error can quote a value."""


@command("MULTI", 1, "noscript loading stale fast allow_busy", "transactions")
def multi(session: Session, _: Argv) -> Reply:
    """Starts a transaction: the following commands are queued until EXEC."""
    if session.modes.queued is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    session.modes.queued = []
    session.is_transaction_aborted = False
    return "OK"


@command("EXEC", 1, "noscript loading stale skip_slowlog", "transactions")
@may_run_long
def execute(session: Session, _: Argv) -> Reply:
    """Runs the queued commands, unless a watched key has changed.

    An error in one command does not roll back the others. Memory is checked once, before the first command. Once the
    replies exceed their limit, the remaining commands still run, but errors replace their strings and collections. Once
    the replicated writes exceed the same limit, further writes fail.
    """
    if session.modes.queued is None:
        raise CommandError("ERR EXEC without MULTI")
    queued = session.modes.queued
    is_changed = session.is_watched_key_changed
    is_aborted = session.is_transaction_aborted
    if is_changed and session.request is not None:
        session.request.find_resources(iter, (key for _, key in session.watched))
    end_transaction(session)
    memory = session.keyspace.memory
    is_out_of_memory = memory is not None and memory.is_exhausted
    if is_out_of_memory and any(_is_queued_command_denied_on_oom(session, argv) for argv in queued):
        raise CommandError(f"EXECABORT Transaction discarded because of: {OutOfMemory()}")
    if is_aborted:
        raise CommandError("EXECABORT Transaction discarded because of previous errors.")
    queued_bytes = sum(map(len, chain.from_iterable(queued)))
    if queued_bytes > COMMAND_BYTES_MAX:
        raise CommandError(f"EXECABORT Transaction discarded because of: {TOO_LONG}")
    if is_changed:
        session.node.requests.report_watch_conflict(session)
        return NULL_ARRAY_REPLY
    replies = list[Reply]()
    guard = session.node.guard
    reply_bytes_left = effect_bytes_left = reply_bytes_max(session)
    effects = session.keyspace.effects
    counted_effects = len(effects or ())
    usages = session.keyspace.statistics.usages
    first_failure: tuple[Argv, str] | None = None
    may_wait = session.may_wait
    session.may_wait = False
    try:
        for argv in queued:
            try:
                if effects and len(effects) > counted_effects:
                    for _database, effect in effects[counted_effects:]:
                        effect_bytes_left -= sum(map(len, effect))
                    counted_effects = len(effects)
                entry = guard.validate(session, argv, "multi")
                if effect_bytes_left < 0 and "readonly" not in entry.flags:  # A script can write too.
                    raise CommandError(WRITES_TOO_LARGE)
                reply = guard.execute(session, entry, argv)
                usages[entry.name].request_offset -= 1
                assert type(reply) is not BlockOnKeys
                is_small = type(reply) is int or reply is None or reply == "OK"
                if not is_small:
                    if reply_bytes_left < 0:
                        reply = CommandError(REPLY_DISCARDED)
                        first_failure = first_failure or (argv, REPLY_DISCARDED)
                    reply_bytes_left -= estimate_bytes(reply)
                replies.append(reply)  # type: ignore[arg-type]
            except CommandError as error:
                session.keyspace.statistics.count_error(error)
                text = str(error)
                first_failure = first_failure or (argv, text)
                if reply_bytes_left < 0:
                    replies.append(CommandError(text[:_SHORT_ERROR_CHARACTERS]))
                else:
                    replies.append(error.with_traceback(None))
                reply_bytes_left -= len(text)
    finally:
        session.may_wait = may_wait
    if first_failure is not None:
        session.node.requests.report_failed_transaction_command(session, *first_failure)
    return replies


@command("DISCARD", 1, "noscript loading stale fast allow_busy", "transactions")
def discard(session: Session, _: Argv) -> Reply:
    """Discards the commands queued since MULTI, and ends the transaction."""
    if session.modes.queued is None:
        raise CommandError("ERR DISCARD without MULTI")
    end_transaction(session)
    return "OK"


@command("WATCH", -2, "noscript loading stale fast allow_busy", "transactions", keys=(1, -1, 1))
def watch(session: Session, argv: Argv) -> Reply:
    """Watches keys, so that the client's next transaction aborts if one of them changes before EXEC."""
    if session.modes.queued is not None:
        raise CommandError("ERR WATCH inside MULTI is not allowed")
    keyspace = session.keyspace
    for key in argv[1:]:
        db_key = (session.database.number, key)
        if db_key not in session.watched:
            session.database.lookup(key)  # Removes an expired key now, so that its removal does not abort EXEC.
            session.watched.append(db_key)
            keyspace.watchers.setdefault(db_key, set()).add(session)
    return "OK"


@command("UNWATCH", 1, "noscript loading stale fast allow_busy", "transactions")
def unwatch(session: Session, _: Argv) -> Reply:
    """Stops watching all keys."""
    session.unwatch_all()
    return "OK"


def calls_of(session: Session, entry: Command, argv: Argv) -> list[tuple[Command, Argv]]:
    """Returns a command with its arguments, and for EXEC also the queued commands."""
    calls = [(entry, argv)]
    if entry.name == "exec":
        for queued_argv in session.modes.queued or ():
            queued_entry = lookup_command(queued_argv)
            if queued_entry is not None:
                calls.append((queued_entry, queued_argv))
    return calls


def _is_queued_command_denied_on_oom(session: Session, argv: Argv) -> bool:
    queued = lookup_command(argv)
    return queued is not None and is_denied_on_oom(session, queued, argv)


def end_transaction(session: Session) -> None:
    """Discards a client's queued commands and watches."""
    session.modes.queued = None
    session.is_transaction_aborted = False
    session.unwatch_all()
