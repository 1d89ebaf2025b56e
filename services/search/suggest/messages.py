"""The compiled suggesters of a plan, and their results on one shard."""

from typing import TypeAlias

from msgspec import Struct

from services.search.engine.query import Regexp

END_OF_FORM = "\0"
"""Separates the analyzed form of a completion input from the encoded suggestion in its keyword."""


class Spelling(Struct, frozen=True):
    """Selects the terms of the index field `key` that can replace a word. The names are those of the options."""

    key: str
    size: int
    suggest_mode: str
    sort: str
    max_edits: int
    prefix_length: int
    min_word_length: int
    accuracy: float
    min_doc_freq: float
    max_term_freq: float


class _Suggester(Struct, frozen=True):
    name: str
    size: int


class TermSuggester(_Suggester, frozen=True, tag="term"):
    """Corrects each word separately. A word has its term, its offset and its length."""

    words: list[tuple[str, int, int]]
    spelling: Spelling


class PhraseSuggester(_Suggester, frozen=True, tag="phrase"):
    """Corrects a whole text, with the shingles of `field` as its language model."""

    text: str
    field: str
    words: list[str]
    generators: list[Spelling]
    shard_size: int
    gram_size: int
    errors_max: int
    confidence: float
    real_word_error_likelihood: float
    separator: str
    discount: float
    alpha: float | None
    """The constant of Laplace smoothing. If it is None, stupid backoff applies with `discount`."""
    tags: tuple[str, str] | None


class ContextFilter(Struct, frozen=True):
    """Accepts the inputs that have a value, or a value with a prefix, in the context `name`."""

    name: str
    value: str
    is_prefix: bool
    boost: float


class Fuzziness(Struct, frozen=True):
    """The edits of a prefix. A prefix shorter than `min_length` must match exactly."""

    edits: int
    transpositions: bool
    min_length: int
    prefix_length: int


class CompletionSuggester(_Suggester, frozen=True, tag="completion"):
    """Finds the documents with an input that starts with one of the analyzed `prefixes`."""

    text: str
    key: str
    prefixes: list[str]
    fuzziness: Fuzziness | None
    contexts: list[ContextFilter]
    skip_duplicates: bool
    pattern: Regexp | None = None
    """A further condition on the whole analyzed input."""


Suggester: TypeAlias = TermSuggester | PhraseSuggester | CompletionSuggester


class Option(Struct, frozen=True, gc=False):
    """One suggestion. `hit` is the JSON of a completion's document."""

    text: str
    score: float
    frequency: int = 0
    highlighted: str = ""
    hit: bytes = b""


class Entry(Struct, frozen=True):
    """The options for one word or text. An option of any shard must score above every shard's `cutoff`."""

    options: list[Option]
    cutoff: float = -1.0
