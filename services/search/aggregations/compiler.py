"""Validates the aggregations of a request."""

import re
from typing import Any

from msgspec.structs import replace

from services.search.aggregations.intervals import BUCKETS_MAX
from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, SearchError, unsupported
from services.search.mapping import dates
from services.search.mapping.fields import NODE, ROOT, Field
from services.search.options import Options, as_list, as_text
from services.search.plan import Aggregation
from services.search.query.dsl import QueryCompiler, in_scope
from services.search.query.page import check_doc_values, compile_page, field_value

DEPTH_MAX = 8
TOP_HITS_MAX = 100
STATISTICS = ("min", "max", "sum", "avg", "stats")
METRICS = (*STATISTICS, "value_count", "cardinality", "percentiles", "top_hits")
_NUMERIC = (*STATISTICS, "percentiles", "range", "date_range", "histogram", "date_histogram")
_UNITS = dict(zip(("second", "minute", "hour", "day", "week", "month", "quarter", "year"), "smhdwMqy", strict=True))
_CALENDAR = _UNITS | {f"1{unit}": unit for unit in _UNITS.values()}
_DOUBLE = Field("", "double", "f:")


def _duration_ms(text: str) -> int:
    if not (match := re.fullmatch(r"([+-]?\d{1,9})(ms|s|m|h|d)", text)):
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse the interval [{text}]")
    return int(match[1]) * dates.UNIT_MS[match[2]]


