"""The filters `word_delimiter` and `word_delimiter_graph`, which split terms such as `Wi-Fi` and `PowerShot500`."""

import string
import unicodedata
from collections.abc import Iterable, Iterator
from itertools import groupby, product
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from services.search.mapping.char_filters import parse_rules, unescape
from services.search.mapping.tokenizers import Token
from services.search.options import Options

# The type of a character is a set of these bits. They are plain integers, because each character needs several tests.
_DELIMITER = 0
_LOWER = 1
_UPPER = 2
_DIGIT = 4
_ALPHA = _LOWER | _UPPER
_TYPES = {
    "SUBWORD_DELIM": _DELIMITER,
    "LOWER": _LOWER,
    "UPPER": _UPPER,
    "ALPHA": _ALPHA,
    "DIGIT": _DIGIT,
    "ALPHANUM": _ALPHA | _DIGIT,
}
_CATEGORIES = {"Ll": _LOWER, "Lu": _UPPER, "L": _ALPHA, "M": _ALPHA, "N": _DIGIT}
"""The types of Unicode's general categories and major classes."""


def _default_type(character: str) -> int:
    if character > "\uffff":  # Lucene sees two surrogates.
        return _ALPHA | _DIGIT
    category = unicodedata.category(character)
    if category in _CATEGORIES:
        return _CATEGORIES[category]
    return _CATEGORIES.get(category[0], _DELIMITER)


_ASCII_TYPES = {character: _default_type(character) for character in string.printable}


class _Subword(msgspec.Struct, frozen=True, gc=False):
    """The characters between two breaks of a term."""

    start: int
    end: int
    starts_with_letter: bool


class _Part(msgspec.Struct, frozen=True, gc=False):
    """An output term. Its offsets and positions are relative to the input term."""

    term: str
    start: int
    end: int
    position: int
    next_position: int
    """The first position after those that the part spans."""


def _join(term: str, subwords: list[_Subword], position: int, next_position: int) -> _Part:
    joined = "".join([term[subword.start : subword.end] for subword in subwords])
    return _Part(joined, subwords[0].start, subwords[-1].end, position, next_position)


