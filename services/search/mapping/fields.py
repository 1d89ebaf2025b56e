"""Field types and the conversion of JSON values to indexed values."""

import ipaddress
import math
import struct
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal, InvalidOperation
from typing import Any

from services.search.engine.query import Value
from services.search.errors import MAPPER_PARSING, unsupported
from services.search.mapping.analysis import Analysis, Analyzer
from services.search.mapping.dates import DEFAULT_FORMAT, check_format, format_date, parse_date
from services.search.options import Options, as_text

TERM_BYTES_MAX = 32_766
UNCHECKED_TEXT_LENGTH_MAX = 32_768
"""Validation analyzes a longer text, because the index omits a value that exceeds the analyzer's limit on tokens."""
_CHARACTER_BYTES_MAX = 4
INTEGER_BITS = {"long": 64, "integer": 32, "short": 16, "byte": 8}
_KINDS = {
    "text": "t",
    **dict.fromkeys(("keyword", "ip", "join"), "k"),
    **dict.fromkeys((*INTEGER_BITS, "boolean", "date"), "i"),
    **dict.fromkeys(("double", "float", "half_float", "scaled_float"), "f"),
    **dict.fromkeys(("binary", "rank_features"), "-"),
}
"""The kind of index field for each type. Values of the kind `-` are kept only in the source."""
_HINTS = (
    "fields", "norms", "index_options", "term_vector", "eager_global_ordinals", "meta", "relations", "index_prefixes",
    "index_phrases",
)  # fmt: skip

NODE = "i:_node"
"""A number that identifies a root or nested document in its shard and increases in indexing order."""
ROOT = "i:_root"
PARENT = "i:_parent"
MARKS = "k:_marks"
"""Keywords that describe a document: `path:P` (its nested path), `has:F` (a text field) and `many:F` (an array).

The value -0.0 is indexed as 0.0 and marked with `negative_zero:F`. `only_negative_zero:F` means that F has no 0.0.
"""
NESTED_MARK = "nested"
"""The mark of every nested document. Root documents have no path, which saves them one term."""


@dataclass(frozen=True, slots=True)
class Field:
    """A leaf of a mapping. `key` is its name in the index, and `scope` is the path of its nested object or empty."""

    name: str
    type: str
    key: str
    scope: str = ""
    analyzer: Analyzer | None = None
    search_analyzer: Analyzer | None = None
    format: str = DEFAULT_FORMAT
    copy_to: tuple[str, ...] = ()
    multi_fields: tuple["Field", ...] = ()
    null_value: Any = None
    ignore_above: int = 2**31
    ignore_malformed: bool = False
    coerce: bool = True
    searchable: bool = True
    """Whether OpenSearch can search the field, which requires an index or doc values."""
    fielddata: bool = False
    scaling_factor: float = 1.0
    is_stored: bool = False
    plain_length_max: int = -1
    """The length up to which a string is valid, needs no conversion and belongs to no other field."""
    plain_bits: int = 0
    """The same limit for the bit length of an integer, exclusive."""

    def convert(self, value: Any) -> Value:
        """Returns the indexed form of a JSON value. Raises ValueError if the value does not fit the type."""
        if self.type == "join" and isinstance(value, dict):
            value = value.get("name")
        if value is None or isinstance(value, dict | list):
            raise ValueError("expected a string, number or boolean")
        match self.type:
            case "text" | "keyword" | "join":
                text = as_text(value)
                if self.analyzer is not None and self.type == "keyword":
                    return "".join(term for term, _ in self.analyzer.terms(text))
                return text
            case "date":
                return parse_date(as_text(value), self.format)
            case "boolean":
                return ("false", "true").index(as_text(value) or "false")
            case "ip":
                return encode_address(ipaddress.ip_address(as_text(value)))
        if isinstance(value, str) and not self.coerce:
            raise ValueError("expected a number")
        number = parse_number(value)
        if bits := INTEGER_BITS.get(self.type):
            if not -(2 ** (bits - 1)) <= number < 2 ** (bits - 1):
                raise ValueError(f"Value [{value}] is out of range for the type [{self.type}]")
            return int(number)
        try:
            if self.type == "scaled_float":
                return math.floor(float(number) * self.scaling_factor + 0.5) / self.scaling_factor
            code = {"double": "<d", "float": "<f", "half_float": "<e"}[self.type]
            return float(struct.unpack(code, struct.pack(code, float(number)))[0]) or 0.0  # See `MARKS` for -0.0.
        except OverflowError:
            raise ValueError(f"Value [{value}] is out of range for the type [{self.type}]") from None

    @property
    def has_signed_zero(self) -> bool:
        return self.type in ("double", "float", "half_float")


