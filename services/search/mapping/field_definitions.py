"""Validation of the definitions of leaf fields."""

from dataclasses import replace
from functools import partial
from math import inf
from typing import Any

from services.search.errors import MAPPER_PARSING, unsupported
from services.search.mapping import unimplemented
from services.search.mapping.analysis import POSITION_GAP, Analysis, Analyzer, is_first_format
from services.search.mapping.completion import build_completion
from services.search.mapping.dates import DEFAULT_FORMAT, check_format
from services.search.mapping.fields import (
    FLAT_TYPES,
    INTEGER_BITS,
    MARKS,
    NODE,
    PARENT,
    RANGE_TYPES,
    ROOT,
    TERM_BYTES_MAX,
    UNCHECKED_TEXT_LENGTH_MAX,
    Field,
)
from services.search.mapping.gram_filters import fixed_shingles, grams
from services.search.mapping.settings import defines_similarity, flatten_settings, setting_flag
from services.search.mapping.vectors import vector_space
from services.search.options import Options, as_text

_CHARACTER_BYTES_MAX = 4
PREFIX_LENGTH_MAX = 20
_EQUIVALENT_TYPES = {
    "dense_vector": "knn_vector",
    **dict.fromkeys(("match_only_text", "search_as_you_type"), "text"),
    **dict.fromkeys(("constant_keyword", "wildcard", *FLAT_TYPES), "keyword"),
    "token_count": "integer",
    "unsigned_long": "long",
}
"""The types that are indexed and searched like another type."""
_KINDS = {
    "text": "t",
    **dict.fromkeys(("keyword", "ip", "join", "completion"), "k"),
    **dict.fromkeys((*INTEGER_BITS, "boolean", "date", "date_nanos", "geo_point"), "i"),
    **dict.fromkeys(("double", "float", "half_float", "scaled_float", "rank_feature"), "f"),
    **dict.fromkeys(RANGE_TYPES, "r"),
    "knn_vector": "v",
    **dict.fromkeys(("binary", "rank_features"), "-"),
}
"""The kind of index field for each type. Values of the kind `-` are kept only in the source.

The kinds `r` and `v` have no index field under their own key. Like a text, they are marked with `has:KEY`.
"""
_HINTS = (
    "fields", "norms", "index_options", "term_vector", "eager_global_ordinals", "meta", "relations", "index_prefixes",
    "index_phrases",
)  # fmt: skip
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
    declared = options.text("type")
    if declared in unimplemented.FIELD_TYPES:
        return Field(name, declared, f"-:{name}", scope, declared_type=declared, missing=f"the type [{declared}]")
    if (kind := _EQUIVALENT_TYPES.get(declared, declared)) not in _KINDS:
        raise unsupported(f"the type [{kind}] of field [{name}]", MAPPER_PARSING)
    analyzer = search_analyzer = None
    if kind in ("text", "completion"):
        own = options.text("analyzer", "simple" if kind == "completion" else "")
        search = options.text("search_analyzer", own if kind == "completion" else "")
        analyzer = analysis.analyzer(own or "default")
        search_analyzer = analysis.analyzer(search) if search else analysis.default_search_analyzer(own)
        if (quote := options.text("search_quote_analyzer", "")) and analysis.analyzer(quote) is not search_analyzer:
            raise unsupported(f"a [search_quote_analyzer] that is not the search analyzer of [{name}]", MAPPER_PARSING)
    elif kind == "keyword" and (normalizer := options.text("normalizer", "")):
        analyzer = analysis.normalizer(normalizer)
    children = options.object("fields")
    if children and is_multi_field:
        raise unsupported(f"a multi-field inside the multi-field [{name}]", MAPPER_PARSING)
    multi_fields = [
        build_field(f"{name}.{own}", each, scope, analysis, settings, True) for own, each in children.items()
    ]
    # Stored mappings can have any value for these two parameters, so they are not validated.
    is_stored = str(options.get("store")).lower() == "true"
    has_doc_values = str(options.get("doc_values", kind != "binary")).lower() == "true" and kind != "text"
    is_indexed = options.flag("index", True) and (kind != "binary" or is_stored)
    key = f"{_KINDS[kind]}:{name}"
    can_be_malformed = kind == "ip" or (key[0] in "if" and kind != "boolean")
    field = Field(
        name,
        kind,
        key + "." * (key in (NODE, ROOT, PARENT, MARKS)),
        scope,
        analyzer,
        search_analyzer,
        check_format(options.text("format", DEFAULT_FORMAT)),
        tuple(options.texts("copy_to")),
        tuple(each for child in multi_fields for each in (replace(child, multi_fields=()), *child.multi_fields)),
        options.get("null_value"),
        options.integer("ignore_above", 2**31),
        options.flag("ignore_malformed", can_be_malformed and setting_flag(settings, "mapping.ignore_malformed")),
        options.flag("coerce", setting_flag(settings, "mapping.coerce")),
        is_indexed or has_doc_values,
        options.flag("fielddata"),
        options.number("scaling_factor", 1.0, 1e-9),
        is_stored,
        declared_type=declared,
        is_first_format=is_first_format(settings),
    )
    field = _with_type_parameters(field, options, analysis, settings)
    similarity = options.unread.get("similarity")
    if similarity == "boolean":
        field = replace(field, has_boolean_similarity=True)
    if isinstance(similarity, str) and (field.has_boolean_similarity or defines_similarity(settings, similarity)):
        options.get("similarity")
    for parameter in _ONLY_DEFAULTS.keys() & options.unread.keys():
        options.choice(parameter, _ONLY_DEFAULTS[parameter], _ONLY_DEFAULTS[parameter][0])
    options.number("boost", 1.0, -inf)  # It has no effect on scores.
    options.finish(*_HINTS)
    return _with_plain_limits(_unindexed_if_unimplemented(field))


