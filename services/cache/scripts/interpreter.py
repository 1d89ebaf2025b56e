"""A sandboxed Lua 5.1 interpreter that runs one script or function at a time.

Only strings, numbers, booleans and plain tables cross between Python and Lua; `boundary.lua` states the rules. A script
that is killed or exceeds a limit is aborted, and its writes are rolled back. After any other error its writes remain,
as in Redis.
"""

import logging
from collections.abc import Callable, Mapping
from functools import cache
from hashlib import sha1
from importlib.resources import files
from time import monotonic  # noqa: TID251 (virtual time stands still while a script runs)
from typing import Any

from greenlet import getcurrent
from lupa.lua51 import LuaError, LuaRuntime  # type: ignore[import-untyped]

from services.cache.protocol.arguments import decode_word
from services.cache.protocol.reply import CommandError, Reply
from services.cache.protocol.reply_size import estimate_bytes
from services.cache.scripts import bit_and_struct
from services.cache.scripts.conversion import encode_message, reply_from_tokens, to_command_argument, to_lua
from services.cache.scripts.invocation import ABORTED, Invocation

MEMORY_BYTES_MAX = 128 << 20
"""Limit for the Lua heap: compiled code and all values."""
REGISTRATION_S_MAX = 0.5
"""The time limit in seconds for a Lua library to register its functions."""
STORED_REGISTRATION_S_MAX = 5.0
"""The same limit for a library from a snapshot or a primary, which must load on a busy machine too."""
_HARD_LIMIT_BYTES = 4 * MEMORY_BYTES_MAX
"""The heap size at which Lua allocations fail. lupa crashes if a value passed from Python reaches it."""
_UNCHECKED_BYTES = 4096
"""The reply size in bytes below which the Lua heap limit is not checked. `boundary.lua` keeps that free."""
_LOG_BYTES_MAX = 4096

_STRUCT: Mapping[bytes, Callable[..., Any]] = {
    b"pack": bit_and_struct.pack,
    b"size": bit_and_struct.packed_size,
    b"unpack": bit_and_struct.unpack,
}
_LOG_LEVELS = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
_log = logging.getLogger(__name__)


