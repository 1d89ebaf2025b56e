"""The token filters that depend on a language: stop words, stemmers and elision."""

from functools import cache

from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.stemmers import inflectional, minimal_english, porter
from services.search.mapping.term_filters import cached, changing_terms, keeping_terms, native_filter
from services.search.mapping.tokenizers import TokenFilter
from services.search.mapping.unimplemented import unknown_component
from services.search.options import Options

LANGUAGES = (
    "arabic", "danish", "dutch", "english", "finnish", "french", "german", "greek", "hungarian", "italian",
    "norwegian", "portuguese", "romanian", "russian", "spanish", "swedish", "turkish",
)  # fmt: skip
WITHOUT_STOP_WORDS = ("arabic", "greek", "romanian", "turkish")
"""The `LANGUAGES` for which tantivy has no stop words. Their analyzers remove none."""
CJK_STOP_WORDS = ("_english_", "s", "t", "www")
STEMMED_LENGTH_MAX = 4096
"""The longest term that Snowball's stemmers receive. They take quadratic time, and hold the GIL."""

_NATIVE_STOP_WORDS = {f"_{language}_": language for language in LANGUAGES if language not in WITHOUT_STOP_WORDS}
_ISO_STOP_WORDS = {
    "_arabic_": "ar", "_armenian_": "hy", "_basque_": "eu", "_bengali_": "bn", "_brazilian_": "pt", "_bulgarian_": "bg",
    "_catalan_": "ca", "_czech_": "cs", "_estonian_": "et", "_galician_": "gl", "_greek_": "el", "_hindi_": "hi",
    "_indonesian_": "id", "_irish_": "ga", "_latvian_": "lv", "_lithuanian_": "lt", "_persian_": "fa",
    "_romanian_": "ro", "_sorani_": "ku", "_thai_": "th", "_turkish_": "tr",
}  # fmt: skip
"""The lists that come from the Stopwords ISO collection, with their language codes."""
_TURKISH_REPAIRS = str.maketrans("ýþţđ", "\u0131şşğ")
"""Some words of the Turkish list were decoded from ISO 8859-9 as ISO 8859-1 or 8859-2."""
_ENGLISH_STEMMERS = {
    "english": porter,
    "porter": porter,
    "light_english": inflectional,
    "kstem": inflectional,
    "minimal_english": minimal_english,
}
_SNOWBALL_IN_FIRST_FORMAT = ("english", "porter", "light_english")
_FRENCH_ARTICLES = ("l", "m", "t", "qu", "n", "s", "j", "d", "c", "jusqu", "quoiqu", "lorsqu", "puisqu")


@cache
def _iso_stop_words(code: str, ignores_case: bool) -> frozenset[str]:
    """Returns one list of the Stopwords ISO collection. All filters share the result."""
    import stopwordsiso  # The import loads the lists of all languages.

    words = stopwordsiso.stopwords(code)
    if code == "tr":
        words = {word.translate(_TURKISH_REPAIRS) for word in words}
    if ignores_case:
        words = {word.lower() for word in words}
    return frozenset(words)


def stop_filter(options: Options, is_first_format: bool) -> TokenFilter:
    """Returns the `stop` filter. Its option `stopwords` has words and the names of lists, such as `_german_`."""
    words = options.texts("stopwords") if "stopwords" in options.unread else ["_english_"]
    ignores_case = options.flag("ignore_case")
    options.choice("remove_trailing", ("true",), "true")
    word_sets = []
    if not is_first_format:
        if "_serbian_" in words:
            reason = "the stop word list [_serbian_] is not supported; list its words instead"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        if "_cjk_" in words:
            words += CJK_STOP_WORDS
        for name, code in _ISO_STOP_WORDS.items():
            if name in words:
                word_sets.append(_iso_stop_words(code, ignores_case))
    languages = [language for name, language in _NATIVE_STOP_WORDS.items() if name in words]
    # A native filter returns an empty string for a stop word.
    native_filters = [native_filter("stopword", language) for language in languages]
    is_one_native_list = len(words) == 1 and len(native_filters) == 1
    if is_one_native_list and not ignores_case:
        return changing_terms(native_filters[0])
    if ignores_case:
        words = [word.lower() for word in words]
    word_sets.append(frozenset(words))

    def is_kept(term: str) -> bool:
        if ignores_case:
            term = term.lower()
        for stop_words in word_sets:
            if term in stop_words:
                return False
        return not native_filters or all(apply(term) for apply in native_filters)

    return keeping_terms(is_kept)


def _without_possessive(term: str) -> str:
    return term[:-2] if term.endswith(("'s", "’s", "'S")) else term


def _snowball(language: str) -> TokenFilter:
    if language in ("porter", "porter2"):
        language = "english"
    language = language.removeprefix("light_")
    if language not in LANGUAGES:
        raise unknown_component("stemmer", language)
    native_stemmer = native_filter("stemmer", language)

    def stem(term: str) -> str:
        return native_stemmer(term) if len(term) <= STEMMED_LENGTH_MAX else term

    return changing_terms(stem, skips_keywords=True)


def stemmer_filter(kind: str, options: Options, is_first_format: bool) -> TokenFilter:
    """Returns a filter of the type `stemmer`, `snowball`, `porter_stem` or `kstem`."""
    name = options.text("name", "kstem" if kind == "kstem" else "english")
    language = options.text("language", name).lower()
    if language == "possessive_english":
        return changing_terms(_without_possessive)
    if kind == "snowball" and language == "english":
        return _snowball(language)
    if is_first_format and language in _SNOWBALL_IN_FIRST_FORMAT:
        return _snowball(language)
    if language in _ENGLISH_STEMMERS:
        return changing_terms(cached(_ENGLISH_STEMMERS[language]), skips_keywords=True)
    return _snowball(language)


def elision_filter(options: Options) -> TokenFilter:
    """Returns the `elision` filter, which removes an article and its apostrophe from the start of a term."""
    has_articles = "articles" in options.unread
    ignores_case = options.flag("articles_case", not has_articles)
    listed = options.texts("articles") if has_articles else _FRENCH_ARTICLES
    articles = frozenset(map(str.lower, listed) if ignores_case else listed)

    def elide(term: str) -> str:
        article, apostrophe, rest = term.replace("’", "'").partition("'")
        if not apostrophe:
            return term
        if ignores_case:
            article = article.lower()
        return rest if article in articles else term

    return changing_terms(elide)
