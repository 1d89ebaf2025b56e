"""Converts the flat parameters of the Query protocol to nested data."""

from collections.abc import Mapping
from typing import Any

from cluster.aws.protocols import PARAMETERS_MAX, AwsError

DEPTH_MAX = 12
"""The maximum number of dot-separated parts in a parameter name."""


def nest_parameters(parameters: Mapping[str, str]) -> dict[str, Any]:
    """Returns the parameters as strings, lists (`X.member.N`) and dicts (`X.entry.N`, other dots). Raises AwsError.

    SDKs send an empty list as `X=`, which stays an empty string.
    """
    return {name: _convert(name, child) for name, child in parameter_tree(parameters).items()}


def parameter_tree(parameters: Mapping[str, str]) -> dict[str, Any]:
    """Returns nested dicts with one level for each dot-separated part of the names. Raises AwsError."""
    if len(parameters) > PARAMETERS_MAX:
        raise AwsError("MalformedQueryString", f"A request has at most {PARAMETERS_MAX} parameters.")
    tree: dict[str, Any] = {}
    for name, value in parameters.items():
        *path, last = name.split(".", DEPTH_MAX)
        if len(path) == DEPTH_MAX:
            raise _invalid(name, f"has more than {DEPTH_MAX} parts")
        node: Any = tree
        for part in path:
            node = node.setdefault(part, {})
            if not isinstance(node, dict):
                break
        if isinstance(node, str) or last in node:
            raise _invalid(name, "conflicts with another parameter")
        node[last] = value
    return tree


def numbered_children(node: Any) -> list[Any] | None:
    """Returns the children of a node in the order of their numbers, or None unless all of them have numbers."""
    if isinstance(node, dict) and all(key.isdecimal() for key in node):
        return [node[key] for key in sorted(node, key=lambda key: (len(key), key))]
    return None


def _convert(name: str, node: Any) -> Any:
    if isinstance(node, str):
        return node
    if "member" not in node and "entry" not in node:
        return {key: _convert(f"{name}.{key}", child) for key, child in node.items()}
    items = numbered_children(node.get("member", node.get("entry")))
    if items is None or len(node) > 1:
        raise _invalid(name, "must consist of numbered members or numbered entries")
    if "member" in node:
        return [_convert(name, item) for item in items]
    entries = {}
    for item in items:
        key = item.get("key", item.get("Name")) if isinstance(item, dict) else None
        if not isinstance(key, str) or key in entries:
            raise _invalid(name, "has an entry with a missing or repeated key")
        entries[key] = _convert(name, item.get("value", item.get("Value", "")))
    return entries


def _invalid(name: str, problem: str) -> AwsError:
    return AwsError("InvalidParameterValue", f"The parameter {name[:200]!a} {problem}.")
