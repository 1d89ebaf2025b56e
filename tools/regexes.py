"""Finds regular expressions that backtrack in superlinear time on some input, or that Python 3.11.2 mismatches.

Superlinear time needs repeated text that can be matched in two ways, followed by a pattern that can fail.

Each expression is converted to a Glushkov automaton, whose nodes are character positions and whose edges are their
successors. The time is superlinear if there are nodes p and q and a text that leads from p to p, from p to q, and from
q to q (Weber and Seidl, "On the degree of ambiguity of finite automata", 1991). `search` restarts at each character,
which adds one such node at the start.

Expressions built at run time, such as those of the policy `matcher`, are not checked.
"""

import ast
import importlib
import re
import sys
from collections import defaultdict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

parser: Any = importlib.import_module("re._parser")
FOLDERS = (
    "structures",
    "runtime",
    "storage",
    "net",
    "cluster",
    "lab",
    "plugin",
    "services",
    "orrery",
    "clients",
    "tools",
)
REPEATS_MAX = 16
"""A repetition with an upper bound up to this is not treated as a loop, because its cost is bounded."""
ATOMIC_REPEATS_MAX = 64
"""The same bound for a repetition that is possessive or in an atomic group, whose cost does not multiply."""
ANYWHERE = frozenset({"search", "sub", "subn", "split", "findall", "finditer"})
CALLS = ANYWHERE | {"compile", "match", "fullmatch"}
_ALL = (1 << 258) - 1
_END = 1 << 257
"""The end of the text. Bit 256 represents all characters beyond Latin-1."""


@dataclass
class Subexpression:
    """A subexpression: its first and last nodes, and whether it can match the empty string."""

    first: set[int] = field(default_factory=set)
    last: set[int] = field(default_factory=set)
    is_empty: bool = True


class Automaton:
    """A Glushkov automaton. Each node is a character set, stored as a bit mask."""

    def __init__(self) -> None:
        self.sets: list[int] = []
        self.next: dict[int, set[int]] = defaultdict(set)
        self.atomic: set[int] = set()
        """Nodes in atomic groups or possessive repetitions, which never backtrack."""
        self.doubled: set[int] = set()
        """Nodes that nested loops reach in two ways."""

    def add_position(self, characters: int) -> Subexpression:
        self.sets.append(characters)
        return Subexpression({len(self.sets) - 1}, {len(self.sets) - 1}, is_empty=False)

    def concatenate(self, one: Subexpression, other: Subexpression) -> Subexpression:
        for node in one.last:
            self.next[node] |= other.first
        return Subexpression(
            one.first | other.first if one.is_empty else one.first,
            one.last | other.last if other.is_empty else other.last,
            one.is_empty and other.is_empty,
        )

    def repeat(self, part: Subexpression) -> Subexpression:
        for node in part.last:
            self.doubled |= {each for each in part.first & self.next[node] if each not in self.atomic}
            self.next[node] |= part.first
        return part


def _character_mask(items: Any, flags: int) -> int:
    """Returns the bit mask of a character class or literal."""
    found = 0
    is_negated = False
    for kind, value in items:
        name = str(kind)
        if name == "NEGATE":
            is_negated = True
        elif name == "LITERAL":
            found |= 1 << min(value, 256)
        elif name == "RANGE":
            found |= sum(1 << code for code in range(min(value[0], 256), min(value[1], 256) + 1))
        elif name == "CATEGORY":
            found |= _category_mask(str(value))
    if flags & re.IGNORECASE:
        for code in range(256):
            if found >> code & 1:
                for other in (chr(code).lower(), chr(code).upper()):
                    found |= 1 << min(ord(other[0]), 256)
    return (_ALL ^ _END) & ~found if is_negated else found


def _category_mask(name: str) -> int:
    letter = {"DIGIT": "d", "SPACE": "s", "WORD": "w"}[name.rpartition("_")[2]]
    pattern = re.compile("\\" + (letter.upper() if "_NOT_" in name else letter))
    return sum(1 << code for code in range(257) if pattern.match(chr(code)))


