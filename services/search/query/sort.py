"""Compiles `sort` and `search_after`, and converts sort values to the form that a response shows."""

from typing import Any

from msgspec.structs import replace

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.dates import NANOS_PER_MS, check_format
from services.search.mapping.fields import NODE, Field, display_value
from services.search.mapping.geo import parse_point
from services.search.mapping.mapping import Mapping
from services.search.options import Options, as_list, as_text
from services.search.plan import SCORE, SortKey
from services.search.query.dsl import QueryCompiler, in_scope, is_nested_path, unknown_nested_path
from services.search.query.geo import UNIT_METERS, valid_point
from services.search.query.leaves import has_column
from services.search.query.limits import LONG_MAX
from services.search.query.metadata import METADATA

SORT_KEYS_MAX = 16
"""The keys of a sort, and the points of a key that sorts by distance. Each needs an array of values for all matches."""
_DATE_TYPES = ("date", "date_nanos")
_MODES = ("min", "max", "sum", "avg", "median")
_DOUBLE = Field("", "double", "f:")
_DATE_SCALES = {("date", "date_nanos"): NANOS_PER_MS, ("date_nanos", "date"): -NANOS_PER_MS}
"""`SortKey.scale` by the type of a field and the requested `numeric_type`."""


def compile_sort(compiler: QueryCompiler, body: Any, scope: str) -> list[SortKey]:
    """Returns the keys that sort the documents at the nested path `scope`."""
    entries: list[tuple[str, Any]] = []
    for criterion in as_list(body):
        if isinstance(criterion, dict):
            entries.extend(criterion.items())
        else:
            entries.append((as_text(criterion), None))
    if len(entries) > SORT_KEYS_MAX:
        raise unsupported(f"a sort with more than {SORT_KEYS_MAX} keys")
    return [_sort_key(compiler, name, key_body, scope) for name, key_body in entries]


def compile_after(mapping: Mapping, sort: list[SortKey], values: list[Any]) -> list[Any]:
    """Returns the values of `search_after` in their indexed form. None is a missing value."""
    if len(values) != len(sort) or not sort:
        raise SearchError(ILLEGAL_ARGUMENT, f"search_after has {len(values)} value(s) but sort has {len(sort)}.")
    after: list[Any] = []
    for key, value in zip(sort, values, strict=True):
        if _is_missing(key, value):
            after.append(None)
        else:
            after.append(field_value(_value_field(mapping, key), value))
    return after


def missing_sort_value(key: SortKey) -> Any:
    """Returns the sort value that a response shows for a document without a value."""
    # A missing value is the highest if it is last in ascending order, or first in descending order.
    is_highest = key.descending == key.missing_first
    if key.type in ("double", "geo_distance") or field_kinds.is_float(key.key):
        return "Infinity" if is_highest else "-Infinity"
    if not field_kinds.is_integer(key.key):
        return None
    highest = LONG_MAX if key.type in ("long", *_DATE_TYPES) else 2**31 - 1
    return highest if is_highest else -highest - 1


def shown_sort_value(key: SortKey, value: Any) -> Any:
    """Returns a sort value as a response shows it."""
    if value is None:
        return missing_sort_value(key)
    if key.type == "ip" or key.format:
        return display_value(key.type, value, key.format)
    return float(value) if key.type == "double" else value


def field_value(field: Field, value: Any) -> Any:
    """Converts a value in a request to the indexed form. A number is accepted for every date format."""
    if type(value) is int and field_kinds.is_integer(field.key) and abs(value) <= LONG_MAX:
        return value
    try:
        return field.convert(value)
    except ValueError as error:
        raise SearchError(ILLEGAL_ARGUMENT, f"failed to parse a value of field [{field.name}]: {error}") from None


def check_doc_values(field: Field) -> None:
    """Raises SearchError if a field cannot be used for sorting and aggregations."""
    field.require_implemented()
    if field.bound is not None or field.vector is not None or field.type == "completion":
        raise unsupported(f"sorting or aggregating the field [{field.name}] of type [{field.type}]")
    if not field.has_doc_values and has_column(field):
        reason = f"Can't load fielddata on [{field.name}] because fielddata is unsupported on fields of type"
        raise SearchError(ILLEGAL_ARGUMENT, f"{reason} [{field.type}]. Use doc values instead.")
    if not has_column(field):
        reason = (
            "Text fields are not optimised for operations that require per-document field data like aggregations and "
            f"sorting. Please use a keyword field instead of [{field.name}] of type [{field.type}]."
        )
        raise SearchError(ILLEGAL_ARGUMENT, reason)


