"""Validates the aggregations that read the values of one field."""

import ipaddress
from typing import Any

from msgspec.structs import replace

from services.search.aggregations import kinds
from services.search.aggregations.common_options import (
    CALENDAR,
    any_number,
    duration_ms,
    ignore,
    illegal,
    non_negative,
    order_option,
    percentile_options,
    reject_script,
    shard_size_option,
    size_options,
    terms_options,
)
from services.search.aggregations.grids import TILE_BITS
from services.search.aggregations.intervals import AUTO_LEVELS, AUTO_UNITS, BUCKETS_MAX
from services.search.engine import field_kinds
from services.search.errors import PARSING, SearchError, unsupported
from services.search.mapping import dates, geo
from services.search.mapping.fields import Field, encode_address, range_keys
from services.search.mapping.number_format import check_number_format
from services.search.options import Options, as_list, as_text
from services.search.plan import Aggregation
from services.search.query.dsl import QueryCompiler
from services.search.query.geo import UNIT_METERS
from services.search.query.metadata import METADATA
from services.search.query.page import check_doc_values, field_value
from services.search.query.regexp import compile_regexp

FIELD_KINDS = frozenset((*kinds.METRICS, *kinds.TERMS, *kinds.HISTOGRAMS, *kinds.RANGES, *kinds.GRIDS))
_COUNTING_KINDS = ("cardinality", "value_count")
_ANY_TYPE_KINDS = (*kinds.TERMS, *_COUNTING_KINDS)
_GEO_KINDS = ("geo_distance", "geo_bounds", "geo_centroid", *kinds.GRIDS)
_DATE_KINDS = ("date_range", "date_histogram", "auto_date_histogram")
_VALUE_TYPES = {
    "string": ("keyword", "k:"),
    "ip": ("ip", "k:"),
    **dict.fromkeys(("long", "integer", "short", "byte"), ("long", "i:")),
    **dict.fromkeys(("double", "float", "number", "numeric"), ("double", "f:")),
    "date": ("date", "i:"),
    "boolean": ("boolean", "i:"),
    "geo_point": ("geo_point", "i:"),
}
"""The type and key of an unmapped field, by `value_type`."""
_DOUBLE = Field("", "double", "f:")
_IP = Field("", "ip", "k:")
_HEURISTICS = ("jlh", "percentage", "chi_square")


