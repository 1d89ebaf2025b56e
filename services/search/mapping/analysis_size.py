"""Estimates the memory of an index's analyzers, each of which builds its own copy of the components that it names."""

from typing import Any

import msgspec

from services.search.errors import unsupported
from services.search.mapping.synonyms import ANALYZED_CHARACTERS_MIN, ANALYZED_GROWTH_MAX, SYNONYMS_MAX
from services.search.options import as_list
from services.search.result_size import decoded_size

ANALYSIS_BYTES_MAX = 256 << 20
_COMPONENT_BYTES = 2000
_WORD_LIST_BYTES = 50_000
"""The memory of a predefined list such as `_german_`."""


def analysis_bytes(section: Any) -> int:
    """Returns the estimate for the setting `analysis`, which need not be valid."""
    components = ("tokenizer", "filter", "char_filter")
    sizes = {(kind, name): _size(each) for kind in components for name, each in _object(section, kind).items()}
    total = 0
    for analyzer in (*_object(section, "analyzer").values(), *_object(section, "normalizer").values()):
        total += _size(analyzer)
        if isinstance(analyzer, dict):
            for kind in components:
                total += sum(sizes.get((kind, str(name)), _COMPONENT_BYTES) for name in as_list(analyzer.get(kind)))
    return total


def check_analysis_size(estimated_bytes: int) -> None:
    """Raises SearchError if new analyzers are too large."""
    if estimated_bytes > ANALYSIS_BYTES_MAX:
        raise unsupported(f"an index whose analyzers take more than an estimated {ANALYSIS_BYTES_MAX >> 20} MiB")


def _object(parent: Any, key: str) -> dict[str, Any]:
    return value if isinstance(parent, dict) and isinstance(value := parent.get(key), dict) else {}


def _size(definition: Any) -> int:
    encoded = msgspec.json.encode(definition)
    size = _COMPONENT_BYTES + decoded_size(encoded)
    if rules := as_list(definition.get("synonyms")) if isinstance(definition, dict) else ():
        pairs = sum((str(rule).count(",") + 1) ** 2 for rule in rules)
        size += ANALYZED_CHARACTERS_MIN + ANALYZED_GROWTH_MAX * len(encoded) + 8 * min(pairs, SYNONYMS_MAX)
    return size + _WORD_LIST_BYTES * min(encoded.count(b'_"'), 50)