def _is_missing(key: SortKey, value: Any) -> bool:
    """Returns whether a value of `search_after` stands for a document without a value."""
    if key.key in (SCORE, NODE):
        return False
    if value is None:
        return True
    missing = missing_sort_value(key)
    # JavaScript clients send the value as a string, because their numbers cannot represent it.
    return missing is not None and value in (missing, str(missing))


def _value_field(mapping: Mapping, key: SortKey) -> Field:
    """Returns a field that converts the values of a key in a request."""
    is_converted_to_double = key.type == "double" and key.scale != 1
    if key.key == SCORE or key.type == "geo_distance" or is_converted_to_double:
        return _DOUBLE
    name = field_kinds.name_of(key.key)
    field = mapping.fields.get(name) or Field(name, key.type, key.key)
    overrides_mapping = key.format or key.type != field.type
    if field_kinds.is_integer(key.key) and overrides_mapping:
        return Field(field.name, key.type, key.key, format=key.format or field.format)
    return field


def _sort_key(compiler: QueryCompiler, name: str, body: Any, scope: str) -> SortKey:
    if name == "_script":
        raise unsupported("a [_script] sort, which requires a Painless script,")
    options = Options("sort", body if isinstance(body, dict) else {"order": body})
    default_order = "desc" if name == SCORE else "asc"
    descending = options.choice("order", ("asc", "desc"), default_order) == "desc"
    default_mode = "max" if descending else "min"
    key = SortKey("", "", descending, mode=options.choice("mode", _MODES, default_mode))
    if name == "_geo_distance":
        return _distance_key(compiler, options, key, scope)
    return _field_key(compiler, name, options, key, scope)


def _field_key(compiler: QueryCompiler, name: str, options: Options, key: SortKey, scope: str) -> SortKey:
    """Completes a key that has only its order and its mode with a field, `_score` or `_doc`."""
    mapping = compiler.mapping
    missing = options.get("missing", "_last")
    unmapped_type = options.text("unmapped_type", "")
    is_unmapped = bool(unmapped_type) and mapping.field(name) is None
    nested = _nested(compiler, _read_nested_option(options), scope, is_unmapped=is_unmapped)
    numeric_type = options.choice("numeric_type", ("", "long", "double", *_DATE_TYPES), "")
    date_format = options.text("format", "")
    options.finish()
    if name == SCORE:
        return SortKey(SCORE, "long", key.descending)
    if name == "_doc":
        return SortKey(NODE, "long", key.descending)

    if name == "_index" and name not in mapping.fields:
        field = METADATA[name]
        missing = compiler.leaves.index  # No document has a value, so this applies to all.
    else:
        field = _sorted_field(mapping, name, unmapped_type)
    _check_sortable(field, name, key.mode)
    key = replace(key, key=field.key, type=field.type, missing_first=missing == "_first", nested=nested)
    if numeric_type:
        key = _with_numeric_type(key, field, numeric_type)
    if date_format:
        if key.type not in _DATE_TYPES:
            raise SearchError(ILLEGAL_ARGUMENT, f"Field [{name}] of type [{field.type}] doesn't support formats.")
        key = replace(key, format=check_format(date_format))
    if missing in ("_first", "_last"):
        return key
    converting_field = field if key.type == "double" else _value_field(mapping, key)
    return replace(key, missing=field_value(converting_field, missing))


def _sorted_field(mapping: Mapping, name: str, unmapped_type: str) -> Field:
    """Returns a mapped field, or else a substitute of the type `unmapped_type`."""
    if (field := mapping.field(name)) is not None:
        return field
    if not unmapped_type:
        raise SearchError(QUERY_SHARD, f"No mapping found for [{name}] in order to sort on")
    field_type = "keyword" if unmapped_type == "string" else unmapped_type
    substitute = Mapping({}, {"properties": {name: {"type": field_type}}}).field(name)
    return substitute or Field(name, "text", "t:")  # An object is rejected like a text.


