"""Validation of documents, and their conversion to index entries.

A new document is validated under the request's deadline, and is rejected if it exceeds a limit. A stored document is
indexed without a deadline, so that every replica gets the same entries. If a later mapping makes it exceed a limit,
its further values are skipped, so that a rebuild can finish.
"""

import re
from collections.abc import Callable, Iterable
from itertools import product
from typing import Any

import msgspec

from services.search.engine.deadline import check_deadline
from services.search.engine.interface import Entry
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError
from services.search.mapping.analysis import Analyzer, is_third_format
from services.search.mapping.analyzer_output import AnalyzerOutput
from services.search.mapping.document_parser import Parser, is_plain
from services.search.mapping.entries import EntryBuilder, long_text_mark
from services.search.mapping.fields import LONG_TEXT_MIN, MARKS, NODE, NODE_BITS, Field
from services.search.mapping.limits import DEPTH_MAX
from services.search.mapping.mapping import Mapping
from services.search.options import decode_floats_as_text, decode_json
from structures.json_values import decode_json_value

DOCUMENT_BYTES_MAX = 8 << 20
INDEXED_SIZE_MAX = 64 << 20
"""The limit on a document's values, which count once for each multi-field and `copy_to` target.

The terms of analyzers other than `standard` are counted separately, and have the same limit.
"""
REBUILD_FACTOR = 2
"""The factor by which the values of a stored document may exceed their limit under a later mapping."""
ENTRY_SIZE = 128
"""The size that is counted for an entry, in addition to its values and terms."""
_SURROGATES = re.compile(
    rb"(?P<valid>(?>\\\\|\\ud[89ab]..\\ud[c-f]..){1,64}+)"  # Escaped backslashes and pairs of surrogates.
    rb"|\\ud[89a-f][0-9a-f]{2}",
    re.IGNORECASE,
)


class Document(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of a document. `seq_no` is unique in the shard and below 2**49."""

    id: str
    source: bytes
    seq_no: int
    version: int = 1
    routing: str | None = None


class Stored(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The stored part of an entry. A nested entry has its own object as its source, and its path and offset."""

    document: Document
    values: dict[str, list[Any]]
    nested: list[tuple[str, int]]


decode_stored = msgspec.msgpack.Decoder(Stored).decode
_encode_stored = msgspec.msgpack.Encoder().encode


class UnmappedFields(Exception):
    """A document needs a new mapping, which takes time in proportion to the number of all fields."""


def repair_surrogates(source: bytes) -> bytes:
    """Replaces each escape of an unpaired surrogate in JSON with that of U+FFFD, because UTF-8 cannot encode it."""
    if len(source) > 2 * DOCUMENT_BYTES_MAX:  # No request accepts it, even as an update with an upsert.
        return source
    if b"\\" not in source:  # Searching for one byte is much faster than for three.
        return source
    if b"\\ud" not in source and b"\\uD" not in source:
        return source
    return _SURROGATES.sub(lambda match: match["valid"] or b"\\ufffd", source)


def validate_document(mapping: Mapping, source: bytes, *, may_extend: bool = True) -> Mapping:
    """Checks a document and returns the mapping that it needs, which is `mapping` itself if it has no new fields.

    Without `may_extend`, new fields raise UnmappedFields.
    """
    if len(source) > DOCUMENT_BYTES_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"the document is larger than {DOCUMENT_BYTES_MAX} bytes")
    value = decode_json(source, MAPPER_PARSING)
    if is_plain(mapping, value):
        return mapping
    # Each pass maps one more level of objects: first those of the document, then those of the targets of `copy_to`.
    for _ in range(2 * DEPTH_MAX):
        with AnalyzerOutput():
            parser = Parser(mapping, INDEXED_SIZE_MAX, is_lenient=False).parse(value)
            if not parser.new_fields:
                if parser.texts:
                    _check_texts(parser.texts)
                if mapping.completions:
                    _check_completions(parser)
                return mapping
        if not may_extend:
            raise UnmappedFields
        mapping.require_space_for(parser.new_fields)
        mapping = mapping.merged({"properties": parser.new_fields})
    raise SearchError(MAPPER_PARSING, "the dynamic fields of the document cannot be mapped")


def _check_texts(texts: list[tuple[Analyzer, str]]) -> None:
    """Raises SearchError if the texts produce too many terms. It analyzes them only if that is possible."""
    total_length = sum(len(text) + 1 for _, text in texts)
    if all(analyzer.always_accepts(total_length) for analyzer, _ in texts):
        return
    size = 0
    for analyzer, text in texts:
        size += analyzer.terms_size(text)
        if size > INDEXED_SIZE_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"the terms of the document exceed {INDEXED_SIZE_MAX} characters")


def _check_completions(parser: Parser) -> None:
    """Raises SearchError if an input of a completion field cannot be indexed."""
    for node, field in product(parser.nodes, parser.mapping.completions):
        if field.name in node.values:
            parser.completion_keywords(field, node)


def may_expand(mapping: Mapping) -> bool:
    """Returns whether the entries of a document can be many times its size."""
    return mapping.has_nested or any(map(_may_expand_field, mapping.fields.values()))