class FieldCompiler:
    """Compiles one aggregation, or one source of an aggregation that reads several fields."""

    def __init__(self, queries: QueryCompiler, name: str, kind: str, options: Options) -> None:
        self._queries = queries
        self._name = name
        self._kind = kind
        self._options = options
        self._compiled: dict[str, Any] = {}
        """The options of the resulting `Aggregation`, which refers to this dict."""
        self._field = self._find_field()

    def compile(self) -> Aggregation:
        """Reads all options of the aggregation."""
        aggregation = self.source()
        kind = self._kind
        if kind in kinds.TERMS:
            return self._terms(aggregation)
        if kind in kinds.RANGES:
            self._ranges()
        elif kind == "auto_date_histogram":
            self._auto_histogram()
        elif kind in kinds.HISTOGRAMS:
            self._histogram()
        elif kind in kinds.GRIDS:
            self._grid()
        else:
            self._metric()
        return aggregation

    def source(self) -> Aggregation:
        """Reads the options that every kind has: the field, its format and the substitute for a missing value."""
        self._format()
        if self._kind in _DATE_KINDS:
            zone = self._options.text("time_zone", "")
            dates.time_zone(zone)  # This validates the name.
            self._compiled["zone"] = zone
        value_type = self._field.type
        missing = self._options.get("missing")
        if missing is not None:
            missing, value_type = self._missing_value(missing)
        self._compiled["missing"] = missing
        return Aggregation(self._name, self._kind, self._field.key, value_type, self._compiled)

    def term(self, value: Any) -> Any:
        """Converts a value of the field to the form in which aggregations read it."""
        field = self._field
        if field.type in kinds.DATES:
            return self.bound(value)
        if field.type in ("integer", "short", "byte"):  # A value outside the type's range is not an error.
            field = Field(field.name, "long", field.key)
        return field_value(field, value)

    def bound(self, value: Any, formats_numbers: bool = False) -> Any:
        """Converts a number or a date. A numeric date is in milliseconds, unless `formats_numbers` is set."""
        if value is None:
            return None
        if self._field.type not in kinds.DATES:
            return field_value(_DOUBLE, value)
        has_format = formats_numbers or isinstance(value, str)
        formats = self._compiled["format"] if has_format else "epoch_millis"
        zone = dates.time_zone(self._compiled.get("zone", ""))
        try:
            return dates.parse_date_math(as_text(value), formats, zone, False, self._queries.leaves.now_ms)
        except ValueError as error:
            raise SearchError(PARSING, str(error)) from None

    def _find_field(self) -> Field:
        """Returns the field whose values are read. For a range field, that is the field of its bounds."""
        kind = self._kind
        options = self._options
        reject_script(self._name, options)
        if options.unread.get("field") is None:
            raise illegal("Required one of fields [field, script], but none were specified.")
        value_type = options.choice("value_type", _VALUE_TYPES, _default_value_type(kind))
        name = options.text("field")
        mapped: Field | None
        if name == "_index" and name not in self._queries.mapping.fields:
            options.unread["missing"] = self._queries.leaves.index  # No document has a value, so it applies to all.
            mapped = METADATA[name]
        else:
            mapped = self._queries.mapping.field(name)
        self._compiled["is_mapped"] = mapped is not None
        field = mapped or Field(name, *_VALUE_TYPES[value_type])
        _check_field(kind, field)
        if field.bound is None:
            return field
        self._compiled["range_keys"] = range_keys(field)
        return field.bound

    def _format(self) -> None:
        field = self._field
        self._compiled["format"] = field.format
        pattern = self._options.text("format", "")
        if not pattern:
            return
        if field.type in kinds.DATES or self._kind.endswith("date_histogram"):
            self._compiled["format"] = dates.check_format(pattern)
        elif self._compiled["is_mapped"]:
            if not field_kinds.is_numeric(field.key) or field.type in ("boolean", "geo_point"):
                raise illegal(f"Field [{field.name}] of type [{field.type}] does not support custom formats")
            self._compiled["number_format"] = check_number_format(pattern)

    def _missing_value(self, value: Any) -> tuple[Any, str]:
        """Returns the converted option `missing`, and the type as which the field's values are then read."""
        field = self._field
        if "range_keys" in self._compiled:
            raise unsupported(f"[missing] for the range field [{field.name}]")
        if field.type == "geo_point":
            return _encoded_point(value), field.type
        if field.type in kinds.DATES:
            return self.bound(as_text(value)), field.type
        if field_kinds.is_float(field.key) and self._kind != "terms":
            return self.bound(value), field.type
        if field_kinds.is_integer(field.key) and field.type != "boolean":
            number = self.bound(value)
            if number % 1:  # A fraction converts the integers to floats, unless the results are floats anyway.
                has_float_results = self._kind in kinds.STATISTICS or self._kind == "histogram"
                return number, field.type if has_float_results else "double"
        return self.term(value), field.type

    def _metric(self) -> None:
        """Reads the options of a metric. Those that tune an approximation are only validated, as results are exact."""
        options = self._options
        match self._kind:
            case "extended_stats":
                self._compiled["sigma"] = non_negative(self._name, options, "sigma", 2.0)
            case "cardinality":
                ignore(options, "precision_threshold", "execution_hint")
            case "median_absolute_deviation":
                compression = any_number(options, "compression", 1000)
                if compression <= 0:
                    raise illegal(f"[compression] must be greater than 0. Found [{compression}] in [{self._name}]")
            case "geo_bounds":
                self._compiled["wraps"] = options.flag("wrap_longitude", True)
            case "percentiles":
                self._percentiles("percents")
            case "percentile_ranks":
                self._percentiles("values")

    def _percentiles(self, list_key: str) -> None:
        self._compiled |= percentile_options(self._options, list_key)
        method = "hdr" if "hdr" in self._options.unread else "tdigest"
        self._compiled["method"] = method
        settings = Options(method, self._options.object(method))
        if method == "tdigest":
            non_negative(self._name, settings, "compression", 100.0)
            ignore(settings, "execution_hint")
        else:
            key = "number_of_significant_value_digits"
            is_null = key in settings.unread and settings.unread[key] is None
            if is_null or not 0 <= any_number(settings, key, 3) <= 5:
                raise illegal("[numberOfSignificantValueDigits] must be between 0 and 5")
        settings.finish()

    def _terms(self, aggregation: Aggregation) -> Aggregation:
        options = self._options
        self._term_filter("include")
        self._term_filter("exclude")
        if self._kind == "terms":
            self._compiled |= terms_options(options)
        elif self._kind == "rare_terms":
            self._compiled["max_doc_count"] = options.integer("max_doc_count", 1, lowest=1, highest=100)
            options.number("precision", 0.001, lowest=0.00001)
        else:
            self._significance()
            if (background := options.get("background_filter")) is not None:
                return replace(aggregation, filters=[("", self._queries.compile(background))])
        return aggregation

    def _significance(self) -> None:
        options = self._options
        self._compiled |= size_options(options, min_doc_count=3)
        heuristic = next((name for name in _HEURISTICS if name in options.unread), "jlh")
        self._compiled["heuristic"] = heuristic
        settings = Options(heuristic, options.object(heuristic))
        if heuristic == "chi_square":
            self._compiled["include_negatives"] = settings.flag("include_negatives")
            self._compiled["is_superset"] = settings.flag("background_is_superset", True)
        settings.finish()
        options.choice("filter_duplicate_text", ("false",), "false")

    def _term_filter(self, key: str) -> None:
        """Reads `include` or `exclude`, which is a list of terms, a partition or a regular expression."""
        value = self._options.get(key)
        self._compiled[key] = None
        if isinstance(value, list):
            self._compiled[key] = [self.term(term) for term in value]
        elif isinstance(value, dict) and key == "include":
            self._compiled["partition"] = _partition(Options(key, value))
        elif value is not None:
            if not field_kinds.is_string(self._field.key) or self._field.type == "ip":
                raise illegal(
                    f"Aggregation [{self._name}] cannot support regular expression style include/exclude settings as "
                    "they can only be applied to string fields. Use an array of values for include/exclude clauses"
                )
            self._queries.leaves.count_clauses()
            pattern = as_text(value)
            compile_regexp("", pattern)  # This validates the pattern.
            self._compiled[f"{key}_pattern"] = pattern

    def _auto_histogram(self) -> None:
        _, second_multiples = AUTO_LEVELS[0]  # A shard returns up to 30 seconds for each requested bucket.
        buckets_max = BUCKETS_MAX // second_multiples[-1]
        self._compiled["buckets"] = self._options.integer("buckets", 10, lowest=1, highest=buckets_max)
        unit_name = self._options.choice("minimum_interval", AUTO_UNITS, "second")
        self._compiled["level"] = list(AUTO_UNITS).index(unit_name)

    def _histogram(self) -> None:
        options = self._options
        compiled = self._compiled
        compiled["min_doc_count"] = options.integer("min_doc_count", 0)
        compiled["keyed"] = options.flag("keyed")
        compiled["order"] = order_option(options, default=("_key", False))
        if self._kind == "histogram":
            compiled["width"] = options.number("interval", 0, lowest=1e-9, highest=1e18)
            compiled["offset"] = options.number("offset", 0.0, lowest=-1e18, highest=1e18)
        else:
            self._date_interval()
        if compiled["width"] <= 0:
            raise options.error("requires a positive interval")

        extended_min, extended_max = self._bounds("extended_bounds")
        compiled["bounds"] = [extended_min, extended_max]
        hard_min, hard_max = self._bounds("hard_bounds")
        if hard_min is None and hard_max is None:
            return
        compiled["hard_bounds"] = [hard_min, hard_max]
        for lower, upper in ((hard_min, extended_min), (extended_max, hard_max), (hard_min, hard_max)):
            if lower is not None and upper is not None and lower > upper:
                raise illegal("Extended bounds have to be inside hard bounds, and [min] must not exceed [max]")

    def _date_interval(self) -> None:
        options = self._options
        fixed = options.text("fixed_interval", "")
        legacy = options.text("interval", "")
        calendar = options.text("calendar_interval", legacy if legacy in CALENDAR else "")
        if calendar and calendar not in CALENDAR:
            raise options.error(f"interval [{calendar}] is not a calendar interval")
        self._compiled["unit"] = CALENDAR.get(calendar)
        self._compiled["width"] = 1 if calendar else duration_ms(fixed or legacy)
        offset = options.text("offset", "0")
        if offset[-1:].isdigit():
            offset += "ms"
        self._compiled["offset"] = duration_ms(offset)

    def _bounds(self, key: str) -> tuple[Any, Any]:
        options = Options(key, self._options.object(key))
        lower = self.bound(options.get("min"))
        upper = self.bound(options.get("max"))
        options.finish()
        return lower, upper

    def _ranges(self) -> None:
        self._compiled["keyed"] = self._options.flag("keyed")
        ranges = [self._range(body) for body in as_list(self._options.required("ranges"))]
        if not ranges and self._kind not in ("range", "date_range"):
            raise illegal(f"No [ranges] specified for the [{self._name}] aggregation")
        self._compiled["ranges"] = sorted(ranges, key=_range_order)
        if self._kind == "geo_distance":
            self._distance()

    def _range(self, body: Any) -> list[Any]:
        """Returns the lower bound, the upper bound and the key of one range. An open bound is None."""
        self._queries.leaves.count_clauses()
        options = Options("ranges", body)
        if self._kind == "ip_range":
            compiled = _address_range(options)
        else:
            formats_numbers = self._kind == "date_range"
            lower = self.bound(options.get("from"), formats_numbers)
            upper = self.bound(options.get("to"), formats_numbers)
            compiled = [lower, upper, options.text("key", "")]
        options.finish()
        return compiled

    def _distance(self) -> None:
        options = self._options
        try:
            self._compiled["origin"] = geo.parse_point(options.required("origin"))
        except ValueError as error:
            raise SearchError(PARSING, str(error)) from None
        unit = options.text("unit", "m")
        if unit not in UNIT_METERS:
            raise illegal(f"No distance unit match [{unit}]")
        self._compiled["unit_m"] = UNIT_METERS[unit]
        self._compiled["is_plane"] = options.choice("distance_type", ("arc", "plane"), "arc") == "plane"

    def _grid(self) -> None:
        options = self._options
        compiled = self._compiled
        if self._kind == "geohash_grid":
            compiled["precision"] = options.integer("precision", 5, lowest=1, highest=geo.GEOHASH_LENGTH_MAX)
        else:
            compiled["precision"] = options.integer("precision", 7, lowest=0, highest=TILE_BITS)
        compiled["size"] = options.integer("size", 10_000, lowest=1)
        compiled["shard_size"] = shard_size_option(options, compiled["size"])
        compiled["order"] = [("_count", True), ("_key", True)]
        compiled["min_doc_count"] = 1
        if box := options.object("bounds"):
            corners = Options("bounds", box)
            # The corners are rounded like the indexed points.
            top_left = _encoded_point(corners.required("top_left"))
            bottom_right = _encoded_point(corners.required("bottom_right"))
            compiled["box"] = [geo.decode_point(top_left), geo.decode_point(bottom_right)]
            corners.finish()


