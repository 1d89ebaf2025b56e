"""Validation of documents, and their conversion to index entries."""

import re
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import accumulate, starmap
from typing import Any

import msgspec

from services.search.engine.deadline import check_deadline
from services.search.engine.interface import Entry
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError
from services.search.mapping.analysis import POSITION_GAP
from services.search.mapping.analysis_work import AnalysisWork
from services.search.mapping.document_parser import Parser, is_plain, terms_size
from services.search.mapping.fields import (
    COPIES_MAX,
    IGNORED,
    LONG_MARK,
    LONG_TEXT_MIN,
    MARKS,
    NESTED_MARK,
    NODE,
    PARENT,
    REPEATS_MARK,
    REPEATS_MAX,
    ROOT,
    STRUCTURED_TYPES,
    range_keys,
)
from services.search.mapping.geo import encode_point
from services.search.mapping.mapping import DEPTH_MAX, Mapping
from services.search.options import as_list, decode_json
from structures.json_values import decode_json_value

DOCUMENT_BYTES_MAX = 8 << 20
INDEXED_SIZE_MAX = 64 << 20
INDEXED_SIZE_MIN = 64 << 10
INDEXED_RATIO_MAX = 100
"""The limit on a document's values, counted for each multi-field and `copy_to` target, is a multiple of its size
between these bounds. A batch of small documents is thus limited too.
"""
ANALYZED_SIZE_MAX = 32_000_000
"""The limit on all terms that other analyzers than `standard` produce for a document."""
REBUILD_FACTOR = 2
"""The factor by which a stored document may exceed its limit under a later mapping before values are skipped."""
FREE_PASSES = 2
"""The passes for new fields repeat normalizers. Their work counts only beyond this multiple of the limit."""
ENTRY_COST = 128
ANALYZED_COST_FACTOR = 2
"""The indexing cost of an entry and of a character of analyzed terms. A character of a value costs 1."""
WORK_PER_COST = 2
"""The units of `AnalysisWork` that have a cost of 1."""
NODE_BITS = 14
"""`NODE` is a sequence number, followed by this many bits."""
_SURROGATES = re.compile(rb"((?>\\\\|\\ud[89ab]..\\ud[c-f]..){1,64}+)|\\ud[89a-f][0-9a-f]{2}", re.IGNORECASE)
_LOOKED_UP_LENGTH_MAX = 256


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


def _indexed_size_max(source: bytes) -> int:
    return min(INDEXED_SIZE_MIN + INDEXED_RATIO_MAX * len(source), INDEXED_SIZE_MAX)


class UnmappedFields(Exception):
    """A document needs a new mapping, which takes time in proportion to the number of all fields."""


def validate_document(mapping: Mapping, source: bytes, *, may_extend: bool = True) -> Mapping:
    """Checks a document and returns the mapping that it needs, which is `mapping` itself if it has no new fields.

    Without `may_extend`, new fields raise UnmappedFields.
    """
    if len(source) > DOCUMENT_BYTES_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"the document is larger than {DOCUMENT_BYTES_MAX} bytes")
    value = decode_json(source, MAPPER_PARSING)
    if is_plain(mapping, value):
        return mapping
    # Each pass maps one more level of objects, or the targets of `copy_to`.
    earlier_work = 0
    for _ in range(2 * DEPTH_MAX):
        with AnalysisWork() as work:
            work.units = max(0, earlier_work - FREE_PASSES * work.units_max)
            earlier_work -= work.units
            new = Parser(mapping, False, _indexed_size_max(source), ANALYZED_SIZE_MAX).parse(value).new
        if not new:
            return mapping
        if not may_extend:
            raise UnmappedFields
        earlier_work += work.units
        mapping.require_space_for(new)
        mapping = mapping.merged({"properties": new})
    raise SearchError(MAPPER_PARSING, "the dynamic fields of the document cannot be mapped")


def repair_surrogates(source: bytes) -> bytes:
    """Replaces each escape of an unpaired surrogate in JSON with that of U+FFFD, because UTF-8 cannot encode it."""
    is_rejected = len(source) > 2 * DOCUMENT_BYTES_MAX  # No request accepts it, even as an update.
    if is_rejected or b"\\" not in source or (b"\\ud" not in source and b"\\uD" not in source):
        return source
    return _SURROGATES.sub(lambda match: match[1] or b"\\ufffd", source)


