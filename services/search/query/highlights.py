"""Compiles `highlight`. Each field gets only the clauses that it needs, because an encoded plan repeats them."""

from collections.abc import Iterator
from functools import cache
from typing import Any

import msgspec
from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import unsupported
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import setting_limit
from services.search.options import Options, as_list
from services.search.plan import ANALYZED_LENGTH_MAX, Highlight
from services.search.query.dsl import QueryCompiler
from services.search.query.returned_fields import PATTERNS_MAX

HIGHLIGHT_BYTES_MAX = 16 << 20
"""The limit on the encoded clauses of all highlighted fields."""
_HINTS = (
    "boundary_chars", "boundary_max_scan", "boundary_scanner", "boundary_scanner_locale", "force_source", "fragmenter",
    "phrase_limit",
)  # fmt: skip
ANY_FIELD = ""
Leaf = q.Term | q.Terms | q.Wildcard | q.Fuzzy | q.Regexp | q.Phrase


def highlighted_leaves(query: q.Query) -> Iterator[Leaf]:
    """Yields the clauses whose terms are highlighted."""
    match query:
        case q.Bool() | q.DisMax():
            for each in query.queries if isinstance(query, q.DisMax) else query.must + query.filter + query.should:
                yield from highlighted_leaves(each)
        case q.Boost() | q.Computed():
            yield from highlighted_leaves(query.query)
        case q.Term() | q.Terms() | q.Wildcard() | q.Fuzzy() | q.Regexp() | q.Phrase():
            yield query


def clauses_by_field(query: q.Query, *, any_field: bool) -> dict[str, tuple[q.Query, int]]:
    """Returns the distinct clauses of each field, or of `ANY_FIELD`, as one query with its encoded size."""
    found: dict[str, dict[bytes, q.Query]] = {}
    for each in highlighted_leaves(query):
        leaf = replace(each, field=ANY_FIELD) if any_field else each
        found.setdefault(leaf.field, {})[msgspec.msgpack.encode(leaf)] = leaf
    return {key: (q.Bool(should=tuple(own.values())), sum(map(len, own))) for key, own in found.items()}


def _has_offsets(mapping: Mapping, field: Field) -> bool:
    """Returns whether OpenSearch stores the offsets of a field's terms, so that it need not analyze the text again."""
    definition = mapping.definition
    for name in field.name.split("."):
        definition = (definition.get("properties") or definition.get("fields") or {}).get(name, {})
    return "offsets" in f"{definition.get('index_options')} {definition.get('term_vector')}"


def compile_highlights(compiler: QueryCompiler, body: dict[str, Any], query: q.Query) -> list[Highlight]:
    """Returns the highlighting of each selected text or keyword field."""
    if not body:
        return []
    found = {}
    sizes = {}
    mapping = compiler.mapping
    index_length_max = setting_limit(mapping.settings, "highlight.max_analyzed_offset")
    main_clauses = cache(lambda any_field: clauses_by_field(query, any_field=any_field))
    entries = [item for each in as_list(body.pop("fields", None)) for item in Options("fields", each).unread.items()]
    for pattern, own in entries[:PATTERNS_MAX]:
        options = Options("highlight", body | Options("highlight", own).unread)
        own_query = options.get("highlight_query")
        any_field = not options.flag("require_field_match", True)
        if own_query is None:
            clauses = main_clauses(any_field)
        else:
            clauses = clauses_by_field(compiler.compile(own_query), any_field=any_field)
        is_styled = options.choice("tags_schema", ("default", "styled"), "default") == "styled"
        kind = options.text("type", "unified")
        length_max = options.integer("max_analyzer_offset", options.integer("max_analyzed_offset", 0, 1), 1)
        settings = Highlight(
            "",
            q.NOTHING,
            any_field,
            [*options.texts("pre_tags"), '<em class="hlt1">' if is_styled else "<em>"][0][:256],
            [*options.texts("post_tags"), "</em>"][0][:256],
            options.integer("fragment_size", 100, -1),
            options.integer("number_of_fragments", 5),
            options.integer("no_match_size", 0),
            options.choice("encoder", ("default", "html"), "default") == "html",
            trim=kind not in ("plain", "fvh"),
            by_score=options.text("order", "") == "score",
            length_max=min(length_max or ANALYZED_LENGTH_MAX, ANALYZED_LENGTH_MAX),
        )
        options.finish(*_HINTS)
        compiler.needs_marker |= not settings.trim or settings.by_score or bool(length_max)
        is_limited = index_length_max < settings.length_max
        for field in mapping.matching(pattern):
            if field.type in ("text", "keyword"):
                own_clauses, sizes[field.name] = clauses.get(ANY_FIELD if any_field else field.key, (q.NOTHING, 0))
                found[field.name] = replace(settings, field=field.name, query=own_clauses)
                if is_limited and (kind == "plain" or not _has_offsets(mapping, field)):
                    found[field.name] = replace(found[field.name], length_max=index_length_max, rejects_longer=True)
    compiler.highlight_bytes += sum(sizes.values())
    if compiler.highlight_bytes > HIGHLIGHT_BYTES_MAX:
        raise unsupported(
            f"highlighting with more than {HIGHLIGHT_BYTES_MAX >> 20} MiB of terms for all fields together"
        )
    return list(found.values())
