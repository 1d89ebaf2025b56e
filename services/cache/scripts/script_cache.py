"""The scripts that EVALSHA can run.

As in Redis 7.4, a script loaded with SCRIPT LOAD stays until SCRIPT FLUSH, and scripts cached by EVAL are evicted in
LRU order. Compiled code is cached separately, so that stored scripts do not use up the Lua heap.
"""

from collections import OrderedDict
from functools import cached_property
from typing import Any

from services.cache.protocol.reply import CommandError
from services.cache.scripts.flags import parse_shebang
from services.cache.scripts.interpreter import Interpreter

EVICTABLE_SCRIPTS_MAX = 1000
EVICTABLE_BYTES_MAX = 32 << 20
LOADED_BYTES_MAX = 128 << 20
"""Maximum total bytes of scripts loaded with SCRIPT LOAD. A load beyond this limit is rejected."""
_ENTRY_BYTES = 200
"""The memory overhead in bytes of a stored script, in addition to its text."""


class _LruScripts:
    """An LRU cache keyed by script SHA1, bounded by count and script size. It never evicts the newest entry."""

    def __init__(self) -> None:
        self.entries: OrderedDict[bytes, tuple[Any, int]] = OrderedDict()
        """The value and the script size of each entry, least recently used first."""
        self._bytes = 0

    def get(self, digest: bytes) -> Any:
        """Returns a value and marks it as used, or returns None."""
        if digest not in self.entries:
            return None
        self.entries.move_to_end(digest)
        value, _ = self.entries[digest]
        return value

    def put(self, digest: bytes, value: Any, size: int) -> None:
        self.remove(digest)
        while self.entries:
            has_room = len(self.entries) < EVICTABLE_SCRIPTS_MAX and self._bytes + size <= EVICTABLE_BYTES_MAX
            if has_room:
                break
            least_recent = next(iter(self.entries))
            self.remove(least_recent)
        self.entries[digest] = value, size
        self._bytes += size

    def remove(self, digest: bytes) -> None:
        _, size = self.entries.pop(digest, (None, 0))
        self._bytes -= size


class ScriptCache:
    """The scripts of a node, and the interpreter that runs them."""

    def __init__(self, version: str) -> None:
        self._version = version
        self.loaded: dict[bytes, bytes] = {}
        """The source code of the scripts loaded with SCRIPT LOAD, by SHA-1 digest."""
        self._loaded_bytes = 0
        self._evictable = _LruScripts()
        self._compiled = _LruScripts()

    @cached_property
    def interpreter(self) -> Interpreter:
        """Returns the script interpreter. It is created on first use, because replicas only store scripts."""
        return Interpreter(self._version)

    def __contains__(self, digest: bytes) -> bool:
        return digest in self.loaded or digest in self._evictable.entries

    @property
    def evictable_scripts(self) -> list[bytes]:
        """The source code of the scripts that EVAL cached, least recently used first."""
        return [text for text, _ in self._evictable.entries.values()]

    def get(self, digest: bytes) -> bytes | None:
        """Returns the text of a script and marks it as used, or returns None."""
        text: bytes | None = self.loaded[digest] if digest in self.loaded else self._evictable.get(digest)
        return text

    def check_capacity(self, text: bytes) -> None:
        """Raises CommandError if loading the script `text` would make the loaded scripts exceed LOADED_BYTES_MAX."""
        if self._loaded_bytes + len(text) + _ENTRY_BYTES > LOADED_BYTES_MAX:
            raise CommandError(f"ERR Loaded scripts would exceed {LOADED_BYTES_MAX >> 20} MB. Use SCRIPT FLUSH.")

    def add(self, digest: bytes, text: bytes, *, is_evictable: bool) -> None:
        """Stores a script. A script that is already stored as non-evictable (SCRIPT LOAD) stays non-evictable."""
        if digest in self.loaded:
            return
        if is_evictable:
            self._evictable.put(digest, text, len(text))
        else:
            self._evictable.remove(digest)
            self.loaded[digest] = text
            self._loaded_bytes += len(text) + _ENTRY_BYTES

    def compile(self, digest: bytes, text: bytes) -> Any:
        """Returns the script's flags and its compiled code. Raises CommandError."""
        compiled = self._compiled.get(digest)
        if compiled is None:
            flags, offset = parse_shebang(text)
            compiled = flags, self.interpreter.compile(text[offset:])
            self._compiled.put(digest, compiled, len(text))
        return compiled
