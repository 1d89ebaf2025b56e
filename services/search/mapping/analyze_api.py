"""The `_analyze` API."""

from bisect import bisect_left
from typing import Any

from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.analysis import POSITION_GAP
from services.search.mapping.gram_filters import SCRIPT_TYPES
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.mapping.tokenizers import WORD
from services.search.options import Options

TOKENS_MAX = 100_000
_TYPED_LENGTH_MAX = 64
TEXT_LENGTH_MAX = 100_000


def _word_type(word: str) -> str:
    if any(map(str.isalpha, word)):
        return next((name for name, characters in SCRIPT_TYPES.items() if characters.fullmatch(word)), WORD)
    return "<NUM>" if any(map(str.isdecimal, word)) else WORD if word.isascii() else "<EMOJI>"


def analyze(mapping: Mapping, body: Any) -> dict[str, Any]:
    """Returns the response to an `_analyze` request. Pass an empty mapping for a request without an index."""
    options = Options("_analyze", body, ILLEGAL_ARGUMENT)
    texts = options.texts("text")
    analysis = mapping.analysis
    if not texts or sum(len(text) + 1 for text in texts) > TEXT_LENGTH_MAX:
        raise options.error(f"requires [text] with at most {TEXT_LENGTH_MAX} characters")
    components = {key: options.get(key, []) for key in ("tokenizer", "filter", "char_filter")}
    if custom := {key: value for key, value in components.items() if value != []}:  # Jest sends empty lists.
        analyzer = analysis.build({"tokenizer": "keyword"} | custom)
    elif name := options.text("normalizer", ""):
        analyzer = analysis.normalizer(name)
    elif field := mapping.field(options.text("field", "")):
        analyzer = field.analyzer or analysis.analyzer("keyword")
    else:
        analyzer = analysis.analyzer(options.text("analyzer", "default"))
    options.choice("explain", ("false",), "false")
    options.finish()
    tokens: list[dict[str, Any]] = []
    offset = first = 0
    limit = min(setting_limit(mapping.settings, "analyze.max_token_count"), TOKENS_MAX)
    for text in texts:
        wide = [at for at, character in enumerate(text) if character > "\uffff"]  # Offsets count UTF-16 code units.
        for token in analyzer.tokens(text):
            if len(tokens) == limit:
                raise SearchError(ILLEGAL_ARGUMENT, f"_analyze produces more than {limit} tokens")
            start, end = (offset + at + bisect_left(wide, at) for at in (token.start, token.end))
            kind = _word_type(text[token.start : token.end][:_TYPED_LENGTH_MAX]) if token.type == WORD else token.type
            own = {"start_offset": start, "end_offset": end, "type": kind, "position": first + token.position}
            tokens.append({"token": token.term, **own} | ({"positionLength": token.length} if token.length > 1 else {}))
        offset += len(text) + len(wide) + 1
        first = tokens[-1]["position"] + 1 + POSITION_GAP if tokens else 0
    return {"tokens": tokens}
