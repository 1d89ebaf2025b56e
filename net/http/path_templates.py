"""URL path templates, built on radix tries.

    templates.add("GET", "/v1/users/{name}/keys/{key...}", target)

| template segment | matches |
|---|---|
| `users` | that text |
| `{name}` | one non-empty segment |
| `{key...}` | the rest of the path, which may be empty or contain slashes; it must be the last segment |

The most specific template wins, regardless of the order of registration: templates are compared from left to right, and
text precedes `{name}`, which precedes `{key...}`. The method is checked afterwards, so a request never falls through to
a less specific template because of its method.

Each segment is percent-decoded once, and `%2F` does not separate segments. Invalid UTF-8 becomes U+FFFD. Paths are not
normalized: a parameter can be `..` or contain a slash, so a handler must validate it before using it as a file name.

Complexity: O(length of the path) if the templates do not overlap. Otherwise a lookup backtracks, and visits each trie
at most once. The recursion depth is the number of parameters in a template.
Source: the template syntax is that of Go's `http.ServeMux`.
"""

import re
from collections.abc import Mapping
from typing import Generic, NamedTuple, TypeVar
from urllib.parse import unquote

from structures.radix_trie import RadixTrie

TargetT = TypeVar("TargetT")
_PARAMETER = re.compile(r"(?<=/)\{([A-Za-z_][A-Za-z0-9_]*)(\.\.\.)?\}(?=/|\Z)")


class _Resource(NamedTuple, Generic[TargetT]):
    template: str
    names: list[str]
    methods: dict[str, TargetT]


class _TrieNode(Generic[TargetT]):
    """A node for a common prefix of path templates, with the branches that can follow the prefix."""

    __slots__ = ("exact", "rest", "segment")

    def __init__(self) -> None:
        self.exact: _Resource[TargetT] | None = None
        """The resource whose path template ends at this node, or None."""
        self.segment: RadixTrie[_TrieNode[TargetT]] | None = None
        """The child nodes after a `{name}` parameter, keyed by the literal text up to the next parameter."""
        self.rest: _Resource[TargetT] | None = None
        """The resource whose path template ends at this node with a `{name...}` parameter, if any."""


class PathTemplates(Generic[TargetT]):
    """Maps URL path templates and HTTP methods to targets, and leaves error responses to the caller."""

    def __init__(self) -> None:
        self._branches: RadixTrie[_TrieNode[TargetT]] = RadixTrie()
        self.templates: set[str] = set()

    def add(self, method: str, template: str, target: TargetT) -> None:
        """Adds a route. Raises ValueError if the template is malformed, if the route exists, or if another template
        differs only in the names of its parameters.
        """
        texts, names, has_rest = _parse_template(template)
        branch = self._branches.setdefault(texts[0], _TrieNode())
        for text in texts[1:]:
            if branch.segment is None:
                branch.segment = RadixTrie()
            branch = branch.segment.setdefault(text, _TrieNode())
        existing = branch.rest if has_rest else branch.exact
        resource = existing or _Resource(template, names, {})
        if resource.template != template:
            raise ValueError(f"{template} conflicts with {resource.template}: both match the same paths")
        if method in resource.methods:
            raise ValueError(f"{method} {template} has a handler already")
        resource.methods[method] = target
        if has_rest:
            branch.rest = resource
        else:
            branch.exact = resource
        self.templates.add(template)

    def match(self, path: str) -> tuple[Mapping[str, TargetT], dict[str, str]] | None:
        """Returns the targets by method and the decoded parameters for a percent-encoded path without a query, or None
        if no template matches.
        """
        is_encoded = "%" in path
        if is_encoded:
            # Only the percent sign and the slash remain encoded, so that equivalent paths are equal.
            segments = (unquote(segment).replace("%", "%25").replace("/", "%2F") for segment in path.split("/"))
            path = "/".join(segments)
        match = _find_resource(self._branches, path)
        if match is None:
            return None
        resource, values = match
        decoded_values = map(unquote, values) if is_encoded else values
        return resource.methods, dict(zip(resource.names, decoded_values, strict=True))


def _parse_template(template: str) -> tuple[list[str], list[str], bool]:
    """Returns the texts around a template's `{name}` parameters, all parameter names, and whether the last parameter is
    `{name...}`. Raises ValueError.
    """
    # Each parameter contributes its two groups: text, name, "..." or None, text, and so on.
    parts = _PARAMETER.split(template)
    texts = parts[::3]
    names = parts[1::3]
    ellipses = parts[2::3]
    if not template.startswith("/"):
        raise ValueError(f"the template {template!r} must start with a slash")
    if any("{" in text or "}" in text for text in texts):
        raise ValueError(f"a parameter in {template!r} must be a whole segment of the form {{name}} or {{name...}}")
    if len(set(names)) < len(names):
        raise ValueError(f"the template {template!r} repeats a parameter name")
    has_rest = any(ellipses)
    if has_rest:
        trailing_text = texts.pop()
        if trailing_text or any(ellipses[:-1]):
            raise ValueError(f"{{name...}} must be the last segment of {template!r}")
    return [text.replace("%", "%25") for text in texts], names, has_rest


def _find_resource(branches: RadixTrie[_TrieNode[TargetT]], path: str) -> tuple[_Resource[TargetT], list[str]] | None:
    """Returns the most specific resource that matches `path`, and the values of its parameters."""
    for text, branch in reversed(branches.prefixes_of(path)):
        rest = path[len(text) :]
        if not rest and branch.exact is not None:
            return branch.exact, []
        if branch.segment is not None:
            value = rest.partition("/")[0]
            match = _find_resource(branch.segment, rest[len(value) :]) if value else None
            if match is not None:
                resource, later_values = match
                return resource, [value, *later_values]
        if branch.rest is not None:
            return branch.rest, [rest]
    return None
