"""Rejects the definitions that release 0.4 or 0.5 does not support, for use while a node of that release runs.

Such a node exits when it must index a document with a mapping that it cannot build, and it ignores unknown settings.
The tables list what release 0.4 accepts, so later additions are rejected without a change to this file.
"""

import re
from collections.abc import Collection
from typing import Any

from cluster.service.features import Features
from services.search.catalog.model import Catalog, Index
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.language_filters import LANGUAGES
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import flatten_settings, nest_settings
from services.search.options import as_list

INDEX_FORMAT_2 = "index-format-2"
"""The name of the feature that comprises the second index format and all definitions of release 0.5."""
UNIMPLEMENTED_PARTS = "unimplemented-parts"
"""The name of the feature that comprises `mapping.unimplemented` and the similarity `boolean`."""
FEATURES = Features("orrery.search.v1.Features", "List", (INDEX_FORMAT_2, UNIMPLEMENTED_PARTS))

_SETTINGS = (
    "number_of_shards", "codec", "number_of_replicas", "auto_expand_replicas", "refresh_interval", "max_result_window",
    "max_ngram_diff", "mapping.total_fields.limit", "query.default_field",
)  # fmt: skip
_ROOT_PARAMETERS = ("date_detection", "numeric_detection", "dynamic_templates", "_routing", "_meta", "_source")
_OBJECT_PARAMETERS = ("type", "dynamic", "enabled", "properties")
_RESERVED_NAMES = ("_node", "_root", "_parent", "_marks")
_TYPES = (
    "text", "keyword", "ip", "join", "long", "integer", "short", "byte", "boolean", "date", "double", "float",
    "half_float", "scaled_float", "binary", "rank_features",
)  # fmt: skip
_FIELD_PARAMETERS = (
    "type", "analyzer", "search_analyzer", "normalizer", "fields", "format", "copy_to", "null_value", "ignore_above",
    "ignore_malformed", "coerce", "index", "fielddata", "scaling_factor", "store", "doc_values", "norms",
    "index_options", "term_vector", "eager_global_ordinals", "meta", "relations", "index_prefixes", "index_phrases",
)  # fmt: skip
_COMPOUND_QUERIES = {
    "bool": ("must", "filter", "should", "must_not", "mustNot"),
    "dis_max": ("queries",),
    "constant_score": ("filter",),
    "nested": ("query",),
}
_QUERIES = (
    *_COMPOUND_QUERIES, "match", "match_phrase", "match_phrase_prefix", "match_bool_prefix", "multi_match", "term",
    "terms", "prefix", "wildcard", "fuzzy", "range", "match_all", "match_none", "ids", "exists", "query_string",
)  # fmt: skip
_DATE_NAMES = (
    "epoch_millis", "epoch_second", "date_optional_time", "date_optional_time_nanos", "date_time", "date", "year",
    "year_month", "year_month_day", "basic_date", "date_time_no_millis", "date_hour_minute_second",
)  # fmt: skip
_DATE_PIECE = re.compile(r"'[^']{0,16}'|(y{4}|u{4}|M{1,2}|d{1,2}|H{1,2}|m{1,2}|s{1,2}|S{1,9}|[XZ]{1,3})")
"""A quoted literal of a date pattern, or in group 1 a numeric field."""
_SINGLE_CHARACTER = re.compile(r"\\W\+|\\\W|[^\\.^$*+?()\[|]")
"""The tokenizer patterns of release 0.4: one literal or escaped character, or the default pattern."""
_GRAM_OPTIONS = ("min_gram", "max_gram", "side")
_COMPONENTS: dict[str, dict[str, tuple[str, ...]]] = {
    "analyzer": {
        "custom": ("tokenizer", "filter", "char_filter"),
        "snowball": ("language", "stopwords", "char_filter"),
        **dict.fromkeys(("keyword", "whitespace"), ("char_filter",)),
        **dict.fromkeys(("standard", "simple", "stop", *LANGUAGES), ("stopwords", "char_filter")),
    },
    "tokenizer": {
        **dict.fromkeys(("standard", "keyword", "whitespace", "letter"), ()),
        **dict.fromkeys(("ngram", "edge_ngram"), (*_GRAM_OPTIONS, "token_chars")),
        **dict.fromkeys(("pattern", "simple_pattern_split"), ("pattern",)),
        "path_hierarchy": ("delimiter",),
    },
    "filter": {
        **dict.fromkeys(("lowercase", "uppercase", "trim", "reverse", "elision", "asciifolding"), ()),
        **dict.fromkeys(("stemmer", "snowball", "porter_stem"), ("language", "name")),
        **dict.fromkeys(("ngram", "edge_ngram"), (*_GRAM_OPTIONS, "preserve_original")),
        **dict.fromkeys(("synonym", "synonym_graph"), ("synonyms", "expand", "lenient", "updateable")),
        "stop": ("stopwords", "ignore_case"),
        "length": ("min", "max"),
        "truncate": ("length",),
    },
    "char_filter": {"html_strip": ()},
}
"""The options of each type of analysis component."""


