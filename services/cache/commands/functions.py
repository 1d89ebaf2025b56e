"""FUNCTION and FCALL. Changes to libraries are replicated as the same commands.

Cluster clients send these commands to every primary, because each has its own libraries in Redis Cluster. In cluster
mode it is therefore not an error to load an identical library again, or to delete a missing one.
"""

from weakref import WeakKeyDictionary

from services.cache.algorithms.glob import matcher
from services.cache.commands.connection import VERSION
from services.cache.commands.numkeys import numkeys_extractor
from services.cache.commands.scripts import script_flags, split_keys_and_args
from services.cache.commands.table import Argv, Command, command, subcommand_syntax_error
from services.cache.dispatch.session import NodeBase, Session
from services.cache.protocol.reply import CommandError, Reply, SetReply
from services.cache.rdb.primitives import MalformedRdb
from services.cache.rdb.values import decode_function_dump, encode_function_dump, is_valid_dump
from services.cache.scripts.busy_scripts import may_run_long
from services.cache.scripts.flags import Flags, is_script_denied_on_oom
from services.cache.scripts.invocation import Invocation
from services.cache.scripts.libraries import Libraries, Library

_FLAGS = "noscript stale skip_monitor no_mandatory_keys movablekeys"
_libraries: "WeakKeyDictionary[object, Libraries]" = WeakKeyDictionary()
"""The function libraries of each node, which are created on first use."""


def _function_libraries_of(session: Session) -> Libraries:
    libraries = _libraries.get(session.node)
    if libraries is None:
        libraries = _libraries[session.node] = Libraries(VERSION)
    return libraries


def library_sources(node: NodeBase) -> list[bytes]:
    """Returns the source code of all function libraries, for a snapshot."""
    libraries = _libraries.get(node)
    return [library.code for library in libraries.by_name.values()] if libraries is not None else []


def clear_libraries(node: NodeBase) -> bool:
    """Removes all Lua function libraries, and returns whether there may have been any."""
    return _libraries.pop(node, None) is not None


def is_read_only_script(session: Session, command: Command, argv: Argv) -> bool:
    """Returns whether an EVAL, EVALSHA or FCALL call is declared not to write."""
    if "readonly" in command.flags:
        return True
    flags = declared_script_flags(session, command, argv)
    return flags is not None and "no-writes" in flags


def is_denied_on_oom(session: Session, command: Command, argv: Argv) -> bool:
    """Returns whether a command is rejected when the cache is out of memory. Scripts declare that with their flags."""
    if command.group == "scripting" and command.find_keys is not None:
        return is_script_denied_on_oom(declared_script_flags(session, command, argv))
    return "denyoom" in command.flags


def declared_script_flags(session: Session, command: Command, argv: Argv) -> Flags:
    """Returns the flags of the script or function that a command calls, or None if it is unknown or has none."""
    if not command.name.startswith("fcall"):
        return script_flags(session.node, argv)
    function = _function_libraries_of(session).functions.get(argv[1].lower())
    return None if function is None else function.flag_set


@command("FCALL", -3, _FLAGS, "scripting", find_keys=numkeys_extractor(2))
@command("FCALL_RO", -3, f"readonly {_FLAGS}", "scripting", find_keys=numkeys_extractor(2))
@may_run_long
def call_function(session: Session, argv: Argv) -> Reply:
    """Runs a function. FCALL_RO requires the no-writes flag."""
    libraries = _function_libraries_of(session)
    function = libraries.functions.get(argv[1].lower())
    if function is None:
        raise CommandError("ERR Function not found")
    keys, arguments = split_keys_and_args(argv, "ERR Bad number of keys provided")
    is_read_only = argv[0].upper().endswith(b"RO")
    invocation = Invocation(session, function.name, function.flag_set, keys, is_read_only=is_read_only)
    return libraries.interpreter.run(invocation, function.callback, keys, arguments, session.protocol)


