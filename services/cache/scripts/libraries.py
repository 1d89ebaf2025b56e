"""Libraries of Lua functions, which clients load once and call by name."""

import logging
import re
from dataclasses import dataclass
from typing import Any

from services.cache.protocol.reply import CommandError
from services.cache.scripts.flags import FLAGS
from services.cache.scripts.interpreter import Interpreter

_NAME = re.compile(rb"[A-Za-z0-9_]{1,1000}")
_BAD_NAME = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long"

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Function:
    """A Redis function that a library has registered."""

    name: bytes
    callback: Any
    description: bytes | None
    flags: list[bytes]

    @property
    def flag_set(self) -> frozenset[str]:
        return frozenset(map(bytes.decode, self.flags))


@dataclass(frozen=True, slots=True)
class Library:
    """A loaded Redis function library."""

    name: bytes
    code: bytes
    functions: list[Function]


class Libraries:
    """A node's Redis function libraries, and the Lua interpreter in which they are loaded."""

    def __init__(self, version: str) -> None:
        self.interpreter = Interpreter(version, "FUNCTION")
        self.by_name: dict[bytes, Library] = {}
        self.functions: dict[bytes, Function] = {}
        """The functions by lowercase name, since FCALL ignores case."""

    def load(self, code: bytes, *, replaces: bool, quote: str = "'", is_stored: bool = False) -> bytes:
        """Loads a Redis function library from `code`, and returns its name. Raises CommandError."""
        name, text = _parse_library_header(code)
        replaced = self.by_name.get(name)
        if replaced is not None and not replaces:
            raise CommandError(f"ERR Library {quote}{name.decode()}{quote} already exists")
        try:
            registered = self.interpreter.register_library(text, is_stored=is_stored)
            functions = [Function(*fields) for fields in registered]
            if not functions:
                raise CommandError("ERR No functions registered")
        except CommandError as error:
            if not is_stored:
                raise
            # An earlier release may have accepted it. Its source is kept, and the other data must still load.
            _log.error(
                "a stored function library cannot be loaded", extra={"library": name.decode(), "reason": str(error)}
            )
            functions = []
        names = {function.name.lower() for function in functions}
        if len(names) < len(functions):
            raise CommandError("ERR Error registering functions: ERR Function already exists in the library")
        replaced_names = {function.name.lower() for function in replaced.functions} if replaced is not None else set()
        taken_names = self.functions.keys() - replaced_names
        for function in functions:
            if _NAME.fullmatch(function.name) is None:
                raise CommandError(f"ERR Error registering functions: ERR {_BAD_NAME}")
            if function.name.lower() in taken_names:
                raise CommandError(f"ERR Function {function.name.decode()} already exists")
            if any(flag.decode("latin-1") not in FLAGS for flag in function.flags):
                raise CommandError("ERR Error registering functions: ERR unknown flag given")
        if replaced is not None:
            self.delete(name)
        self.by_name[name] = Library(name, code, functions)
        self.functions |= {function.name.lower(): function for function in functions}
        return name

    def delete(self, name: bytes) -> None:
        """Deletes a function library. Raises CommandError."""
        library = self.by_name.pop(name, None)
        if library is None:
            raise CommandError("ERR Library not found")
        for function in library.functions:
            del self.functions[function.name.lower()]


def _parse_library_header(code: bytes) -> tuple[bytes, bytes]:
    """Returns the name from a shebang line such as `#!lua name=mine`, and the code. Raises CommandError."""
    shebang, newline, rest = code.partition(b"\n")
    if not shebang.startswith(b"#!") or not newline:
        raise CommandError("ERR Missing library metadata")
    metadata = shebang.removeprefix(b"#!")
    if not metadata.strip():
        raise CommandError("ERR Library name was not given")
    # A space after `#!` means that the engine's name is empty.
    words = [b""] if metadata.startswith(b" ") else metadata.split()
    engine, *options = words
    if engine.lower() != b"lua":
        raise CommandError(f"ERR Engine '{engine.decode('utf-8', 'surrogateescape')}' not found")
    name = None
    for option in options:
        if not option.startswith(b"name="):
            raise CommandError(f"ERR Invalid metadata value given: {option.decode('utf-8', 'surrogateescape')}")
        if name is not None:
            raise CommandError("ERR Invalid metadata value, name argument was given multiple times")
        name = option.removeprefix(b"name=").strip(b"'\"")
    if name is None:
        raise CommandError("ERR Library name was not given")
    if _NAME.fullmatch(name) is None:
        raise CommandError(f"ERR {_BAD_NAME}")
    return name, newline + rest  # The newline preserves the line numbers.