def _upgrade_required(subject: str) -> SearchError:
    """Returns the error for a feature that an older node lacks."""
    return SearchError(ILLEGAL_ARGUMENT, f"{subject} is available once all search nodes are upgraded")


def _require_known(label: str, names: Collection[str], known: Collection[str]) -> None:
    """Raises SearchError for the first name that the older release does not know."""
    for name in names:
        if name not in known:
            raise _upgrade_required(f"the {label} [{name}]")


def require_compatible_change(old: Catalog, indexes: dict[str, Any], templates: dict[str, Any]) -> None:
    """Raises SearchError unless release 0.4 supports the changed entries of a catalog. None stands for a deletion."""
    for name, index in indexes.items():
        if index is not None:
            _check_index(old.indexes.get(name), index)
    for key, template in templates.items():
        api, _, _ = key.partition("/")
        _require_known("API", [api], ("_template", "_index_template"))
        if template is not None:
            _check_template(template)


def _check_index(before: Index | None, index: Index) -> None:
    if _is_redefined(before, index):
        require_compatible(index.settings, index.mappings)
    for alias, definition in index.aliases.items():
        if before is None or before.aliases.get(alias) != definition:
            _check_query(definition.get("filter"))


def _check_template(template: dict[str, Any]) -> None:
    layer = template.get("template", template)  # A legacy template has its sections at the top level.
    require_compatible(layer.get("settings") or {}, layer.get("mappings") or {})
    aliases = layer.get("aliases") or {}
    for definition in aliases.values():
        _check_query(definition.get("filter"))


def require_implemented_parts(old: Catalog, indexes: dict[str, Any]) -> None:
    """Raises SearchError unless release 0.5 supports the changed indexes of a catalog."""
    for name, index in indexes.items():
        if index is None or not _is_redefined(old.indexes.get(name), index):
            continue
        mapping = Mapping(index.settings, index.mappings)
        if mapping.analysis.has_missing_component:
            raise _upgrade_required("an analyzer that is not implemented")
        for field in mapping.fields.values():
            if field.missing or field.has_boolean_similarity:
                raise _upgrade_required(f"the definition of the field [{field.name}]")


def _is_redefined(before: Index | None, index: Index) -> bool:
    return before is None or before.settings != index.settings or before.mappings != index.mappings


def _check_query(query: Any) -> None:
    """Checks the types of the clauses in an alias filter, but not their options."""
    if not isinstance(query, dict):
        return
    for kind, body in query.items():
        _require_known("query", [kind], _QUERIES)
        if not isinstance(body, dict):
            continue
        for key in _COMPOUND_QUERIES.get(kind, ()):
            for clause in as_list(body.get(key)):
                _check_query(clause)