class AggregationCompiler:
    """Compiles the aggregations of one request. `everything` is the query of a `global` aggregation."""

    def __init__(self, queries: QueryCompiler, everything: q.Query) -> None:
        self._queries = queries
        self._everything = everything

    def children(self, parent: Options, scope: str, depth: int) -> list[Aggregation]:
        return self._compile_all(parent.object("aggs") | parent.object("aggregations"), scope, depth)

    def _compile_all(self, bodies: dict[str, Any], scope: str, depth: int) -> list[Aggregation]:
        if bodies and depth >= DEPTH_MAX:
            raise unsupported(f"nesting aggregations more than {DEPTH_MAX} levels deep")
        return [self._compile(name, Options(name, body), scope, depth) for name, body in bodies.items()]

    def _compile(self, name: str, outer: Options, scope: str, depth: int) -> Aggregation:
        self._queries.leaves.count_clauses()
        meta = outer.object("meta") or None
        nested = outer.object("aggs") | outer.object("aggregations")
        kind, body = outer.only_entry()
        options, queries = Options(kind, {} if kind == "filter" else body), self._queries
        result = Aggregation(name, kind)
        match kind:
            case "filter":
                result = replace(result, filters=[("", queries.compile(body, scope))])
            case "filters":
                given = options.required("filters")
                pairs = given.items() if isinstance(given, dict) else enumerate(as_list(given))
                filters = [(str(key), queries.compile(each, scope)) for key, each in pairs]
                other = options.text("other_bucket_key", "")
                if options.flag("other_bucket", bool(other)):
                    filters.append((other or "_other_", q.Bool(must_not=tuple(each for _, each in filters))))
                result = replace(result, filters=filters, options={"keyed": isinstance(given, dict)})
            case "missing":
                result = replace(result, filters=[("", q.negated(queries.leaves.exists(options.text("field"))))])
            case "global" if depth == 0:
                result = replace(result, filters=[("", self._everything)])
            case "nested":
                path = options.text("path")
                is_nested = path in queries.mapping.objects and queries.mapping.objects[path].is_nested
                link = [NODE, queries.link(path, scope) if is_nested else ROOT]
                result = replace(
                    result, filters=[("", in_scope(path) if is_nested else q.NOTHING)], options={"link": link}
                )
                scope = path if is_nested else scope
            case "reverse_nested":
                result, scope = replace(result, filters=[("", q.All())], options={"link": [ROOT, NODE]}), ""
            case "top_hits":
                result = replace(result, page=compile_page(queries, options, q.NOTHING, 3, TOP_HITS_MAX))
            case "composite":
                result = self._composite(name, options)
            case _ if kind in (*METRICS, *_NUMERIC, "terms"):
                result = self._on_field(name, kind, options)
            case _:
                raise unsupported(f"the aggregation [{kind}]", PARSING)
        options.finish()
        if meta or nested:
            result = replace(result, meta=meta, children=self._compile_all(nested, scope, depth + 1))
        if result.children and kind in METRICS:
            raise SearchError(PARSING, f"Aggregator [{name}] of type [{kind}] cannot accept sub-aggregations")
        for path, _ in result.options.get("order", []):
            if path not in ("_key", "_count") and path not in _order_paths(result.children):
                raise SearchError(ILLEGAL_ARGUMENT, f"Invalid aggregation order path [{path}]")
        return result

    def _on_field(self, name: str, kind: str, options: Options) -> Aggregation:
        if "script" in options.unread:
            raise unsupported(f"a [script] in the aggregation [{name}]")
        field_name = options.text("field")
        unmapped = (
            ("date", "i:") if kind.startswith("date") else ("double", "f:") if kind in _NUMERIC else ("keyword", "k:")
        )
        field = (mapped := self._queries.mapping.field(field_name)) or Field(field_name, *unmapped)
        if not (field.type == "text" and field.fielddata and kind in ("terms", "cardinality")):
            check_doc_values(field)
        if kind in _NUMERIC and field.key[0] not in "if":
            reason = f"Field [{field.name}] of type [{field.type}] is not supported for aggregation [{kind}]"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        own: dict[str, Any] = {"is_mapped": mapped is not None}
        own["format"] = (
            dates.check_format(options.text("format", field.format)) if field.type == "date" else field.format
        )
        if kind.startswith("date"):
            dates.time_zone(own.setdefault("zone", options.text("time_zone", "")))
        if (missing := options.get("missing")) is not None:
            is_bound = field.type == "date" or (kind in STATISTICS and field.type != "boolean")
            missing = self._bound(field, as_text(missing), own) if is_bound else field_value(field, missing)
        own["missing"] = missing
        if kind == "terms":
            own["size"] = options.integer("size", 10, 1)
            own["shard_size"] = max(own["size"], options.integer("shard_size", int(own["size"] * 1.5 + 10)))
            own["min_doc_count"] = options.integer("min_doc_count", 1)
            own["order"] = _order(options, ("_count", True))
            for key in ("include", "exclude"):
                if not isinstance(values := options.get(key), list | None):
                    raise unsupported(f"an [{key}] option that is not an array of values")
                own[key] = None if values is None else [field_value(field, value) for value in values]
            options.get("execution_hint"), options.get("collect_mode")
        elif kind.endswith("histogram"):
            own |= self._histogram(kind, field, options, own)
        elif kind.endswith("range"):
            own["keyed"], own["ranges"] = options.flag("keyed"), []
            for each in as_list(options.required("ranges")):
                self._queries.leaves.count_clauses()
                entry = Options("ranges", each)
                bounds = [self._bound(field, entry.get(key), own, kind == "date_range") for key in ("from", "to")]
                own["ranges"].append([*bounds, entry.text("key", "")])
                entry.finish()
            own["ranges"].sort(key=lambda r: (r[0] is not None, r[0] or 0, r[1] is None, r[1] or 0))
        elif kind == "percentiles":
            percents = as_list(options.get("percents", [1, 5, 25, 50, 75, 95, 99]))[:1000]
            own["percents"] = [Options(kind, {"percents": each}).number("percents", 0.0, 0, 100) for each in percents]
        elif kind == "cardinality":
            options.get("precision_threshold")
        return Aggregation(name, kind, field.key, field.type, own)

    def _bound(self, field: Field, value: Any, own: dict[str, Any], formats_numbers: bool = False) -> Any:
        """Converts a number or a date. A numeric date is in milliseconds, unless `formats_numbers` is set."""
        if value is None or field.type != "date":
            return None if value is None else field_value(_DOUBLE, value)
        formats = own["format"] if formats_numbers or isinstance(value, str) else "epoch_millis"
        zone = dates.time_zone(own.get("zone", ""))
        try:
            return dates.parse_date_math(as_text(value), formats, zone, False, self._queries.leaves.now_ms)
        except ValueError as error:
            raise SearchError(PARSING, str(error)) from None

    def _histogram(self, kind: str, field: Field, options: Options, shared: dict[str, Any]) -> dict[str, Any]:
        own: dict[str, Any] = {"min_doc_count": options.integer("min_doc_count", 0), "keyed": options.flag("keyed")}
        own["order"] = _order(options, ("_key", False))
        if kind == "histogram":
            own["width"], own["offset"] = (
                options.number("interval", 0, 1e-9, 1e18),
                options.number("offset", 0.0, -1e18, 1e18),
            )
        else:
            fixed, interval = options.text("fixed_interval", ""), options.text("interval", "")
            calendar = options.text("calendar_interval", interval if interval in _CALENDAR else "")
            if calendar and calendar not in _CALENDAR:
                raise options.error(f"interval [{calendar}] is not a calendar interval")
            own["unit"], own["width"] = _CALENDAR.get(calendar), 1 if calendar else _duration_ms(fixed or interval)
            own["offset"] = _duration_ms(options.text("offset", "0s"))
        if own["width"] <= 0:
            raise options.error("requires a positive interval")
        bounds = Options("extended_bounds", options.object("extended_bounds"))
        own["bounds"] = [self._bound(field, bounds.get(key), shared) for key in ("min", "max")]
        bounds.finish()
        return own

    def _composite(self, name: str, options: Options) -> Aggregation:
        sources: list[Aggregation] = []
        after = options.object("after")
        for each in as_list(options.required("sources")):
            source_name, body = Options("sources", each).only_entry()
            kind, arguments = Options(source_name, body).only_entry()
            if kind not in ("terms", "histogram", "date_histogram") or len(sources) == DEPTH_MAX:
                raise unsupported(f"the composite source [{kind}] at position {len(sources) + 1}", PARSING)
            own = Options(kind, arguments)
            extra = {"descending": own.choice("order", ("asc", "desc"), "asc") == "desc"}
            extra |= {"missing_bucket": own.flag("missing_bucket"), "formatted": "format" in own.unread}
            source = self._on_field(source_name, kind, own)
            own.finish()
            source.options.update(extra)
            if (value := after.get(source_name)) is not None:
                field = _DOUBLE if kind == "histogram" else Field(source_name, source.type, source.key)
                is_date = field.type == "date"
                source.options["after"] = (
                    self._bound(field, value, source.options) if is_date else field_value(field, value)
                )
            sources.append(source)
        if not sources or (after and after.keys() != {source.name for source in sources}):
            raise options.error("requires sources, and one value in [after] for each source")
        size = options.integer("size", 10, 1, BUCKETS_MAX)
        return Aggregation(name, "composite", options={"size": size, "has_after": bool(after)}, sources=sources)


def _order(options: Options, default: tuple[str, bool]) -> list[tuple[str, bool]]:
    """Returns each order path with whether it is descending."""
    if (order := options.get("order")) is None:
        return [default]
    entries = (Options("order", each).only_entry() for each in as_list(order)[:8])
    return [
        (key, Options("order", {key: value}).choice(key, ("asc", "desc"), "asc") == "desc") for key, value in entries
    ]


def _order_paths(children: list[Aggregation]) -> set[str]:
    paths = set()
    for child in children:
        if child.kind == "stats":
            paths |= {f"{child.name}.{value}" for value in ("count", "min", "max", "sum", "avg")}
        elif child.kind in (*METRICS[:4], "value_count", "cardinality", "filter", "nested", "reverse_nested"):
            paths |= {child.name, f"{child.name}.value" if child.kind in METRICS else f"{child.name}.doc_count"}
    return paths
