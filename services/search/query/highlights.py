"""Compiles `highlight`. Each field gets only the clauses that it needs, because an encoded plan repeats them."""

from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list
from services.search.plan import ANALYZED_LENGTH_MAX, Highlight
from services.search.query.dsl import QueryCompiler
from services.search.query.leaves import STRING_TYPES
from services.search.query.limits import TAG_LENGTH_MAX
from services.search.query.returned_fields import FIELD_BYTES, PATTERNS_MAX

ANY_FIELD = ""
"""The field of the clauses that apply to every highlighted field."""
Leaf = q.Term | q.Terms | q.Wildcard | q.Fuzzy | q.Regexp | q.Phrase
_IGNORED_OPTIONS = (
    "boundary_chars", "boundary_max_scan", "boundary_scanner", "boundary_scanner_locale", "force_source", "fragmenter",
    "phrase_limit",
)  # fmt: skip


def highlighted_leaves(query: q.Query) -> Iterator[Leaf]:
    """Yields the clauses whose terms are highlighted."""
    match query:
        case q.Bool():
            for clause in query.must + query.filter + query.should:
                yield from highlighted_leaves(clause)
        case q.DisMax():
            for clause in query.queries:
                yield from highlighted_leaves(clause)
        case q.Boost() | q.Computed():
            yield from highlighted_leaves(query.query)
        case q.Term() | q.Terms() | q.Wildcard() | q.Fuzzy() | q.Regexp() | q.Phrase():
            yield query


def compile_highlights(compiler: QueryCompiler, body: dict[str, Any], query: q.Query) -> list[Highlight]:
    """Returns the highlighting of each selected text or keyword field. The last pattern that selects it applies."""
    if not body:
        return []
    mapping = compiler.mapping
    index_length_max = setting_limit(mapping.settings, "highlight.max_analyzed_offset")
    entries: list[tuple[str, Any]] = []
    for fields in as_list(body.pop("fields", None)):
        entries.extend(Options("fields", fields).unread.items())

    highlights = {}
    main_clauses: dict[bool, dict[str, q.Query]] = {}  # The key is `any_field`.
    for pattern, field_body in entries[:PATTERNS_MAX]:
        options = Options("highlight", body | Options("highlight", field_body).unread)
        any_field = not options.flag("require_field_match", True)
        if (highlight_query := options.get("highlight_query")) is not None:
            clauses = _clauses_by_field(compiler.compile(highlight_query), any_field=any_field)
        else:
            if any_field not in main_clauses:
                main_clauses[any_field] = _clauses_by_field(query, any_field=any_field)
            clauses = main_clauses[any_field]
        highlighter = options.text("type", "unified")
        template = _read_template(compiler, options, highlighter, any_field=any_field)

        for field in mapping.matching(pattern):
            if field.type not in STRING_TYPES:
                continue
            field_query = clauses.get(ANY_FIELD if any_field else field.key, q.NOTHING)
            highlight = replace(template, field=field.name, query=field_query)
            if index_length_max < template.length_max and _is_analyzed_again(mapping, field, highlighter):
                highlight = replace(highlight, length_max=index_length_max, rejects_longer=True)
            highlights[field.name] = highlight
    compiler.count_field_bytes(FIELD_BYTES * len(highlights))
    return list(highlights.values())


def _read_template(compiler: QueryCompiler, options: Options, highlighter: str, *, any_field: bool) -> Highlight:
    """Returns the highlighting that the options describe, without a field and a query."""
    is_styled = options.choice("tags_schema", ("default", "styled"), "default") == "styled"
    default_pre_tag = '<em class="hlt1">' if is_styled else "<em>"
    # Elasticsearch and OpenSearch spell this option differently. 0 means that the request has neither.
    requested_length = options.integer("max_analyzed_offset", 0, 1)
    requested_length = options.integer("max_analyzer_offset", requested_length, 1)
    template = Highlight(
        field="",
        query=q.NOTHING,
        any_field=any_field,
        pre_tag=_first_tag(options, "pre_tags", default_pre_tag),
        post_tag=_first_tag(options, "post_tags", "</em>"),
        fragment_size=options.integer("fragment_size", 100, -1),
        fragments=options.integer("number_of_fragments", 5),
        no_match_size=options.integer("no_match_size", 0),
        escape_html=options.choice("encoder", ("default", "html"), "default") == "html",
        trim=highlighter not in ("plain", "fvh"),
        by_score=options.text("order", "") == "score",
        length_max=min(requested_length or ANALYZED_LENGTH_MAX, ANALYZED_LENGTH_MAX),
    )
    options.finish(*_IGNORED_OPTIONS)
    return template


def _first_tag(options: Options, key: str, default: str) -> str:
    tags = options.texts(key)
    return tags[0][:TAG_LENGTH_MAX] if tags else default


def _clauses_by_field(query: q.Query, *, any_field: bool) -> dict[str, q.Query]:
    """Returns the distinct clauses of a query by the key of their field, or all of them under `ANY_FIELD`."""
    leaves_by_field: dict[str, dict[bytes, q.Query]] = {}
    for original in highlighted_leaves(query):
        leaf = replace(original, field=ANY_FIELD) if any_field else original
        leaves_by_encoding = leaves_by_field.setdefault(leaf.field, {})
        leaves_by_encoding[msgspec.msgpack.encode(leaf)] = leaf  # A leaf that contains a list is not hashable.
    return {key: q.Bool(should=tuple(leaves.values())) for key, leaves in leaves_by_field.items()}


def _is_analyzed_again(mapping: Mapping, field: Field, highlighter: str) -> bool:
    """Returns whether OpenSearch analyzes a text to highlight it, instead of reading stored offsets."""
    if highlighter == "plain":
        return True
    definition = mapping.definition
    for name in field.name.split("."):
        children = definition.get("properties") or definition.get("fields") or {}
        definition = children.get(name, {})
    has_offsets = any("offsets" in str(definition.get(key)) for key in ("index_options", "term_vector"))
    return not has_offsets
