"""The `_analyze` API."""

from typing import Any

from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.analysis import POSITION_GAP
from services.search.mapping.mapping import Mapping
from services.search.options import Options

TOKENS_MAX = 10_000
TEXT_LENGTH_MAX = 100_000


def analyze(mapping: Mapping, body: Any) -> dict[str, Any]:
    """Returns the response to an `_analyze` request. Pass an empty mapping for a request without an index."""
    options = Options("_analyze", body, ILLEGAL_ARGUMENT)
    texts, analysis = options.texts("text"), mapping.analysis
    if not texts or sum(len(text) + 1 for text in texts) > TEXT_LENGTH_MAX:
        raise options.error(f"requires [text] with at most {TEXT_LENGTH_MAX} characters")
    if custom := {key: options.get(key) for key in ("tokenizer", "filter", "char_filter") if key in options.unread}:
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
    for text in texts:
        for term, position, start, end in analyzer.tokens(text):
            if len(tokens) == TOKENS_MAX:
                raise SearchError(ILLEGAL_ARGUMENT, f"_analyze produces more than {TOKENS_MAX} tokens")
            kind = "<ALPHANUM>" if any(map(str.isalpha, term)) else "<NUM>"
            offsets = {"start_offset": offset + start, "end_offset": offset + end}
            tokens.append({"token": term, **offsets, "type": kind, "position": first + position})
        offset += len(text) + 1
        first = tokens[-1]["position"] + 1 + POSITION_GAP if tokens else 0
    return {"tokens": tokens}
