"""The field types and analysis components that OpenSearch ships and this service does not implement.

An index can use them. The values of such a field are kept only in the source, and a query on the field is rejected.
Any other unknown name is rejected when the index is created, as in OpenSearch.
"""

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported

FIELD_TYPES = ("geo_shape", "percolator", "version", "xy_point", "xy_shape")
_LANGUAGES = (
    "armenian", "basque", "bengali", "brazilian", "bulgarian", "catalan", "czech", "estonian", "galician", "hindi",
    "indonesian", "irish", "latvian", "lithuanian", "persian", "sorani",
)  # fmt: skip
_COMPONENTS = {
    "analyzer": (*_LANGUAGES, "chinese", "classic", "thai"),
    "tokenizer": ("classic", "thai"),
    "stemmer": (
        *_LANGUAGES, "german2", "minimal_french", "minimal_galician", "minimal_german", "minimal_norwegian",
        "minimal_nynorsk", "minimal_portuguese", "nynorsk", "plural_english", "portuguese_rslp", "serbian",
    ),
    "lowercase language": ("greek", "irish", "turkish"),
    "token filter": (
        "arabic_normalization", "arabic_stem", "bengali_normalization", "brazilian_stem", "classic", "common_grams",
        "concatenate_graph", "condition", "czech_stem", "delimited_payload", "delimited_term_freq",
        "dictionary_decompounder", "dutch_stem", "french_stem", "german_stem", "hindi_normalization", "hunspell",
        "hyphenation_decompounder", "indic_normalization", "keep_types", "min_hash", "multiplexer",
        "persian_normalization", "persian_stem", "predicate_token_filter", "russian_stem", "scandinavian_folding",
        "scandinavian_normalization", "serbian_normalization", "sorani_normalization", "type_as_payload",
    ),
}  # fmt: skip


class Unimplemented(SearchError):
    """An analyzer needs a component that only OpenSearch has. `component` names it."""

    def __init__(self, component: str) -> None:
        super().__init__(ILLEGAL_ARGUMENT, f"{component} is not supported")
        self.component = component


def unknown_component(section: str, name: str) -> SearchError:
    """Returns the error for a component without an implementation, which is Unimplemented if OpenSearch has it."""
    component = f"the {section} [{name}]"
    if name in _COMPONENTS[section]:
        return Unimplemented(component)
    return unsupported(component)
