"""Names the application's functions, equally on all versions of Python."""

from __future__ import annotations

import ast
import linecache
from functools import lru_cache
from types import CodeType

_SCOPES = (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)


def name_function(code: CodeType) -> str:
    """Returns the function's name with the enclosing classes and functions, such as `Worker.claim`."""
    name: str | None = getattr(code, "co_qualname", None)  # Python 3.11 added the qualified name.
    if name is None:
        return name_from_source(code)
    return name.replace(".<locals>", "")


def name_from_source(code: CodeType) -> str:
    """Returns the same name as `name_function`, or the plain name if the source cannot be read."""
    scopes = _list_scopes(code.co_filename)
    enclosing = [name for name, body in scopes if code.co_firstlineno in body]
    return ".".join([*enclosing, code.co_name])


@lru_cache(maxsize=256)
def _list_scopes(file: str) -> list[tuple[str, range]]:
    """Returns the name and the lines after the first of each class and function, outer ones first."""
    try:
        tree = ast.parse("".join(linecache.getlines(file)))
    except (SyntaxError, ValueError):
        return []
    scopes = []
    for node in ast.walk(tree):
        if isinstance(node, _SCOPES):
            last_line = node.end_lineno or node.lineno
            scopes.append((node.name, range(node.lineno + 1, last_line + 1)))
    return scopes