class Interpreter:
    """Compiles and runs Lua code."""

    def __init__(self, version: str, kind: str = "SCRIPT") -> None:
        """Creates an interpreter. `version` is the Redis version that scripts see; `kind` is SCRIPT or FUNCTION."""
        self.kind = kind
        self._invocation: Invocation | None = None
        self._lua = lua = LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_filter=_deny_attribute,
            max_memory=_HARD_LIMIT_BYTES,
        )
        callbacks: dict[bytes, Callable[..., Any]] = {
            b"bit": lambda *arguments: _protected_library_call(bit_and_struct.run_bit_operation, *arguments),
            b"call": self._redis_call,
            b"clock": monotonic,
            b"is_allowed": self._is_allowed,
            b"log": _write_log,
            b"pack_float": bit_and_struct.encode_msgpack_float,
            b"seed": lambda: self.invocation.session.node.random.integer(0, 1 << 32),
            b"setresp": self._set_protocol,
            b"sha1hex": sha1_hex,
            b"struct": lambda name, *arguments: _protected_library_call(_STRUCT[name], *arguments),
            b"unpack_float": bit_and_struct.unpack_float,
            b"yield": self._yield_to_event_loop,
        }
        host = lua.table_from({name: _with_exception_logging(callback) for name, callback in callbacks.items()})
        self._remove_hook = lua.globals()[b"debug"][b"sethook"]
        boundary = lua.execute(_read_lua_source("boundary"), host, MEMORY_BYTES_MAX)
        self._reset = boundary[b"reset"]
        self._compile, self._run, self._register = lua.execute(
            _read_lua_source("sandbox"),
            boundary,
            lua.execute(_read_lua_source("api"), boundary, version.encode()),
            lua.execute(_read_lua_source("replies"), boundary),
            lua.execute(_read_lua_source("random")),
            lua.execute(_read_lua_source("varargs")),
            *lua.execute(_read_lua_source("cjson")),
            lua.execute(_read_lua_source("cmsgpack"), boundary),
        )

    @property
    def invocation(self) -> Invocation:
        assert self._invocation is not None
        return self._invocation

    def compile(self, code: bytes) -> Any:
        """Compiles a script into a Lua function that `run` can execute. Raises CommandError."""
        self._require_memory(len(code))
        compiled = self._compile(code)
        if type(compiled) is bytes:
            raise CommandError(f"ERR Error compiling script (new function): {decode_word(compiled)}")
        return compiled

    def register_library(
        self, library: bytes, *, is_stored: bool = False
    ) -> list[tuple[bytes, Any, bytes | None, list[bytes]]]:
        """Runs a library and returns the name, callback, description and flags of each function.

        Raises CommandError. A library that `is_stored` was accepted earlier, so it has more time.
        """
        self._require_memory(len(library))
        try:
            functions = self._register(library, STORED_REGISTRATION_S_MAX if is_stored else REGISTRATION_S_MAX)
        except LuaError as error:
            raise self._reset_after_error(error) from None
        if type(functions) is bytes:
            raise CommandError(decode_word(functions))
        registered = []
        for function in functions.values():  # Each is a Lua array, whose indexes start at 1.
            name = function[1]
            callback = function[2]
            description = function[3] or None
            flags = function[4].split()
            registered.append((name, callback, description, flags))
        return registered

    def run(self, invocation: Invocation, code: Any, keys: list[bytes], arguments: list[bytes], protocol: int) -> Reply:
        """Runs a compiled script or a function's callback for a client that speaks `protocol`. Raises CommandError."""
        self._require_memory(estimate_bytes(keys + arguments))
        threshold_ms = invocation.session.node.settings.get_int("busy-reply-threshold")
        limit_s = threshold_ms / 1000 if threshold_ms else None
        is_function = self.kind == "FUNCTION"
        table = self._lua.table_from
        self._invocation = invocation
        try:
            outcome, value, *details = self._run(code, table(keys), table(arguments), is_function, limit_s)
        except LuaError as error:
            invocation.roll_back()
            raise self._reset_after_error(error) from None
        finally:
            self._invocation = None
        if outcome != b"reply":
            if outcome == b"aborted":
                invocation.roll_back()
            message, _, _ = value.partition(b"\0")
            location, is_counted = details[:2]
            failure = CommandError(decode_word(b"%b script: %b%b" % (message, invocation.name, location)))
            failure.is_counted = is_counted
            raise failure
        if value is None or type(value) is bytes or type(value) is int:
            return value
        tokens = iter([value]) if type(value) is float else value.values()
        reply = reply_from_tokens(tokens, invocation.session.protocol, protocol)
        if isinstance(reply, CommandError):
            raise reply
        return reply

    def _reset_after_error(self, error: Exception) -> CommandError:
        """Resets the sandbox after an error outside its own error handling, such as a failed allocation."""
        self._remove_hook()
        self._reset()
        return CommandError(f"{ABORTED}: {error}")

    def _has_free_memory(self, size: int) -> bool:
        if self._lua.get_memory_used() + size > MEMORY_BYTES_MAX:
            self._lua.gccollect()
        return bool(self._lua.get_memory_used() + size <= MEMORY_BYTES_MAX)

    def _require_memory(self, size: int) -> None:
        """Raises CommandError unless the Lua heap can take `size` more bytes."""
        if not self._has_free_memory(size):
            raise CommandError("ERR Scripts need too much memory")

    # ---- callbacks

    def _redis_call(self, *arguments: Any) -> Any:
        """Returns the reply of a command as a Lua value, or None and a reason to abort the script."""
        invocation = self.invocation
        try:
            reply = invocation.call(_to_argv(arguments)) if invocation.abort_reason is None else None
        except CommandError as error:
            invocation.session.keyspace.statistics.count_error(error)
            return self._lua.table_from({b"err": encode_message(str(error)), b"ignore_error_stats_update": True})
        if type(reply) is int:
            return reply
        size = len(reply) if type(reply) is bytes else estimate_bytes(reply)
        if size > _UNCHECKED_BYTES and not self._has_free_memory(size):
            invocation.abort_reason = f"{ABORTED}: it needs too much memory".encode()
        if invocation.abort_reason is not None:
            return None, invocation.abort_reason
        if type(reply) is bytes:
            return reply
        return to_lua(reply, invocation.session.protocol, self._lua.table_from)

    def _is_allowed(self, *arguments: Any) -> bool | None:
        session = self.invocation.session
        return session.node.guard.is_permitted(session, _to_argv(arguments))

    def _set_protocol(self, version: int) -> None:
        self.invocation.session.protocol = int(version)

    def _yield_to_event_loop(self) -> bytes | None:
        """Lets the event loop run once. Returns a reason to abort the script, or None."""
        event_loop = getcurrent().parent
        if event_loop is None:
            return None  # A replicated library is being compiled while the script is suspended.
        if self.invocation.abort_reason is None:
            event_loop.switch(self)
        return self.invocation.abort_reason


def sha1_hex(text: bytes) -> bytes:
    """Returns the hexadecimal SHA1 of a script or string."""
    return sha1(text, usedforsecurity=False).hexdigest().encode()


@cache
def _read_lua_source(name: str) -> bytes:
    return files(__package__).joinpath(f"{name}.lua").read_bytes()


def _with_exception_logging(callback: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps a callback to log unexpected exceptions. `boundary.lua` discards them and aborts the script."""

    def wrapper(*arguments: Any) -> Any:
        try:
            return callback(*arguments)
        except Exception:
            _log.exception("a callback of a script failed")
            raise

    return wrapper


def _to_argv(arguments: tuple[Any, ...]) -> list[bytes]:
    """Converts the arguments of redis.call. `api.lua` passes a long command as one table."""
    values = arguments if isinstance(arguments[0], (bytes, int, float)) else arguments[0].values()
    return [value if type(value) is bytes else to_command_argument(value) for value in values]


def _protected_library_call(function: Callable[..., Any], *arguments: Any) -> tuple[Any, ...]:
    """Calls a Lua `bit` or `struct` function. Returns True and its results, or False and the error message."""
    try:
        result = function(*arguments)
    except ValueError as error:
        return False, encode_message(str(error))
    return (True, *result) if type(result) is tuple else (True, result)


def _write_log(level: float, text: bytes) -> None:
    _log.log(_LOG_LEVELS[int(level)], "script: %s", text[:_LOG_BYTES_MAX].decode(errors="replace"))


def _deny_attribute(_: object, name: object, __: bool) -> str:
    raise AttributeError(name)