def _default_value_type(kind: str) -> str:
    if kind in _DATE_KINDS:
        return "date"
    if kind in _GEO_KINDS:
        return "geo_point"
    if kind == "ip_range":
        return "ip"
    return "string" if kind in _ANY_TYPE_KINDS else "double"


def _check_field(kind: str, field: Field) -> None:
    """Raises SearchError unless an aggregation of this kind can read the field."""
    has_fielddata = field.fielddata or kind == "significant_text"
    reads_terms_of_text = field.type == "text" and kind in _ANY_TYPE_KINDS and has_fielddata
    has_no_column = field_kinds.kind_of(field.key) in (field_kinds.TEXT, field_kinds.UNINDEXED)
    may_lack_doc_values = has_no_column or not field.has_doc_values
    if may_lack_doc_values and not reads_terms_of_text:
        check_doc_values(field)
    if not _is_supported(kind, field):
        raise illegal(f"Field [{field.name}] of type [{field.type}] is not supported for aggregation [{kind}]")


def _is_supported(kind: str, field: Field) -> bool:
    if field.type == "date_range":
        return kind == "date_histogram"
    if field.bound is not None:
        return kind == "histogram" and field.type != "ip_range"
    if field.type == "geo_point":
        return kind in _GEO_KINDS or kind in _COUNTING_KINDS
    if kind in _GEO_KINDS:
        return False
    if kind in _ANY_TYPE_KINDS:
        return field_kinds.is_indexed(field.key) and field.type != "completion"
    if kind == "ip_range":
        return field.type == "ip"
    return field_kinds.is_numeric(field.key)


