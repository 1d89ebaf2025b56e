"""Compiles the `suggest` option of a search request."""

from itertools import takewhile
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.tokenizers import Token
from services.search.options import Options, as_list, as_text
from services.search.query.leaves import STRING_TYPES
from services.search.query.limits import RESULTS_MAX, TAG_LENGTH_MAX
from services.search.query.match_options import read_analyzer
from services.search.query.regexp import compile_regexp, parse_flags
from services.search.suggest.contexts import compile_contexts
from services.search.suggest.messages import (
    END_OF_FORM,
    CompletionSuggester,
    Fuzziness,
    PhraseSuggester,
    Spelling,
    Suggester,
    TermSuggester,
)

TOTAL_TEXT_LENGTH_MAX = 16_384
"""The limit on the texts of all suggesters. They can share one text, so a small request can repeat it."""
_DEFAULT_SIZE = 5
_TRIGRAM = 3
"""The number of words that the language model of a phrase suggester can relate."""
_ABOVE_ZERO = 1e-9
"""The lower bound of an option that must be positive."""


class _Input(Struct, frozen=True):
    """The options that all kinds of suggesters have."""

    name: str
    text: str
    field: Field
    analyzer: Analyzer


def compile_suggesters(mapping: Mapping, body: dict[str, Any]) -> list[Suggester]:
    """Returns the suggesters in the order of the request. Raises SearchError."""
    request = Options("suggest", body)
    shared_text = request.get("text")
    suggesters = []
    total_length = 0
    for name, definition in until_deadline(request.unread.items()):
        outer = Options(name, definition)
        is_regex = outer.has("regex")
        text = _read_text(outer, shared_text)
        total_length += len(text)
        if total_length > TOTAL_TEXT_LENGTH_MAX:
            raise unsupported(f"suggesting for more than {TOTAL_TEXT_LENGTH_MAX} characters in total")
        kind, arguments = outer.only_entry()
        options = Options(kind, arguments)
        suggester = _suggester(mapping, name, text, options)
        if is_regex:
            suggester = _with_pattern(suggester, options)
        options.finish()
        suggesters.append(suggester)
    return suggesters


def _read_text(options: Options, shared_text: Any) -> str:
    """Returns the first that is given of `regex`, `prefix`, `text` and the text of all suggesters."""
    for value in (options.get("regex"), options.get("prefix"), options.get("text"), shared_text):
        if value is not None:
            return as_text(value)
    raise SearchError(ILLEGAL_ARGUMENT, "The required text option is missing")


def _suggester(mapping: Mapping, name: str, text: str, options: Options) -> Suggester:
    if options.name not in ("term", "phrase", "completion"):
        raise unsupported(f"the suggester [{options.name}]")
    field = _read_field(mapping, options)
    field_analyzer = field.search_analyzer or field.analyzer or mapping.analysis.analyzer("keyword")
    analyzer = read_analyzer(mapping, options) or field_analyzer
    given = _Input(name, text, field, analyzer)
    if options.name == "term":
        return _term(given, options)
    if options.name == "phrase":
        return _phrase(mapping, given, options)
    return _completion(given, options)


def _read_field(mapping: Mapping, options: Options) -> Field:
    name = options.text("field")
    if (field := mapping.field(name)) is None:
        raise SearchError(ILLEGAL_ARGUMENT, f"no mapping found for field [{name}]")
    return field


def _read_size(options: Options, key: str = "size", default: int = _DEFAULT_SIZE) -> int:
    return options.integer(key, default, 1, RESULTS_MAX)


def _spelling(field: Field, options: Options, size: int) -> Spelling:
    if field.type not in STRING_TYPES:
        raise unsupported(f"a spelling suggestion from the field [{field.name}] of type [{field.type}]")
    options.choice("string_distance", ("internal",), "internal")
    options.integer("max_inspections", 5, 1)  # All candidates are inspected.
    return Spelling(
        key=field.key,
        size=size,
        suggest_mode=options.choice("suggest_mode", ("missing", "popular", "always"), "missing"),
        sort=options.choice("sort", ("score", "frequency"), "score"),
        max_edits=options.integer("max_edits", 2, 1, 2),
        prefix_length=options.integer("prefix_length", 1),
        min_word_length=options.integer("min_word_length", 4, 1),
        accuracy=options.number("accuracy", 0.5, 0, 1),
        min_doc_freq=options.number("min_doc_freq", 0),
        max_term_freq=options.number("max_term_freq", 0.01),
    )


def _term(given: _Input, options: Options) -> Suggester:
    size = _read_size(options)
    shard_size = max(size, _read_size(options, "shard_size", size))
    tokens = given.analyzer.tokens(given.text)
    words = [(token.term, token.start, token.end - token.start) for token in tokens]
    return TermSuggester(given.name, size, words, _spelling(given.field, options, shard_size))


