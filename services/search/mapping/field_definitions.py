"""Validation of the definitions of leaf fields."""

from dataclasses import replace
from functools import partial
from math import inf
from typing import Any

from services.search.engine.field_kinds import (
    FLOAT,
    INTEGER,
    KEYWORD,
    TEXT,
    UNINDEXED,
    WITHOUT_FREQUENCIES,
    WITHOUT_NORMS,
    is_numeric,
)
from services.search.errors import MAPPER_PARSING, unsupported
from services.search.mapping import unimplemented
from services.search.mapping.analysis import POSITION_GAP, Analysis, Analyzer, is_first_format, is_third_format
from services.search.mapping.completion import build_completion
from services.search.mapping.components import Component
from services.search.mapping.dates import DEFAULT_FORMAT, check_format
from services.search.mapping.fields import (
    FLAT_TYPES,
    INTEGER_BITS,
    MARKS,
    NODE,
    PARENT,
    RANGE_KIND,
    RANGE_TYPES,
    ROOT,
    TERM_BYTES_MAX,
    VECTOR_KIND,
    Field,
)
from services.search.mapping.gram_filters import fixed_shingles, grams
from services.search.mapping.limits import BOOST_MAX, CHARACTER_BYTES_MAX
from services.search.mapping.settings import defines_similarity, flatten_settings, setting_flag
from services.search.mapping.tokenizers import TokenFilter
from services.search.mapping.vectors import dense_vector_space, knn_vector_space
from services.search.options import Options, as_text

PREFIX_LENGTH_MAX = 20
"""The longest prefix that a `search_as_you_type` field indexes."""
_EQUIVALENT_TYPES = {
    "constant_keyword": "keyword",
    "dense_vector": "knn_vector",
    "match_only_text": "text",
    "search_as_you_type": "text",
    "token_count": "integer",
    "unsigned_long": "long",
    "wildcard": "keyword",
    **dict.fromkeys(FLAT_TYPES, "keyword"),
}
"""The types that are indexed and searched like another type."""
_KINDS = {
    "text": TEXT,
    "knn_vector": VECTOR_KIND,
    **dict.fromkeys(("keyword", "ip", "join", "completion"), KEYWORD),
    **dict.fromkeys((*INTEGER_BITS, "boolean", "date", "date_nanos", "geo_point"), INTEGER),
    **dict.fromkeys(("double", "float", "half_float", "scaled_float", "rank_feature"), FLOAT),
    **dict.fromkeys(RANGE_TYPES, RANGE_KIND),
    **dict.fromkeys(("binary", "rank_features"), UNINDEXED),
}
"""The kind of index field for each type."""
_HINTS = (
    "fields", "norms", "index_options", "term_vector", "eager_global_ordinals", "meta", "relations", "index_prefixes",
    "index_phrases",
)  # fmt: skip
"""The parameters that have no effect, except where `_with_index_options` reads them."""
_INDEX_OPTIONS = ("docs", "freqs", "positions", "offsets")
_BOOSTED_TYPES = ("text", "keyword", "date", "date_nanos", "boolean")
_ONLY_DEFAULTS = {
    "similarity": ("bm25",),
    "position_increment_gap": (str(POSITION_GAP),),
    "split_queries_on_whitespace": ("false",),
    "enable_position_increments": ("true",),
    "locale": ("root", "en", "en-us", "en_us", "english"),
}
"""The parameters of which only these values are supported."""


def build_field(
    name: str, definition: Any, scope: str, analysis: Analysis, settings: dict[str, Any], is_multi_field: bool = False
) -> Field:
    """Validates the definition of a leaf and returns its field."""
    options = Options(name, definition, MAPPER_PARSING)
    declared_type = options.text("type")
    if declared_type in unimplemented.FIELD_TYPES:
        missing = f"the type [{declared_type}]"
        return Field(name, declared_type, f"{UNINDEXED}:{name}", scope, declared_type=declared_type, missing=missing)
    field_type = _EQUIVALENT_TYPES.get(declared_type, declared_type)
    if field_type not in _KINDS:
        raise unsupported(f"the type [{field_type}] of field [{name}]", MAPPER_PARSING)
    key = _index_key(field_type, name)
    analyzer, search_analyzer = _read_analyzers(field_type, options, analysis)

    children = options.object("fields")
    if children and is_multi_field:
        raise unsupported(f"a multi-field inside the multi-field [{name}]", MAPPER_PARSING)
    multi_fields: list[Field] = []
    for child_name, child_definition in children.items():
        child = build_field(f"{name}.{child_name}", child_definition, scope, analysis, settings, is_multi_field=True)
        # The subfields of a `search_as_you_type` child become multi-fields of this field.
        multi_fields += [replace(child, multi_fields=()), *child.multi_fields]

    is_stored = _is_true(options.get("store"))
    has_doc_values = _is_true(options.get("doc_values", field_type != "binary"))
    can_be_malformed = field_type == "ip" or (is_numeric(key) and field_type != "boolean")
    ignores_by_default = can_be_malformed and setting_flag(settings, "mapping.ignore_malformed")
    field = Field(
        name,
        field_type,
        key,
        scope,
        analyzer,
        search_analyzer,
        searchable=_is_searchable(field_type, options, is_stored, has_doc_values),
        format=check_format(options.text("format", DEFAULT_FORMAT)),
        copy_to=tuple(options.texts("copy_to")),
        multi_fields=tuple(multi_fields),
        null_value=options.get("null_value"),
        ignore_above=options.integer("ignore_above", 2**31),
        ignore_malformed=options.flag("ignore_malformed", ignores_by_default),
        coerce=options.flag("coerce", setting_flag(settings, "mapping.coerce")),
        fielddata=options.flag("fielddata"),
        scaling_factor=options.number("scaling_factor", 1.0, lowest=1e-9),
        is_stored=is_stored,
        keeps_strings=_keeps_strings(field_type, declared_type, analyzer),
        declared_type=declared_type,
        is_first_format=is_first_format(settings),
        has_boolean_similarity=options.unread.get("similarity") == "boolean",
    )
    if is_third_format(settings):
        field = _with_index_options(field, options, has_doc_values)
    field = _with_type_parameters(field, options, analysis, settings)
    _check_remaining_parameters(options, settings)
    return _with_plain_limits(_unindexed_if_unimplemented(field))


