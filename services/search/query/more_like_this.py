"""Compiles `more_like_this`. Each shard selects the terms, because that depends on their document frequencies."""

from collections import Counter
from typing import Any

from services.search.engine import query as q
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis import Analyzer
from services.search.mapping.documents import field_values
from services.search.mapping.fields import Field
from services.search.options import Options, as_list, as_text
from services.search.query import leaves as build

CHARACTERS_MAX = 1_000_000
"""The limit on the text of all examples."""
CANDIDATES_MAX = 20_000
"""The limit on the terms whose document frequencies one query reads."""


class _Examples:
    """Counts the terms of the texts and documents in `like` and `unlike`."""

    def __init__(self, leaves: build.Leaves, fields: list[Field], analyzer: Analyzer | None) -> None:
        self._leaves = leaves
        self._fields = fields
        self._analyzer = analyzer
        self._characters = 0

    def _terms(self, analyzer: Analyzer | None, text: str) -> list[str]:
        self._characters += len(text) + 1
        if self._characters > CHARACTERS_MAX:
            raise unsupported(f"a [more_like_this] query whose examples have more than {CHARACTERS_MAX} characters")
        return [term for term, _ in analyzer.terms(text)] if analyzer else [text]

    def read(self, items: list[Any]) -> tuple[dict[str, Counter[str]], list[q.Value]]:
        """Returns the terms by field, with those of texts under the empty key, and the IDs of the documents."""
        found = dict[str, Counter[str]]()
        ids = list[q.Value]()
        for item in items:
            self._leaves.count_clauses()
            if not isinstance(item, dict):
                analyzer = self._analyzer or self._leaves.mapping.analysis.default_search_analyzer()
                found.setdefault("", Counter()).update(self._terms(analyzer, as_text(item)))
                continue
            options = Options("more_like_this", item)
            names = options.texts("fields")
            source = Options("doc", options.required("doc")).unread
            if "_id" in options.unread:
                ids.append(options.text("_id"))
            options.finish("_index", "routing")
            values = field_values(self._leaves.mapping, source, "", copies=True)
            for field in self._fields:
                if field.name in names or not names:
                    for value in values.get(field.name, ()):
                        terms = self._terms(field.analyzer if field.type == "text" else None, value)
                        found.setdefault(field.key, Counter()).update(terms)
        return found, ids


def _fields(leaves: build.Leaves, options: Options, *, has_texts: bool) -> list[Field]:
    names = options.texts("fields")
    is_strict = options.flag("fail_on_unsupported_field", True)
    weighted, is_all = leaves.weighted_fields(names)
    if is_all and has_texts:
        raise SearchError(ILLEGAL_ARGUMENT, "[more_like_this] query cannot infer the field to analyze the free text")
    for field, _ in weighted:
        field.require_implemented()
        if field.type not in ("text", "keyword") and is_strict and field.name in names:
            raise SearchError(ILLEGAL_ARGUMENT, f"more_like_this only supports text/keyword fields: [{field.name}]")
    return [field for field, _ in weighted if field.type in ("text", "keyword")]


def compile_more_like_this(leaves: build.Leaves, options: Options) -> q.Query:
    """Compiles the query. Its documents must have been fetched into the option `doc`."""
    if not (liked := as_list(options.get("like"))):
        raise options.error("requires [like]")
    fields = _fields(leaves, options, has_texts=not all(isinstance(each, dict) for each in liked))
    analyzer = options.text("analyzer", "")
    examples = _Examples(leaves, fields, leaves.mapping.analysis.analyzer(analyzer) if analyzer else None)
    counts, ids = examples.read(liked)
    unliked, _ = examples.read(as_list(options.get("unlike")))
    excluded = set(options.texts("stop_words")).union(*unliked.values())
    frequency_min = options.integer("min_term_freq", 2)
    lengths = range(options.integer("min_word_length", 0), (options.integer("max_word_length", 0) or 2**31) + 1)
    terms_max = options.integer("max_query_terms", 25, 1, build.CLAUSES_MAX)
    limits = (options.integer("min_doc_freq", 5), options.integer("max_doc_freq", 2**31 - 1), terms_max)
    boost = options.number("boost_terms", 0, 0, build.BOOST_MAX)
    minimum = options.text("minimum_should_match", "30%")
    frequent = {
        key: {
            term: n for term, n in own.items() if n >= frequency_min and len(term) in lengths and term not in excluded
        }
        for key, own in counts.items()
    }
    if sum(len(own) * (1 if key else len(fields)) for key, own in frequent.items()) > CANDIDATES_MAX:
        raise unsupported(f"a [more_like_this] query with more than {CANDIDATES_MAX} frequent terms in all fields")
    texts = [([field.key for field in fields], frequent.pop("", {}))]
    queries: list[q.Query] = []
    for groups in ([([key], own) for key, own in frequent.items()], texts):
        leaves.count_clauses(count := sum(min(len(own), terms_max) for _, own in groups))
        if count and fields:
            minimums = [max(1, build.minimum_should_match(minimum, n)) for n in range(count + 1)]
            queries.append(q.Like(q.NOTHING, groups, *limits, boost, minimums))
    query = q.any_of(queries)
    return query if options.flag("include") or not ids else q.Bool((query,), must_not=(q.Terms("k:_id", ids),))