def require_compatible(settings: Any, mappings: dict[str, Any]) -> None:
    """Raises SearchError unless release 0.4 supports the valid settings and mappings of an index or a template."""
    flat = flatten_settings(settings)
    _require_known("setting", [name for name in flat if not name.startswith("analysis.")], _SETTINGS)
    assigned = {name: value for name, value in flat.items() if value is not None}
    analysis = nest_settings(assigned).get("analysis", {})
    for section in ("analyzer", "normalizer"):
        for definition in analysis.get(section, {}).values():
            _check_component(analysis, "analyzer", definition)
    _require_known("mapping parameter", mappings, _ROOT_PARAMETERS + _OBJECT_PARAMETERS)
    if mappings.get("_source") not in (None, {}, {"enabled": True}):
        raise _upgrade_required("the mapping parameter [_source]")
    for entry in as_list(mappings.get("dynamic_templates")):
        if any("match_pattern" in template for template in entry.values()):
            raise _upgrade_required("the mapping parameter [match_pattern]")
    properties = mappings.get("properties") or {}
    for name, field in properties.items():
        if name.partition(".")[0] in _RESERVED_NAMES:
            raise _upgrade_required(f"the field name [{name}]")
        _check_field(analysis, field)


def _check_field(analysis: dict[str, Any], field: dict[str, Any]) -> None:
    field_type = field.get("type", "object")
    if field_type in ("object", "nested"):
        _require_known("mapping parameter", field, _OBJECT_PARAMETERS)
        children = field.get("properties") or {}
    else:
        _require_known("field type", [field_type], _TYPES)
        _require_known("mapping parameter", field, _FIELD_PARAMETERS)
        children = field.get("fields") or {}
    for parameter in ("analyzer", "search_analyzer"):
        analyzer = field.get(parameter)
        if analyzer and str(analyzer) not in analysis.get("analyzer", {}):
            _require_known("analyzer", [analyzer], ("default", *_COMPONENTS["analyzer"]))
    date_formats = str(field.get("format") or "")
    for name in date_formats.split("||"):
        if name.removeprefix("strict_") not in _DATE_NAMES and not _is_numeric_pattern(name):
            raise _upgrade_required(f"the date format [{name}]")
    for child in children.values():
        _check_field(analysis, child)


def _is_numeric_pattern(pattern: str) -> bool:
    """Returns whether a date pattern has only numeric fields, each at most once, and literals."""
    letters = [piece[0] for piece in _DATE_PIECE.findall(pattern) if piece]
    has_repeated_field = len(set(letters)) < len(letters)
    has_other_letters = any(map(str.isalpha, _DATE_PIECE.sub("", pattern)))
    return not has_repeated_field and not has_other_letters


def _check_component(analysis: dict[str, Any], section: str, reference: Any) -> None:
    """Checks an analysis component. `reference` is its definition, or the name of a custom or built-in one."""
    definition = reference
    if isinstance(reference, str):
        definition = analysis.get(section, {}).get(reference, {"type": reference})
    kind = definition.get("type", "custom")
    _require_known(section, [kind], _COMPONENTS[section])
    if section == "char_filter":  # The first format ignores the options of `html_strip`.
        return
    _require_known(f"{kind} option", definition, ("type", *_COMPONENTS[section][kind]))
    if not _SINGLE_CHARACTER.fullmatch(definition.get("pattern", ",")):
        raise _upgrade_required("a tokenizer pattern of several characters")
    if "custom" in as_list(definition.get("token_chars")):
        raise _upgrade_required("the token_chars class [custom]")
    stemmer = definition.get("language", definition.get("name", "")).lower()
    if stemmer in ("kstem", "minimal_english"):
        raise _upgrade_required(f"the stemmer [{stemmer}]")
    for child_section in ("tokenizer", "filter", "char_filter"):
        for child in as_list(definition.get(child_section)):
            _check_component(analysis, child_section, child)
