"""Validates the aggregations that read the values of one field."""

import ipaddress
import re
from typing import Any

from msgspec.structs import replace

from services.search.aggregations import kinds
from services.search.aggregations.intervals import AUTO_UNITS, BUCKETS_MAX
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, SearchError, unsupported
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

PERCENTS_MAX = 1000
ORDER_KEYS_MAX = 8
FIELD_KINDS = frozenset((*kinds.METRICS, *kinds.TERMS, *kinds.HISTOGRAMS, *kinds.RANGES, *kinds.GRIDS))
_ANY_TYPE = (*kinds.TERMS, "cardinality", "value_count")
_GEO = ("geo_distance", "geo_bounds", "geo_centroid", *kinds.GRIDS)
_UNITS = dict(zip(("second", "minute", "hour", "day", "week", "month", "quarter", "year"), "smhdwMqy", strict=True))
CALENDAR = _UNITS | {f"1{unit}": unit for unit in _UNITS.values()}
_VALUE_TYPES = {
    "string": ("keyword", "k:"),
    "ip": ("ip", "k:"),
    **dict.fromkeys(("long", "integer", "short", "byte"), ("long", "i:")),
    **dict.fromkeys(("double", "float", "number", "numeric"), ("double", "f:")),
    **{name: (name, "i:") for name in ("date", "boolean", "geo_point")},
}
"""The type and key of an unmapped field, by `value_type`."""
_DOUBLE = Field("", "double", "f:")
_IP = Field("", "ip", "k:")
_ORDER_ALIASES = {"_term": "_key", "_time": "_key"}
_HEURISTICS = ("jlh", "percentage", "chi_square")


def reject_script(name: str, options: Options) -> None:
    """Raises SearchError if an aggregation has a script."""
    if "script" in options.unread:
        # Jaeger repeats its request without the script if the reason contains "cannot execute".
        raise illegal(f"cannot execute the [script] of the aggregation [{name}]: Painless is not supported")


def illegal(reason: str) -> SearchError:
    """Returns the error for an invalid option."""
    return SearchError(ILLEGAL_ARGUMENT, reason)


def duration_ms(text: str) -> int:
    """Parses a duration such as `90m`."""
    if not (match := re.fullmatch(r"([+-]?\d{1,9})(ms|s|m|h|d)", text)):
        raise illegal(f"failed to parse the interval [{text}]")
    return int(match[1]) * dates.UNIT_MS[match[2]]


def _number(options: Options, key: str, default: float) -> float:
    """Reads any finite number, so that the caller can report its range in OpenSearch's words."""
    try:
        return options.number(key, default, -1e308, 1e308)
    except SearchError:
        raise SearchError("x_content_parse_exception", f"[{options.name}] failed to parse field [{key}]") from None


def non_negative(name: str, options: Options, key: str, default: float) -> float:
    """Reads a number of the aggregation `name` that must not be negative."""
    if (value := _number(options, key, default)) < 0:
        raise illegal(f"[{key}] must be greater than or equal to 0. Found [{value}] in [{name}]")
    return value


def percentile_options(options: Options, key: str) -> dict[str, Any]:
    """Reads the list of `percents`, or of the `values` whose ranks are requested."""
    given = as_list(options.get(key, [1, 5, 25, 50, 75, 95, 99] if key == "percents" else None))
    if len(given) > PERCENTS_MAX or (options.name != "percentiles" and (not given or None in given)):
        raise illegal(f"[{key}] must have between 1 and {PERCENTS_MAX} numbers")
    limits = (0, 100) if key == "percents" else (-1e308, 1e308)
    numbers = {Options(options.name, {key: each}).number(key, 0.0, *limits) for each in given}
    return {"percents": sorted(numbers), "keyed": options.flag("keyed", True)}


def order_option(options: Options, default: tuple[str, bool]) -> list[tuple[str, bool]]:
    """Returns each order path with whether it is descending."""
    if (order := options.get("order")) == []:
        return [("_key", False)]
    entries = [item for each in as_list(order)[:ORDER_KEYS_MAX] for item in Options("order", each).unread.items()]
    if len(entries) > ORDER_KEYS_MAX:
        raise unsupported(f"an [order] with more than {ORDER_KEYS_MAX} keys")
    return [
        (_ORDER_ALIASES.get(key, key), Options("order", {key: value}).choice(key, ("asc", "desc"), "asc") == "desc")
        for key, value in entries
    ] or [default]


