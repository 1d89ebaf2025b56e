"""Moves the imports of Orrery's layers into a package. The builds of the wheel and of the client package use it."""

import ast
from collections import defaultdict
from collections.abc import Callable, Collection

FindDefinition = Callable[[str, str], tuple[str, str]]
"""A function that maps an imported module and name to the module and name that replace them."""


def rewrite_imports(
    source: str, layers: Collection[str], package: str, find_definition: FindDefinition | None = None
) -> str:
    """Returns the source with every import of a layer taken from `package`. Line numbers do not change."""
    lines = source.split("\n")
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and _top_level(node.module or "") in layers:
            statements = _rewrite_from(node, package, find_definition)
        elif isinstance(node, ast.Import) and _top_level(node.names[0].name) in layers:
            statements = _rewrite_import(node, package)
        else:
            continue
        assert node.end_lineno is not None
        replacement = " " * node.col_offset + "; ".join(statements)
        padding = [""] * (node.end_lineno - node.lineno)
        lines[node.lineno - 1 : node.end_lineno] = [replacement, *padding]
    return "\n".join(lines)


def _top_level(module: str) -> str:
    return module.partition(".")[0]


def _rewrite_from(node: ast.ImportFrom, package: str, find_definition: FindDefinition | None) -> list[str]:
    names_by_module = defaultdict(list)
    for alias in node.names:
        module = str(node.module)
        name = alias.name
        if find_definition is not None:
            module, name = find_definition(module, name)
        # With `as`, type checkers treat the name as exported.
        names_by_module[module].append(f"{name} as {alias.asname or alias.name}")
    return [f"from {package}.{module} import {', '.join(names)}" for module, names in names_by_module.items()]


def _rewrite_import(node: ast.Import, package: str) -> list[str]:
    (alias,) = node.names
    if alias.asname:
        return [f"import {package}.{alias.name} as {alias.asname}"]
    # `import a.b` binds the name `a`.
    return [f"from {package} import {_top_level(alias.name)}", f"import {package}.{alias.name}"]