def is_negative(value: Any) -> bool:
    """Returns whether a valid number has a minus sign, even if it is zero."""
    return math.copysign(1, parse_number(value)) < 0


def parse_number(value: Any) -> int | float | Decimal:
    """Returns a JSON number or numeric string as a finite number, or raises ValueError."""
    try:
        number = value if type(value) in (int, float) else Decimal(as_text(value))
        if math.isfinite(number):
            return number
    except (InvalidOperation, OverflowError):
        pass
    raise ValueError(f'For input string: "{value}"')


def encode_address(address: ipaddress.IPv4Address | ipaddress.IPv6Address) -> str:
    """Returns an IP address as 32 hexadecimal digits, which sort in address order."""
    return f"{int(address) | (0xFFFF << 32 if address.version == 4 else 0):032x}"


def display_value(field_type: str, value: Any, date_format: str = DEFAULT_FORMAT) -> Any:
    """Returns an indexed value in the form that responses use."""
    if field_type == "ip":
        address = ipaddress.IPv6Address(int(value, 16))
        return str(address.ipv4_mapped or address)
    if field_type == "date":
        return format_date(int(value), date_format)
    return bool(value) if field_type == "boolean" else value


def source_value(field: Field, value: Any) -> Any:
    """Returns an indexed value as `fields` shows it. A float has the fewest digits that identify it."""
    if field.type in ("float", "half_float"):
        for digits in range(1, 10):
            with suppress(ValueError):  # Rounding can exceed the type's range.
                if field.convert(rounded := float(f"{value:.{digits}g}")) == value:
                    return rounded
    return display_value(field.type, value, field.format)


def build_field(name: str, definition: Any, scope: str, analysis: Analysis, is_multi_field: bool = False) -> Field:
    """Validates the definition of a leaf and returns its field."""
    options = Options(name, definition, MAPPER_PARSING)
    if (kind := options.text("type")) not in _KINDS:
        raise unsupported(f"the type [{kind}] of field [{name}]", MAPPER_PARSING)
    analyzer = search_analyzer = None
    if kind == "text":
        own, search = options.text("analyzer", ""), options.text("search_analyzer", "")
        analyzer = analysis.analyzer(own or "default")
        search_analyzer = analysis.analyzer(search or own) if search or own else analysis.default_search_analyzer()
    elif kind == "keyword" and (normalizer := options.text("normalizer", "")):
        analyzer = analysis.normalizer(normalizer)
    children = options.object("fields")
    if children and is_multi_field:
        raise unsupported(f"a multi-field inside the multi-field [{name}]", MAPPER_PARSING)
    # Stored mappings can have any value for these two parameters, so they are not validated.
    is_stored = str(options.get("store")).lower() == "true"
    has_doc_values = str(options.get("doc_values", kind != "binary")).lower() == "true" and kind != "text"
    is_indexed = options.flag("index", True) and (kind != "binary" or is_stored)
    field = Field(
        name,
        kind,
        f"{_KINDS[kind]}:{name}",
        scope,
        analyzer,
        search_analyzer,
        check_format(options.text("format", DEFAULT_FORMAT)),
        tuple(options.texts("copy_to")),
        tuple(build_field(f"{name}.{key}", each, scope, analysis, True) for key, each in children.items()),
        options.get("null_value"),
        options.integer("ignore_above", 2**31),
        options.flag("ignore_malformed"),
        options.flag("coerce", True),
        is_indexed or has_doc_values,
        options.flag("fielddata"),
        options.number("scaling_factor", 1.0, 1e-9),
        is_stored,
    )
    options.finish(*_HINTS)
    return _with_plain_limits(field)


def _with_plain_limits(field: Field) -> Field:
    if field.multi_fields or field.copy_to:
        return field
    if field.type == "text":
        return replace(field, plain_length_max=min(field.ignore_above, UNCHECKED_TEXT_LENGTH_MAX))
    if field.type == "keyword" and field.analyzer is None:
        return replace(field, plain_length_max=min(field.ignore_above, TERM_BYTES_MAX // _CHARACTER_BYTES_MAX))
    return replace(field, plain_bits=INTEGER_BITS.get(field.type, 0))
