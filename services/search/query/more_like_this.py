"""Compiles `more_like_this`. Each shard selects the terms, because that depends on their document frequencies."""

from collections import Counter
from typing import Any, TypeAlias

from msgspec import Struct

from services.search.engine import query as q
from services.search.engine.field_kinds import ID_KEY
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.documents import field_values
from services.search.mapping.fields import Field
from services.search.mapping.limits import BOOST_MAX
from services.search.options import Options, as_list, as_text
from services.search.query.combining import minimum_should_match
from services.search.query.field_selection import select_fields
from services.search.query.leaves import STRING_TYPES, Leaves
from services.search.query.limits import CLAUSES_MAX
from services.search.query.match_options import read_analyzer

EXAMPLES_LENGTH_MAX = 1_000_000
"""The characters of all texts and documents in `like` and `unlike`."""

_TermGroup: TypeAlias = tuple[list[str], dict[str, int]]
"""The keys of some fields, and the frequency of each term that may be searched in them."""


class _Examples(Struct):
    """The terms of the texts and the documents in `like` or in `unlike`."""

    text_terms: Counter[str]
    document_terms: dict[str, Counter[str]]
    """The terms of the documents by the key of their field."""
    ids: list[q.Value]


class _ExampleReader:
    """Analyzes the examples of one query."""

    def __init__(self, leaves: Leaves, fields: list[Field], analyzer: Analyzer | None) -> None:
        self._leaves = leaves
        self._fields = fields
        self._analyzer = analyzer
        self._length = 0

    def read(self, items: list[Any]) -> _Examples:
        examples = _Examples(text_terms=Counter(), document_terms={}, ids=[])
        for item in items:
            self._leaves.count_clauses()
            if isinstance(item, dict):
                self._add_document(examples, Options("more_like_this", item))
            else:
                analyzer = self._analyzer or self._leaves.mapping.analysis.default_search_analyzer()
                examples.text_terms.update(self._terms(analyzer, as_text(item)))
        return examples

    def _add_document(self, examples: _Examples, options: Options) -> None:
        names = options.texts("fields")
        source = Options("doc", options.required("doc")).unread
        if "_id" in options.unread:
            examples.ids.append(options.text("_id"))
        options.finish("_index", "routing")
        values = field_values(self._leaves.mapping, source, "", copies=True)
        for field in self._fields:
            if names and field.name not in names:
                continue
            analyzer = field.analyzer if field.type == "text" else None
            for value in values.get(field.name, ()):
                counts = examples.document_terms.setdefault(field.key, Counter())
                counts.update(self._terms(analyzer, value))

    def _terms(self, analyzer: Analyzer | None, text: str) -> list[str]:
        self._length += len(text)
        if self._length > EXAMPLES_LENGTH_MAX:
            subject = f"a [more_like_this] query whose examples have more than {EXAMPLES_LENGTH_MAX} characters"
            raise unsupported(subject)
        if analyzer is None:
            return [text]
        return [term for term, _ in analyzer.terms(text)]


class _TermSelection:
    """The options that select terms. The compiler applies some, and each shard those on document frequencies."""

    def __init__(self, options: Options, unliked: _Examples) -> None:
        self._excluded = set(options.texts("stop_words"))
        self._excluded.update(unliked.text_terms, *unliked.document_terms.values())
        self._frequency_min = options.integer("min_term_freq", 2)
        self._length_min = options.integer("min_word_length", 0)
        self._length_max = options.integer("max_word_length", 0)
        """0 means any length."""
        self._terms_max = options.integer("max_query_terms", 25, 1, CLAUSES_MAX)
        self._documents_min = options.integer("min_doc_freq", 5)
        self._documents_max = options.integer("max_doc_freq", 2**31 - 1)
        self._boost = options.number("boost_terms", 0, 0, BOOST_MAX)
        self._minimum = options.text("minimum_should_match", "30%")

    def candidates(self, counts: Counter[str]) -> dict[str, int]:
        """Returns the terms among which a shard selects, with their frequencies."""
        return {term: count for term, count in counts.items() if self._is_candidate(term, count)}

    def _is_candidate(self, term: str, count: int) -> bool:
        if count < self._frequency_min or term in self._excluded:
            return False
        is_too_long = self._length_max > 0 and len(term) > self._length_max
        return len(term) >= self._length_min and not is_too_long

    def clause_count(self, groups: list[_TermGroup]) -> int:
        """Returns the most terms that a shard can select."""
        return sum(min(len(terms), self._terms_max) for _, terms in groups)

    def query(self, groups: list[_TermGroup]) -> q.Query:
        # The number of selected terms is not known yet, so the query has a minimum for each possible number.
        possible_counts = range(self.clause_count(groups) + 1)
        minimums = [max(1, minimum_should_match(self._minimum, count)) for count in possible_counts]
        return q.Like(
            q.NOTHING,
            groups,
            documents_min=self._documents_min,
            documents_max=self._documents_max,
            terms_max=self._terms_max,
            boost=self._boost,
            minimums=minimums,
        )


def compile_more_like_this(leaves: Leaves, options: Options) -> q.Query:
    """Compiles the query. Its documents must have been fetched into the option `doc`."""
    items = as_list(options.get("like"))
    if not items:
        raise options.error("requires [like]")
    has_texts = not all(isinstance(item, dict) for item in items)
    fields = _read_fields(leaves, options, has_texts=has_texts)
    reader = _ExampleReader(leaves, fields, read_analyzer(leaves.mapping, options))
    liked = reader.read(items)
    unliked = reader.read(as_list(options.get("unlike")))
    selection = _TermSelection(options, unliked)

    # The terms of a document are searched in their own field, and those of a text in any field.
    document_groups = [([key], selection.candidates(counts)) for key, counts in liked.document_terms.items()]
    text_group = ([field.key for field in fields], selection.candidates(liked.text_terms))
    queries = []
    for groups in (document_groups, [text_group]):
        clause_count = selection.clause_count(groups)
        leaves.count_clauses(clause_count)
        if clause_count and fields:
            queries.append(selection.query(groups))
    query = q.any_of(queries)
    includes_examples = options.flag("include")
    if includes_examples or not liked.ids:
        return query
    return q.Bool(must=(query,), must_not=(q.Terms(ID_KEY, liked.ids),))


def _read_fields(leaves: Leaves, options: Options, *, has_texts: bool) -> list[Field]:
    """Returns the selected text and keyword fields."""
    names = options.texts("fields")
    rejects_other_types = options.flag("fail_on_unsupported_field", True)
    selection = select_fields(leaves, names)
    if selection.is_all and has_texts:
        raise SearchError(ILLEGAL_ARGUMENT, "[more_like_this] query cannot infer the field to analyze the free text")
    fields = []
    for field, _ in selection.fields:
        field.require_implemented()
        if field.type in STRING_TYPES:
            fields.append(field)
        elif rejects_other_types and field.name in names:
            raise SearchError(ILLEGAL_ARGUMENT, f"more_like_this only supports text/keyword fields: [{field.name}]")
    return fields