def _unindexed_if_unimplemented(field: Field) -> Field:
    """Returns a field whose values are only in the source if the analyzer that would index them is not implemented."""
    analyzer = field.analyzer or field.counted
    if analyzer is None or not analyzer.missing:
        return field
    return Field(
        field.name,
        "unimplemented",
        f"-:{field.name}",
        field.scope,
        copy_to=field.copy_to,
        multi_fields=tuple(map(_unindexed_if_unimplemented, field.multi_fields)),
        searchable=field.searchable,
        is_stored=field.is_stored,
        declared_type=field.declared_type,
        missing=analyzer.missing,
    )


def _with_type_parameters(field: Field, options: Options, analysis: Analysis, settings: dict[str, Any]) -> Field:
    changes: dict[str, Any]
    match field.declared_type:
        case "knn_vector" | "dense_vector":
            knn = flatten_settings({key: settings[key] for key in ("knn", "knn.space_type") if key in settings})
            default_space = str(knn.get("knn.space_type", "l2"))
            changes = {"vector": vector_space(field.declared_type, options, default_space), "searchable": True}
        case "completion":
            changes = {"completion": build_completion(options)}
        case "geo_point":
            changes = {"ignore_z_value": options.flag("ignore_z_value", True)}
        case "rank_feature" | "rank_features":
            changes = {"positive_score_impact": options.flag("positive_score_impact", True)}
        case "constant_keyword":
            changes = {"constant": as_text(options.required("value"), MAPPER_PARSING)}
        case "token_count":
            changes = {"counted": analysis.analyzer(options.text("analyzer"))}
        case "search_as_you_type":
            shingles = _shingle_fields(field, options.integer("max_shingle_size", 3, 2, 4))
            if taken := {each.name for each in shingles} & {each.name for each in field.multi_fields}:
                raise options.error(f"cannot define the multi-field [{min(taken)}], which its type already has")
            changes = {"multi_fields": (*field.multi_fields, *shingles)}
        case _ if field.type in RANGE_TYPES:
            kind = field.type.removesuffix("_range")
            changes = {"bound": replace(field, type=kind, key=f"{_KINDS[kind]}:{field.name}")}
        case _:
            return field
    return replace(field, **changes)


def _shingle_fields(field: Field, longest: int) -> list[Field]:
    """Returns the subfields of a `search_as_you_type` field."""

    def extended(analyzer: Analyzer | None, *filters: Any) -> Analyzer:
        assert analyzer is not None
        growth = analyzer.growth * longest ** len(filters)
        return replace(analyzer, filters=[*analyzer.filters, *filters], is_standard=False, growth=growth)

    def subfield(suffix: str, size: int, *index_filters: Any) -> Field:
        name = f"{field.name}.{suffix}"
        shingles = partial(fixed_shingles, size, False)
        analyzer = extended(field.analyzer, *(index_filters or [shingles]))
        search_analyzer = extended(field.search_analyzer, shingles)
        return Field(name, "text", f"t:{name}", field.scope, analyzer, search_analyzer, declared_type="text")

    prefixes = partial(fixed_shingles, longest, True), partial(grams, 1, PREFIX_LENGTH_MAX, True, True)
    return [*(subfield(f"_{n}gram", n) for n in range(2, longest + 1)), subfield("_index_prefix", longest, *prefixes)]


def _with_plain_limits(field: Field) -> Field:
    if field.multi_fields or field.copy_to or field.declared_type != field.type:
        return field
    if field.type == "text" and field.analyzer is not None and field.analyzer.is_standard:
        return replace(field, plain_length_max=min(field.ignore_above, UNCHECKED_TEXT_LENGTH_MAX))
    if field.type == "keyword" and field.analyzer is None:
        return replace(field, plain_length_max=min(field.ignore_above, TERM_BYTES_MAX // _CHARACTER_BYTES_MAX))
    return replace(field, plain_bits=INTEGER_BITS.get(field.type, 0))
