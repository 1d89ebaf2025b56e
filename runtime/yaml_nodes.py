"""Reads one YAML document into nodes that have line numbers, within limits on size, depth and alias expansion.

Scalars stay text, so tags construct no objects and `no` is not a boolean.
"""

from collections.abc import Iterator
from typing import NamedTuple

import yaml

FILE_BYTES_MAX = 256 * 1024
DEPTH_MAX = 16
NODES_MAX = 30_000
"""The maximum number of YAML nodes in a document. An alias counts as all the nodes to which it refers."""
EXPANDED_CHARACTERS_MAX = 1 << 20
"""Maximum total length of all scalars after aliases are expanded."""


class LineError(ValueError):
    """An error at a line of a document."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


class Node(NamedTuple):
    """A scalar, sequence, mapping or null. The line of a mapping's value is the line of its key."""

    line: int
    value: "str | list[Node] | dict[str, Node] | None"
    tag: str = ""
    """The explicit tag, such as `!reset`."""


def read_document(text: str) -> Node:
    """Returns the root node. Raises LineError."""
    if len(text.encode(errors="replace")) > FILE_BYTES_MAX:
        raise LineError(1, f"the file is larger than {FILE_BYTES_MAX} bytes")
    try:
        events = yaml.parse(text, getattr(yaml, "CBaseLoader", yaml.BaseLoader))
        root = None
        for event in events:
            if isinstance(event, yaml.NodeEvent):
                if root is not None:
                    raise LineError(_line_number(event), "the file has more than one YAML document")
                root = _Composer(events).compose(event, 1)
    except yaml.MarkedYAMLError as error:
        line = error.problem_mark.line + 1 if error.problem_mark else 1
        raise LineError(line, f"invalid YAML: {error.problem}{_whitespace_hint(text, line)}") from None
    except (yaml.YAMLError, UnicodeError):
        character = yaml.reader.Reader.NON_PRINTABLE.search(text)
        position = character.start() if character else 0
        line = text.count("\n", 0, position) + 1
        raise LineError(line, "invalid YAML: the file contains a control character or invalid Unicode") from None
    return root or Node(1, None)


def _whitespace_hint(text: str, line: int) -> str:
    """Names an invisible character that is the likely cause of an error at a line."""
    lines = text.split("\n")[:line]
    if lines[-1].lstrip(" ").startswith("\t"):
        return "; indent with spaces, not tabs"
    # The parser reads `key:<no-break space>value` as text, and fails at the next line.
    if "\xa0" in "".join(lines[-2:]):
        return "; this line or the previous one has a no-break space"
    return ""


def _line_number(event: yaml.Event) -> int:
    return event.start_mark.line + 1 if event.start_mark else 1


class _Composer:
    def __init__(self, events: Iterator[yaml.Event]) -> None:
        self._events = events
        self._anchors: dict[str | None, tuple[Node, int, int]] = {}
        """Each complete anchored node, with its expanded number of nodes and characters."""
        self._nodes = 0
        self._characters = 0

    def compose(self, event: yaml.NodeEvent, depth: int) -> Node:
        line = _line_number(event)
        if depth > DEPTH_MAX:
            raise LineError(line, f"the document is nested more than {DEPTH_MAX} levels deep")
        if isinstance(event, yaml.AliasEvent):
            if event.anchor not in self._anchors:
                raise LineError(line, "an alias refers to an undefined or enclosing anchor")
            node, nodes, characters = self._anchors[event.anchor]
            self._count_toward_limits(line, nodes, characters)
            return node
        nodes_before = self._nodes
        characters_before = self._characters
        if isinstance(event, yaml.ScalarEvent):
            self._count_toward_limits(line, 1, len(event.value))
            is_null = not event.style and event.value in ("", "~", "null")
            node = Node(line, None if is_null else event.value)
        else:
            self._count_toward_limits(line, 1, 0)
            children = self._compose_children(depth + 1)
            node = Node(line, _to_mapping(children) if isinstance(event, yaml.MappingStartEvent) else children)
        node = node._replace(tag=getattr(event, "tag", None) or "")
        if event.anchor:
            self._anchors[event.anchor] = node, self._nodes - nodes_before, self._characters - characters_before
        return node

    def _compose_children(self, depth: int) -> list[Node]:
        """Reads nodes up to the end of the current sequence or mapping."""
        children: list[Node] = []
        while True:
            event = next(self._events)
            if not isinstance(event, yaml.NodeEvent):
                return children
            children.append(self.compose(event, depth))

    def _count_toward_limits(self, line: int, nodes: int, characters: int) -> None:
        self._nodes += nodes
        self._characters += characters
        if self._nodes > NODES_MAX or self._characters > EXPANDED_CHARACTERS_MAX:
            limits = f"{NODES_MAX} nodes or {EXPANDED_CHARACTERS_MAX} characters"
            raise LineError(line, f"the document exceeds {limits} after its aliases are expanded")


def _to_mapping(children: list[Node]) -> dict[str, Node]:
    mapping: dict[str, Node] = {}
    for key, value in zip(children[::2], children[1::2], strict=True):
        if not isinstance(key.value, str):
            raise LineError(key.line, "a mapping key must be a string")
        if key.value in mapping:
            raise LineError(key.line, f'duplicate key "{key.value[:64]}"')
        mapping[key.value] = value._replace(line=key.line)
    if merge := mapping.pop("<<", None):
        sources = merge.value if isinstance(merge.value, list) else [merge]
        for source in sources:
            if not isinstance(source.value, dict):
                raise LineError(merge.line, 'the merge key "<<" requires a mapping or a list of mappings')
            mapping = source.value | mapping
    return mapping
