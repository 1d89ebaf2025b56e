"""The flags that a function, or a script with a shebang line, declares."""

from typing import TypeAlias

from services.cache.protocol.reply import CommandError

FLAGS = frozenset({"no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"})

Flags: TypeAlias = frozenset[str] | None
"""The flags in a script's shebang line, or None if it has no such line and follows the rules of Redis 6."""


def parse_shebang(text: bytes) -> tuple[Flags, int]:
    """Returns the flags of a script, as in `#!lua flags=no-writes`, and the offset of its code. Raises CommandError."""
    if not text.startswith(b"#!"):
        return None, 0
    end = text.find(b"\n")
    if end < 0:
        raise CommandError("ERR Invalid script shebang")
    engine, *options = text[:end].decode("utf-8", "surrogateescape").split()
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
    return frozenset(flags), end


def is_script_denied_on_oom(flags: Flags) -> bool:
    """Returns whether a script is rejected before it starts when the cache is out of memory."""
    return flags is not None and flags.isdisjoint({"allow-oom", "no-writes"})