class AutomatonBuilder:
    """Builds the automaton of a parsed expression."""

    def __init__(self, flags: int) -> None:
        self.graph = Automaton()
        self._flags = flags
        self._atomic_depth = 0
        self.before = _ALL ^ _END
        """The characters that may precede a match, according to a leading anchor or lookbehind."""

    def build_sequence(self, items: Any) -> Subexpression:
        part = Subexpression()
        for item in items:
            part = self.graph.concatenate(part, self._build_item(*item, begins=not part.last))
        return part

    def _build_item(self, kind: Any, value: Any, *, begins: bool) -> Subexpression:
        name = str(kind)
        if name in ("LITERAL", "NOT_LITERAL", "IN", "ANY"):
            return self.graph.add_position(self._item_mask(name, value))
        if name == "BRANCH":
            parts = [self.build_sequence(each) for each in value[1]]
            return Subexpression(
                set().union(*(each.first for each in parts)),
                set().union(*(each.last for each in parts)),
                any(each.is_empty for each in parts),
            )
        if name == "SUBPATTERN":
            return self.build_sequence(value[3])
        if name in ("MAX_REPEAT", "MIN_REPEAT", "POSSESSIVE_REPEAT"):
            least, most, inner = value
            start = len(self.graph.sets)
            part = self.build_sequence(inner)
            if name == "POSSESSIVE_REPEAT":
                self.graph.atomic |= set(range(start, len(self.graph.sets)))
            part = Subexpression(part.first, part.last, part.is_empty or least == 0)
            bound = ATOMIC_REPEATS_MAX if self._atomic_depth or name == "POSSESSIVE_REPEAT" else REPEATS_MAX
            return self.graph.repeat(part) if most > max(bound, least) else part
        if name == "ATOMIC_GROUP":
            start = len(self.graph.sets)
            self._atomic_depth += 1
            part = self.build_sequence(value)
            self._atomic_depth -= 1
            self.graph.atomic |= set(range(start, len(self.graph.sets)))
            return part
        if name == "AT" and "END" in str(value):
            return self.graph.add_position(_END)
        if begins and name == "AT" and "BEGINNING" in str(value):
            self.before = 1 << 10 if self._flags & re.MULTILINE else 0
        if begins and name in ("ASSERT", "ASSERT_NOT") and value[0] < 0 and len(value[1]) == 1:
            characters = self._item_mask(str(value[1][0][0]), value[1][0][1])
            self.before = characters if name == "ASSERT" else (_ALL ^ _END) & ~characters
        return Subexpression()

    def _item_mask(self, name: str, value: Any) -> int:
        if name == "ANY":
            return (_ALL ^ _END) & ~(0 if self._flags & re.DOTALL else 1 << 10)
        if name == "IN":
            return _character_mask(value, self._flags)
        found = _character_mask([(parser.LITERAL, value)], self._flags)
        return found if name == "LITERAL" else (_ALL ^ _END) & ~found


def find_superlinear_input(pattern: str | bytes, flags: int = 0, use: str = "fullmatch") -> str | None:
    """Returns a text whose repetition causes superlinear matching time, or None if there is none."""
    parsed = parser.parse(pattern, flags)
    builder = AutomatonBuilder(parsed.state.flags)
    whole = builder.build_sequence(parsed)
    graph = builder.graph
    if use == "fullmatch":
        whole = graph.concatenate(whole, graph.add_position(_END))
    # No backtracking occurs from nodes at which the match has already succeeded.
    sure = whole.last - {node for node in whole.last if graph.sets[node] == _END}
    start = None
    if use in ANYWHERE and builder.before:
        start = len(graph.sets)
        graph.sets += [_ALL ^ _END, builder.before]
        graph.next[start] = {start, start + 1} | (whole.first if builder.before == _ALL ^ _END else set())
        graph.next[start + 1] = set(whole.first)
    for node in sorted(graph.doubled - sure):
        return _sample_character(graph.sets[node])
    reached = [_reachable_nodes(graph, node) for node in range(len(graph.sets))]
    loops = [node for node, nodes in enumerate(reached) if node in nodes and node not in sure]
    for one in loops:
        for other in loops:
            is_tried_again = one == start or not {one, other} & graph.atomic
            if one != other and is_tried_again and other in reached[one]:
                # `search` advances only while it has found no match.
                text = _find_ambiguous_text(graph, one, other, sure if one == start else set())
                if text:
                    return text
    return None


def _reachable_nodes(graph: Automaton, source: int) -> set[int]:
    seen: set[int] = set()
    left = [source]
    while left:
        new = graph.next[left.pop()] - seen
        seen |= new
        left += new
    return seen


def _find_ambiguous_text(graph: Automaton, one: int, other: int, closed: set[int]) -> str:
    """Returns a text that leads from `one` to both itself and `other`, and from `other` to itself,
    avoiding `closed`.
    """
    begin = (one, one, other)
    end = (one, other, other)
    came: dict[tuple[int, int, int], tuple[tuple[int, int, int], int]] = {}
    left = deque([begin])
    while left and end not in came:
        state = left.popleft()
        for successor, common in _joint_steps(graph, state, closed):
            if successor not in came:
                came[successor] = state, common
                left.append(successor)
    text = ""
    node = end
    while node in came and (node != begin or not text):
        node, common = came[node]
        text = _sample_character(common) + text
    return text


