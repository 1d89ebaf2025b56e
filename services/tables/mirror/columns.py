"""The columns of a mirror. `--schema`, the definition and the table property share the syntax `[NAME=]PATH:TYPE`."""

import re
from collections.abc import Iterable, Sequence

from msgspec import Struct

from services.tables.errors import require

COLUMNS_MAX = 500
NAME_CHARACTERS_MAX = 255
PATH_LEVELS_MAX = 16
DECIMAL_DIGITS_MAX = 38
STRICT_TYPES = ("boolean", "int", "long", "double", "string", "date", "timestamptz", "json")
"""The types of the strict decoding."""
COLUMN_TYPES = (*STRICT_TYPES, "timestamp", "time", "binary", "decimal(P,S)")
TIME_UNITS = ("s", "ms", "us", "ns")
TIMESTAMP_COLUMN = "_timestamp"
OPERATION_COLUMN = "_op"
DAY_FIELD = "_day"
RECORD_COLUMNS = {
    "_partition": "int",
    "_offset": "long",
    TIMESTAMP_COLUMN: "timestamptz",
    "_key": "binary",
    "_headers": "list<struct<key:string,value:binary>>",
    "_value": "binary",
    "_error": "string",
}
"""The Iceberg type of each column that the table of every mirror has."""
_ENCODINGS = {"decimal": ("base64", "text")} | dict.fromkeys(("date", "time", "timestamp", "timestamptz"), TIME_UNITS)
_STRICT_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,254}")
_DECIMAL = re.compile(r"decimal\( ?([0-9]{1,2}), ?([0-9]{1,2}) ?\)")
_DECIMAL_START = re.compile(r"decimal\( ?[0-9]{1,2}")

Declaration = tuple[str, str]
"""The text before and after the last colon of a column's declaration."""


class Column(Struct, frozen=True):
    """A field of the JSON values, and the column that stores it."""

    name: str
    path: str
    kind: str
    """The type, without parameters."""
    encoding: str = ""
    """The unit of a numeric time, or the encoding of a decimal's string."""
    precision: int = 0
    scale: int = 0
    infers_unit: bool = False
    """Whether a Unix time needs no declared unit, as in the tables of releases 0.5 and 0.6."""

    @property
    def iceberg_type(self) -> str:
        if self.kind == "decimal":
            return f"decimal({self.precision},{self.scale})"
        return "string" if self.kind == "json" else self.kind


def split_schema(text: str) -> tuple[Declaration, ...]:
    """Splits the text of `--schema`. A declaration without a colon has an empty first part."""
    declarations: list[Declaration] = []
    if not text:
        return ()
    for part in text.split(","):
        if declarations:
            field, previous_type = declarations[-1]
            if _DECIMAL_START.fullmatch(previous_type):  # This comma was the one inside `decimal(P,S)`.
                declarations[-1] = (field, f"{previous_type},{part.rstrip()}")
                continue
        field, _, column_type = part.rpartition(":")
        declarations.append((field.strip(), column_type.strip()))
    return tuple(declarations)


def format_schema(declarations: Iterable[Declaration]) -> str:
    """Returns the text that `split_schema` reads."""
    return ",".join(map(":".join, declarations))


def is_strict(declarations: Iterable[Declaration]) -> bool:
    """Returns whether the strict decoding supports the declarations."""
    return all(_STRICT_NAME.fullmatch(field) and column_type in STRICT_TYPES for field, column_type in declarations)


def column_name(field: str) -> str:
    """Returns the name of the column that `[NAME=]PATH` declares."""
    name, equals, _ = field.partition("=")
    return name.strip() if equals else name.replace(".", "_")


def parse_columns(declarations: Sequence[Declaration]) -> tuple[Column, ...]:
    """Raises CatalogError if a declaration is invalid."""
    require(len(declarations) <= COLUMNS_MAX, f"a mirror has at most {COLUMNS_MAX} columns")
    columns = tuple(_parse_column(field, column_type) for field, column_type in declarations)
    names = set[str]()
    for column in columns:
        folded = column.name.lower()
        advice = f"choose another name with NAME={column.path}:TYPE"
        is_reserved = folded in (*RECORD_COLUMNS, OPERATION_COLUMN, DAY_FIELD)
        require(not is_reserved, f"the column name {column.name} is reserved; {advice}")
        require(folded not in names, f"the column name {column.name} is repeated; {advice}")
        names.add(folded)
    return columns


def _parse_column(field: str, column_type: str) -> Column:
    invalid = f"the column {field[:80]!r} needs 1 to {NAME_CHARACTERS_MAX} printable characters other than , and ="
    require(len(field) <= 2 * NAME_CHARACTERS_MAX + 1, invalid)  # The longest NAME=PATH.
    require(field == field.strip() and field.isprintable(), invalid)
    name = column_name(field)
    path = field.split("=", 1)[-1].strip()
    for text in (name, path):
        require(0 < len(text) <= NAME_CHARACTERS_MAX, invalid)
        require(text.isprintable() and "," not in text and "=" not in text, invalid)
    require("." not in name, f"the column name {name} must not contain a dot")
    levels = path.split(".")
    require(all(levels) and len(levels) <= PATH_LEVELS_MAX, f"the path {path} needs 1 to {PATH_LEVELS_MAX} field names")
    kind, slash, encoding = column_type.partition("/")
    precision = scale = 0
    if decimal := _DECIMAL.fullmatch(kind):
        kind = "decimal"
        precision = int(decimal[1])
        scale = int(decimal[2])
        is_valid = max(1, scale) <= precision <= DECIMAL_DIGITS_MAX
        require(is_valid, f"the precision of column {name} must be 1 to {DECIMAL_DIGITS_MAX}, and at least its scale")
    else:
        is_known = kind.isalpha() and kind in COLUMN_TYPES
        require(is_known, f"the type of column {name} must be one of {', '.join(COLUMN_TYPES)}")
    choices = _ENCODINGS.get(kind, ())
    suffixes = f"one of the suffixes /{', /'.join(choices)}" if choices else "no suffix"
    require(not slash or encoding in choices, f"the type of column {name} takes {suffixes}")
    return Column(name, path, kind, encoding, precision, scale)
