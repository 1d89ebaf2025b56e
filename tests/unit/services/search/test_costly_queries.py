"""Short queries that cause much work end early."""

from unittest.mock import Mock

import pytest

from services.search.errors import SearchError
from services.search.mapping import analysis, word_delimiter

SPLITTER = {"tokenizer": "keyword", "filter": [{"type": "word_delimiter_graph", "catenate_words": True}]}


def test_too_many_readings_of_a_word_are_rejected_before_any_is_built(monkeypatch):
    monkeypatch.setattr(word_delimiter, "_route", route := Mock())
    with pytest.raises(SearchError, match="128 combinations"):
        analysis.Analysis({}).build(SPLITTER).paths("a-b-1-" * 200)
    assert not route.called


def test_the_readings_of_a_text_share_the_limit_on_terms(monkeypatch):
    monkeypatch.setattr(analysis, "TERM_CHARACTERS_MAX", 10_000)
    analyzer = analysis.Analysis({}).build(SPLITTER)
    assert len([*analyzer.paths("a-b-1-" * 10)]) == 11
    with pytest.raises(SearchError, match="too many tokens"):
        list(analyzer.paths("a-b-1-" * 100))
