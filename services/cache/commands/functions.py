"""FUNCTION, and FCALL, which runs what it has loaded. Copies get the same libraries by the same commands.

Clients in cluster mode tell each master, as these have libraries of their own in Redis. So for them it is no error to
load what is there already, or to delete what is gone.
"""

from weakref import WeakKeyDictionary

from services.cache.commands.connection import VERSION
from services.cache.commands.counted_keys import keys_counted_at
from services.cache.commands.scripts import is_reading, split
from services.cache.commands.table import Command, Words, command, wrong_call
from services.cache.glob import matcher
from services.cache.rdb.values import Malformed, dumped_libraries, is_whole, loaded_libraries
from services.cache.reply import CommandError, Members, Reply
from services.cache.scripts.interpreter import check_memory
from services.cache.scripts.libraries import Libraries, Library
from services.cache.scripts.long_runs import may_run_long
from services.cache.session import Host, Session

_FLAGS = "noscript stale skip_monitor no_mandatory_keys movablekeys"
_libraries: "WeakKeyDictionary[object, Libraries]" = WeakKeyDictionary()
"""The libraries of each node that has been asked for one."""


def _libraries_of(session: Session) -> Libraries:
    found = _libraries.get(session.node)
    if found is None:
        found = _libraries[session.node] = Libraries(VERSION)
    return found


def kept_libraries(node: Host) -> list[bytes]:
    """The code of all libraries, for a snapshot."""
    found = _libraries.get(node)
    return [library.code for library in found.by_name.values()] if found is not None else []


def forget_functions(node: Host) -> bool:
    """Removes all libraries, and tells whether there could be any."""
    return _libraries.pop(node, None) is not None


def only_reads(session: Session, command: Command, words: Words) -> bool:
    """Whether the script or function of a call says that it changes nothing. Raises CommandError."""
    if "readonly" in command.flags:
        return True
    if command.name != "fcall":
        return is_reading(session, words[1], is_known=command.name == "evalsha")
    function = _libraries_of(session).functions.get(words[1].lower())
    return function is not None and b"no-writes" in function.flags


@command("FCALL", -3, _FLAGS, "scripting", find_keys=keys_counted_at(2))
@command("FCALL_RO", -3, f"readonly {_FLAGS}", "scripting", find_keys=keys_counted_at(2))
@may_run_long
def call_function(session: Session, words: Words) -> Reply:
    """Runs a function of a library; with RO, one that only reads."""
    libraries = _libraries_of(session)
    function = libraries.functions.get(words[1].lower())
    if function is None:
        raise CommandError("ERR Function not found")
    keys, arguments = split(words, "ERR Bad number of keys provided")
    check_memory(session, [flag.decode() for flag in function.flags])
    is_reader = b"no-writes" in function.flags
    if words[0].upper().endswith(b"RO") and not is_reader:
        raise CommandError("ERR Can not execute a script with write flag using *_ro command.")
    call = libraries.interpreter.call
    return call(session, function.callback, function.name, keys, arguments, is_read_only=is_reader)


@command("FUNCTION LOAD", -3, "write denyoom noscript", "scripting")
def load_library(session: Session, words: Words) -> Reply:
    """Keeps a library of functions, and tells its name."""
    options = [word.upper() for word in words[2:-1]]
    if options not in ([], [b"REPLACE"]):
        raise CommandError(f"ERR Unknown option given: {words[2].decode('utf-8', 'surrogateescape')}")
    is_repeated = session.is_in_cluster_mode and words[-1] in kept_libraries(session.node)
    name = _libraries_of(session).load(words[-1], replaces=bool(options) or is_repeated)
    if not is_repeated:
        session.note(*words)
    return name


@command("FUNCTION DELETE", 3, "write noscript", "scripting")
def delete_library(session: Session, words: Words) -> Reply:
    """Forgets a library."""
    libraries = _libraries_of(session)
    if words[2] in libraries.by_name or not session.is_in_cluster_mode:
        libraries.delete(words[2])
        session.note(*words)
    return "OK"


@command("FUNCTION FLUSH", -2, "write noscript", "scripting")
def forget_libraries(session: Session, words: Words) -> Reply:
    """Forgets all libraries."""
    if len(words) > 3:
        raise wrong_call(words)
    if len(words) == 3 and words[2].upper() not in {b"SYNC", b"ASYNC"}:
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    if forget_functions(session.node):
        session.note(*words)
    return "OK"


@command("FUNCTION DUMP", 2, "noscript", "scripting")
def dump_libraries(session: Session, _: Words) -> Reply:
    """All libraries in the form that FUNCTION RESTORE takes, here and in Redis."""
    return dumped_libraries(kept_libraries(session.node))


@command("FUNCTION RESTORE", -3, "write denyoom noscript", "scripting")
def restore_libraries(session: Session, words: Words) -> Reply:
    """Keeps the libraries of FUNCTION DUMP: beside the present ones, or in place of some (REPLACE) or all (FLUSH)."""
    policy = words[3].upper() if len(words) > 3 else b"APPEND"
    if len(words) > 4:
        raise wrong_call(words)
    if policy not in {b"APPEND", b"REPLACE", b"FLUSH"}:
        raise CommandError("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    if not is_whole(words[2]):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    restored = Libraries(VERSION)
    for code in [] if policy == b"FLUSH" else kept_libraries(session.node):
        restored.load(code, replaces=False)
    try:
        codes = loaded_libraries(words[2])
    except Malformed as fault:
        raise CommandError(f"ERR {fault}") from None
    if session.is_in_cluster_mode and policy == b"APPEND" and {*codes} <= {*kept_libraries(session.node)}:
        return "OK"
    for code in codes:
        restored.load(code, replaces=policy == b"REPLACE", quote="")
    _libraries[session.node] = restored
    session.note(*words)
    return "OK"


@command("FUNCTION LIST", -2, "noscript", "scripting")
def tell_libraries(session: Session, words: Words) -> Reply:
    """Tells the libraries and their functions."""
    options, has_code, matches = list(words[2:]), False, None
    while options:
        option = options.pop(0)
        if option.upper() == b"WITHCODE" and not has_code:
            has_code = True
        elif option.upper() == b"LIBRARYNAME" and options and matches is None:
            matches = matcher(options.pop(0))
        elif option.upper() == b"LIBRARYNAME" and matches is None:
            raise CommandError("ERR library name argument was not given")
        else:
            raise CommandError(f"ERR Unknown argument {option.decode('utf-8', 'surrogateescape')}")
    known = _libraries_of(session).by_name.values()
    return [_described(library, has_code=has_code) for library in known if matches is None or matches(library.name)]


def _described(library: Library, *, has_code: bool) -> Reply:
    functions: list[Reply] = [
        {b"name": each.name, b"description": each.description, b"flags": Members(each.flags)}
        for each in library.functions
    ]
    told: dict[bytes, Reply] = {b"library_name": library.name, b"engine": b"LUA", b"functions": functions}
    return told | {b"library_code": library.code} if has_code else told


@command("FUNCTION STATS", 2, "noscript allow_busy", "scripting")
def tell_function_statistics(session: Session, _: Words) -> Reply:
    """Tells which script runs for long, and how many libraries and functions there are."""
    libraries, running = _libraries_of(session), session.node.long_run
    counts = {b"libraries_count": len(libraries.by_name), b"functions_count": len(libraries.functions)}
    return {b"running_script": None if running is None else running.described(), b"engines": {b"LUA": counts}}