def size_options(options: Options, size: int = 10, min_doc_count: int = 1) -> dict[str, Any]:
    """Reads the options that limit the buckets of an aggregation on terms."""
    size = options.integer("size", size, 1)
    own = {"size": size, "shard_size": max(size, options.integer("shard_size", int(size * 1.5 + 10), -1))}
    own["min_doc_count"] = options.integer("min_doc_count", min_doc_count)
    if minimum := min(options.integer("shard_min_doc_count", 0), own["min_doc_count"]):
        own["shard_min_doc_count"] = minimum
    if options.flag("show_term_doc_count_error"):
        own["shows_errors"] = True
    options.get("execution_hint"), options.get("collect_mode")
    return own


def _point(value: Any) -> int:
    try:
        return geo.encode_point(*geo.parse_point(value))
    except ValueError as error:
        raise SearchError(PARSING, str(error)) from None


def _is_supported(kind: str, field: Field) -> bool:
    if field.bound is not None:
        return (kind, field.type == "date_range") in (("histogram", False), ("date_histogram", True)) and (
            field.type != "ip_range"
        )
    if kind in _GEO or field.type == "geo_point":
        return field.type == "geo_point" and kind in (*_GEO, "cardinality", "value_count")
    if kind in _ANY_TYPE:
        return field.key[0] in "kift" and field.type != "completion"
    return field.type == "ip" if kind == "ip_range" else field.key[0] in "if"


