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
"""Lucene's limit on the length of a keyword."""
INTEGER_BITS = {"long": 64, "integer": 32, "short": 16, "byte": 8}
RANGE_TYPES = ("integer_range", "long_range", "float_range", "double_range", "date_range", "ip_range")
RANGES_MAX = 16
"""The limit on the values of one range field in a document."""
FLAT_TYPES = ("flat_object", "flattened")
"""The types that index all leaves of an object as keywords of one field."""
STRUCTURED_TYPES = frozenset(("geo_point", "completion", "knn_vector", *RANGE_TYPES))
"""The types of which one value can be an object or an array."""
RANGE_KIND = "r"
VECTOR_KIND = "v"
"""The kinds of keys, besides those of `field_kinds`, that name no index field. A document has only their marks."""

NODE = "i:_node"
"""A number that identifies a root or nested document in its shard and increases in indexing order."""
NODE_BITS = 14
"""`NODE` is the document's sequence number, followed by this many bits that number its nested documents."""
ROOT = "i:_root"
PARENT = "i:_parent"
"""The `NODE` of a nested document's root, and of its parent."""
LONG_MARK = "long:"
LONG_TEXT_MIN = 1 << 10
"""A text field F with at least this many characters is marked `long:N:F`, where N is the bit length of their number.

With an analyzer other than `standard`, each term counts as two characters.
"""
REPEATS_MARK = "repeats:"
COPIES_MAX = 2
REPEATS_MAX = 64
"""A text field F is marked `repeats:F` if it exceeds either limit.

They apply to the copies of one term at one position, and to the total number of such duplicates.
"""
MARKS = "k:_marks"
"""Keywords that describe a document: `path:P` (its nested path), `has:F` (a text field) and `many:F` (an array).

The value -0.0 is indexed as 0.0 and marked with `negative_zero:F`. `only_negative_zero:F` means that F has no 0.0.
"""
IGNORED = "k:_ignored"
"""The names of the fields in which `ignore_malformed` skipped a value."""
NESTED_MARK = "nested"
"""The mark of every nested document. Root documents have no path, which saves them one term."""

_LONG_END = 2**63
_FLOAT_ENCODINGS = {"double": struct.Struct("<d"), "float": struct.Struct("<f"), "half_float": struct.Struct("<e")}
_FLOAT32_MANTISSA_BITS = 23
_FLOAT32_DIGITS = 9
"""The decimal digits that identify any float of 32 bits."""
_FEATURE_DROPPED_BITS = 15
"""The low bits of a float that Lucene does not store for a `rank_feature`."""
_IPV4_MAPPED_PREFIX = 0xFFFF << 32
_QUOTED_VALUE_LENGTH = 100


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
    keeps_strings: bool = False
    """Whether every string is its own indexed form."""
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
    boost: float = 1.0
    """The factor for the score of a term. As in OpenSearch, it applies to no phrase, pattern or number."""
    has_positions: bool = True
    """Whether OpenSearch can search a text for phrases."""
    has_doc_values: bool = True
    """Whether OpenSearch can sort and aggregate the field, if its type allows that."""
    rejects_fractions: bool = False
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
            case "keyword" if self.analyzer is not None:
                return "".join([term for term, _ in self.analyzer.terms(as_text(value))])
            case "text" | "keyword" | "join":
                return as_text(value)
            case "date":
                return parse_date(as_text(value), self.format)
            case "date_nanos":
                return _parse_date_nanos(value, self.format)
            case "boolean":
                text = as_text(value)
                if text not in ("", "false", "true"):
                    raise ValueError(f"[{text[:_QUOTED_VALUE_LENGTH]}] is neither [true] nor [false]")
                return 1 if text == "true" else 0
            case "ip":
                return encode_address(ipaddress.ip_address(as_text(value)))
        if isinstance(value, str) and not self.coerce:
            raise ValueError("expected a number")
        number = parse_number(value)
        if self.type in INTEGER_BITS:
            end = 1 << (INTEGER_BITS[self.type] - 1)
            if not -end <= number < end:
                raise self._out_of_range(value)
            return int(number)
        try:
            if self.type == "scaled_float":
                scaled = math.floor(float(number) * self.scaling_factor + 0.5)  # It rounds half up.
                return scaled / self.scaling_factor
            if self.type == "rank_feature":
                return _feature(float(number), self.positive_score_impact)
            encoding = _FLOAT_ENCODINGS[self.type]
            packed = encoding.pack(float(number))  # Packing rounds the number to the precision of the type.
            rounded: float = encoding.unpack(packed)[0]
        except OverflowError:
            raise self._out_of_range(value) from None
        return 0.0 if rounded == 0 else rounded  # See `MARKS` for -0.0.

    def _out_of_range(self, value: Any) -> ValueError:
        return ValueError(f"Value [{value}] is out of range for the type [{self.type}]")

    def convert_document_value(self, value: Any) -> Value:
        """Returns the indexed form of a value in a document, to which some types apply further rules."""
        if self.is_first_format and self.type == "date" and isinstance(value, str):
            return parse_date(value, self.format, is_first_format=True)
        if self.counted is not None and not isinstance(value, dict):
            return self.counted.count_positions(as_text(value))
        is_unsigned = self.declared_type == "unsigned_long" and not isinstance(value, dict)
        if is_unsigned and not 0 <= parse_number(value) < _LONG_END:
            raise ValueError(f"Value [{value}] is out of the supported range, which is 0 to {_LONG_END - 1}")
        converted = self.convert(value)
        if self.rejects_fractions and converted != value:
            raise ValueError(f"Value [{value}] has a decimal part")
        if self.constant is not None and converted != self.constant:
            raise ValueError(f"the field must have the value [{self.constant}]")
        return converted

    @property
    def has_signed_zero(self) -> bool:
        return self.type in _FLOAT_ENCODINGS


