"""Compose's variable interpolation, and its `.env` files."""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from runtime.real.text_file import decode_text, read_bytes_blocking

DOTENV = ".env"
FILE_BYTES_MAX = 256 * 1024
NESTING_MAX = 16
EXPANDED_CHARACTERS_MAX = 1 << 20

_NAME = re.compile(r"[A-Za-z_]\w*+", re.ASCII)
_BARE_REFERENCE = re.compile(r"\$(?:\$|([A-Za-z_]\w*+))", re.ASCII)
_OPERATOR = re.compile(r":?[-+?]")
_ASSIGNMENT = re.compile(
    r"""[ \t]*+(?:export[ \t]++)?(?P<name>[\w.\[\]-]++)[ \t]*+[=:][ \t]*+
    (?:'(?P<single>(?>\\'|[^'])*+)'|"(?P<double>(?>[^"\\]|\\.)*+)"|(?P<plain>[^\n]*+))""",
    re.VERBOSE | re.DOTALL,
)
_WITHOUT_VALUE = re.compile(r"(?:export[ \t]++)?(?P<name>[\w.-]*+)|#.*+")
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "$": "$$", '"': '"', "\\": "\\"}


class Required(str):  # noqa: SLOT000 - a subclass of str cannot have a slot
    """The name of a variable that `${NAME:?text}` requires."""

    text: str


def interpolate(text: str, variables: Mapping[str, str], unset: list[str]) -> str:
    """Expands `$NAME`, `${NAME}`, `${NAME:-default}` and the related forms. Raises ValueError.

    A variable without a value or a default is empty, and its name is appended to `unset`.
    """
    expanded, _ = _expand(text, 0, variables, unset, depth=0)
    return expanded


def _expand(text: str, position: int, variables: Mapping[str, str], unset: list[str], depth: int) -> tuple[str, int]:
    """Returns the expansion up to the end of the text or of the enclosing `${`, and the position after it."""
    if depth > NESTING_MAX:
        raise ValueError(f"variables are nested more than {NESTING_MAX} levels deep")
    parts: list[str] = []
    length = 0
    open_braces = 0
    while position < len(text):
        part = text[position]
        position += 1
        if part == "}" and depth > 0 and open_braces == 0:
            return "".join(parts), position
        if part == "{":
            open_braces += 1
        elif part == "}":
            open_braces -= 1
        elif part == "$":
            if text.startswith("$", position):
                position += 1
            elif text.startswith("{", position):
                part, position = _expand_braces(text, position + 1, variables, unset, depth)
            elif name := _NAME.match(text, position):
                part = _look_up(name[0], variables, unset)
                position = name.end()
        parts.append(part)
        length += len(part)
        if length > EXPANDED_CHARACTERS_MAX:
            raise ValueError(f"a value exceeds {EXPANDED_CHARACTERS_MAX} characters after its variables are expanded")
    if depth:
        raise ValueError("`${` has no closing brace")
    return "".join(parts), position


def _expand_braces(
    text: str, position: int, variables: Mapping[str, str], unset: list[str], depth: int
) -> tuple[str, int]:
    """Returns the expansion of the `${...}` whose name starts at `position`, and the position after its end."""
    name_match = _NAME.match(text, position)
    if name_match and text.startswith("}", name_match.end()):
        return _look_up(name_match[0], variables, unset), name_match.end() + 1
    operator_match = _OPERATOR.match(text, name_match.end()) if name_match else None
    if not name_match or not operator_match:
        raise ValueError("expected ${NAME} or ${NAME:-default}; write `$$` for a dollar sign")
    name = name_match[0]
    operator = operator_match[0]
    unset_in_word: list[str] = []
    word, position = _expand(text, operator_match.end(), variables, unset_in_word, depth + 1)
    value = variables.get(name, "")
    # With a colon, an empty variable counts as unset.
    has_value = bool(value) if operator.startswith(":") else name in variables
    if operator.endswith("?"):
        if not has_value:
            required = Required(name)
            required.text = word
            unset.append(required)
        return value, position
    # After `+`, the word replaces a value. After `-`, it is the default.
    uses_word = has_value if operator.endswith("+") else not has_value
    if uses_word:
        unset += unset_in_word
        return word, position
    return value, position


def _look_up(name: str, variables: Mapping[str, str], unset: list[str]) -> str:
    if name not in variables:
        unset.append(name)
    return variables.get(name, "")


def parse_raw_env_file(text: str) -> dict[str, str]:
    """Returns the assignments of an `env_file` with `format: raw`, whose values have no quoting or interpolation."""
    lines = (line.lstrip().partition("=") for line in text.replace("\r\n", "\n").split("\n"))
    return {name: value for name, equals, value in lines if equals and not name.startswith("#")}


