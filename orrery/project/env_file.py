"""Compose's variable interpolation, and its `.env` files."""

import re
from collections.abc import Mapping

NESTING_MAX = 16
EXPANDED_CHARACTERS_MAX = 1 << 20

_NAME = re.compile(r"[A-Za-z_]\w*+", re.ASCII)
_OPERATOR = re.compile(r":?[-+?]")
_ASSIGNMENT = re.compile(
    r"""[ \t]*+(?:export[ \t]++)?(?P<name>[\w.-]++)[ \t]*+[=:][ \t]*+
    (?:'(?P<single>(?>\\'|[^'])*+)'|"(?P<double>(?>[^"\\]|\\.)*+)"|(?P<plain>[^\n]*+))""",
    re.VERBOSE | re.DOTALL,
)
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "$": "$$", '"': '"', "\\": "\\"}


def interpolate(text: str, variables: Mapping[str, str], unset: list[str]) -> str:
    """Expands `$NAME`, `${NAME}`, `${NAME:-default}` and the related forms. Raises ValueError.

    A variable without a value or a default is empty, and its name is appended to `unset`.
    """
    return _expand(text, 0, variables, unset, 0)[0]


def _expand(text: str, at: int, variables: Mapping[str, str], unset: list[str], depth: int) -> tuple[str, int]:
    """Returns the expansion up to the end of the text or of the enclosing `${`, and the position after it."""
    if depth > NESTING_MAX:
        raise ValueError(f"variables are nested more than {NESTING_MAX} levels deep")
    parts: list[str] = []
    length = 0
    braces = 0
    while at < len(text):
        part = text[at]
        at += 1
        if part == "}" and depth and not braces:
            return "".join(parts), at
        if part == "{":
            braces += 1
        elif part == "}":
            braces -= 1
        elif part == "$":
            if text.startswith("$", at):
                at += 1
            elif text.startswith("{", at):
                part, at = _expand_braces(text, at + 1, variables, unset, depth)
            elif name := _NAME.match(text, at):
                part = _look_up(name[0], variables, unset)
                at = name.end()
        parts.append(part)
        length += len(part)
        if length > EXPANDED_CHARACTERS_MAX:
            raise ValueError(f"a value exceeds {EXPANDED_CHARACTERS_MAX} characters after its variables are expanded")
    if depth:
        raise ValueError("`${` has no closing brace")
    return "".join(parts), at


def _expand_braces(text: str, at: int, variables: Mapping[str, str], unset: list[str], depth: int) -> tuple[str, int]:
    name = _NAME.match(text, at)
    if name and text.startswith("}", name.end()):
        return _look_up(name[0], variables, unset), name.end() + 1
    operator = name and _OPERATOR.match(text, name.end())
    if not name or not operator:
        raise ValueError("expected ${NAME} or ${NAME:-default}; write `$$` for a dollar sign")
    unset_in_word: list[str] = []
    word, at = _expand(text, operator.end(), variables, unset_in_word, depth + 1)
    value = variables.get(name[0], "")
    has_value = bool(value) if operator[0].startswith(":") else name[0] in variables
    if operator[0].endswith("?"):
        return _look_up(name[0], variables, unset), at
    if has_value == operator[0].endswith("+"):
        unset += unset_in_word
        return word, at
    return value, at


def _look_up(name: str, variables: Mapping[str, str], unset: list[str]) -> str:
    if name not in variables:
        unset.append(name)
    return variables.get(name, "")


def parse_raw_env_file(text: str) -> dict[str, str]:
    """Returns the assignments of an `env_file` with `format: raw`, whose values have no quoting or interpolation."""
    lines = (line.lstrip().partition("=") for line in text.replace("\r\n", "\n").split("\n"))
    return {name: value for name, equals, value in lines if equals and not name.startswith("#")}


def parse_env_file(text: str, variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the assignments of a `.env` file, whose values can refer to `variables` and to earlier lines.

    A line with only a name takes its value from `variables`.
    """
    text = text.replace("\r\n", "\n") + "\n"
    found: dict[str, str] = {}
    known = dict(variables)
    at = 0
    while at < len(text):
        if assignment := _ASSIGNMENT.match(text, at):
            at = assignment.end()
            found[assignment["name"]] = _assigned_value(assignment, known)
            known[assignment["name"]] = variables.get(assignment["name"], found[assignment["name"]])
        elif (name := text[at : text.index("\n", at)].strip()) in variables:
            found[name] = variables[name]
        at = text.index("\n", at) + 1
    return found


def _assigned_value(assignment: re.Match[str], variables: Mapping[str, str]) -> str:
    if assignment["single"] is not None:
        return assignment["single"].replace("\\'", "'")
    if assignment["double"] is not None:
        value = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), assignment["double"])
    else:
        value = assignment["plain"].partition(" #")[0].strip()
    try:
        return interpolate(value, variables, [])
    except ValueError:
        return value  # The file also serves other programs, whose syntax may differ.