def _parse_date_nanos(value: Any, formats: str) -> int:
    nanos = parse_date(as_text(value), formats, nanos=True)
    if 0 <= nanos < _LONG_END:
        return nanos
    side = "before the epoch in 1970" if nanos < 0 else "after 2262-04-11T23:47:16.854775807"
    raise ValueError(f"date[{value}] is {side} and cannot be stored in nanosecond resolution")


def float32_bits(number: float) -> int:
    """Returns the bits of the nearest float of 32 bits. Raises OverflowError if there is none."""
    return int.from_bytes(struct.pack("<f", number), "little")


def float32_from_bits(bits: int) -> float:
    """Returns the float that has the given 32 bits."""
    return float(struct.unpack("<f", bits.to_bytes(4, "little"))[0])


def _feature(number: float, has_positive_impact: bool) -> float:
    """Returns the indexed form of a `rank_feature`."""
    if number > 0 and math.isfinite(1 / number):
        bits = float32_bits(number if has_positive_impact else 1 / number)
        exponent = bits >> _FLOAT32_MANTISSA_BITS
        if exponent != 0:  # Zero and the subnormal floats have the exponent 0.
            significant_bits = bits >> _FEATURE_DROPPED_BITS
            return float32_from_bits(significant_bits << _FEATURE_DROPPED_BITS)
    raise ValueError(f"the value must be a positive normal float, but found [{number}]")


def range_keys(field: Field) -> list[tuple[str, str]]:
    """Returns the index fields of the lower and upper bound of a document's first range, its second, and so on.

    Both bounds are inclusive, and an open bound is the type's extreme value. Separate fields keep the bounds paired.
    """
    assert field.bound is not None
    key = field.bound.key
    return [(f"{key}..gte{number}", f"{key}..lte{number}") for number in range(RANGES_MAX)]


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
    number = int(address)
    if address.version == 4:
        number |= _IPV4_MAPPED_PREFIX
    return f"{number:032x}"


def display_value(field_type: str, value: Any, date_format: str = DEFAULT_FORMAT) -> Any:
    """Returns an indexed value in the form that responses use."""
    match field_type:
        case "ip":
            address = ipaddress.IPv6Address(int(value, 16))
            return str(address.ipv4_mapped or address)
        case "date":
            return format_date(int(value), date_format)
        case "date_nanos":
            return format_date(int(value), date_format, nanos=True)
        case "geo_point":
            latitude, longitude = decode_point(value)
            return f"{latitude}, {longitude}"
        case "knn_vector":
            return unpack_vector(value)
        case "completion":
            _, suggestion = decode_suggestion(value)
            return suggestion.text
        case "boolean":
            return bool(value)
    return value


def source_value(field: Field, value: Any) -> Any:
    """Returns a result of `field_values` as the option `fields` shows it."""
    if field.type in ("float", "half_float"):
        return _shortest_float(field, value)
    if field.type == "geo_point":
        latitude, longitude = value
        return {"type": "Point", "coordinates": (longitude, latitude)}
    if field.type == "completion":
        return value.text
    if field.bound is not None:
        return _source_range(field.bound, *value)
    return display_value(field.type, value, field.format)


def _shortest_float(field: Field, value: float) -> float:
    """Returns the number with the fewest digits that the field converts to `value`."""
    for digits in range(1, _FLOAT32_DIGITS + 1):
        rounded = float(f"{value:.{digits}g}")
        with suppress(ValueError):  # Rounding can exceed the type's range.
            if field.convert(rounded) == value:
                return rounded
    return value


def _source_range(bound: Field, lower: Any, upper: Any) -> dict[str, Any]:
    """Returns a range without its open bounds."""
    lowest, highest = range_extremes(bound.type)
    bounds = {}
    if lower != lowest:
        bounds["gte"] = source_value(bound, lower)
    if upper != highest:
        bounds["lte"] = source_value(bound, upper)
    return bounds


def range_extremes(bound_type: str) -> tuple[Any, Any]:
    """Returns the values that stand for the missing bounds of a range."""
    if bound_type == "ip":
        return "0" * 32, "f" * 32
    if bound_type in ("float", "double"):
        return -math.inf, math.inf
    bits = INTEGER_BITS["long" if bound_type == "date" else bound_type]
    end = 1 << (bits - 1)
    return -end, end - 1
