"""Field types and the conversion of JSON values to indexed values.

A `date_nanos` is an integer of nanoseconds since the epoch. A `rank_feature` is a positive float with Lucene's 9
significant bits. `geo.py`, `vectors.py` and `completion.py` describe their types, and `range_keys` describes ranges.
"""

import ipaddress
import math
import struct
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal, InvalidOperation
from typing import Any

from services.search.engine.query import Value
from services.search.errors import unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.completion import Completion, decode_suggestion
from services.search.mapping.dates import DEFAULT_FORMAT, format_date, parse_date
from services.search.mapping.geo import decode_point
from services.search.mapping.vectors import VectorSpace, unpack_vector
from services.search.options import as_text

TERM_BYTES_MAX = 32_766
UNCHECKED_TEXT_LENGTH_MAX = 32_768
"""Validation analyzes a longer text, because the index omits a value that exceeds the analyzer's limit on tokens."""
INTEGER_BITS = {"long": 64, "integer": 32, "short": 16, "byte": 8}
RANGE_TYPES = tuple(f"{each}_range" for each in ("integer", "long", "float", "double", "date", "ip"))
RANGES_MAX = 16
"""The limit on the values of one range field in a document."""
FLAT_TYPES = ("flat_object", "flattened")
"""The types that index all leaves of an object as keywords of one field."""
STRUCTURED_TYPES = frozenset(("geo_point", "completion", "knn_vector", *RANGE_TYPES))
"""The types of which one value can be an object or an array."""

NODE = "i:_node"
"""A number that identifies a root or nested document in its shard and increases in indexing order."""
ROOT = "i:_root"
PARENT = "i:_parent"
LONG_MARK = "long:"
LONG_TEXT_MIN = 1 << 10
"""A text field F with at least this many characters is marked `long:N:F`, where N is the bit length of their number.

With an analyzer other than `standard`, each term counts as two characters.
"""
REPEATS_MARK = "repeats:"
COPIES_MAX = 2
REPEATS_MAX = 64
"""A text field F is marked `repeats:F` if a term has more copies at one position, or it has more repetitions in all."""
MARKS = "k:_marks"
"""Keywords that describe a document: `path:P` (its nested path), `has:F` (a text field) and `many:F` (an array).

The value -0.0 is indexed as 0.0 and marked with `negative_zero:F`. `only_negative_zero:F` means that F has no 0.0.
"""
IGNORED = "k:_ignored"
"""The names of the fields in which `ignore_malformed` skipped a value."""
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
    declared_type: str = ""
    """The type in the mapping. `type` differs from it if the field behaves like a field of another type."""
    vector: VectorSpace | None = None
    completion: Completion | None = None
    bound: "Field | None" = None
    """For a range type, a field that converts one bound."""
    constant: str | None = None
    """The value that a `constant_keyword` has in every document."""
    counted: Analyzer | None = None
    """The analyzer whose tokens a `token_count` counts."""
    ignore_z_value: bool = True
    positive_score_impact: bool = True
    """If false, a `rank_feature` is indexed as its reciprocal."""
    is_first_format: bool = False
    has_boolean_similarity: bool = False
    """Whether a matching term or phrase has a constant score."""
    missing: str = ""
    """The type or the analysis component that is not implemented, if any. The index then has none of the values."""

    def require_implemented(self) -> None:
        """Raises SearchError if the index lacks the values because of `missing`."""
        if self.missing:
            raise unsupported(f"a search of the field [{self.name}], which has {self.missing},")

    def convert(self, value: Any) -> Value:
        """Returns the indexed form of a JSON value. Raises ValueError if the value does not fit the type."""
        if self.type == "join" and isinstance(value, dict):
            value = value.get("name")
        if self.type in STRUCTURED_TYPES:
            raise ValueError(f"a field of type [{self.type}] does not support this operation")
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
            case "date_nanos":
                if not 0 <= (nanos := parse_date(as_text(value), self.format, nanos=True)) < 2**63:
                    side = "before the epoch in 1970" if nanos < 0 else "after 2262-04-11T23:47:16.854775807"
                    raise ValueError(f"date[{value}] is {side} and cannot be stored in nanosecond resolution")
                return nanos
            case "boolean":
                if (text := as_text(value)) not in ("", "false", "true"):
                    raise ValueError(f"[{text[:100]}] is neither [true] nor [false]")
                return int(text == "true")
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
            if self.type == "rank_feature":
                return _feature(float(number), self.positive_score_impact)
            code = {"double": "<d", "float": "<f", "half_float": "<e"}[self.type]
            return float(struct.unpack(code, struct.pack(code, float(number)))[0]) or 0.0  # See `MARKS` for -0.0.
        except OverflowError:
            raise ValueError(f"Value [{value}] is out of range for the type [{self.type}]") from None

    def convert_document_value(self, value: Any) -> Value:
        """Returns the indexed form of a value in a document, to which some types apply further rules."""
        if self.is_first_format and self.type == "date" and isinstance(value, str):
            return parse_date(value, self.format, is_first_format=True)
        if self.counted is not None and not isinstance(value, dict):
            return self.counted.count_positions(as_text(value))
        if (
            self.declared_type == "unsigned_long"
            and not isinstance(value, dict)
            and not 0 <= parse_number(value) < 2**63
        ):
            raise ValueError(f"Value [{value}] is out of the supported range, which is 0 to {2**63 - 1}")
        converted = self.convert(value)
        if self.constant is not None and converted != self.constant:
            raise ValueError(f"the field must have the value [{self.constant}]")
        return converted

    @property
    def has_signed_zero(self) -> bool:
        return self.type in ("double", "float", "half_float")


