"""The filters `word_delimiter` and `word_delimiter_graph`, which split terms such as `Wi-Fi` and `PowerShot500`."""

import unicodedata
from collections.abc import Iterable, Iterator
from itertools import groupby, product
from typing import NamedTuple

from services.search.mapping.char_filters import parse_rules, unescape
from services.search.mapping.tokenizers import Token
from services.search.options import Options

_DELIMITER = 0
_LOWER = 1
_UPPER = 2
_ALPHA = 3
_DIGIT = 4
_TYPES = {
    "SUBWORD_DELIM": _DELIMITER, "LOWER": _LOWER, "UPPER": _UPPER, "ALPHA": _ALPHA, "DIGIT": _DIGIT,
    "ALPHANUM": _ALPHA | _DIGIT,
}  # fmt: skip
_CATEGORIES = {"Ll": _LOWER, "Lu": _UPPER, "L": _ALPHA, "M": _ALPHA, "N": _DIGIT}


class _Part(NamedTuple):
    """An output term, with its offsets in the input term and its first and following position relative to it."""

    term: str
    start: int
    end: int
    position: int
    next_position: int


class WordDelimiter:
    """A filter that yields the parts of each term, and optionally their concatenations and the term itself."""

    def __init__(self, options: Options, is_graph: bool) -> None:
        self.is_graph = is_graph
        self._generates = options.flag("generate_number_parts", True), options.flag("generate_word_parts", True)
        self._catenates = options.flag("catenate_numbers"), options.flag("catenate_words")
        self._catenates_all = options.flag("catenate_all")
        self._preserves = options.flag("preserve_original")
        self._splits_case = options.flag("split_on_case_change", True)
        self._splits_numbers = options.flag("split_on_numerics", True)
        self._stems_possessive = options.flag("stem_english_possessive", True)
        self._adjusts_offsets = options.flag("adjust_offsets", True)
        self._ignores_keywords = options.flag("ignore_keywords")
        self._protected = frozenset(options.texts("protected_words"))
        self._types = {}
        for character, name in parse_rules(options, "type_table"):
            if name not in _TYPES or len(unescape(character)) != 1:
                raise options.error(f"has the invalid rule [{character} => {name}]")
            self._types[unescape(character)] = _TYPES[name]

    def _type(self, character: str) -> int:
        if character in self._types:
            return self._types[character]
        if character > "\uffff":  # Lucene sees two surrogates.
            return _ALPHA | _DIGIT
        category = unicodedata.category(character)
        return _CATEGORIES.get(category) or _CATEGORIES.get(category[0], _DELIMITER)

    def _is_break(self, last: int, own: int) -> bool:
        if last & own:
            return False
        if last & _ALPHA and own & _ALPHA:
            return self._splits_case and not last & _UPPER
        return self._splits_numbers

    def _words(self, term: str) -> Iterator[tuple[int, int, bool]]:
        """Yields the start and end of each part, and whether it starts with a letter."""
        types = [*map(self._type, term), _DELIMITER]
        at = 0
        while at < len(term):
            start, at = at, at + 1
            if types[start]:
                while types[at] and not self._is_break(types[at - 1], types[at]):
                    at += 1
                yield start, at, bool(types[start] & _ALPHA)
                if self._stems_possessive and term[at : at + 2] in ("'s", "'S") and types[at - 1] & _ALPHA:
                    at += 0 if types[at + 2] else 2

    def _parts(self, term: str, words: list[tuple[int, int, bool]]) -> list[_Part]:
        def joined(own: list[tuple[int, int, bool]], first: int, following: int) -> _Part:
            return _Part("".join(term[start:end] for start, end, _ in own), own[0][0], own[-1][1], first, following)

        if len(words) == 1:
            return [joined(words, 0, 1)]
        parts = []
        position = 0
        longest = 0
        for is_alpha, group in groupby(words, lambda word: word[2]):
            own = list(group)
            first = position
            if self._generates[is_alpha]:
                parts += [joined([word], at, at + 1) for at, word in enumerate(own, first)]
                position += len(own)
            if self._catenates[is_alpha] and (len(own) > 1 or not self._generates[is_alpha]):
                parts.append(joined(own, first, position := max(position, first + 1)))
                longest = len(own)
        if self._catenates_all and longest < len(words):
            parts.append(joined(words, 0, max(position, 1)))
        return sorted(parts, key=lambda part: (part.start, -part.end * self.is_graph))

    def _split(self, token: Token) -> list[Token]:
        """Returns the tokens that replace one token, with positions relative to it."""
        term = token.term
        if term in self._protected or (token.is_keyword and self._ignores_keywords):
            return [token._replace(position=0)]
        words = list(self._words(term))
        if len(words) == 1 and words[0][:2] == (0, len(term)):
            return [token._replace(position=0)]
        parts = self._parts(term, words) if words else []
        if self._preserves:
            parts.insert(0, _Part(term, 0, len(term), 0, max((part.next_position for part in parts), default=1)))
        has_offsets = self._adjusts_offsets and token.end - token.start == len(term)
        return [
            Token(
                part.term,
                part.position,
                token.start + part.start if has_offsets else token.start,
                token.start + part.end if has_offsets else token.end,
                token.type,
                part.next_position - part.position if self.is_graph else 1,
                token.is_keyword,
            )
            for part in parts
        ]

    def __call__(self, tokens: Iterable[Token]) -> Iterator[Token]:
        return self._place((token, self._split(token)) for token in tokens)

    def paths(self, tokens: Iterable[Token]) -> Iterator[Iterable[Token]]:
        """Yields one stream for each way to read the terms: by their parts, or by a token that spans several."""
        if not self.is_graph:
            return iter([self(tokens)])
        splits = [(token, self._split(token)) for token in tokens]
        choices = ([None, *(part for part in parts if part.length > 1)] for _, parts in splits)
        # The streams are lazy, so that the caller can reject too many of them before any is built.
        return (
            self._place((token, _route(parts, each)) for (token, parts), each in zip(splits, chosen, strict=True))
            for chosen in product(*choices)
        )

    def _place(self, replacements: Iterable[tuple[Token, list[Token]]]) -> Iterator[Token]:
        shift = last = 0
        for token, parts in replacements:
            for part in parts:
                yield part._replace(position=(last := max(last, token.position + shift + part.position)))
            if parts:
                shift += max(part.position for part in parts)
            elif not self.is_graph and token.position + shift:
                shift -= 1


def _route(parts: list[Token], spanning: Token | None) -> list[Token]:
    """Returns the single parts. The token `spanning`, if any, replaces those that it spans."""
    single = [part for part in parts if part.length == 1]
    if spanning is None:
        return single
    following = (part for part in single if part.position >= spanning.position + spanning.length)
    return [
        *(part for part in single if part.position < spanning.position),
        spanning,
        *(part._replace(position=part.position - spanning.length + 1) for part in following),
    ]