class FieldCompiler:
    """Compiles one aggregation, or one source of an aggregation that reads several fields."""

    def __init__(self, queries: QueryCompiler, name: str, kind: str, options: Options) -> None:
        self._queries = queries
        self._name = name
        self._kind = kind
        self._options = options
        self._own: dict[str, Any] = {}
        """The compiled options."""
        self._field = self._find_field()

    def _find_field(self) -> Field:
        kind = self._kind
        options = self._options
        reject_script(self._name, options)
        if options.unread.get("field") is None:
            raise illegal("Required one of fields [field, script], but none were specified.")
        default = "date" if "date" in kind else "geo_point" if kind in _GEO else "ip" if kind == "ip_range" else ""
        value_type = options.choice(
            "value_type", _VALUE_TYPES, default or ("string" if kind in _ANY_TYPE else "double")
        )
        if (name := options.text("field")) == "_index" and name not in self._queries.mapping.fields:
            options.unread["missing"] = self._queries.leaves.index  # No document has a value, so it applies to all.
            mapped: Field | None = METADATA[name]
        else:
            mapped = self._queries.mapping.field(name)
        field = mapped or Field(name, *_VALUE_TYPES[value_type])
        self._own["is_mapped"] = mapped is not None
        reads_text = field.type == "text" and kind in _ANY_TYPE and (field.fielddata or kind == "significant_text")
        if field.key[0] in "t-" and not reads_text:
            check_doc_values(field)
        if not _is_supported(kind, field):
            raise illegal(f"Field [{field.name}] of type [{field.type}] is not supported for aggregation [{kind}]")
        if field.bound is not None:
            self._own["range_keys"] = range_keys(field)
        return field.bound or field

    def source(self) -> Aggregation:
        """Reads the options that every kind has: the field, its format and the substitute for a missing value."""
        kind = self._kind
        options = self._options
        field = self._field
        own = self._own
        own["format"] = field.format
        field_type = field.type
        if pattern := options.text("format", ""):
            if field.type in kinds.DATES or kind.endswith("date_histogram"):
                own["format"] = dates.check_format(pattern)
            elif field.key[0] in "if" and field.type not in ("boolean", "geo_point") and own["is_mapped"]:
                own["number_format"] = check_number_format(pattern)
            elif own["is_mapped"]:
                raise illegal(f"Field [{field.name}] of type [{field.type}] does not support custom formats")
        if "date" in kind:
            dates.time_zone(own.setdefault("zone", options.text("time_zone", "")))
        if (missing := options.get("missing")) is not None:
            if "range_keys" in own:
                raise unsupported(f"[missing] for the range field [{field.name}]")
            if field.type == "geo_point":
                missing = _point(missing)
            elif field.type in kinds.DATES:
                missing = self.bound(as_text(missing))
            elif field.key[0] == "i" and field.type != "boolean" and self.bound(missing) % 1:
                missing = self.bound(missing)
                field_type = field_type if kind in (*kinds.STATISTICS, "histogram") else "double"
            else:
                missing = self.bound(missing) if field.key[0] == "f" and kind != "terms" else self.term(missing)
        own["missing"] = missing
        return Aggregation(self._name, kind, field.key, field_type, own)

    def compile(self) -> Aggregation:
        result = self.source()
        kind = self._kind
        if kind in kinds.TERMS:
            return self._terms(result)
        if kind in kinds.RANGES:
            self._ranges()
        elif kind == "auto_date_histogram":
            self._own["buckets"] = self._options.integer("buckets", 10, 1, BUCKETS_MAX // 30)
            self._own["level"] = list(AUTO_UNITS).index(self._options.choice("minimum_interval", AUTO_UNITS, "second"))
        elif kind in kinds.HISTOGRAMS:
            self._histogram()
        elif kind in kinds.GRIDS:
            self._grid()
        else:
            self._metric()
        return result

    def term(self, value: Any) -> Any:
        """Converts a value of the field to the form in which aggregations read it."""
        field = self._field
        if field.type in kinds.DATES:
            return self.bound(value)
        return field_value(
            Field(field.name, "long", field.key) if field.type in ("integer", "short", "byte") else field, value
        )

    def bound(self, value: Any, formats_numbers: bool = False) -> Any:
        """Converts a number or a date. A numeric date is in milliseconds, unless `formats_numbers` is set."""
        if value is None or self._field.type not in kinds.DATES:
            return None if value is None else field_value(_DOUBLE, value)
        formats = self._own["format"] if formats_numbers or isinstance(value, str) else "epoch_millis"
        zone = dates.time_zone(self._own.get("zone", ""))
        try:
            return dates.parse_date_math(as_text(value), formats, zone, False, self._queries.leaves.now_ms)
        except ValueError as error:
            raise SearchError(PARSING, str(error)) from None

    def _metric(self) -> None:
        """Reads the options of a metric. Those that tune an approximation are only validated, as results are exact."""
        name = self._name
        options = self._options
        own = self._own
        match self._kind:
            case "extended_stats":
                own["sigma"] = non_negative(name, options, "sigma", 2.0)
            case "cardinality":
                options.get("precision_threshold"), options.get("execution_hint")
            case "median_absolute_deviation":
                if (compression := _number(options, "compression", 1000)) <= 0:
                    raise illegal(f"[compression] must be greater than 0. Found [{compression}] in [{name}]")
            case "geo_bounds":
                own["wraps"] = options.flag("wrap_longitude", True)
            case "percentiles" | "percentile_ranks":
                own |= percentile_options(options, "percents" if self._kind == "percentiles" else "values")
                own["method"] = "hdr" if "hdr" in options.unread else "tdigest"
                method = Options(own["method"], options.object(own["method"]))
                if own["method"] == "tdigest":
                    non_negative(name, method, "compression", 100.0)
                    method.get("execution_hint")
                elif method.unread.get(key := "number_of_significant_value_digits", 3) is None or not (
                    0 <= _number(method, key, 3) <= 5
                ):
                    raise illegal("[numberOfSignificantValueDigits] must be between 0 and 5")
                method.finish()

    def _terms(self, result: Aggregation) -> Aggregation:
        options = self._options
        own = self._own
        for key in ("include", "exclude"):
            self._term_filter(key, options.get(key))
        if self._kind == "rare_terms":
            own["max_doc_count"] = options.integer("max_doc_count", 1, 1, 100)
            options.number("precision", 0.001, 0.00001)
        elif self._kind == "terms":
            own |= size_options(options) | {"order": order_option(options, ("_count", True))}
        else:
            own |= size_options(options, min_doc_count=3)
            own["heuristic"] = next((each for each in _HEURISTICS if each in options.unread), "jlh")
            heuristic = Options(own["heuristic"], options.object(own["heuristic"]))
            if own["heuristic"] == "chi_square":
                own["include_negatives"] = heuristic.flag("include_negatives")
                own["is_superset"] = heuristic.flag("background_is_superset", True)
            heuristic.finish()
            options.choice("filter_duplicate_text", ("false",), "false")
            if (background := options.get("background_filter")) is not None:
                return replace(result, filters=[("", self._queries.compile(background))])
        return result

    def _term_filter(self, key: str, value: Any) -> None:
        own = self._own
        own[key] = [self.term(each) for each in value] if isinstance(value, list) else None
        if isinstance(value, dict) and key == "include":
            partition = Options(key, value)
            number = partition.integer("partition", -1)
            count = partition.integer("num_partitions", 0, 1)
            partition.finish()
            if not 0 <= number < count:
                raise illegal("[include] requires [num_partitions], and a [partition] that is less than it")
            own["partition"] = [number, count]
        elif value is not None and own[key] is None:
            if self._field.key[0] not in "kt" or self._field.type == "ip":
                raise illegal(
                    f"Aggregation [{self._name}] cannot support regular expression style include/exclude settings as "
                    "they can only be applied to string fields. Use an array of values for include/exclude clauses"
                )
            self._queries.leaves.count_clauses()
            compile_regexp("", own.setdefault(f"{key}_pattern", as_text(value)))

    def _histogram(self) -> None:
        options = self._options
        own = self._own
        own |= {"min_doc_count": options.integer("min_doc_count", 0), "keyed": options.flag("keyed")}
        own["order"] = order_option(options, ("_key", False))
        if self._kind == "histogram":
            own["width"] = options.number("interval", 0, 1e-9, 1e18)
            own["offset"] = options.number("offset", 0.0, -1e18, 1e18)
        else:
            fixed = options.text("fixed_interval", "")
            interval = options.text("interval", "")
            calendar = options.text("calendar_interval", interval if interval in CALENDAR else "")
            if calendar and calendar not in CALENDAR:
                raise options.error(f"interval [{calendar}] is not a calendar interval")
            own["unit"], own["width"] = CALENDAR.get(calendar), 1 if calendar else duration_ms(fixed or interval)
            offset = options.text("offset", "0")
            own["offset"] = duration_ms(offset + "ms" * offset[-1:].isdigit())
        if own["width"] <= 0:
            raise options.error("requires a positive interval")
        own["bounds"], hard = self._bounds("extended_bounds"), self._bounds("hard_bounds")
        if hard != [None, None]:
            own["hard_bounds"] = hard
            for lower, upper in ((hard[0], own["bounds"][0]), (own["bounds"][1], hard[1]), hard):
                if lower is not None and upper is not None and lower > upper:
                    raise illegal("Extended bounds have to be inside hard bounds, and [min] must not exceed [max]")

    def _bounds(self, key: str) -> list[Any]:
        options = Options(key, self._options.object(key))
        bounds = [self.bound(options.get(side)) for side in ("min", "max")]
        options.finish()
        return bounds

    def _ranges(self) -> None:
        kind = self._kind
        options = self._options
        own = self._own
        own["keyed"] = options.flag("keyed")
        own["ranges"] = []
        for each in as_list(options.required("ranges")):
            self._queries.leaves.count_clauses()
            entry = Options("ranges", each)
            if kind == "ip_range":
                own["ranges"].append(_address_range(entry))
            else:
                bounds = [self.bound(entry.get(key), kind == "date_range") for key in ("from", "to")]
                own["ranges"].append([*bounds, entry.text("key", "")])
            entry.finish()
        if not own["ranges"] and kind not in ("range", "date_range"):
            raise illegal(f"No [ranges] specified for the [{self._name}] aggregation")
        own["ranges"].sort(key=lambda r: (r[0] is not None, r[0] or 0, r[1] is None, r[1] or 0))
        if kind == "geo_distance":
            try:
                own["origin"] = geo.parse_point(options.required("origin"))
            except ValueError as error:
                raise SearchError(PARSING, str(error)) from None
            if (unit := options.text("unit", "m")) not in UNIT_METERS:
                raise illegal(f"No distance unit match [{unit}]")
            own["unit_m"] = UNIT_METERS[unit]
            own["is_plane"] = options.choice("distance_type", ("arc", "plane"), "arc") == "plane"

    def _grid(self) -> None:
        options = self._options
        own = self._own
        limits = (5, 1, geo.GEOHASH_LENGTH_MAX) if self._kind == "geohash_grid" else (7, 0, 29)
        own["precision"], own["size"] = options.integer("precision", *limits), options.integer("size", 10_000, 1)
        own["shard_size"] = max(own["size"], options.integer("shard_size", int(own["size"] * 1.5 + 10), -1))
        own["order"] = [("_count", True), ("_key", True)]
        own["min_doc_count"] = 1
        if box := options.object("bounds"):
            corners = Options("bounds", box)
            own["box"] = [geo.decode_point(_point(corners.required(key))) for key in ("top_left", "bottom_right")]
            corners.finish()


def _address_range(entry: Options) -> list[Any]:
    if not (mask := entry.text("mask", "")):
        bounds = [entry.get(key) for key in ("from", "to")]
        return [*(None if each is None else field_value(_IP, each) for each in bounds), entry.text("key", "")]
    try:
        network = ipaddress.ip_network(mask, strict=False)
    except ValueError:
        raise illegal(f"invalid mask [{mask}]") from None
    lower = int(encode_address(network.network_address), 16)
    edges = (lower, lower + network.num_addresses)
    return [*(f"{each:032x}" if 0 < each < 2**128 else None for each in edges), entry.text("key", mask)]
