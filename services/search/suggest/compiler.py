"""Compiles the `suggest` option of a search request."""

from itertools import takewhile
from typing import Any

from msgspec.structs import replace

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.completion import Completion, Context, geohash_length
from services.search.mapping.fields import Field
from services.search.mapping.geo import geohash, geohash_box, normalize_point, parse_point
from services.search.mapping.mapping import Mapping
from services.search.mapping.tokenizers import Token
from services.search.options import Options, as_list, as_text
from services.search.query.regexp import compile_regexp, parse_flags
from services.search.query.wildcards import PATTERN_LENGTH_MAX
from services.search.suggest.messages import (
    CompletionSuggester,
    ContextFilter,
    Fuzziness,
    PhraseSuggester,
    Spelling,
    Suggester,
    TermSuggester,
)

SUGGESTERS_MAX = 64
TEXT_LENGTH_MAX = 4096
TOTAL_TEXT_LENGTH_MAX = 16_384
"""The limit on the texts of all suggesters. They can share one text, so a small request can repeat it."""
OPTIONS_MAX = 10_000
PHRASE_OPTIONS_MAX = 100
PHRASE_WORDS_MAX = 32
GENERATORS_MAX = 8
CONTEXT_VALUES_MAX = 1024


def compile_suggesters(mapping: Mapping, body: dict[str, Any]) -> list[Suggester]:
    """Returns the suggesters in the order of the request. Raises SearchError."""
    request = Options("suggest", body)
    shared_text = request.get("text")
    if len(request.unread) > SUGGESTERS_MAX:
        raise unsupported(f"a request with more than {SUGGESTERS_MAX} suggesters")
    suggesters = []
    length = 0
    for name, definition in request.unread.items():
        outer = Options(name, definition)
        regex = outer.get("regex")
        own_text = outer.get("prefix", outer.get("text"))
        if (value := next((each for each in (regex, own_text, shared_text) if each is not None), None)) is None:
            raise SearchError(ILLEGAL_ARGUMENT, "The required text option is missing")
        length += len(text := as_text(value))
        if len(text) > TEXT_LENGTH_MAX or length > TOTAL_TEXT_LENGTH_MAX:
            raise unsupported(f"suggesting for over {TEXT_LENGTH_MAX} characters, or {TOTAL_TEXT_LENGTH_MAX} in total,")
        options = Options(*outer.only_entry())
        if (build := _BUILDERS.get(options.name)) is None:
            raise unsupported(f"the suggester [{options.name}]")
        field = _field(mapping, options)
        analyzer = field.search_analyzer or field.analyzer or mapping.analysis.analyzer("keyword")
        if own := options.text("analyzer", ""):
            analyzer = mapping.analysis.analyzer(own)
        suggester = build(mapping, name, text, field, analyzer, options)
        suggesters.append(suggester if regex is None else _with_pattern(suggester, options))
        options.finish()
    return suggesters


def _field(mapping: Mapping, options: Options) -> Field:
    if (field := mapping.field(name := options.text("field"))) is None:
        raise SearchError(ILLEGAL_ARGUMENT, f"no mapping found for field [{name}]")
    return field


def _spelling(field: Field, options: Options, size: int) -> Spelling:
    if field.type not in ("text", "keyword"):
        raise unsupported(f"a spelling suggestion from the field [{field.name}] of type [{field.type}]")
    options.choice("string_distance", ("internal",), "internal")
    options.integer("max_inspections", 5, 1)  # All candidates are inspected.
    return Spelling(
        field.key,
        size,
        options.choice("suggest_mode", ("missing", "popular", "always"), "missing"),
        options.choice("sort", ("score", "frequency"), "score"),
        options.integer("max_edits", 2, 1, 2),
        options.integer("prefix_length", 1),
        options.integer("min_word_length", 4, 1),
        options.number("accuracy", 0.5, 0, 1),
        options.number("min_doc_freq", 0),
        options.number("max_term_freq", 0.01),
    )