def read_env_file(
    path: Path, variables: Mapping[str, str], problems: list[str], warnings: list[str] | None = None
) -> dict[str, str]:
    """Returns the assignments of a file, and appends its invalid lines to `problems`. Raises OSError or ValueError.

    With `warnings`, the values are read for an application, as in `parse_env_file`.
    """
    text = decode_text(read_bytes_blocking(str(path), FILE_BYTES_MAX), str(path))
    causes: dict[int, str] = {}
    notes: dict[int, str] | None = None if warnings is None else {}
    assignments = parse_env_file(text, variables, causes, notes)
    if warnings is not None and notes:
        warnings += [f"{path}, line {line}: {note}" for line, note in notes.items()]
    problems += [f"{path}, line {line}: {cause}" for line, cause in causes.items()]
    return assignments


def read_dotenv(directory: Path, environment: Mapping[str, str], warnings: list[str] | None = None) -> dict[str, str]:
    """Returns the variables of a directory's `.env`. It is optional, and may have another program's syntax."""
    if os.path.isfile(directory / DOTENV):  # noqa: PTH113 - it never raises
        with suppress(OSError, ValueError):
            return read_env_file(directory / DOTENV, environment, [], warnings)
    return {}


def parse_env_file(
    text: str,
    variables: Mapping[str, str],
    problems: dict[int, str] | None = None,
    warnings: dict[int, str] | None = None,
) -> dict[str, str]:
    """Returns the assignments of a `.env` file, whose values can refer to `variables` and to earlier lines.

    A line with only a name takes its value from `variables`. `problems` gets the cause for each line that compose
    rejects. A cause never quotes a value, which may be a secret.

    With `warnings`, the values are read for an application. A `$NAME` that is not set then stays in the value, as in
    dotenv libraries, because it is usually part of a key or a hash. A `${NAME}` that is not set causes a warning, and
    a `${NAME:?text}` a problem.
    """
    if problems is None:
        problems = {}
    text = re.sub(r"\r\n?", "\n", text) + "\n"
    assignments: dict[str, str] = {}
    scope = dict(variables)
    position = 0
    line = 1
    while position < len(text):
        assignment = _ASSIGNMENT.match(text, position)
        end = text.index("\n", assignment.end() if assignment else position)
        statement = text[position:end]
        if "\0" in statement:
            problems[line] = "the line contains a null character"
        elif assignment:
            name = assignment["name"]
            if not _has_balanced_quotes(assignment, text[assignment.end() : end]):
                problems[line] = f"the value of {name[:64]} has no closing quote, or has text after it"
            unset: list[str] = []
            assignments[name] = _assigned_value(assignment, scope, unset, keeps_unset=warnings is not None)
            if warnings is not None:
                _report_unset(unset, line, problems, warnings)
            if name not in variables:  # In later references, `variables` take precedence over the file.
                scope[name] = assignments[name]
        elif bare := _WITHOUT_VALUE.fullmatch(statement.strip()):
            if bare["name"] and bare["name"] in variables:
                assignments[bare["name"]] = variables[bare["name"]]
        else:
            problems[line] = "expected NAME=VALUE, or a comment that starts with #"
        line += statement.count("\n") + 1
        position = end + 1
    return assignments


def _has_balanced_quotes(assignment: re.Match[str], rest_of_line: str) -> bool:
    if assignment["plain"] is not None:
        return not assignment["plain"].startswith(("'", '"'))
    return rest_of_line.strip()[:1] in ("", "#")


def _report_unset(names: list[str], line: int, problems: dict[int, str], warnings: dict[int, str]) -> None:
    for name in names:
        if isinstance(name, Required):
            problems[line] = f"{name[:64]} is required: {name.text[:200] or 'set it in your shell'}"
        else:
            warnings[line] = f"{name[:64]} is not set, so it is replaced with an empty string"


def _assigned_value(
    assignment: re.Match[str], variables: Mapping[str, str], unset: list[str], *, keeps_unset: bool
) -> str:
    def escape_unset(reference: re.Match[str]) -> str:
        is_unset = reference[1] is not None and reference[1] not in variables
        return f"${reference[0]}" if is_unset else reference[0]

    if assignment["single"] is not None:
        return assignment["single"].replace("\\'", "'")
    if assignment["double"] is not None:
        value = re.sub(r"\\(.)", lambda escape: _ESCAPES.get(escape[1], escape[0]), assignment["double"])
    else:
        value = assignment["plain"].partition(" #")[0].strip()
    try:
        template = _BARE_REFERENCE.sub(escape_unset, value) if keeps_unset else value
        return interpolate(template, variables, unset)
    except ValueError:
        return value  # The file also serves other programs, whose syntax may differ.
