"""The type `completion`.

Each input is indexed as one keyword: its analyzed form, a NUL, and the JSON of its `Suggestion`. A prefix query with
`Completion.analyzed(prefix)` thus finds the documents, and `decode_suggestion` reads the keywords in `Stored.values`.
"""

from dataclasses import dataclass
from itertools import islice, product
from typing import Any

import msgspec

from services.search.errors import MAPPER_PARSING
from services.search.mapping.analysis import Analyzer
from services.search.mapping.geo import GEOHASH_LENGTH_MAX, geohash, is_coordinate_array, parse_point
from services.search.options import Options, as_list, as_text

SEPARATOR = "\x1f"
"""The character between two terms of an analyzed form."""
HOLE = "\x1e"
"""The character in place of a removed term."""
CONTEXTS_MAX = 10
FORMS_MAX = 64
"""The analyzed forms of one input that are indexed. Each synonym adds a form."""
_RESERVED = ("\0", SEPARATOR, HOLE)
_WEIGHTS = range(2**31)
_METERS = {"km": 1000.0, "mi": 1609.344, "cm": 0.01, "mm": 0.001, "yd": 0.9144, "ft": 0.3048, "m": 1.0}
_WORLD_DIAGONAL_METERS = 44_775_000
_CELL_DIVISOR = 2**2.5
"""The factor by which a cell's diagonal shrinks with each character of a geohash, which has five bits for two axes."""


class Suggestion(msgspec.Struct, array_like=True):
    """One input. `contexts` has the categories, or the geohashes at the mapped precision, of each context."""

    text: str
    weight: int = 1
    contexts: dict[str, list[str]] = {}


_decode = msgspec.json.Decoder(Suggestion).decode


def decode_suggestion(keyword: str) -> tuple[str, Suggestion]:
    """Returns the analyzed form and the input of an indexed keyword."""
    analyzed, _, encoded = keyword.rpartition("\0")
    return analyzed, _decode(encoded)


@dataclass(frozen=True, slots=True)
class Context:
    """A context of the type `category` or `geo`. `path` names a field that supplies values, or is empty."""

    type: str
    path: str
    precision: int

    def values(self, value: Any) -> list[str]:
        """Returns the indexed form of the values that an input gives for this context. Raises ValueError."""
        if self.type == "category":
            categories = as_list(value)
            if any(category is None or isinstance(category, dict | list) for category in categories):
                raise ValueError("contexts must be a string, number or boolean or a list of them")
            return [as_text(category) for category in categories]
        points = [value] if is_coordinate_array(value) else as_list(value)
        return [geohash(*parse_point(point), self.precision) for point in points]

    def path_values(self, values: list[Any]) -> set[str]:
        """Returns the indexed form of the parsed values of the field `path`. It skips those of another type."""
        if self.type == "category":
            return {value for value in values if type(value) is str}
        points = [value for value in values if type(value) is tuple and type(value[0]) is float]
        return {geohash(latitude, longitude, self.precision) for latitude, longitude in points}


def _parse_weight(value: Any) -> int:
    text = str(value)
    is_short_number = text.isdecimal() and len(text) <= len(str(_WEIGHTS.stop))
    if not is_short_number or int(text) not in _WEIGHTS:
        raise ValueError(f"weight must be an integer in the interval [0..{_WEIGHTS[-1]}], but was [{text}]")
    return int(text)


def _parse_inputs(value: Any) -> list[str]:
    texts = as_list(value)
    if not all(isinstance(text, str) for text in texts):
        raise ValueError("input must be a string or an array of strings")
    for reserved in _RESERVED:
        if any(reserved in text for text in texts):
            raise ValueError("input contains a reserved control character")
    return texts