@command("FUNCTION LOAD", -3, "write denyoom noscript", "scripting")
def load_library(session: Session, argv: Argv) -> Reply:
    """Loads a Lua function library, and returns its name."""
    options = [word.upper() for word in argv[2:-1]]
    if options not in ([], [b"REPLACE"]):
        raise CommandError(f"ERR Unknown option given: {argv[2].decode('utf-8', 'surrogateescape')}")
    is_repeated = session.is_in_cluster_mode and argv[-1] in library_sources(session.node)
    # Session 0 restores snapshots and applies replicated writes.
    name = _function_libraries_of(session).load(
        argv[-1], replaces=bool(options) or is_repeated, is_stored=not session.id
    )
    if not is_repeated:
        session.replicate_command(*argv)
    return name


@command("FUNCTION DELETE", 3, "write noscript", "scripting")
def delete_library(session: Session, argv: Argv) -> Reply:
    """Removes a function library."""
    libraries = _function_libraries_of(session)
    if argv[2] in libraries.by_name or not session.is_in_cluster_mode:
        libraries.delete(argv[2])
        session.replicate_command(*argv)
    return "OK"


@command("FUNCTION FLUSH", -2, "write noscript", "scripting")
def flush_libraries(session: Session, argv: Argv) -> Reply:
    """Removes all libraries."""
    if len(argv) > 3:
        raise subcommand_syntax_error(argv)
    if len(argv) == 3 and argv[2].upper() not in {b"SYNC", b"ASYNC"}:
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    if clear_libraries(session.node):
        session.replicate_command(*argv)
    return "OK"


@command("FUNCTION DUMP", 2, "noscript", "scripting")
def dump_libraries(session: Session, _: Argv) -> Reply:
    """Serializes all libraries in Redis's format, for FUNCTION RESTORE."""
    return encode_function_dump(library_sources(session.node))


@command("FUNCTION RESTORE", -3, "write denyoom noscript", "scripting")
def restore_libraries(session: Session, argv: Argv) -> Reply:
    """Loads a FUNCTION DUMP payload. REPLACE overwrites libraries of the same name; FLUSH first deletes all."""
    policy = argv[3].upper() if len(argv) > 3 else b"APPEND"
    if len(argv) > 4:
        raise subcommand_syntax_error(argv)
    if policy not in {b"APPEND", b"REPLACE", b"FLUSH"}:
        raise CommandError("ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.")
    if not is_valid_dump(argv[2]):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    restored = Libraries(VERSION)
    if policy != b"FLUSH":
        for code in library_sources(session.node):
            restored.load(code, replaces=False, is_stored=True)
    try:
        codes = decode_function_dump(argv[2])
    except MalformedRdb as fault:
        raise CommandError(f"ERR {fault}") from None
    may_be_repeated = session.is_in_cluster_mode and policy == b"APPEND"
    if may_be_repeated and set(codes).issubset(library_sources(session.node)):
        return "OK"
    for code in codes:
        restored.load(code, replaces=policy == b"REPLACE", quote="", is_stored=not session.id)
    _libraries[session.node] = restored
    # A replica of the previous release may reject the payload of a newer Redis.
    session.replicate_command(*argv[:2], encode_function_dump(codes), *argv[3:])
    return "OK"


@command("FUNCTION LIST", -2, "noscript", "scripting")
def list_libraries(session: Session, argv: Argv) -> Reply:
    """Returns the loaded libraries and their functions."""
    options = list(argv[2:])
    has_code = False
    matches = None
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
    libraries = list(_function_libraries_of(session).by_name.values())
    if matches is not None:
        libraries = [library for library in libraries if matches(library.name)]
    return [_describe_library(library, has_code=has_code) for library in libraries]


def _describe_library(library: Library, *, has_code: bool) -> Reply:
    functions: list[Reply] = [
        {b"name": function.name, b"description": function.description, b"flags": SetReply(function.flags)}
        for function in library.functions
    ]
    fields: dict[bytes, Reply] = {b"library_name": library.name, b"engine": b"LUA", b"functions": functions}
    if has_code:
        fields[b"library_code"] = library.code
    return fields


@command("FUNCTION STATS", 2, "noscript allow_busy", "scripting")
def function_statistics(session: Session, _: Argv) -> Reply:
    """Returns the slow script that is running, and the numbers of libraries and functions."""
    libraries = _function_libraries_of(session)
    running = session.node.busy_script
    counts = {b"libraries_count": len(libraries.by_name), b"functions_count": len(libraries.functions)}
    return {b"running_script": None if running is None else running.describe(), b"engines": {b"LUA": counts}}