def _joint_steps(
    graph: Automaton, state: tuple[int, int, int], closed: set[int]
) -> Iterator[tuple[tuple[int, int, int], int]]:
    """Yields the positions that three paths reach with one character, and the set of such characters."""
    first, second, third = state
    for a in graph.next[first]:
        for b in graph.next[second] - closed:
            both = graph.sets[a] & graph.sets[b] & ~_END
            if not both:
                continue
            for c in graph.next[third]:
                if common := both & graph.sets[c]:
                    yield (a, b, c), common


def _sample_character(characters: int) -> str:
    """Returns a character from the set, preferably a printable one."""
    codes = [code for code in range(257) if characters >> code & 1]
    return chr(next((code for code in (97, 48, 32, *range(33, 127)) if code in codes), codes[0]))


def has_unsafe_possessive_group(pattern: str | bytes, flags: int = 0) -> bool:
    """Returns whether a possessive quantifier repeats anything other than one character or an atomic group.

    Python 3.11.2 does not restore the position after such a group has matched partially. `(?>...)*+` is equivalent to
    `(?:...)*+`, and works in all versions.
    """

    def visit(node: Any) -> bool:
        if not isinstance(node, tuple | list | parser.SubPattern):
            return False
        if len(node) == 2 and node[0] is parser.POSSESSIVE_REPEAT:
            body = node[1][2]
            if len(body) != 1 or str(body[0][0]) not in ("LITERAL", "NOT_LITERAL", "IN", "ANY", "ATOMIC_GROUP"):
                return True
        return any(map(visit, node))

    return visit(parser.parse(pattern, flags))


# ---- Scanning the source tree


def expressions_in(file: Path) -> Iterator[tuple[int, str | bytes, int, str]]:
    """Yields the line, pattern, flags and most general match method of each pattern passed to `re` or msgspec."""
    tree = ast.parse(file.read_text(encoding="utf-8"))
    used: dict[str, set[str]] = defaultdict(set)
    """The attributes accessed on each name, or on each expression by its identity."""
    names: dict[int, str] = {}
    """The variable to which each expression is assigned, by the expression's identity."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute):
            key = node.value.id if isinstance(node.value, ast.Name) else str(id(node.value))
            used[key].add(node.attr)
        elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            names[id(node.value)] = node.targets[0].id
    known: dict[str, Any] | None = None
    for node in ast.walk(tree):
        if not isinstance(node, ast.Call):
            continue
        use = node.func.attr if isinstance(node.func, ast.Attribute) else ""
        pattern = next((each.value for each in node.keywords if each.arg == "pattern"), None)
        if isinstance(node.func, ast.Attribute) and ast.unparse(node.func.value) == "re" and use in CALLS:
            pattern = node.args[0]
        elif pattern is None or ast.unparse(node.func) != "Meta":
            continue
        if use == "compile":
            uses = CALLS & (used[str(id(node))] | used[names.get(id(node), "")])
            # The pattern may be aliased, so assume any method used in this file.
            uses = uses or CALLS & {each for name, all_ in used.items() if name != "re" for each in all_}
            use = next((each for each in ("fullmatch", "match") if uses == {each}), "search")
        if known is None:
            known = vars(importlib.import_module(".".join(file.with_suffix("").parts)))
        text = _evaluate(pattern, known)
        flags = [_evaluate(each, known) for each in (*node.args[1:], *(key.value for key in node.keywords))]
        if isinstance(text, str | bytes):
            yield node.lineno, text, sum(each for each in flags if isinstance(each, re.RegexFlag)), use or "search"


def _evaluate(expression: ast.expr, known: dict[str, Any]) -> object:
    """Evaluates a Python expression. Run-time values become `x` inside an f-string, and None elsewhere."""
    if isinstance(expression, ast.JoinedStr):
        return "".join(str(_evaluate(each, known) or "x") for each in expression.values)
    if isinstance(expression, ast.FormattedValue):
        return _evaluate(expression.value, known)
    try:
        return eval(compile(ast.Expression(expression), "", "eval"), dict(known))  # noqa: S307  # the project's own
    except (NameError, AttributeError, TypeError):
        return None


def main() -> int:
    """Prints each superlinear or unsafe expression, and returns 1 if there are any."""
    findings = 0
    for file in sorted(each for folder in FOLDERS for each in Path(folder).rglob("*.py")):
        if not re.search(r"\bre\.[a-z]+\(|\bpattern=", file.read_text(encoding="utf-8")):
            continue
        for line, pattern, flags, use in expressions_in(file):
            if (text := find_superlinear_input(pattern, flags, use)) is not None:
                findings += 1
                print(f"{file}:{line}: {pattern!r} ({use}) takes more than linear time for {text!r} again and again")
            if has_unsafe_possessive_group(pattern, flags):
                findings += 1
                print(f"{file}:{line}: Python 3.11.2 mismatches possessive groups; write (?>...)*+ for (?:...)*+")
    return int(findings > 0)


if __name__ == "__main__":
    sys.exit(main())
