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
from services.search.mapping.geo import GEOHASH_LENGTH_MAX, geohash, parse_point
from services.search.options import Options, as_list, as_text

SEPARATOR = "\x1f"
HOLE = "\x1e"
"""The characters between two terms of an analyzed form, and in place of a removed term."""
CONTEXTS_MAX = 10
FORMS_MAX = 64
"""The limit on the analyzed forms of one input. Each synonym adds a form."""
_METERS = {"km": 1000.0, "mi": 1609.344, "cm": 0.01, "mm": 0.001, "yd": 0.9144, "ft": 0.3048, "m": 1.0}
_CELL_DIAGONAL_METERS = 44_775_000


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
        """Returns the indexed form of the values that a document gives for this context. Raises ValueError."""
        if self.type == "category":
            if any(each is None or isinstance(each, dict | list) for each in as_list(value)):
                raise ValueError("contexts must be a string, number or boolean or a list of them")
            return [as_text(each) for each in as_list(value)]
        points = [value] if isinstance(value, list) and value and type(value[0]) in (int, float) else as_list(value)
        return [geohash(*parse_point(each), self.precision) for each in points]


@dataclass(frozen=True, slots=True)
class Completion:
    """The parameters of a completion field."""

    contexts: dict[str, Context]
    preserve_separators: bool
    preserve_position_increments: bool
    max_input_length: int

    def analyzed(self, analyzer: Analyzer, text: str) -> list[str]:
        """Returns the analyzed forms of an input or a prefix: one for each choice among the terms at a position."""
        forms: list[str] = []
        for path in analyzer.paths(text):
            positions: dict[int, list[str]] = {}
            for term, position in path:
                positions.setdefault(position, []).append(term)
            choices = list(positions.values())
            if self.preserve_position_increments and self.preserve_separators:
                choices = [positions.get(at, [HOLE]) for at in range(max(positions, default=-1) + 1)]
            forms += map((SEPARATOR * self.preserve_separators).join, islice(product(*choices), FORMS_MAX))
        return list(dict.fromkeys(forms))[:FORMS_MAX]

    def parse(self, value: Any) -> list[Suggestion]:
        """Returns the inputs of a string or an object with `input`, `weight` and `contexts`. Raises ValueError."""
        value = {"input": value} if isinstance(value, str) else value
        if not isinstance(value, dict):
            raise ValueError("expected text or object")
        if unknown := value.keys() - {"input", "weight", "contexts"}:
            raise ValueError(f"unknown field name [{min(unknown)}], must be one of [input, weight, contexts]")
        weight = str(value.get("weight", 1))
        given = value.get("contexts", {})
        if not (weight.isdecimal() and len(weight) <= 10 and int(weight) < 2**31):
            raise ValueError(f"weight must be an integer in the interval [0..2147483647], but was [{weight}]")
        if not isinstance(given, dict) or given.keys() - self.contexts.keys():
            raise ValueError(f"contexts must be an object with the names [{', '.join(self.contexts)}]")
        contexts = {name: self.contexts[name].values(each) for name, each in given.items()}
        texts = as_list(value.get("input"))
        if not all(isinstance(text, str) for text in texts):
            raise ValueError("input must be a string or an array of strings")
        if any(reserved in text for text in texts for reserved in ("\0", SEPARATOR, HOLE)):
            raise ValueError("input contains a reserved control character")
        return [Suggestion(text, int(weight), contexts) for text in texts]

    def path_contexts(self, others: dict[str, list[Any]]) -> dict[str, set[str]]:
        """Returns the contexts that all inputs share. `others` has the parsed values of the document's fields."""
        shared = {}
        for name, context in self.contexts.items():
            values = others.get(context.path, ())
            if context.type == "category":
                shared[name] = {each for each in values if type(each) is str}
            else:
                points = (each for each in values if type(each) is tuple and type(each[0]) is float)
                shared[name] = {geohash(each[0], each[1], context.precision) for each in points}
        return shared

    def keywords(self, analyzer: Analyzer, suggestion: Suggestion, shared: dict[str, set[str]]) -> list[str]:
        """Returns the indexed keywords of an input. `shared` is the result of `path_contexts`."""
        contexts = {}
        for name, values in shared.items():
            if own := values.union(suggestion.contexts.get(name, ())):
                contexts[name] = sorted(own)
        if self.contexts and not contexts:
            raise ValueError("Contexts are mandatory in context enabled completion field")
        text = suggestion.text[: self.max_input_length]
        encoded = msgspec.json.encode(Suggestion(text, suggestion.weight, contexts)).decode()
        return [f"{form}\0{encoded}" for form in self.analyzed(analyzer, text)] if text.strip() else []


def geohash_length(precision: Any) -> int:
    """Returns the length of a geohash, given that length or a distance such as `5km`. Raises ValueError."""
    text = str(precision)
    if text.isdecimal():
        if not 1 <= int(text) <= GEOHASH_LENGTH_MAX:
            raise ValueError(f"precision must be between 1 and {GEOHASH_LENGTH_MAX}")
        return int(text)
    unit = next((each for each in _METERS if text.endswith(each)), "")
    meters = float(text.removesuffix(unit)) * _METERS.get(unit, 1)
    lengths = range(1, GEOHASH_LENGTH_MAX)
    return next((n for n in lengths if _CELL_DIAGONAL_METERS / 2 ** (2.5 * n) <= meters), GEOHASH_LENGTH_MAX)


def build_completion(options: Options) -> Completion:
    """Reads the parameters of a completion field."""
    contexts = {}
    for definition in as_list(options.get("contexts")):
        own = Options("contexts", definition, MAPPER_PARSING)
        try:
            precision = geohash_length(own.get("precision", 6))
        except ValueError as error:
            raise own.error(str(error)) from None
        contexts[own.text("name")] = Context(
            own.choice("type", ("category", "geo"), ""), own.text("path", ""), precision
        )
        own.finish()
    if len(contexts) > CONTEXTS_MAX:
        raise options.error(f"has more than {CONTEXTS_MAX} contexts")
    return Completion(
        contexts,
        options.flag("preserve_separators", True),
        options.flag("preserve_position_increments", True),
        options.integer("max_input_length", 50, 1),
    )
