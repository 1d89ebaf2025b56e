"""The `_analyze` API."""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.analysis import POSITION_GAP, Analyzer
from services.search.mapping.analyzer_output import AnalyzerOutput
from services.search.mapping.gram_filters import SCRIPT_TYPES
from services.search.mapping.limits import new_expanded_size
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.mapping.tokenizers import WORD
from services.search.options import Options

_TOKEN_BYTES = 400
"""The memory of one token of the response, without its term."""


def analyze(mapping: Mapping, body: Any) -> dict[str, Any]:
    """Returns the response to an `_analyze` request. Pass an empty mapping for a request without an index."""
    options = Options("_analyze", body, ILLEGAL_ARGUMENT)
    texts = options.texts("text")
    if not texts:
        raise options.error("requires [text]")
    analyzer = _choose_analyzer(mapping, options)
    options.choice("explain", ("false",), "false")
    options.finish()
    count_max = setting_limit(mapping.settings, "analyze.max_token_count")
    size = new_expanded_size("tokens")
    tokens: list[dict[str, Any]] = []
    with AnalyzerOutput():
        for token in _describe_tokens(analyzer, texts):
            if len(tokens) == count_max:
                raise SearchError(ILLEGAL_ARGUMENT, f"_analyze produces more than {count_max} tokens")
            size.add(_TOKEN_BYTES + len(token["token"]))
            tokens.append(token)
    return {"tokens": tokens}


def _choose_analyzer(mapping: Mapping, options: Options) -> Analyzer:
    analysis = mapping.analysis
    custom = {}
    for key in ("tokenizer", "filter", "char_filter"):
        value = options.get(key, [])
        if value != []:  # Jest sends empty lists.
            custom[key] = value
    if custom:
        return analysis.build({"tokenizer": "keyword"} | custom)
    if name := options.text("normalizer", ""):
        return analysis.normalizer(name)
    if field := mapping.field(options.text("field", "")):
        return field.analyzer or analysis.analyzer("keyword")
    return analysis.analyzer(options.text("analyzer", "default"))


def _describe_tokens(analyzer: Analyzer, texts: list[str]) -> Iterator[dict[str, Any]]:
    """Yields the tokens of the response. The offsets and positions of a text continue those of the previous one."""
    first_offset = 0
    first_position = 0
    for text in texts:
        # Offsets count UTF-16 code units, of which these characters have two.
        wide_offsets = [offset for offset, character in enumerate(text) if character > "\uffff"]
        tokens = analyzer.tokens(text)
        for token in until_deadline(tokens):
            token_type = _word_type(text[token.start : token.end]) if token.type == WORD else token.type
            description = {
                "token": token.term,
                "start_offset": first_offset + token.start + bisect_left(wide_offsets, token.start),
                "end_offset": first_offset + token.end + bisect_left(wide_offsets, token.end),
                "type": token_type,
                "position": first_position + token.position,
            }
            if token.length > 1:
                description["positionLength"] = token.length
            yield description
        first_offset += len(text) + len(wide_offsets) + 1
        if tokens:
            first_position += tokens[-1].position + 1 + POSITION_GAP


def _word_type(word: str) -> str:
    """Returns the type that OpenSearch's standard tokenizer gives to a word."""
    if any(map(str.isalpha, word)):
        for name, script in SCRIPT_TYPES.items():
            if script.fullmatch(word):
                return name
        return WORD
    if any(map(str.isdecimal, word)):
        return "<NUM>"
    return WORD if word.isascii() else "<EMOJI>"
