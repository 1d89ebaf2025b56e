"""Word segmentation by the rules of Unicode's annex 29, with the additions of OpenSearch's `standard` tokenizer.

Indexes use the faster `WORD_PATTERN`. A deletion uses this module to find the texts for which the two differ.
"""

from collections.abc import Iterator
from functools import cache

import tantivy

from services.search.mapping.tokenizers import WORD, Token

COST_MAX = 512**2
"""Limits the sum of the squared lengths of a text's runs of connectors and marks, and so the time of `segment`."""
_CONNECTORS = r"[\p{WB=ExtendNumLet}\p{WB=Format}\p{WB=Extend}\p{WB=ZWJ}]+"
_MARKS = r"[\p{WB=Format}\p{WB=Extend}\p{WB=ZWJ}]*"
_UNSPACED_SCRIPTS = r"\p{Thai}\p{Lao}\p{Myanmar}\p{Khmer}\p{Tai_Le}\p{New_Tai_Lue}\p{Tai_Tham}\p{Tai_Viet}\p{Ahom}"
_LETTER, _HEBREW, _DIGIT, _KATAKANA, _CONNECTOR, _BETWEEN_LETTERS, _BETWEEN_DIGITS, _IDEOGRAPH, _UNSPACED = (
    f"(?:[{members}]{_MARKS})"
    for members in (
        r"\p{WB=ALetter}\p{WB=Hebrew_Letter}",
        r"\p{WB=Hebrew_Letter}",
        r"\p{WB=Numeric}",
        r"\p{WB=Katakana}",
        r"\p{WB=ExtendNumLet}",
        r"\p{WB=MidLetter}\p{WB=MidNumLet}'",
        r"\p{WB=MidNum}\p{WB=MidNumLet}'",
        r"\p{Han}\p{Hiragana}",
        rf"[{_UNSPACED_SCRIPTS}]&&[\p{{L}}\p{{M}}]",
    )
)
_RUN = (
    f"(?:{_KATAKANA}+|(?:{_HEBREW}(?:\"{_MARKS}{_HEBREW}|'{_MARKS})|{_DIGIT}(?:{_BETWEEN_DIGITS}{_DIGIT})*"
    f"|{_LETTER}(?:{_BETWEEN_LETTERS}{_LETTER})*)+)"
)
_JOINER = r"\x{200d}"
_EMOJI_MARKS = r"[\p{WB=Format}\p{WB=Extend}\p{WB=ZWJ}--[\x{fe0e}\x{fe0f}]]*"
_EMOJI = (
    rf"{_JOINER}*(?:\p{{Extended_Pictographic}}|\p{{Emoji_Modifier}})"
    rf"(?:{_EMOJI_MARKS}(?:\x{{fe0f}}{_JOINER}*)?{_JOINER}\p{{Extended_Pictographic}})*{_EMOJI_MARKS}\x{{fe0f}}?"
    rf"|(?:\p{{Regional_Indicator}}{_MARKS}){{2}}|[#*]{_EMOJI_MARKS}\x{{fe0f}}?\x{{20e3}}{_EMOJI_MARKS}"
)
_PATTERN = f"{_CONNECTOR}*{_RUN}(?:{_CONNECTOR}+{_RUN})*{_CONNECTOR}*|{_EMOJI}|{_IDEOGRAPH}|{_UNSPACED}+"


@cache
def _tokenizer(pattern: str) -> tantivy.TextAnalyzer:
    return tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.regex(pattern)).build()


def contains(pattern: str, text: str) -> bool:
    """Returns whether a text contains a match of a pattern in the syntax of Rust's `regex` crate."""
    return bool(_tokenizer(pattern).analyze(text))


def is_costly(text: str) -> bool:
    """Returns whether a text exceeds `COST_MAX`."""
    return sum(len(each) ** 2 for each in _tokenizer(_CONNECTORS).analyze(text)) > COST_MAX


def segment(text: str) -> Iterator[Token]:
    """Yields the words of a text. The time can be quadratic in its longest run of connectors and marks."""
    end, analyze = 0, _tokenizer(_PATTERN).analyze
    # Unlike `chain` and `map`, a generator releases the GIL between parts that have no words.
    for position, term in enumerate(word for part in text.split(" ") for word in analyze(part)):
        start = text.find(term, end)
        yield Token(term, position, start, end := start + len(term), WORD)