def _feature(number: float, is_positive: bool) -> float:
    if (
        number <= 0
        or math.isinf(1 / number)
        or not (bits := struct.unpack("<I", struct.pack("<f", number if is_positive else 1 / number))[0]) >> 23
    ):
        raise ValueError(f"the value must be a positive normal float, but found [{number}]")
    return float(struct.unpack("<f", struct.pack("<I", bits >> 15 << 15))[0])


def range_keys(field: Field) -> list[tuple[str, str]]:
    """Returns the index fields of the lower and upper bound of a document's first range, its second, and so on.

    Both bounds are inclusive, and an open bound is the type's extreme value. Separate fields keep the bounds paired.
    """
    assert field.bound is not None
    return [(f"{field.bound.key}..gte{at}", f"{field.bound.key}..lte{at}") for at in range(RANGES_MAX)]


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
    if field_type == "date_nanos":
        return format_date(int(value), date_format, nanos=True)
    if field_type == "geo_point":
        return "{}, {}".format(*decode_point(value))
    if field_type == "knn_vector":
        return unpack_vector(value)
    if field_type == "completion":
        return decode_suggestion(value)[1].text
    return bool(value) if field_type == "boolean" else value


def source_value(field: Field, value: Any) -> Any:
    """Returns a result of `field_values` as `fields` shows it. A float has the fewest digits that identify it."""
    if field.type in ("float", "half_float"):
        for digits in range(1, 10):
            with suppress(ValueError):  # Rounding can exceed the type's range.
                if field.convert(rounded := float(f"{value:.{digits}g}")) == value:
                    return rounded
    if field.type == "geo_point":
        return {"type": "Point", "coordinates": value[::-1]}
    if field.type == "completion":
        return value.text
    if field.bound is not None:
        bounds = zip(("gte", "lte"), value, range_extremes(field.bound.type), strict=True)
        return {key: source_value(field.bound, each) for key, each, extreme in bounds if each != extreme}
    return display_value(field.type, value, field.format)


def range_extremes(kind: str) -> tuple[Any, Any]:
    """Returns the values that stand for the missing bounds of a range."""
    if kind == "ip":
        return "0" * 32, "f" * 32
    if kind in ("float", "double"):
        return -math.inf, math.inf
    limit = 2 ** (INTEGER_BITS.get(kind, 64) - 1)
    return -limit, limit - 1