def _index_key(field_type: str, name: str) -> str:
    key = f"{_KINDS[field_type]}:{name}"
    if key in (NODE, ROOT, PARENT, MARKS):
        return f"{key}."  # No field's name ends with a dot.
    return key


def _is_true(value: Any) -> bool:
    """Reads a flag without validating it. Stored mappings can have any value for `store` and `doc_values`."""
    return str(value).lower() == "true"


def _is_searchable(field_type: str, options: Options, is_stored: bool, has_doc_values: bool) -> bool:
    is_indexed = options.flag("index", True)
    if field_type == "text":
        return is_indexed
    if field_type == "binary":
        return has_doc_values or (is_indexed and is_stored)
    return has_doc_values or is_indexed


def _keeps_strings(field_type: str, declared_type: str, analyzer: Analyzer | None) -> bool:
    if field_type == "keyword":
        return analyzer is None and declared_type != "constant_keyword"
    return field_type == "text"


def _read_analyzers(field_type: str, options: Options, analysis: Analysis) -> tuple[Analyzer | None, Analyzer | None]:
    """Returns the analyzer or normalizer of a field, and its search analyzer."""
    match field_type:
        case "text":
            index_name = options.text("analyzer", "")
            search_name = options.text("search_analyzer", "")
        case "completion":
            index_name = options.text("analyzer", "simple")
            search_name = options.text("search_analyzer", index_name)
        case "keyword":
            name = options.text("normalizer", "")
            normalizer = analysis.normalizer(name) if name else None
            return normalizer, None
        case _:
            return None, None
    analyzer = analysis.analyzer(index_name or "default")
    search_analyzer = analysis.analyzer(search_name) if search_name else analysis.default_search_analyzer(index_name)
    quote_name = options.text("search_quote_analyzer", "")
    if quote_name and analysis.analyzer(quote_name) is not search_analyzer:
        subject = f"a [search_quote_analyzer] that is not the search analyzer of [{options.name}]"
        raise unsupported(subject, MAPPER_PARSING)
    return analyzer, search_analyzer


def _with_index_options(field: Field, options: Options, has_doc_values: bool) -> Field:
    """Applies the parameters that the first two index formats ignore."""
    if field.type in _BOOSTED_TYPES:
        field = replace(field, boost=options.number("boost", 1.0, lowest=0, highest=BOOST_MAX))
    if field.type != "text":
        rejects_fractions = field.declared_type in INTEGER_BITS and not field.coerce
        return replace(field, has_doc_values=has_doc_values, rejects_fractions=rejects_fractions)
    if field.declared_type == "match_only_text":
        return replace(field, has_boolean_similarity=True)
    indexed = options.choice("index_options", _INDEX_OPTIONS, "positions")
    kind = TEXT
    if not options.flag("norms", True):
        kind += WITHOUT_NORMS
    if indexed == "docs":
        kind += WITHOUT_FREQUENCIES
    return replace(field, key=f"{kind}:{field.name}", has_positions=indexed in ("positions", "offsets"))


def _check_remaining_parameters(options: Options, settings: dict[str, Any]) -> None:
    similarity = options.unread.get("similarity")
    if isinstance(similarity, str) and (similarity == "boolean" or defines_similarity(settings, similarity)):
        options.get("similarity")
    for parameter, values in _ONLY_DEFAULTS.items():
        if parameter in options.unread:
            options.choice(parameter, values, values[0])
    options.number("boost", 1.0, lowest=-inf)  # The first two formats ignore it.
    options.finish(*_HINTS)


