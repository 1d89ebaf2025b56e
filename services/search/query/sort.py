"""Compiles `sort` and `search_after`, and converts sort values to the form that a response shows."""

from typing import Any

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.dates import NANOS_PER_MS, check_format
from services.search.mapping.fields import NODE, Field, display_value
from services.search.mapping.geo import encode_point, normalize_point, parse_point
from services.search.mapping.mapping import Mapping
from services.search.options import Options, as_list, as_text
from services.search.plan import SCORE, SortKey
from services.search.query.dsl import QueryCompiler, in_scope
from services.search.query.geo import UNIT_METERS
from services.search.query.leaves import LONG_MAX
from services.search.query.metadata import METADATA

SORT_KEYS_MAX = 16
ORIGINS_MAX = 16
_DATES = ("date", "date_nanos")
_MODES = ("min", "max", "sum", "avg", "median")
_DOUBLE = Field("", "double", "f:")


def missing_sort_value(key: SortKey) -> Any:
    """Returns the sort value that a response shows for a document without a value."""
    highest = key.descending == key.missing_first
    if key.key[0] == "f" or key.type in ("double", "geo_distance"):
        return "Infinity" if highest else "-Infinity"
    limit = LONG_MAX if key.type in ("long", *_DATES) else 2**31 - 1
    return None if key.key[0] != "i" else limit if highest else -limit - 1


def shown_sort_value(key: SortKey, value: Any) -> Any:
    """Returns a sort value as a response shows it."""
    if value is None:
        return missing_sort_value(key)
    if key.type == "ip" or key.format:
        return display_value(key.type, value, key.format)
    return float(value) if key.type == "double" else value


def field_value(field: Field, value: Any) -> Any:
    """Converts a value in a request to the indexed form. A number is accepted for every date format."""
    if field.key[0] == "i" and type(value) is int and abs(value) <= LONG_MAX:
        return value
    try:
        return field.convert(value)
    except ValueError as error:
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse a value of field [{field.name}]: {error}") from None


def check_doc_values(field: Field) -> None:
    """Raises SearchError if a field cannot be used for sorting and aggregations."""
    field.require_implemented()
    if field.key[0] in "rv" or field.type == "completion":
        raise unsupported(f"sorting or aggregating the field [{field.name}] of type [{field.type}]")
    if field.key[0] in "t-":
        reason = (
            "Text fields are not optimised for operations that require per-document field data like aggregations and "
            f"sorting. Please use a keyword field instead of [{field.name}] of type [{field.type}]."
        )
        raise SearchError(ILLEGAL_ARGUMENT, reason)


def _sorted_field(mapping: Mapping, name: str, unmapped_type: str) -> Field:
    if (field := mapping.field(name)) is not None:
        return field
    if not unmapped_type:
        raise SearchError(QUERY_SHARD, f"No mapping found for [{name}] in order to sort on")
    kind = "keyword" if unmapped_type == "string" else unmapped_type
    return Mapping({}, {"properties": {name: {"type": kind}}}).field(name) or Field(name, "text", "t:")


def _with_numeric_type(key: SortKey, field: Field, wanted: str) -> SortKey:
    """Returns a key whose values compare with those of a field of the type `wanted` in another index."""
    if key.key[0] not in "if":
        raise SearchError(QUERY_SHARD, f"[numeric_type] option cannot be set on a non-numeric field, got {field.type}")
    if wanted == "double":
        # The divisor 1 sorts on columns, where integers also compare with a fractional `search_after`.
        return replace(key, type=wanted, scale=-1 if key.key[0] == "i" else 1)
    if key.key[0] == "f":
        raise unsupported(f"the [numeric_type] [{wanted}] on the field [{field.name}] of type [{field.type}]")
    scales = {("date", "date_nanos"): NANOS_PER_MS, ("date_nanos", "date"): -NANOS_PER_MS}
    return replace(key, type=wanted, scale=scales.get((field.type, wanted), 1))


def _nested_option(options: Options) -> Any:
    legacy = {key: options.get(f"nested_{key}") for key in ("path", "filter")}
    return options.get("nested", legacy if legacy["path"] else None)


def _nested(compiler: QueryCompiler, body: Any, scope: str, *, is_unmapped: bool) -> tuple[q.Query, str] | None:
    """Reads the nested documents that supply the values of a key. The path of an unmapped field need not exist."""
    if body is None:
        return None
    own = Options("nested", body)
    path = own.text("path")
    condition = own.get("filter", {"match_all": {}})
    own.finish()
    if compiler.mapping.field(path) is None and path not in compiler.mapping.objects and is_unmapped:
        return None
    if path not in compiler.mapping.objects or not compiler.mapping.objects[path].is_nested:
        raise SearchError(QUERY_SHARD, f"[nested] failed to find nested object under path [{path}]")
    if path == scope:
        return q.filtered(compiler.compile(condition, path), in_scope(path)), NODE
    return q.filtered(compiler.compile(condition, path), in_scope(path)), compiler.link(path, scope)


