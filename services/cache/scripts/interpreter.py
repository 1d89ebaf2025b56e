"""One Lua interpreter with the scripts that clients have sent.

A script that is killed, or needs too much memory, is ended with an error, and what it has written is undone. After any
other error it stays, as in Redis.
"""

import logging
from collections import OrderedDict
from collections.abc import Callable, Container, Mapping
from hashlib import sha1
from importlib.resources import files
from time import monotonic  # noqa: TID251 (virtual time stands still while a script runs)
from typing import Any

from greenlet import getcurrent
from lupa.lua51 import LuaError, LuaRuntime  # type: ignore[import-untyped]

from services.cache.arguments import float_text
from services.cache.protocol.reader import COMMAND_BYTES_MAX, TOO_LONG
from services.cache.reply import CommandError, Members, NoArray, OutOfMemory, Pairs, Reply
from services.cache.scripts import binary
from services.cache.scripts.undo import Undo
from services.cache.session import Session

ENDED = "ERR Script ended"
"""An error begins so when a script was not let run to its end."""
SCRIPTS_MAX = 1000
"""When there are more, the one that was last used the longest time ago is forgotten."""
MEMORY_BYTES_MAX = 128 << 20
"""What all scripts and their values may take up."""
REGISTRATION_S_MAX = 0.5
"""A library may take so long to register its functions."""
_HARD_LIMIT_BYTES = 4 * MEMORY_BYTES_MAX
"""Where Lua gets no more memory. Values from Python must never meet it: lupa does not survive that."""
_ITEM_BYTES = 64

_SANDBOX, _CJSON, _CMSGPACK = (
    files(__package__).joinpath(f"{name}.lua").read_bytes() for name in ("sandbox", "cjson", "cmsgpack")
)
_STRUCT: Mapping[bytes, Callable[..., Any]] = {b"pack": binary.pack, b"size": binary.size, b"unpack": binary.unpack}
FLAGS = frozenset({"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"})
_LOG_LEVELS = (logging.DEBUG, logging.DEBUG, logging.INFO, logging.WARNING)
_log = logging.getLogger(__name__)


class _Held:
    """A reply on its way through Lua, which would change its type."""

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value