def _term(_: Mapping, name: str, text: str, field: Field, analyzer: Analyzer, options: Options) -> Suggester:
    size = options.integer("size", 5, 1, OPTIONS_MAX)
    shard_size = max(size, options.integer("shard_size", size, 1, OPTIONS_MAX))
    words = [(token.term, token.start, token.end - token.start) for token in analyzer.tokens(text)]
    if len(words) > TEXT_LENGTH_MAX:
        raise unsupported(f"suggesting for more than {TEXT_LENGTH_MAX} terms")
    return TermSuggester(name, size, words, _spelling(field, options, shard_size))


def _phrase(mapping: Mapping, name: str, text: str, field: Field, analyzer: Analyzer, options: Options) -> Suggester:
    if options.get("collate") is not None:
        raise unsupported("[collate], which requires a Mustache template,")
    generators = []
    for definition in as_list(options.get("direct_generator")):
        own = Options("direct_generator", definition)
        generators.append(_spelling(_field(mapping, own), own, own.integer("size", 5, 1, PHRASE_OPTIONS_MAX)))
        own.finish()
    if len(generators) > GENERATORS_MAX:
        raise unsupported(f"a phrase suggester with more than {GENERATORS_MAX} generators")
    default_generator = _spelling(field, Options("direct_generator", {}), 5)
    positions: dict[int, list[Token]] = {}
    for token in analyzer.tokens(text):
        positions.setdefault(token.position, []).append(token)
    words = [min(own, key=lambda token: token.end) for own in positions.values()]
    # A shingle starts at the position of its first word, and ends with a later word.
    gram_size = max((len({token.end for token in own}) for own in positions.values()), default=1)
    options.choice("force_unigrams", ("true",), "true")
    is_too_long = len(words) >= options.integer("token_limit", 10, 1, PHRASE_WORDS_MAX)
    errors = options.number("max_errors", 0.5, 1e-9)
    model = Options(*Options("smoothing", options.get("smoothing", {"stupid_backoff": {}})).only_entry())
    if model.name not in ("stupid_backoff", "laplace"):
        raise unsupported(f"the smoothing model [{model.name}]")
    highlight = Options("highlight", options.object("highlight"))
    size = options.integer("size", 5, 1, PHRASE_OPTIONS_MAX)
    suggester = PhraseSuggester(
        name,
        size,
        text,
        field.name,
        [] if is_too_long else [token.term for token in words],
        generators or [default_generator],
        max(size, options.integer("shard_size", 5, 1, PHRASE_OPTIONS_MAX)),
        min(3, options.integer("gram_size", gram_size, 1)),
        max(1, int(errors if errors >= 1 else errors * len(words) + 0.5)),
        options.number("confidence", 1),
        options.number("real_word_error_likelihood", 0.95, 1e-9, 1),
        options.text("separator", " ")[:256],
        model.number("discount", 0.4, 1e-9, 1),
        model.number("alpha", 0.5, 1e-9) if model.name == "laplace" else None,
        (highlight.text("pre_tag")[:256], highlight.text("post_tag")[:256]) if highlight.unread else None,
    )
    model.finish()
    highlight.finish()
    return suggester


def _completion(_: Mapping, name: str, text: str, field: Field, analyzer: Analyzer, options: Options) -> Suggester:
    if field.completion is None:
        raise SearchError(ILLEGAL_ARGUMENT, f"Field [{field.name}] is not a completion suggest field")
    options.integer("shard_size", 1, 1)  # The best options of each shard determine the best of all.
    return CompletionSuggester(
        name,
        options.integer("size", 5, 1, OPTIONS_MAX),
        text,
        field.key,
        [form for form in field.completion.analyzed(analyzer, text) if form and "\0" not in form],  # A NUL ends a form.
        _fuzziness(options.get("fuzzy", False)),
        _contexts(field.completion, options.object("contexts")),
        options.flag("skip_duplicates"),
    )


