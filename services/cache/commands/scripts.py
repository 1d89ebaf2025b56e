"""EVAL, EVALSHA, their read-only variants, and SCRIPT.

A new script is replicated as SCRIPT LOAD, so that EVALSHA still finds it after a failover. The commands that a script
calls are replicated one by one; EVAL itself is not.
"""

from weakref import WeakKeyDictionary

from services.cache.commands.connection import VERSION
from services.cache.commands.numkeys import numkeys_extractor
from services.cache.commands.table import Argv, command
from services.cache.dispatch.session import NodeBase, Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import NOT_AN_INTEGER, CommandError, Reply
from services.cache.scripts.busy_scripts import may_run_long
from services.cache.scripts.flags import Flags, parse_shebang
from services.cache.scripts.interpreter import sha1_hex
from services.cache.scripts.invocation import Invocation
from services.cache.scripts.script_cache import ScriptCache

_FLAGS = "noscript stale skip_monitor no_mandatory_keys movablekeys"
_SHA1_HEX_DIGITS = 40
_EVICTABLE = b"EVICTABLE"
"""Fourth argument of a replicated or stored SCRIPT LOAD whose script came from EVAL. Clients cannot send it, because
the command's arity is 3."""
_caches: "WeakKeyDictionary[object, ScriptCache]" = WeakKeyDictionary()


def _script_cache(node: NodeBase) -> ScriptCache:
    cache = _caches.get(node)
    if cache is None:
        cache = _caches[node] = ScriptCache(VERSION)
    return cache


def script_load_commands(node: NodeBase) -> list[list[bytes]]:
    """Returns the SCRIPT LOAD commands with which a snapshot restores the node's cached scripts."""
    cache = _script_cache(node)
    loaded = [[b"SCRIPT", b"LOAD", text] for text in cache.loaded.values()]
    return loaded + [[b"SCRIPT", b"LOAD", text, _EVICTABLE] for text in cache.evictable_scripts]


def clear_scripts(node: NodeBase) -> None:
    """Removes all scripts from the script cache."""
    _caches.pop(node, None)


def split_keys_and_args(argv: Argv, error: str = NOT_AN_INTEGER) -> tuple[list[bytes], list[bytes]]:
    """Returns the keys and the other arguments of EVAL or FCALL. Raises CommandError."""
    count = parse_integer(argv[2], error)
    if count > len(argv) - 3:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    if count < 0:
        raise CommandError("ERR Number of keys can't be negative")
    return list(argv[3 : 3 + count]), list(argv[3 + count :])


def script_flags(node: NodeBase, argv: Argv) -> Flags:
    """Returns the shebang flags of an EVAL or EVALSHA script; None if it has none, is unknown or is malformed."""
    is_by_digest = argv[0].upper().startswith(b"EVALSHA")
    text = _script_cache(node).get(argv[1].lower()) if is_by_digest else argv[1]
    try:
        return parse_shebang(text or b"")[0]
    except CommandError:
        return None


@command("EVAL", -3, _FLAGS, "scripting", find_keys=numkeys_extractor(2))
@command("EVALSHA", -3, _FLAGS, "scripting", find_keys=numkeys_extractor(2))
@command("EVAL_RO", -3, f"readonly {_FLAGS}", "scripting", find_keys=numkeys_extractor(2))
@command("EVALSHA_RO", -3, f"readonly {_FLAGS}", "scripting", find_keys=numkeys_extractor(2))
@may_run_long
def run_script(session: Session, argv: Argv) -> Reply:
    """Runs a Lua script, given as text or by its SHA1. The _RO variants reject write commands."""
    cache = _script_cache(session.node)
    name = argv[0].upper()
    is_by_digest = name.startswith(b"EVALSHA")
    digest = argv[1].lower() if is_by_digest else sha1_hex(argv[1])
    stored = cache.get(digest)
    # A digest of the wrong length fails with NOSCRIPT, even if `numkeys` is invalid too.
    keys, arguments = split_keys_and_args(argv) if len(digest) == _SHA1_HEX_DIGITS else ([], [])
    if stored is None and is_by_digest:
        raise CommandError("NOSCRIPT No matching script. Please use EVAL.")
    flags, code = cache.compile(digest, argv[1] if stored is None else stored)
    if stored is None:
        cache.add(digest, argv[1], is_evictable=True)
        session.replicate_command(b"SCRIPT", b"LOAD", argv[1], _EVICTABLE)
    invocation = Invocation(session, digest, flags, keys, is_read_only=name.endswith(b"RO"))
    return cache.interpreter.run(invocation, code, keys, arguments, session.protocol)


@command("SCRIPT LOAD", 3, "noscript stale", "scripting")
def load_script(session: Session, argv: Argv) -> Reply:
    """Stores a script until SCRIPT FLUSH, and returns its SHA1."""
    cache = _script_cache(session.node)
    text = argv[2]
    digest = sha1_hex(text)
    is_evictable = len(argv) > 3
    if digest not in cache.loaded:
        if session.node.is_primary and not is_evictable:
            cache.check_capacity(text)
            cache.compile(digest, text)
        cache.add(digest, text, is_evictable=is_evictable)
        session.replicate_command(b"SCRIPT", b"LOAD", *argv[2:])
    return digest


@command("SCRIPT EXISTS", -3, "noscript", "scripting")
def scripts_exist(session: Session, argv: Argv) -> Reply:
    """Returns for each SHA1 whether its script is stored."""
    return [int(digest.lower() in _script_cache(session.node)) for digest in argv[2:]]


@command("SCRIPT FLUSH", -2, "noscript", "scripting")
def flush_scripts(session: Session, argv: Argv) -> Reply:
    """Removes all scripts."""
    if len(argv) > 3 or (len(argv) == 3 and argv[2].upper() not in {b"SYNC", b"ASYNC"}):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    clear_scripts(session.node)
    session.replicate_command(b"SCRIPT", b"FLUSH")
    return "OK"


@command("SCRIPT KILL", 2, "noscript allow_busy", "scripting")
@command("FUNCTION KILL", 2, "noscript allow_busy", "scripting")
def kill_script(session: Session, argv: Argv) -> Reply:
    """Aborts the slow script or function, and rolls back its writes."""
    if session.node.busy_script is None:
        raise CommandError("NOTBUSY No scripts in execution right now.")
    session.node.busy_script.kill(argv[0].decode().upper())
    return "OK"