class Interpreter:
    """Compiles scripts, keeps them by their SHA1, and runs them one at a time."""

    def __init__(self, version: str, kind: str = "SCRIPT") -> None:
        """`version` is that of Redis which scripts are told. SCRIPT KILL or FUNCTION KILL ends them, by `kind`."""
        self.kind = kind
        self.name = b""
        """The SHA1 or the name of what runs."""
        self.end_reason: bytes | None = None
        """Why it has to end at its next turn."""
        self._version = version.encode()
        self._caller: Session
        """The client whose script runs, or was the last one to run."""
        self._own: Session | None = None
        """The session of all scripts."""
        self._session: Session | None = None
        """It is set only while a script runs."""
        self._is_read_only = False
        self._undo: Undo | None = None
        """What the script has written; None: nothing."""
        self._written_bytes = 0
        self._scripts: OrderedDict[bytes, tuple[Any, list[str] | None, bytes]] = OrderedDict()
        """Each with the flags of its first line, or None where this says nothing, and with its text."""
        self._lua = LuaRuntime(
            encoding=None,
            register_eval=False,
            register_builtins=False,
            unpack_returned_tuples=True,
            attribute_filter=_refuse_attribute,
            max_memory=_HARD_LIMIT_BYTES,
        )
        host = self._lua.table_from(
            {
                b"bits": lambda *words: _answered(binary.bits, *words),
                b"call": self._call,
                b"clock": monotonic,
                b"call_all": lambda words: self._call(*words.values()),
                b"extend": _extend,
                b"give_way": self._give_way,
                b"failure": lambda text, place, is_counted: _Held((text, place, is_counted)),
                b"log": lambda level, text: _log.log(
                    _LOG_LEVELS[int(level)], "script: %s", text.decode(errors="replace")
                ),
                b"may": self._may,
                b"new": lambda kind: _Held(Members() if kind == b"set" else {} if kind == b"map" else []),
                b"real": binary.real,
                b"real_of": binary.real_of,
                b"setresp": self._choose_protocol,
                b"sha1hex": lambda text: sha1(text, usedforsecurity=False).hexdigest().encode(),
                b"single": _single,
                b"struct": lambda name, *words: _answered(_STRUCT[name], *words),
                b"truth": self._truth,
            }
        )
        execute = self._lua.execute
        libraries = (execute(_CJSON), execute(_CMSGPACK, host))
        self._compile, self._run, self._register = execute(_SANDBOX, host, MEMORY_BYTES_MAX, self._version, *libraries)

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._scripts

    def is_reading(self, digest: bytes) -> bool:
        """Whether there is such a script whose first line says that it only reads."""
        return digest in self._scripts and "no-writes" in (self._scripts[digest][1] or ())

    @property
    def texts(self) -> list[bytes]:
        """All scripts, the one that was last used at the end."""
        return [text for _, _, text in self._scripts.values()]

    def load(self, text: bytes) -> tuple[bytes, bool]:
        """The SHA1 of a script, by which it can be run from now on, and whether it is new. Raises CommandError."""
        digest = sha1(text, usedforsecurity=False).hexdigest().encode()
        if digest in self._scripts:
            return digest, False
        self._make_room(len(text))
        flags, body = None, text
        if text.startswith(b"#!"):
            first, _, _ = text.partition(b"\n")
            flags, body = _flags(first, text), text[len(first) :]
        compiled = self._compile(body)
        if type(compiled) is bytes:
            reason = compiled.decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Error compiling script (new function): {reason}")
        self._scripts[digest] = compiled, flags, text
        if len(self._scripts) > SCRIPTS_MAX:
            self._scripts.popitem(last=False)
        return digest, True

    def run(
        self, caller: Session, digest: bytes, keys: list[bytes], arguments: list[bytes], *, is_read_only: bool
    ) -> Reply:
        """What a script returns to a client. Raises CommandError."""
        script, flags, _ = self._scripts[digest]
        self._scripts.move_to_end(digest)
        if flags is not None:
            check_memory(caller, flags)
            is_read_only = is_read_only or "no-writes" in flags
        return self.call(caller, script, digest, keys, arguments, is_read_only=is_read_only)

    def register(self, library: bytes) -> list[tuple[bytes, Any, bytes | None, list[bytes]]]:
        """The functions of a library: name, what `call` takes, description and flags. Raises CommandError."""
        self._make_room(len(library))
        registered = self._register(library, REGISTRATION_S_MAX)
        if type(registered) is bytes:
            refusal = registered.decode("utf-8", "surrogateescape")
            raise CommandError("ERR FUNCTION LOAD timeout" if "it took too long" in refusal else refusal)
        return [(each[1], each[2], each[3] or None, each[4].split()) for each in registered.values()]

    def call(
        self,
        caller: Session,
        script: Any,
        name: bytes,
        keys: list[bytes],
        arguments: list[bytes],
        *,
        is_read_only: bool,
    ) -> Reply:
        """What a function of Lua returns to a client; errors tell its name. Raises CommandError."""
        self._make_room(_size(keys) + _size(arguments))
        if self._own is None:
            self._own = Session(caller.node, 0)
            self._own.may_wait = False
        session, self._caller = self._own, caller
        self._session = session
        session.database, session.user, session.protocol = caller.database, caller.user, 2
        session.id, session.tracking, session.cluster = caller.id, caller.tracking, caller.cluster
        session.address, session.name = caller.address, caller.name
        self._is_read_only = is_read_only
        self.name, self.end_reason, self._undo, self._written_bytes = name, None, None, 0
        limit_s = caller.node.settings.number("busy-reply-threshold") / 1000 or float("inf")
        table = self._lua.table_from
        try:
            reply = self._run(script, table(keys), table(arguments), limit_s)
        except LuaError as error:
            self._undo_all()
            raise CommandError(f"{ENDED}: {error}") from None
        finally:
            self._session = None
        if type(reply) is not _Held:
            return reply  # type: ignore[no-any-return]
        if type(reply.value) is tuple:
            text, place = (part.decode("utf-8", "surrogateescape") for part in reply.value[:2])
            if text.startswith(ENDED) or self.end_reason is not None:
                self._undo_all()
            failure = CommandError(f"{text} script: {name.decode()}{place}")
            failure.is_counted = reply.value[2]
            raise failure
        if type(reply.value) is CommandError:
            raise reply.value
        return reply.value  # type: ignore[no-any-return]

    @property
    def can_be_undone(self) -> bool:
        """Whether nothing would stay of what the script has written."""
        return self._undo is None or self._undo.is_possible

    def _undo_all(self) -> None:
        if self._undo is not None:
            self._undo.run()

    # ---- what scripts call: an exception must not leave these functions, since a script could catch it

    def _call(self, *words: Any) -> Any:
        session = self._session
        assert session is not None
        try:
            if not words:
                raise CommandError("ERR Please specify at least one argument for this redis lib call")
            arguments = [word if type(word) is bytes else _argument(word) for word in words]
            node = session.node
            try:
                command = node.guard.checked(session, arguments, "lua")
            except CommandError as error:
                raise CommandError(_refusal(str(error))) from None
            flags = command.flags
            if "noscript" in flags and "blocking" not in flags:
                raise CommandError("ERR This Redis command is not allowed from script")
            if self._is_read_only and ("write" in flags or "publish" in command.name):
                session.keyspace.statistics.usages[command.name].rejected += 1
                raise CommandError("ERR Write commands are not allowed from read-only scripts.")
            if command.has_effects:
                self._written_bytes += sum(map(len, arguments))
                if self._written_bytes > COMMAND_BYTES_MAX:
                    raise CommandError(f"{ENDED}: {TOO_LONG}")
                self._undo = self._undo or Undo(session)
                self._undo.note(command, arguments)
            self._caller.commands += 1
            reply = node.guard.perform(session, command, arguments)
            self._make_room(len(reply) if type(reply) is bytes else 0)
            return reply if type(reply) is bytes or type(reply) is int else self._imported(reply)
        except CommandError as error:
            session.keyspace.statistics.note_error(error)
            text = str(error).encode("utf-8", "surrogateescape")
            return self._lua.table_from({b"err": text, b"ignore_error_stats_update": True})

    def _give_way(self) -> bytes | None:
        """Lets the event loop have its turn, and tells why the script must end, if it must."""
        outside = getcurrent().parent
        if outside is None:
            return None  # Another node's script is compiled while one has given way.
        if self.end_reason is None:
            outside.switch(self)
        return self.end_reason

    def _may(self, *words: Any) -> bool | None:
        assert self._session is not None
        return self._session.node.guard.may(self._session, [_argument(word) for word in words])

    def _imported(self, reply: Any) -> Any:
        """A reply as scripts see it."""
        table, is_new = self._lua.table_from, self._session is not None and self._session.protocol == 3
        match reply:
            case None | NoArray():
                return None if is_new else False
            case bool():
                return reply if is_new else int(reply)
            case int():
                return reply
            case bytes() | bytearray():
                return bytes(reply)
            case str():
                return table({b"ok": reply.encode("utf-8", "surrogateescape")})
            case float():
                return table({b"double": reply}) if is_new else float_text(reply)
            case CommandError():
                return table({b"err": str(reply).encode("utf-8", "surrogateescape")})
            case Mapping():
                if is_new:
                    return table({b"map": table({key: self._imported(value) for key, value in reply.items()})})
                reply = [part for pair in reply.items() for part in pair]
            case Pairs() if not is_new:
                reply = [part for pair in reply for part in pair]
            case Members() if is_new:
                return table({b"set": table(dict.fromkeys(reply, True))})
        self._make_room(_size(reply))
        return table([each if type(each) is bytes else self._imported(each) for each in reply])

    def _choose_protocol(self, version: int) -> None:
        if self._session is not None:
            self._session.protocol = int(version)

    def _truth(self, value: bool) -> Any:
        if self._session is not None and self._session.protocol == 3:
            return _Held(value)
        return 1 if value else None

    def _make_room(self, size: int) -> None:
        """Raises CommandError when a value of so many bytes is too much for Lua."""
        if self._lua.get_memory_used() + size > MEMORY_BYTES_MAX:
            self._lua.gccollect()
            if self._lua.get_memory_used() + size > MEMORY_BYTES_MAX:
                raise CommandError("ERR Scripts need too much memory")