def _check_sortable(field: Field, name: str, mode: str) -> None:
    has_fielddata = field.type == "text" and field.fielddata
    if not has_fielddata:
        check_doc_values(field)
    if field.type == "geo_point":
        raise SearchError(ILLEGAL_ARGUMENT, "can't sort on geo_point field without using specific sorting feature")
    if not field_kinds.is_numeric(field.key) and mode not in ("min", "max"):
        raise unsupported(f"the sort mode [{mode}] on the field [{name}]")


def _with_numeric_type(key: SortKey, field: Field, numeric_type: str) -> SortKey:
    """Returns a key whose values compare with those of a field of the type `numeric_type` in another index."""
    if not field_kinds.is_numeric(field.key):
        raise SearchError(QUERY_SHARD, f"[numeric_type] option cannot be set on a non-numeric field, got {field.type}")
    if field_kinds.is_float(field.key):
        if numeric_type != "double":
            subject = f"the [numeric_type] [{numeric_type}] on the field [{field.name}] of type [{field.type}]"
            raise unsupported(subject)
        scale = 1
    elif numeric_type == "double":
        # A negative scale is a divisor. Dividing by 1 changes no value, but makes the shard sort on columns, where
        # integers can be compared with a fractional `search_after`.
        scale = -1
    else:
        scale = _DATE_SCALES.get((field.type, numeric_type), 1)
    return replace(key, type=numeric_type, scale=scale)


def _read_nested_option(options: Options) -> Any:
    """Returns the option `nested`, or else its equivalent for the older options `nested_path` and `nested_filter`."""
    path = options.get("nested_path")
    condition = options.get("nested_filter")
    older_form = {"path": path, "filter": condition} if path else None
    return options.get("nested", older_form)


def _nested(compiler: QueryCompiler, body: Any, scope: str, *, is_unmapped: bool) -> tuple[q.Query, str] | None:
    """Returns the value of `SortKey.nested`. The path of an unmapped field need not exist."""
    if body is None:
        return None
    mapping = compiler.mapping
    options = Options("nested", body)
    path = options.text("path")
    condition = options.get("filter", {"match_all": {}})
    options.finish()
    is_unknown_path = mapping.field(path) is None and path not in mapping.objects
    if is_unknown_path and is_unmapped:
        return None
    if not is_nested_path(mapping, path):
        raise unknown_nested_path(path)
    documents = q.filtered(compiler.compile(condition, path), in_scope(path))
    link = NODE if path == scope else compiler.link(path, scope)
    return documents, link


def _distance_key(compiler: QueryCompiler, options: Options, key: SortKey, scope: str) -> SortKey:
    """Completes a key that has only its order and its mode with the options of `_geo_distance`."""
    unit = options.text("unit", "m")
    if unit not in UNIT_METERS:
        raise options.error(f"has the unknown distance unit [{unit}]")
    is_plane = options.choice("distance_type", ("arc", "plane"), "arc") == "plane"
    coerces = options.choice("validation_method", ("strict", "coerce", "ignore_malformed"), "strict") != "strict"
    unmapped_type = "geo_point" if options.flag("ignore_unmapped") else ""
    nested_body = _read_nested_option(options)
    name, points = options.only_entry()
    is_unmapped = bool(unmapped_type) and compiler.mapping.field(name) is None
    nested = _nested(compiler, nested_body, scope, is_unmapped=is_unmapped)
    field = _sorted_field(compiler.mapping, name, unmapped_type)
    if field.type != "geo_point":
        raise SearchError(ILLEGAL_ARGUMENT, f"unable to sort the field [{name}] of type [{field.type}] by distance")

    # An array of numbers is one point.
    is_list_of_points = isinstance(points, list) and points and type(points[0]) not in (int, float)
    if not is_list_of_points:
        points = [points]
    if len(points) > SORT_KEYS_MAX or key.mode == "sum":
        raise unsupported(f"a sort by distance with the mode [sum] or more than {SORT_KEYS_MAX} points")
    try:
        origins = [valid_point(parse_point(point), coerces=coerces) for point in points]
    except ValueError as error:
        raise options.error(str(error)) from None
    return replace(
        key,
        key=field.key,
        type="geo_distance",
        missing_first=key.descending,  # A document without a point is infinitely distant.
        origins=origins,
        unit_m=UNIT_METERS[unit],
        is_plane=is_plane,
        nested=nested,
    )