def _with_pattern(suggester: Suggester, options: Options) -> Suggester:
    """Returns a completion suggester that reads its text as a regular expression for the start of an input."""
    if not isinstance(suggester, CompletionSuggester) or suggester.fuzziness is not None:
        raise unsupported("[regex] in another suggester than a completion without [fuzzy]")
    if len(text := suggester.text) > PATTERN_LENGTH_MAX:
        raise unsupported(f"a pattern of more than {PATTERN_LENGTH_MAX} characters")
    own = Options("regex", options.object("regex"))
    flags = parse_flags(own.text("flags", "ALL"))
    own.finish("max_determinized_states")
    compile_regexp("", text, flags)  # The parentheses below would balance a pattern such as `a)(b`.
    letters = "" if "|" in text else "".join(takewhile(str.isalnum, text))  # The last one can have a quantifier.
    return replace(suggester, prefixes=[letters[:-1]], pattern=compile_regexp("", f"({text}).*", flags))


def _fuzziness(body: Any) -> Fuzziness | None:
    if body is False:
        return None
    options = Options("fuzzy", {} if body is True else body)
    edits = options.choice("fuzziness", ("0", "1", "2", "auto"), "1")
    fuzziness = Fuzziness(
        1 if edits == "auto" else int(edits),  # OpenSearch resolves `AUTO` without the text.
        options.flag("transpositions", True),
        options.integer("min_length", 3),
        options.integer("prefix_length", 1),
    )
    options.finish("unicode_aware", "max_determinized_states")
    return fuzziness


def _contexts(completion: Completion, body: dict[str, Any]) -> list[ContextFilter]:
    filters: list[ContextFilter] = []
    for name, values in body.items():
        if (context := completion.contexts.get(name)) is None:
            reason = f"Unknown context name [{name}], must be one of [{', '.join(completion.contexts)}]"
            raise SearchError(ILLEGAL_ARGUMENT, reason)
        for value in as_list(values):
            options = Options("contexts", value if isinstance(value, dict) else {"context": value})
            boost = options.number("boost", 1, 1)
            if context.type == "category":
                filters.append(ContextFilter(name, options.text("context"), options.flag("prefix"), boost))
            else:
                filters += (ContextFilter(name, cell, True, boost) for cell in _cells(context, options))
            options.finish()
            if len(filters) > CONTEXT_VALUES_MAX:
                raise unsupported(f"a completion with more than {CONTEXT_VALUES_MAX} context values")
    if completion.contexts and not filters:
        raise SearchError(ILLEGAL_ARGUMENT, "Missing mandatory contexts in context query")
    return filters


def _cells(context: Context, options: Options) -> list[str]:
    """Returns the geohashes of a query's point and of the neighboring cells."""
    try:
        point = options.get("context") or {key: options.get(key) for key in ("lat", "lon")}
        length = min(context.precision, geohash_length(options.get("precision", context.precision)))
        if isinstance(point, str) and point.isalnum():
            length = min(length, len(point))
        cell = geohash(*parse_point(point), length)
        lengths = {geohash_length(each) for each in as_list(options.get("neighbours"))}
    except ValueError as error:
        raise options.error(str(error)) from None
    centers = [cell[:each] for each in lengths if each < length] if lengths else [cell] * (length == context.precision)
    cells = {cell}
    for center in centers:
        south, west, north, east = geohash_box(center)
        for row in (-0.5, 0.5, 1.5):
            if abs(latitude := south + row * (north - south)) < 90:
                points = (normalize_point(latitude, west + column * (east - west)) for column in (-0.5, 0.5, 1.5))
                cells.update(geohash(*each, len(center)) for each in points)
    return sorted(cells)


_BUILDERS = {"term": _term, "phrase": _phrase, "completion": _completion}