class WordDelimiter:
    """A filter that yields the parts of each term, and optionally their concatenations and the term itself."""

    def __init__(self, options: Options, is_graph: bool) -> None:
        self.is_graph = is_graph
        self._generates_numbers = options.flag("generate_number_parts", True)
        self._generates_words = options.flag("generate_word_parts", True)
        self._catenates_numbers = options.flag("catenate_numbers")
        self._catenates_words = options.flag("catenate_words")
        self._catenates_all = options.flag("catenate_all")
        self._preserves_original = options.flag("preserve_original")
        self._splits_case = options.flag("split_on_case_change", True)
        self._splits_numbers = options.flag("split_on_numerics", True)
        self._stems_possessive = options.flag("stem_english_possessive", True)
        self._adjusts_offsets = options.flag("adjust_offsets", True)
        self._ignores_keywords = options.flag("ignore_keywords")
        self._protected = frozenset(options.texts("protected_words"))
        self._known_types = dict(_ASCII_TYPES)
        """The types of printable ASCII and of the characters in `type_table`."""
        for escaped, name in parse_rules(options, "type_table"):
            character = unescape(escaped)
            if name not in _TYPES or len(character) != 1:
                raise options.error(f"has the invalid rule [{escaped} => {name}]")
            self._known_types[character] = _TYPES[name]

    def __call__(self, tokens: Iterable[Token]) -> Iterator[Token]:
        return self._place((token, self._split(token)) for token in tokens)

    def paths(self, tokens: Iterable[Token]) -> Iterator[Iterable[Token]]:
        """Yields one stream for each way to read the terms: by their parts, or by a token that spans several."""
        if not self.is_graph:
            yield self(tokens)
            return
        splits = [(token, self._split(token)) for token in tokens]
        choices = []
        for _, parts in splits:
            spanning = [part for part in parts if part.length > 1]
            choices.append([None, *spanning])

        def routes(chosen: tuple[Token | None, ...]) -> Iterator[tuple[Token, list[Token]]]:
            for (token, parts), spanning in zip(splits, chosen, strict=True):
                yield token, _route(parts, spanning)

        # The streams are lazy, so that the caller can reject too many of them before any is built.
        for chosen in product(*choices):
            yield self._place(routes(chosen))

    def _place(self, replacements: Iterable[tuple[Token, list[Token]]]) -> Iterator[Token]:
        """Converts the relative positions of each token's parts to positions in the output, which never decrease."""
        shift = 0  # The positions that the earlier tokens have added or removed.
        position = 0
        for token, parts in replacements:
            base = token.position + shift
            for part in parts:
                position = max(position, base + part.position)
                yield replace(part, position=position)
            if parts:
                shift += max([part.position for part in parts])
            elif not self.is_graph and base != 0:  # A term of only delimiters leaves no gap.
                shift -= 1

    def _split(self, token: Token) -> list[Token]:
        """Returns the tokens that replace one token, with positions relative to it."""
        term = token.term
        if term in self._protected or (token.is_keyword and self._ignores_keywords):
            return [replace(token, position=0)]
        subwords = self._subwords(term)
        is_single_subword = len(subwords) == 1 and subwords[0].end - subwords[0].start == len(term)
        if is_single_subword:
            return [replace(token, position=0)]
        parts = self._parts(term, subwords)
        if self._preserves_original:
            next_position = max((part.next_position for part in parts), default=1)
            parts.insert(0, _Part(term, 0, len(term), 0, next_position))
        return [self._to_token(part, token) for part in parts]

    def _to_token(self, part: _Part, original: Token) -> Token:
        start = original.start
        end = original.end
        offsets_match_term = end - start == len(original.term)
        if self._adjusts_offsets and offsets_match_term:
            start = original.start + part.start
            end = original.start + part.end
        length = part.next_position - part.position if self.is_graph else 1
        return Token(part.term, part.position, start, end, original.type, length, original.is_keyword)

    def _is_break(self, previous: int, current: int) -> bool:
        """Returns whether a subword ends between characters of disjoint types, neither of which is a delimiter."""
        if previous & _ALPHA and current & _ALPHA:
            return self._splits_case and not previous & _UPPER
        return self._splits_numbers

    def _subwords(self, term: str) -> list[_Subword]:
        known = self._known_types
        types = [known[character] if character in known else _default_type(character) for character in term]
        types.append(_DELIMITER)  # This sentinel ends the last subword.
        subwords = []
        start = 0
        while start < len(term):
            if types[start] == _DELIMITER:
                start += 1
                continue
            end = start + 1
            while types[end] != _DELIMITER:
                shares_type = types[end - 1] & types[end]
                if not shares_type and self._is_break(types[end - 1], types[end]):
                    break
                end += 1
            subwords.append(_Subword(start, end, starts_with_letter=bool(types[start] & _ALPHA)))
            start = end
            if self._stems_possessive and term.startswith(("'s", "'S"), end):
                after_possessive = end + len("'s")
                if types[end - 1] & _ALPHA and types[after_possessive] == _DELIMITER:
                    start = after_possessive
        return subwords

    def _parts(self, term: str, subwords: list[_Subword]) -> list[_Part]:
        """Returns the subwords and their concatenations that the options select, in the order of their offsets."""
        if len(subwords) == 1:
            return [_join(term, subwords, 0, 1)]
        parts = []
        position = 0
        catenated_count = 0
        for is_word, group in groupby(subwords, attrgetter("starts_with_letter")):
            run = list(group)
            generates = self._generates_words if is_word else self._generates_numbers
            catenates = self._catenates_words if is_word else self._catenates_numbers
            run_position = position
            if generates:
                for subword in run:
                    parts.append(_join(term, [subword], position, position + 1))
                    position += 1
            is_already_generated = generates and len(run) == 1
            if catenates and not is_already_generated:
                position = max(position, run_position + 1)  # The run takes at least one position.
                parts.append(_join(term, run, run_position, position))
                catenated_count = len(run)
        is_already_catenated = catenated_count >= len(subwords)
        if self._catenates_all and not is_already_catenated:
            parts.append(_join(term, subwords, 0, max(position, 1)))
        if self.is_graph:  # Of the parts with one start, the longest is first.
            return sorted(parts, key=lambda part: (part.start, -part.end))
        return sorted(parts, key=attrgetter("start"))


def _route(parts: list[Token], spanning: Token | None) -> list[Token]:
    """Returns the single parts. The token `spanning`, if any, replaces those that it spans."""
    singles = [part for part in parts if part.length == 1]
    if spanning is None:
        return singles
    before = [part for part in singles if part.position < spanning.position]
    after = [part for part in singles if part.position >= spanning.position + spanning.length]
    saved_positions = spanning.length - 1
    moved = [replace(part, position=part.position - saved_positions) for part in after]
    return [*before, spanning, *moved]