def _phrase(mapping: Mapping, given: _Input, options: Options) -> Suggester:
    if options.get("collate") is not None:
        raise unsupported("[collate], which requires a Mustache template,")
    generators = [_generator(mapping, body) for body in as_list(options.get("direct_generator"))]
    default_generator = _spelling(given.field, Options("direct_generator", {}), _DEFAULT_SIZE)
    words, shingle_size = _words_and_shingle_size(given.analyzer.tokens(given.text))
    options.choice("force_unigrams", ("true",), "true")
    is_too_long = len(words) >= options.integer("token_limit", 10, 1)
    errors = options.number("max_errors", 0.5, _ABOVE_ZERO)
    if errors < 1:  # It is a fraction of the words, which is rounded to the nearest number.
        errors = errors * len(words) + 0.5
    model = _read_smoothing_model(options)
    highlight = Options("highlight", options.object("highlight"))
    size = _read_size(options)
    suggester = PhraseSuggester(
        name=given.name,
        size=size,
        text=given.text,
        field=given.field.name,
        words=[] if is_too_long else words,
        generators=generators or [default_generator],
        shard_size=max(size, _read_size(options, "shard_size")),
        gram_size=min(_TRIGRAM, options.integer("gram_size", shingle_size, 1)),
        errors_max=max(1, int(errors)),
        confidence=options.number("confidence", 1),
        real_word_error_likelihood=options.number("real_word_error_likelihood", 0.95, _ABOVE_ZERO, 1),
        separator=options.text("separator", " ")[:TAG_LENGTH_MAX],
        discount=model.number("discount", 0.4, _ABOVE_ZERO, 1),
        alpha=model.number("alpha", 0.5, _ABOVE_ZERO) if model.name == "laplace" else None,
        tags=_read_tags(highlight),
    )
    model.finish()
    highlight.finish()
    return suggester


def _generator(mapping: Mapping, body: Any) -> Spelling:
    options = Options("direct_generator", body)
    field = _read_field(mapping, options)
    spelling = _spelling(field, options, _read_size(options))
    options.finish()
    return spelling


def _words_and_shingle_size(tokens: list[Token]) -> tuple[list[str], int]:
    """Returns the single words among the tokens of a text, and the number of words in its longest shingle."""
    tokens_by_position: dict[int, list[Token]] = {}
    for token in tokens:
        tokens_by_position.setdefault(token.position, []).append(token)
    # A shingle starts at the position of its first word, and ends with a later word.
    words = []
    shingle_size = 1
    for alternatives in tokens_by_position.values():
        shortest = min(alternatives, key=lambda token: token.end)
        words.append(shortest.term)
        ends = {token.end for token in alternatives}
        shingle_size = max(shingle_size, len(ends))
    return words, shingle_size


def _read_smoothing_model(options: Options) -> Options:
    smoothing = Options("smoothing", options.get("smoothing", {"stupid_backoff": {}}))
    name, parameters = smoothing.only_entry()
    model = Options(name, parameters)
    if name not in ("stupid_backoff", "laplace"):
        raise unsupported(f"the smoothing model [{name}]")
    return model


def _read_tags(highlight: Options) -> tuple[str, str] | None:
    if not highlight.unread:
        return None
    pre_tag = highlight.text("pre_tag")
    post_tag = highlight.text("post_tag")
    return pre_tag[:TAG_LENGTH_MAX], post_tag[:TAG_LENGTH_MAX]


def _completion(given: _Input, options: Options) -> Suggester:
    completion = given.field.completion
    if completion is None:
        raise SearchError(ILLEGAL_ARGUMENT, f"Field [{given.field.name}] is not a completion suggest field")
    options.integer("shard_size", 1, 1)  # The best options of each shard determine the best of all.
    forms = completion.analyzed(given.analyzer, given.text)
    return CompletionSuggester(
        name=given.name,
        size=_read_size(options),
        text=given.text,
        key=given.field.key,
        prefixes=[form for form in forms if form and END_OF_FORM not in form],
        fuzziness=_fuzziness(options.get("fuzzy", False)),
        contexts=compile_contexts(completion, options.object("contexts")),
        skip_duplicates=options.flag("skip_duplicates"),
    )


def _fuzziness(body: Any) -> Fuzziness | None:
    if body is False:
        return None
    options = Options("fuzzy", {} if body is True else body)
    edits = options.choice("fuzziness", ("0", "1", "2", "auto"), "1")
    fuzziness = Fuzziness(
        edits=1 if edits == "auto" else int(edits),  # OpenSearch resolves `AUTO` without the text.
        transpositions=options.flag("transpositions", True),
        min_length=options.integer("min_length", 3),
        prefix_length=options.integer("prefix_length", 1),
    )
    options.finish("unicode_aware", "max_determinized_states")
    return fuzziness


def _with_pattern(suggester: Suggester, options: Options) -> Suggester:
    """Returns a completion suggester that reads its text as a regular expression for the start of an input."""
    if not isinstance(suggester, CompletionSuggester) or suggester.fuzziness is not None:
        raise unsupported("[regex] in another suggester than a completion without [fuzzy]")
    regex_options = Options("regex", options.object("regex"))
    flags = parse_flags(regex_options.text("flags", "ALL"))
    regex_options.finish("max_determinized_states")
    text = suggester.text
    compile_regexp("", text, flags)  # The parentheses below would balance a pattern such as `a)(b`.
    pattern = compile_regexp("", f"({text}).*", flags)
    return replace(suggester, prefixes=[_literal_prefix(text)], pattern=pattern)


def _literal_prefix(expression: str) -> str:
    """Returns a text with which every match of a regular expression starts."""
    if "|" in expression:
        return ""
    letters = "".join(takewhile(str.isalnum, expression))
    return letters[:-1]  # The last one can have a quantifier.