@dataclass(frozen=True, slots=True)
class Completion:
    """The parameters of a completion field."""

    contexts: dict[str, Context]
    preserve_separators: bool
    preserve_position_increments: bool
    max_input_length: int

    def analyzed(self, analyzer: Analyzer, text: str) -> list[str]:
        """Returns the analyzed forms of an input or a prefix: one for each choice among the terms at a position."""
        separator = SEPARATOR if self.preserve_separators else ""
        forms = []
        for path in analyzer.paths(text):
            combinations = product(*self._choices(path))
            forms += [separator.join(terms) for terms in islice(combinations, FORMS_MAX)]
        distinct = list(dict.fromkeys(forms))
        return distinct[:FORMS_MAX]

    def _choices(self, path: list[tuple[str, int]]) -> list[list[str]]:
        """Returns the terms at each position."""
        by_position: dict[int, list[str]] = {}
        for term, position in path:
            by_position.setdefault(position, []).append(term)
        has_holes = self.preserve_position_increments and self.preserve_separators
        if not has_holes:
            return list(by_position.values())
        position_count = max(by_position, default=-1) + 1
        return [by_position.get(position, [HOLE]) for position in range(position_count)]

    def parse(self, value: Any) -> list[Suggestion]:
        """Returns the inputs of a string or an object with `input`, `weight` and `contexts`. Raises ValueError."""
        if isinstance(value, str):
            value = {"input": value}
        if not isinstance(value, dict):
            raise ValueError("expected text or object")
        if unknown := value.keys() - {"input", "weight", "contexts"}:
            raise ValueError(f"unknown field name [{min(unknown)}], must be one of [input, weight, contexts]")
        weight = _parse_weight(value.get("weight", 1))
        given = value.get("contexts", {})
        if not isinstance(given, dict) or given.keys() - self.contexts.keys():
            raise ValueError(f"contexts must be an object with the names [{', '.join(self.contexts)}]")
        contexts = {name: self.contexts[name].values(values) for name, values in given.items()}
        return [Suggestion(text, weight, contexts) for text in _parse_inputs(value.get("input"))]

    def path_contexts(self, fields: dict[str, list[Any]]) -> dict[str, set[str]]:
        """Returns the contexts that all inputs share. `fields` has the parsed values of the document."""
        return {name: context.path_values(fields.get(context.path, [])) for name, context in self.contexts.items()}

    def keywords(self, analyzer: Analyzer, suggestion: Suggestion, shared: dict[str, set[str]]) -> list[str]:
        """Returns the indexed keywords of an input. `shared` is the result of `path_contexts`."""
        contexts = {}
        for name, shared_values in shared.items():
            if values := shared_values.union(suggestion.contexts.get(name, ())):
                contexts[name] = sorted(values)
        if self.contexts and not contexts:
            raise ValueError("Contexts are mandatory in context enabled completion field")
        text = suggestion.text[: self.max_input_length]
        if not text.strip():
            return []
        encoded = msgspec.json.encode(Suggestion(text, suggestion.weight, contexts)).decode()
        return [f"{form}\0{encoded}" for form in self.analyzed(analyzer, text)]


def _parse_meters(distance: str) -> float:
    for unit, meters in _METERS.items():
        if distance.endswith(unit):
            return float(distance.removesuffix(unit)) * meters
    return float(distance)


def geohash_length(precision: Any) -> int:
    """Returns the length of a geohash, given that length or a distance such as `5km`. Raises ValueError."""
    text = str(precision)
    if text.isdecimal():
        if not 1 <= int(text) <= GEOHASH_LENGTH_MAX:
            raise ValueError(f"precision must be between 1 and {GEOHASH_LENGTH_MAX}")
        return int(text)
    meters = _parse_meters(text)
    for length in range(1, GEOHASH_LENGTH_MAX):
        if _WORLD_DIAGONAL_METERS / _CELL_DIVISOR**length <= meters:
            return length
    return GEOHASH_LENGTH_MAX


def _parse_context(options: Options) -> Context:
    try:
        precision = geohash_length(options.get("precision", 6))
    except ValueError as error:
        raise options.error(str(error)) from None
    kind = options.choice("type", ("category", "geo"), "")
    return Context(kind, options.text("path", ""), precision)


def build_completion(options: Options) -> Completion:
    """Reads the parameters of a completion field."""
    contexts = {}
    for definition in as_list(options.get("contexts")):
        context_options = Options("contexts", definition, MAPPER_PARSING)
        context = _parse_context(context_options)
        contexts[context_options.text("name")] = context
        context_options.finish()
    if len(contexts) > CONTEXTS_MAX:
        raise options.error(f"has more than {CONTEXTS_MAX} contexts")
    return Completion(
        contexts,
        preserve_separators=options.flag("preserve_separators", True),
        preserve_position_increments=options.flag("preserve_position_increments", True),
        max_input_length=options.integer("max_input_length", 50, lowest=1),
    )