def _distance_key(compiler: QueryCompiler, options: Options, key: SortKey, scope: str) -> SortKey:
    unit_m = UNIT_METERS.get(unit := options.text("unit", "m"), 0.0)
    if not unit_m:
        raise options.error(f"has the unknown distance unit [{unit}]")
    is_plane = options.choice("distance_type", ("arc", "plane"), "arc") == "plane"
    is_strict = options.choice("validation_method", ("strict", "coerce", "ignore_malformed"), "strict") == "strict"
    unmapped_type = "geo_point" if options.flag("ignore_unmapped") else ""
    nested = _nested_option(options)
    name, points = options.only_entry()
    is_unmapped = bool(unmapped_type) and compiler.mapping.field(name) is None
    key = replace(key, nested=_nested(compiler, nested, scope, is_unmapped=is_unmapped))
    if (field := _sorted_field(compiler.mapping, name, unmapped_type)).type != "geo_point":
        raise SearchError(ILLEGAL_ARGUMENT, f"unable to sort the field [{name}] of type [{field.type}] by distance")
    if not isinstance(points, list) or not points or type(points[0]) in (int, float):
        points = [points]
    if len(points) > ORIGINS_MAX or key.mode == "sum":
        raise unsupported(f"a sort by distance with the mode [sum] or more than {ORIGINS_MAX} points")
    try:
        origins = [parse_point(each) if is_strict else normalize_point(*parse_point(each)) for each in points]
        for origin in origins:
            encode_point(*origin)
    except ValueError as error:
        raise options.error(str(error)) from None
    # A document without a point is infinitely distant.
    key = replace(key, key=field.key, type="geo_distance", missing_first=key.descending)
    return replace(key, origins=origins, unit_m=unit_m, is_plane=is_plane)


def _sort_key(compiler: QueryCompiler, name: str, body: Any, scope: str) -> SortKey:
    if name == "_script":
        raise unsupported("a [_script] sort, which requires a Painless script,")
    options = Options("sort", body if isinstance(body, dict) else {"order": body})
    descending = options.choice("order", ("asc", "desc"), "desc" if name == SCORE else "asc") == "desc"
    key = SortKey("", "", descending, options.choice("mode", _MODES, "max" if descending else "min"))
    if name == "_geo_distance":
        return _distance_key(compiler, options, key, scope)
    missing = options.get("missing", "_last")
    unmapped_type = options.text("unmapped_type", "")
    is_unmapped = bool(unmapped_type) and compiler.mapping.field(name) is None
    key = replace(key, nested=_nested(compiler, _nested_option(options), scope, is_unmapped=is_unmapped))
    numeric_type = options.choice("numeric_type", ("", "long", "double", *_DATES), "")
    pattern = options.text("format", "")
    options.finish()
    if name in (SCORE, "_doc"):
        return SortKey(SCORE if name == SCORE else NODE, "long", descending)
    if name == "_index" and name not in compiler.mapping.fields:  # No document has a value.
        field = METADATA[name]
        missing = compiler.leaves.index
    else:
        field = _sorted_field(compiler.mapping, name, unmapped_type)
    if not (field.type == "text" and field.fielddata):
        check_doc_values(field)
    if field.type == "geo_point":
        raise SearchError(ILLEGAL_ARGUMENT, "can't sort on geo_point field without using specific sorting feature")
    if field.key[0] in "kt" and key.mode not in ("min", "max"):
        raise unsupported(f"the sort mode [{key.mode}] on the field [{name}]")
    key = replace(key, key=field.key, type=field.type, missing_first=missing == "_first")
    if numeric_type:
        key = _with_numeric_type(key, field, numeric_type)
    if pattern:
        if key.type not in _DATES:
            raise SearchError(ILLEGAL_ARGUMENT, f"Field [{name}] of type [{field.type}] doesn't support formats.")
        key = replace(key, format=check_format(pattern))
    if missing in ("_first", "_last"):
        return key
    return replace(
        key, missing=field_value(field if key.type == "double" else _value_field(compiler.mapping, key), missing)
    )


def _value_field(mapping: Mapping, key: SortKey) -> Field:
    """Returns a field that converts the values of a key in a request."""
    if key.key == SCORE or key.type == "geo_distance" or (key.type == "double" and key.scale != 1):
        return _DOUBLE
    field = mapping.fields.get(key.key[2:]) or Field(key.key[2:], key.type, key.key)
    if key.key[0] == "i" and (key.format or key.type != field.type):
        return Field(field.name, key.type, key.key, format=key.format or field.format)
    return field


def compile_sort(compiler: QueryCompiler, body: Any, scope: str) -> list[SortKey]:
    """Returns the keys that sort the documents at the nested path `scope`."""
    criteria = (each if isinstance(each, dict) else {as_text(each): None} for each in as_list(body))
    entries = [item for each in criteria for item in each.items()]
    if len(entries) > SORT_KEYS_MAX:
        raise unsupported(f"a sort with more than {SORT_KEYS_MAX} keys")
    keys = [_sort_key(compiler, name, own, scope) for name, own in entries]
    compiler.needs_marker |= any(
        key.origins or key.nested or key.format or key.scale != 1 or key.mode == "median" or key.type == "text"
        for key in keys
    )
    return keys


def _is_missing(key: SortKey, value: Any) -> bool:
    """JavaScript clients send the value as a string, because their numbers cannot represent it."""
    return value is None or ((missing := missing_sort_value(key)) is not None and value in (missing, str(missing)))


def compile_after(mapping: Mapping, sort: list[SortKey], values: list[Any]) -> list[Any]:
    """Returns the values of `search_after` in their indexed form. None is a missing value."""
    if len(values) != len(sort) or not sort:
        raise SearchError(ILLEGAL_ARGUMENT, f"search_after has {len(values)} value(s) but sort has {len(sort)}.")
    return [
        None
        if key.key not in (SCORE, NODE) and _is_missing(key, value)
        else field_value(_value_field(mapping, key), value)
        for key, value in zip(sort, values, strict=True)
    ]