def _may_expand_field(field: Field) -> bool:
    if len(field.multi_fields) > 1 or field.copy_to:
        return True
    if field.constant or field.null_value is not None:
        return True
    if field.completion is not None or field.counted is not None:
        return True
    return field.analyzer is not None and not field.analyzer.is_standard


def index_entries(mapping: Mapping, document: Document, add_size: Callable[[int], None] | None = None) -> list[Entry]:
    """Converts a validated document. Values that a later mapping rejects are skipped, so a rebuild never fails.

    `add_size` receives the size of the entries, in characters.
    """
    source = decode_json_value(document.source)
    if is_plain(mapping, source):
        if add_size is not None:
            add_size(len(document.source) + ENTRY_SIZE)
        return [_plain_entry(mapping, document, source)]
    entries = []
    with AnalyzerOutput():
        parser = Parser(mapping, REBUILD_FACTOR * INDEXED_SIZE_MAX, is_lenient=True).parse(source)
        if parser.fields_with_floats and is_third_format(mapping.settings):
            _restore_digits(parser, document.source)
        builder = EntryBuilder(parser, document.seq_no, bool(document.routing), INDEXED_SIZE_MAX)
        for node in parser.nodes:
            indexed_values, stored_values = builder.build(node)
            part = document
            if node.parent is not None:
                part = msgspec.structs.replace(document, source=msgspec.json.encode(node.source))
            entries.append(Entry(indexed_values, _encode_stored(Stored(part, stored_values, node.location))))
    if add_size is not None:
        values_size = max(len(document.source), parser.size)
        add_size(values_size + builder.terms_size + ENTRY_SIZE * len(entries))
    return entries


def _restore_digits(parser: Parser, source: bytes) -> None:
    """Replaces the values of the string fields that have floats, so that `1.10` is indexed as written."""
    literal = Parser(parser.mapping, parser.size_max, is_lenient=True).parse(decode_floats_as_text(source))
    for node, literal_node in zip(parser.nodes, literal.nodes, strict=False):
        for name in parser.fields_with_floats & (node.values.keys() | literal_node.values.keys()):
            if name in literal_node.values:
                node.values[name] = literal_node.values[name]
            else:
                del node.values[name]  # The written form exceeds `ignore_above`.


def _plain_entry(mapping: Mapping, document: Document, source: dict[str, Any]) -> Entry:
    """Returns the entry that `EntryBuilder` would build for a document that satisfies `is_plain`."""
    indexed_values: dict[str, list[Any]] = {NODE: [document.seq_no << NODE_BITS]}
    stored_values = {}
    marks = []
    root_fields = mapping.root_fields
    for name, value in source.items():
        field = root_fields[name]
        values = [value]
        indexed_values[field.key] = values
        if field.type == "text":
            marks.append(f"has:{field.key}")
            if len(value) >= LONG_TEXT_MIN:
                marks.append(long_text_mark(field, len(value)))
        else:
            stored_values[field.key] = values
    if document.routing:
        marks.append("has:_routing")
    indexed_values[MARKS] = marks
    return Entry(indexed_values, _encode_stored(Stored(document, stored_values, [])))


def field_values(mapping: Mapping, source: Any, scope: str, *, copies: bool) -> dict[str, list[Any]]:
    """Returns the indexed values of each field in source order, including those of nested documents.

    `source` is a root document, or a nested document at the path `scope`. `copies` adds the values of `copy_to`.
    """
    if scope:
        for key in reversed(scope.split(".")):
            source = {key: source}
    parser = Parser(mapping, REBUILD_FACTOR * INDEXED_SIZE_MAX, is_lenient=True, applies_copy_to=copies).parse(source)
    by_field: dict[str, list[Any]] = {}
    for node in parser.nodes:
        for name, values in node.values.items():
            by_field.setdefault(name, []).extend(values)
    return by_field


def values_at(source: Any, path: str) -> list[Any]:
    """Returns the scalar values at a dotted path of a source, whose own keys may contain dots."""
    check_deadline()
    values: list[Any] = []
    _collect(source, path, 0, values)
    return values


def _collect(value: Any, path: str, start: int, values: list[Any]) -> None:
    """Appends the scalars at `path[start:]` to `values`."""
    if isinstance(value, list):
        for element in value:
            _collect(element, path, start, values)
    elif isinstance(value, dict):
        for key in _candidate_keys(value, path, start):
            if not path.startswith(key, start):
                continue
            end = start + len(key)
            if end == len(path):
                _collect(value[key], path, end, values)
            elif path[end] == ".":
                _collect(value[key], path, end + 1, values)
    elif start == len(path) and value is not None:
        values.append(value)


def _candidate_keys(members: dict[str, Any], path: str, start: int) -> Iterable[str]:
    """Returns at least the keys with which `path[start:]` starts, in the order of the source."""
    rest_length = len(path) - start
    if len(members) < rest_length:  # Reading all keys is faster than looking up each prefix.
        return members
    keys = []
    prefix = ""
    for name in path[start:].split("."):
        prefix += name
        if prefix in members:
            keys.append(prefix)
        prefix += "."
    # Only the object itself has the order of several keys.
    return members if len(keys) > 1 else keys
