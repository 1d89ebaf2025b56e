"""A TOML writer, which the standard library's tomllib does not provide."""

import json
import re
from collections.abc import Mapping

_is_bare_key = re.compile(r"[A-Za-z0-9_-]+").fullmatch
Value = str | int | float | bool | list[str] | list[int]
Document = dict[str, "Value | Document"]


def to_toml(document: Mapping[str, "Value | Document"], path: str = "") -> str:
    """Serializes scalars, lists of scalars and nested tables. Keys are written before tables."""
    lines = [
        f"{_format_key(key)} = {_format_value(value)}\n"
        for key, value in document.items()
        if not isinstance(value, dict)
    ]
    for key, table in document.items():
        if isinstance(table, dict):
            name = f"{path}.{_format_key(key)}" if path else _format_key(key)
            lines.append(f"\n[{name}]\n{to_toml(table, name)}")
    return "".join(lines)


def _format_key(key: str) -> str:
    return key if _is_bare_key(key) else _format_value(key)


def _format_value(value: Value) -> str:
    # A JSON string is a valid TOML basic string, except that TOML requires DEL to be escaped and rejects escaped
    # surrogate pairs. JSON numbers, lists and booleans are also valid TOML.
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def to_toml_line(key: str, value: object) -> str:
    """Serializes one entry on one line, with inline tables for mappings."""
    return f"{_format_key(key)} = {_format_inline(value)}"


def _format_inline(value: object) -> str:
    if isinstance(value, Mapping):
        return "{ " + ", ".join(to_toml_line(key, each) for key, each in value.items()) + " }"
    if isinstance(value, list):
        return f"[{', '.join(map(_format_inline, value))}]"
    assert isinstance(value, str | int | float)
    return _format_value(value)