def _encoded_point(value: Any) -> int:
    try:
        return geo.encode_point(*geo.parse_point(value))
    except ValueError as error:
        raise SearchError(PARSING, str(error)) from None


def _partition(options: Options) -> list[int]:
    number = options.integer("partition", -1)
    count = options.integer("num_partitions", 0, lowest=1)
    options.finish()
    if not 0 <= number < count:
        raise illegal("[include] requires [num_partitions], and a [partition] that is less than it")
    return [number, count]


def _range_order(compiled: list[Any]) -> tuple[Any, ...]:
    """Orders ranges by their bounds. An open lower bound comes first, and an open upper bound comes last."""
    lower, upper, _ = compiled
    return lower is not None, lower or 0, upper is None, upper or 0


def _address_range(options: Options) -> list[Any]:
    mask = options.text("mask", "")
    if not mask:
        bounds = [options.get("from"), options.get("to")]
        lower, upper = (None if bound is None else field_value(_IP, bound) for bound in bounds)
        return [lower, upper, options.text("key", "")]
    try:
        network = ipaddress.ip_network(mask, strict=False)
    except ValueError:
        raise illegal(f"invalid mask [{mask}]") from None
    first = int(encode_address(network.network_address), 16)
    return [_address_bound(first), _address_bound(first + network.num_addresses), options.text("key", mask)]


def _address_bound(number: int) -> str | None:
    """Returns the encoded address, or None at either end of the 128-bit address space."""
    return f"{number:032x}" if 0 < number < 2**128 else None