def check_memory(caller: Session, flags: Container[str]) -> None:
    """Refuses a script that may need more memory, by its flags, while there is none. Raises OutOfMemory."""
    memory = caller.keyspace.memory
    has_none = memory is not None and memory.is_stuck and memory.is_full
    if has_none and "allow-oom" not in flags and "no-writes" not in flags:
        raise OutOfMemory


def _answered(function: Callable[..., Any], *words: Any) -> tuple[Any, ...]:
    """True with what a function returns, or False with the reason why it does not."""
    try:
        reply = function(*words)
    except ValueError as error:
        return False, str(error).encode()
    except TypeError:
        return False, b"wrong number or type of arguments"
    return (True, *reply) if type(reply) is tuple else (True, reply)


def _flags(first_line: bytes, text: bytes) -> list[str]:
    """The flags in the first line of a script, as in `#!lua flags=no-writes`. Raises CommandError."""
    if first_line == text:
        raise CommandError("ERR Invalid script shebang")
    engine, *options = first_line.decode("utf-8", "surrogateescape").split()
    if engine != "#!lua":
        raise CommandError(f"ERR Unexpected engine in script shebang: {engine}")
    flags: list[str] = []
    for option in options:
        if not option.startswith("flags="):
            raise CommandError(f"ERR Unknown lua shebang option: {option}")
        flags += filter(None, option.removeprefix("flags=").split(","))
    for flag in flags:
        if flag not in FLAGS:
            raise CommandError(f"ERR Unexpected flag in script shebang: {flag}")
    return flags


