"""The definitions of the built-in analyzers, in terms of the components that a custom analyzer can use."""

from typing import Any

from services.search.mapping.language_filters import CJK_STOP_WORDS, LANGUAGES, WITHOUT_STOP_WORDS
from services.search.mapping.unimplemented import unknown_component
from services.search.options import Options

UNSUPPORTED_OPTIONS = ("stopwords_path", "stopwords_case", "stem_exclusion", "stem_exclusion_path", "version")
"""The options of OpenSearch's built-in analyzers that are rejected if the analyzer's definition does not read them."""
_STANDARD = {"type": "standard"}
_LOWERCASE = {"type": "lowercase"}


def built_in_components(kind: str, options: Options) -> tuple[Any, list[Any]]:
    """Returns the definitions of the tokenizer and the token filters of a built-in analyzer."""
    match kind:
        case "keyword":
            return {"type": "keyword"}, []
        case "whitespace":
            return _component(kind, options, "max_token_length"), []
        case "standard":
            return _component(kind, options, "max_token_length"), [_LOWERCASE, *_stop_filters(options)]
        case "simple":
            return {"type": "letter"}, [_LOWERCASE, *_stop_filters(options)]
        case "stop":
            return {"type": "letter"}, [_LOWERCASE, *_stop_filters(options, "_english_")]
        case "pattern":
            tokenizer = _component(kind, options, "pattern", "flags")
            if options.flag("lowercase", True):
                return tokenizer, [_LOWERCASE, *_stop_filters(options)]
            return tokenizer, _stop_filters(options)
        case "fingerprint":
            fingerprint = _component(kind, options, "separator", "max_output_size")
            return _STANDARD, [_LOWERCASE, {"type": "asciifolding"}, *_stop_filters(options), fingerprint]
        case "cjk":
            stop_filters = _stop_filters(options, list(CJK_STOP_WORDS))
            return _STANDARD, [{"type": "cjk_width"}, _LOWERCASE, {"type": "cjk_bigram"}, *stop_filters]
    return _STANDARD, _language_filters(kind, options)


def _component(kind: str, options: Options, *keys: str) -> dict[str, Any]:
    """Returns the definition of a component that takes the given options from its analyzer."""
    return {"type": kind} | {key: options.get(key) for key in keys}


def _stop_filters(options: Options, default_words: Any = None) -> list[Any]:
    """Returns a list with the `stop` filter, or an empty list if the analyzer has no stop words."""
    words = options.get("stopwords", default_words)
    if words is None:
        return []
    return [{"type": "stop", "stopwords": words}]


def _language_filters(kind: str, options: Options) -> list[Any]:
    language = kind
    stemmer_type = "stemmer"
    if kind == "snowball":
        language = options.text("language", options.text("name", "english")).lower()
        stemmer_type = "snowball"
    if language not in LANGUAGES:
        raise unknown_component("analyzer", kind)
    filters: list[Any] = []
    if language == "english":
        filters.append({"type": "stemmer", "name": "possessive_english"})
    elif language == "french":
        filters.append({"type": "elision"})
    filters.append(_LOWERCASE)
    default_words = None if language in WITHOUT_STOP_WORDS else f"_{language}_"
    filters += _stop_filters(options, default_words)
    if unstemmed := options.texts("stem_exclusion"):
        filters.append({"type": "keyword_marker", "keywords": unstemmed})
    filters.append({"type": stemmer_type, "name": language})
    return filters