def _unindexed_if_unimplemented(field: Field) -> Field:
    """Returns a field whose values are only in the source if the analyzer that would index them is not implemented."""
    analyzer = field.analyzer or field.counted
    if analyzer is None or not analyzer.missing:
        return field
    return Field(
        field.name,
        "unimplemented",
        f"{UNINDEXED}:{field.name}",
        field.scope,
        copy_to=field.copy_to,
        multi_fields=tuple(map(_unindexed_if_unimplemented, field.multi_fields)),
        searchable=field.searchable,
        is_stored=field.is_stored,
        declared_type=field.declared_type,
        missing=analyzer.missing,
    )


def _with_type_parameters(field: Field, options: Options, analysis: Analysis, settings: dict[str, Any]) -> Field:
    """Adds the parameters that only some types have."""
    match field.declared_type:
        case "knn_vector":
            return replace(field, vector=knn_vector_space(options, _default_space(settings)), searchable=True)
        case "dense_vector":
            return replace(field, vector=dense_vector_space(options), searchable=True)
        case "completion":
            return replace(field, completion=build_completion(options))
        case "geo_point":
            return replace(field, ignore_z_value=options.flag("ignore_z_value", True))
        case "rank_feature" | "rank_features":
            return replace(field, positive_score_impact=options.flag("positive_score_impact", True))
        case "constant_keyword":
            return replace(field, constant=as_text(options.required("value"), MAPPER_PARSING))
        case "token_count":
            return replace(field, counted=analysis.analyzer(options.text("analyzer")))
        case "search_as_you_type":
            return _with_shingle_fields(field, options)
    if field.type in RANGE_TYPES:
        bound_type = field.type.removesuffix("_range")
        bound = replace(field, type=bound_type, key=f"{_KINDS[bound_type]}:{field.name}")
        return replace(field, bound=bound)
    return field


def _default_space(settings: dict[str, Any]) -> str:
    """Returns the setting `knn.space_type`, whose key keeps its dot if `knn` itself is set."""
    knn_settings = {key: settings[key] for key in ("knn", "knn.space_type") if key in settings}
    return str(flatten_settings(knn_settings).get("knn.space_type", "l2"))


def _with_shingle_fields(field: Field, options: Options) -> Field:
    """Adds the subfields of a `search_as_you_type` field."""
    longest = options.integer("max_shingle_size", 3, lowest=2, highest=4)
    subfields = []
    for size in range(2, longest + 1):
        shingles = partial(fixed_shingles, size=size, is_padded=False)
        subfields.append(_subfield(field, f"_{size}gram", [shingles], [shingles]))
    padded_shingles = partial(fixed_shingles, size=longest, is_padded=True)
    prefixes = partial(grams, shortest=1, longest=PREFIX_LENGTH_MAX, is_edge=True, preserves_original=True)
    longest_shingles = partial(fixed_shingles, size=longest, is_padded=False)
    subfields.append(_subfield(field, "_index_prefix", [padded_shingles, prefixes], [longest_shingles]))
    taken = {subfield.name for subfield in subfields} & {child.name for child in field.multi_fields}
    if taken:
        raise options.error(f"cannot define the multi-field [{min(taken)}], which its type already has")
    return replace(field, multi_fields=(*field.multi_fields, *subfields))


def _subfield(field: Field, suffix: str, index_filters: list[TokenFilter], search_filters: list[TokenFilter]) -> Field:
    """Returns a text field whose analyzers are those of `field`, followed by further filters."""
    name = f"{field.name}.{suffix}"
    analyzer = _extended(field.analyzer, index_filters)
    search_analyzer = _extended(field.search_analyzer, search_filters)
    key = f"{TEXT}:{name}"
    return Field(name, "text", key, field.scope, analyzer, search_analyzer, keeps_strings=True, declared_type="text")


def _extended(analyzer: Analyzer | None, filters: list[TokenFilter]) -> Analyzer:
    assert analyzer is not None
    added = [Component("search_as_you_type", token_filter) for token_filter in filters]
    return replace(
        analyzer,
        filters=analyzer.filters + added,
        is_standard=False,
        is_simple=False,
        adds_only_prefixes=analyzer.is_simple,  # The short prefixes of shingles are within the same bound.
    )


def _with_plain_limits(field: Field) -> Field:
    """Sets the limits within which a value of the field can be indexed without conversion or validation."""
    if field.multi_fields or field.copy_to or field.declared_type != field.type:
        return field
    if field.type == "text" and field.analyzer is not None and field.analyzer.is_standard:
        return replace(field, plain_length_max=field.ignore_above)
    if field.type == "keyword" and field.analyzer is None:
        return replace(field, plain_length_max=min(field.ignore_above, TERM_BYTES_MAX // CHARACTER_BYTES_MAX))
    return replace(field, plain_bits=INTEGER_BITS.get(field.type, 0))