def may_expand(mapping: Mapping) -> bool:
    """Returns whether the cost of indexing a document can be many times its size."""
    return mapping.has_nested or any(
        len(field.multi_fields) > 1
        or field.copy_to
        or field.completion
        or field.constant
        or field.counted is not None
        or field.null_value is not None
        or (field.analyzer is not None and not field.analyzer.is_standard)
        for field in mapping.fields.values()
    )


def index_entries(mapping: Mapping, document: Document, add_cost: Callable[[int], None] | None = None) -> list[Entry]:
    """Converts a validated document. Values that a later mapping rejects are skipped, so a rebuild never fails.

    `add_cost` receives an estimate of the work of indexing the entries, in characters.
    """
    if is_plain(mapping, source := decode_json_value(document.source)):
        if add_cost is not None:
            add_cost(len(document.source) + ENTRY_COST)
        return [_plain_entry(mapping, document, source)]
    with AnalysisWork(REBUILD_FACTOR) as work:
        entries, values_size, analyzed_size = _entries(mapping, document, source)
    if add_cost is not None:
        analysis_cost = max(ANALYZED_COST_FACTOR * analyzed_size, work.units // WORK_PER_COST)
        add_cost(values_size + analysis_cost + ENTRY_COST * len(entries))
    return entries


def _plain_entry(mapping: Mapping, document: Document, source: dict[str, Any]) -> Entry:
    fields: dict[str, list[Any]] = {NODE: [document.seq_no << NODE_BITS]}
    marks = []
    sortable = {}
    root_fields = mapping.root_fields
    for name, value in source.items():
        field = root_fields[name]
        fields[field.key] = values = [value]
        if field.type == "text":
            marks.append(f"has:{field.key}")
            if len(value) >= LONG_TEXT_MIN:
                marks.append(f"{LONG_MARK}{len(value).bit_length()}:{field.key}")
        else:
            sortable[field.key] = values
    if document.routing:
        marks.append("has:_routing")
    fields[MARKS] = marks
    return Entry(fields, _encode_stored(Stored(document, sortable, [])))


def _has_many_repeats(values: list[list[tuple[str, int]]]) -> bool:
    repeats = sum(len(terms) - len(set(terms)) for terms in values)
    if not 0 < repeats <= REPEATS_MAX:
        return repeats > 0
    return any(count > COPIES_MAX for terms in values for count in Counter(terms).values())


def _entries(mapping: Mapping, document: Document, source: Any) -> tuple[list[Entry], int, int]:
    """Returns the entries of a document, the size of its values, and the size of its analyzed terms."""
    size_max = REBUILD_FACTOR * _indexed_size_max(document.source)
    parser = Parser(mapping, True, size_max, ANALYZED_SIZE_MAX).parse(source)
    root = document.seq_no << NODE_BITS
    entries = []
    analyzed_size_left = REBUILD_FACTOR * ANALYZED_SIZE_MAX
    for node in parser.nodes:
        fields: dict[str, list[Any]] = {NODE: [root + node.number]}
        marks = [NESTED_MARK, f"path:{node.scope}"] if node.parent else []
        sortable = {}
        for name, values in node.values.items():
            field = mapping.fields[name]
            if field.type in STRUCTURED_TYPES:
                if field.key[0] in "rv":
                    marks.append(f"has:{field.key}")
                    if field.vector is not None:
                        sortable[field.key] = values
                    else:
                        for keys, bounds in zip(range_keys(field), values, strict=False):
                            fields[keys[0]] = [bounds[0]]
                            fields[keys[1]] = [bounds[1]]
                    continue
                own: Iterable[Any] = starmap(encode_point, values)
                if indexed := sorted(set(parser.completion_keywords(field, node)) if field.completion else own):
                    fields[field.key] = sortable[field.key] = indexed
                    marks += [f"many:{field.key}"] * (len(indexed) > 1)
                continue
            if field.type != "text":
                if len(values) > 1:
                    values[:] = sorted(set(values) if field.key[0] == "k" else values)
                    if len(values) > 1:
                        marks.append(f"many:{field.key}")
                fields[field.key] = sortable[field.key] = values
                continue
            marks.append(f"has:{field.key}")
            if field.analyzer is None or field.analyzer.is_standard:
                if len(values) > 1:
                    marks.append(f"many:{field.key}")
                fields[field.key] = values
                length = sum(map(len, values))
            else:
                analyzed: list[list[tuple[str, int]]] = []
                with suppress(SearchError):
                    for value in values:
                        if analyzed_size_left < 0:
                            break
                        terms = field.analyzer.terms(value)
                        analyzed_size_left -= terms_size(terms)
                        analyzed.append([(term, at + POSITION_GAP) for term, at in terms] if analyzed else terms)
                    if analyzed:
                        fields[field.key] = analyzed
                if _has_many_repeats(analyzed):
                    marks.append(REPEATS_MARK + field.key)
                length = 2 * sum(map(len, analyzed))  # An analyzer can produce more terms than the text has characters.
            if length >= LONG_TEXT_MIN:
                marks.append(f"{LONG_MARK}{length.bit_length()}:{field.key}")
        for name, count in node.negative_zeros.items():
            marks.append(f"negative_zero:{name}")
            if count == node.values[name].count(0.0):
                marks.append(f"only_negative_zero:{name}")
        if document.routing and node.parent is None:
            marks.append("has:_routing")
        fields[MARKS] = marks + sorted(node.marks) if node.marks else marks
        if parser.ignored and node.parent is None and "_ignored" not in mapping.fields:
            fields[IGNORED] = sortable[IGNORED] = sorted(parser.ignored)
            fields[MARKS] += [f"many:{IGNORED}"] * (len(parser.ignored) > 1)
        own_document = document
        if node.parent is not None:
            fields[ROOT] = [root]
            fields[PARENT] = [root + node.parent.number]
            own_document = msgspec.structs.replace(document, source=msgspec.json.encode(node.source))
        entries.append(Entry(fields, _encode_stored(Stored(own_document, sortable, node.location))))
    return entries, max(len(document.source), parser.size), REBUILD_FACTOR * ANALYZED_SIZE_MAX - analyzed_size_left


def field_values(mapping: Mapping, source: Any, scope: str, *, copies: bool) -> dict[str, list[Any]]:
    """Returns the indexed values of each field in source order, including those of nested documents.

    `source` is a root document, or a nested document at the path `scope`. `copies` adds the values of `copy_to`.
    """
    if scope:
        for key in reversed(scope.split(".")):
            source = {key: source}
    found: dict[str, list[Any]] = {}
    for node in Parser(mapping, True, REBUILD_FACTOR * INDEXED_SIZE_MAX, ANALYZED_SIZE_MAX, copies).parse(source).nodes:
        for name, values in node.values.items():
            found.setdefault(name, []).extend(values)
    return found


def values_at(source: Any, path: str) -> list[Any]:
    """Returns the scalar values at a dotted path of a source, whose own keys may contain dots.

    It checks the deadline once, and then takes time proportional to the size of the source.
    """
    check_deadline()
    _collect(source, path, 0, found := list[Any]())
    return found


def _collect(value: Any, path: str, start: int, found: list[Any]) -> None:
    if isinstance(value, list):
        for each in value:
            _collect(each, path, start, found)
    elif isinstance(value, dict):
        for key in _candidate_keys(value, path, start):
            if path.startswith(key, start) and path[(stop := start + len(key)) : stop + 1] in ("", "."):
                _collect(value[key], path, min(stop + 1, len(path)), found)
    elif start == len(path):
        found += as_list(value)


def _candidate_keys(members: dict[str, Any], path: str, start: int) -> Iterable[str]:
    """Returns at least the keys with which the rest of a path starts, in the order of the source."""
    if len(members) < len(path) - start or len(path) - start > _LOOKED_UP_LENGTH_MAX:
        return members
    keys = [key for key in accumulate(path[start:].split("."), "{}.{}".format) if key in members]
    return keys if len(keys) < 2 else members