def _refuse_attribute(_: object, name: object, __: bool) -> str:
    raise AttributeError(name)


def _size(values: Any) -> int:
    return _ITEM_BYTES * len(values) + sum([len(value) for value in values if type(value) is bytes])


def _argument(word: object) -> bytes:
    if type(word) is bytes:
        return word
    if type(word) is int and abs(word) < 10**17:
        return b"%d" % word
    if type(word) is int or type(word) is float:
        return b"%.17g" % word
    raise CommandError("ERR Lua redis lib command arguments must be strings or integers")


def _refusal(refusal: str) -> str:
    """How scripts are told that a command cannot be run."""
    if refusal.startswith("ERR unknown command"):
        return "ERR Unknown Redis command called from script"
    if refusal.startswith("ERR wrong number"):
        return "ERR Wrong number of args calling Redis command from script"
    return refusal


def _single(kind: bytes, content: Any, is_counted: bool = False) -> _Held:
    if kind == b"double":
        return _Held(float(content))
    text = content.decode("utf-8", "surrogateescape")
    if kind != b"err":
        return _Held(text)
    error = CommandError(text)
    error.is_counted = is_counted
    return _Held(error)


def _extend(reply: _Held, *items: Any) -> None:
    plain = [item.value if type(item) is _Held else item for item in items]
    if type(reply.value) is dict:
        reply.value.update(zip(plain[::2], plain[1::2], strict=True))
    else:
        reply.value.extend(plain)
