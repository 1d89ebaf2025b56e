"""Validation of documents, dynamic mapping, and conversion of documents to index entries."""

import re
from collections.abc import Callable
from contextlib import suppress
from itertools import product, starmap
from math import inf
from operator import itemgetter
from typing import Any

import msgspec

from services.search.engine.interface import Entry
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError
from services.search.mapping.analysis import POSITION_GAP, Analyzer
from services.search.mapping.fields import (
    FLAT_TYPES,
    IGNORED,
    MARKS,
    NESTED_MARK,
    NODE,
    PARENT,
    RANGES_MAX,
    ROOT,
    STRUCTURED_TYPES,
    TERM_BYTES_MAX,
    UNCHECKED_TEXT_LENGTH_MAX,
    Field,
    is_negative,
    range_keys,
)
from services.search.mapping.geo import encode_point
from services.search.mapping.mapping import DEPTH_MAX, FIELDS_MAX, Mapping
from services.search.mapping.structured import is_one_value, parse_structured
from services.search.options import as_list, decode_json
from services.search.result_size import ResultSize

DOCUMENT_BYTES_MAX = 8 << 20
NESTED_DOCUMENTS_MAX = 10_000
INDEXED_SIZE_MAX, INDEXED_SIZE_MIN, INDEXED_RATIO_MAX = 64 << 20, 64 << 10, 100
"""The limit on a document's values, counted for each multi-field and `copy_to` target, is a multiple of its size
between these bounds. A batch of small documents is thus limited too.
"""
VALUE_SIZE = 8
"""The size that is counted for a value or a term, in addition to its characters."""
FREE_PATH_LENGTH = 256
"""The characters of a field's path that are not counted. Entries and new definitions repeat the whole path."""
ANALYZED_SIZE_MAX = 32_000_000
"""The limit on all terms that other analyzers than `standard` produce for a document."""
DEFINITIONS_BYTES_MAX = 16 << 20
"""The limit on the definitions that dynamic templates produce for a document. A whole mapping may have far less."""
REBUILD_FACTOR = 2
"""The factor by which a stored document may exceed its limit under a later mapping before values are skipped."""
ENTRY_COST, ANALYZED_COST_FACTOR = 128, 2
"""The indexing cost of an entry and of a character of analyzed terms. A character of a value costs 1."""
_NODE_BITS = 14
_SURROGATES = re.compile(rb"((?:\\\\|\\ud[89ab]..\\ud[c-f]..)+)|\\ud[89a-f][0-9a-f]{2}", re.IGNORECASE)
_TERM = itemgetter(0)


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
_decode_source = msgspec.json.Decoder().decode


class _Node(msgspec.Struct, gc=False):
    """The values of the root document or of one nested document."""

    source: Any
    scope: str = ""
    parent: "_Node | None" = None
    number: int = 0
    location: list[tuple[str, int]] = []
    values: dict[str, list[Any]] = {}
    children: dict[str, int] = {}
    marks: set[str] = set()
    negative_zeros: dict[str, int] = {}
    """The number of values -0.0 in each field."""


class _Parser(msgspec.Struct, gc=False):
    """Collects the values of a document and the definitions of its unmapped fields."""

    _mapping: Mapping
    _lenient: bool
    _size_max: int
    _copies: bool = True
    size: int = 0
    _analyzed_characters: int = 0
    _analyzed_size: int = 0
    _definitions_size: ResultSize | None = None
    nodes: list[_Node] = []
    new: dict[str, Any] = {}
    ignored: set[str] = set()

    def parse(self, source: Any) -> "_Parser":
        if not isinstance(source, dict):
            raise SearchError(MAPPER_PARSING, "failed to parse: the document must be a JSON object")
        self.nodes.append(root := _Node(source))
        if self._mapping.objects[""].enabled:
            fields, values = self._mapping.fields, root.values
            for key, value in source.items():
                field = None if "." in key or key in values else fields.get(key)
                if field is not None and (
                    len(value) <= field.plain_length_max
                    if type(value) is str
                    else type(value) is int and value.bit_length() < field.plain_bits
                ):
                    values[key] = [value]
                else:
                    self._visit("", key, value, root)
        if self._mapping.constants:
            for node, field in product(self.nodes, self._mapping.constants):
                if field.scope == node.scope:
                    node.values[field.name] = [field.constant]
        if self._mapping.completions and not self._lenient and not self.new:
            for node, field in product(self.nodes, self._mapping.completions):
                if field.name in node.values:
                    self.completion_keywords(field, node)
        return self

    def _visit(self, parent: str, key: str, value: Any, node: _Node, is_copy: bool = False) -> None:
        if "." in key:
            key, _, rest = key.partition(".")
            value = {rest: value}
            outer = self._mapping.objects.get(f"{parent}.{key}" if parent else key)
            if outer is not None and outer.is_nested and not is_copy:  # Each name would start another nested document.
                self._reject(f"the name [{key}.{rest}] cannot address the nested object [{key}]; use an object")
        path = f"{parent}.{key}" if parent else key
        if (field := self._mapping.fields.get(path)) is not None:
            self._add(field, value, node, is_copy)
        elif isinstance(value, list):
            for each in value:
                self._visit(parent, key, each, node, is_copy)
        elif not key or (own := self._mapping.objects.get(path)) is None:
            self._unmapped(parent, path, value)
        elif own.enabled and isinstance(value, dict):
            if own.is_nested:
                if len(self.nodes) > (limit := self._mapping.nested_objects_max) and not self._lenient:
                    return self._reject(
                        f"The number of nested documents has exceeded the allowed limit of [{limit}]. This limit can "
                        "be set by changing the [index.mapping.nested_objects.limit] index level setting."
                    )
                if len(self.nodes) > NESTED_DOCUMENTS_MAX:
                    return self._reject(f"the document has more than {NESTED_DOCUMENTS_MAX} nested documents")
                if not self._count_path(path, len(node.location) + 2):
                    return None
                node.children[path] = offset = node.children.get(path, -1) + 1
                self.nodes.append(node := _Node(value, path, node, len(self.nodes), [*node.location, (path, offset)]))
            for name, each in value.items():
                self._visit(path, name, each, node, is_copy)
        elif own.enabled and value is not None:
            self._reject(
                f"object mapping for [{path}] tried to parse field [{key}] as object, but found a concrete value"
            )
        return None

    def _reject(self, reason: str, error_type: str = MAPPER_PARSING) -> None:
        if not self._lenient:
            raise SearchError(error_type, reason)

    def _reject_size(self) -> None:
        reason = f"the values of the document, counted for each field, exceed {self._size_max} characters"
        self._reject(reason, ILLEGAL_ARGUMENT)

    def _count_path(self, path: str, copies: int) -> bool:
        """Counts the copies of a long path. Returns whether the document is still within its limit."""
        self.size += copies * max(0, len(path) - FREE_PATH_LENGTH)
        if self.size > self._size_max:
            self._reject_size()
        return self.size <= self._size_max

    def _add(self, field: Field, value: Any, node: _Node, is_copy: bool) -> None:
        if isinstance(value, list) and not is_one_value(field, value):
            for each in value:
                self._add(field, each, node, is_copy)
            return
        if isinstance(value, dict) and field.declared_type in FLAT_TYPES:
            self._add(field, list(value.values()), node, is_copy)
            return
        for each in (field, *field.multi_fields):
            own = each.null_value if value is None else value
            if each.type in STRUCTURED_TYPES:
                self._add_structured(each, own, node)
                continue
            if field.completion is not None and isinstance(own, dict):
                self._add(each, own.get("input"), node, True)
                continue
            if own is None or (own == "" and each.key[0] in "if" and each.type != "boolean" and not each.counted):
                continue
            if each.key[0] == "-":
                if each.type == "binary" and each.searchable:
                    node.marks.add(f"has:{each.key}")
                continue
            if type(own) is str and len(own) > each.ignore_above:
                continue
            self.size += VALUE_SIZE + len(own) if type(own) is str else VALUE_SIZE
            if len(each.name) > FREE_PATH_LENGTH and each.name not in node.values:
                self.size += len(each.name) - FREE_PATH_LENGTH
            if self.size > self._size_max:
                self._reject_size()
                return
            try:
                converted = own if each.type == "text" and type(own) is str else each.convert_document_value(own)
            except ValueError as error:
                self._malformed(each, error)
                continue
            if type(own) is str and not self._lenient and each.analyzer is not None and not each.analyzer.is_standard:
                self._check_terms(each.analyzer, own)
            if each.type == "keyword" and len(str(converted).encode()) > TERM_BYTES_MAX:
                if each.searchable:
                    self._reject(f"field [{each.name}] has a term longer than {TERM_BYTES_MAX} bytes", ILLEGAL_ARGUMENT)
            else:
                node.values.setdefault(each.name, []).append(converted)
                if not converted and each.has_signed_zero and is_negative(own):
                    node.negative_zeros[each.name] = node.negative_zeros.get(each.name, 0) + 1
        if self._copies and not is_copy and value is not None:
            for name in field.copy_to:
                self._copy(name, value, node)

    def _malformed(self, field: Field, error: ValueError) -> None:
        if field.ignore_malformed:
            self.ignored.add(field.name)
        else:
            self._reject(f"failed to parse field [{field.name}] of type [{field.declared_type}]: {error}")

    def _add_structured(self, field: Field, value: Any, node: _Node) -> None:
        if value is None:
            return
        self.size += VALUE_SIZE * (len(value) if isinstance(value, list) else 1)
        if not self._count_path(field.name, field.name not in node.values):
            return
        try:
            parsed = parse_structured(field, value)
            limit = 1 if field.vector else RANGES_MAX if field.bound else inf
            if len(node.values.get(field.name, ())) >= limit:
                raise ValueError(f"a document can have at most {limit} values in this field")
        except ValueError as error:
            self._malformed(field, error)
            return
        if parsed:
            node.values.setdefault(field.name, []).extend(parsed)

    def completion_keywords(self, field: Field, node: _Node) -> list[str]:
        """Returns the keywords of a completion field, whose contexts can depend on the node's other fields."""
        assert field.completion is not None
        assert field.analyzer is not None

        keywords: list[str] = []
        for suggestion in node.values[field.name]:
            try:
                own = field.completion.keywords(field.analyzer, suggestion, node.values)
                if any(len(each.encode()) > TERM_BYTES_MAX for each in own):
                    raise ValueError(f"an input and its contexts are longer than {TERM_BYTES_MAX} bytes")
            except (ValueError, SearchError) as error:
                self._reject(f"failed to parse field [{field.name}] of type [completion]: {error}", ILLEGAL_ARGUMENT)
                break
            self.size += VALUE_SIZE + sum(map(len, own))
            if self.size > self._size_max:
                self._reject_size()
                break
            keywords += own
        return keywords

    def _check_terms(self, analyzer: Analyzer, text: str) -> None:
        """Raises SearchError if a text produces too many terms. A document's first short texts are not analyzed."""
        self._analyzed_characters += len(text)
        if self._analyzed_characters > UNCHECKED_TEXT_LENGTH_MAX:
            self._analyzed_size += _terms_size(analyzer.terms(text))
            if self._analyzed_size > ANALYZED_SIZE_MAX:
                self._reject(f"the terms of the document exceed {ANALYZED_SIZE_MAX} characters", ILLEGAL_ARGUMENT)

    def _copy(self, name: str, value: Any, node: _Node) -> None:
        target = self._mapping.fields.get(name)
        while node.parent is not None and node.scope != (target.scope if target else ""):
            node = node.parent
        if target is None:
            self._visit("", name, value, node, True)
        else:
            self._add(target, value, node, True)

    def _unmapped(self, parent: str, path: str, value: Any) -> None:
        dynamic = self._mapping.objects[parent].dynamic
        if path in self._mapping.aliases:
            self._reject(f"Cannot write to a field alias [{path}].")
        elif dynamic == "strict":
            reason = (
                f"mapping set to strict, dynamic introduction of [{path}] within [{parent or '_doc'}] is not allowed"
            )
            self._reject(reason, "strict_dynamic_mapping_exception")
        elif dynamic == "true" and value is not None and path not in self.new and not self._lenient:
            if len(self.new) > 10 * FIELDS_MAX:
                self._reject("Limit of total fields has been exceeded", ILLEGAL_ARGUMENT)
            self._count_path(path, 1)
            self._definitions_size = self._definitions_size or ResultSize(
                "new fields", DEFINITIONS_BYTES_MAX, status=400
            )
            self.new[path] = self._mapping.dynamic.definition(path, value, self._definitions_size)


def _terms_size(terms: list[tuple[str, int]]) -> int:
    return VALUE_SIZE * len(terms) + sum(map(len, map(_TERM, terms)))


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
    # Each pass maps one more level of objects, or the targets of `copy_to`.
    for _ in range(2 * DEPTH_MAX):
        if not (new := _Parser(mapping, False, _indexed_size_max(source)).parse(value).new):
            return mapping
        if not may_extend:
            raise UnmappedFields
        mapping = mapping.merged({"properties": new})
    raise SearchError(MAPPER_PARSING, "the dynamic fields of the document cannot be mapped")


def repair_surrogates(source: bytes) -> bytes:
    """Replaces each escape of an unpaired surrogate in JSON with that of U+FFFD, because UTF-8 cannot encode it."""
    if b"\\ud" not in source and b"\\uD" not in source:
        return source
    return _SURROGATES.sub(lambda match: match[1] or b"\\ufffd", source)


def _is_valid(mapping: Mapping, source: bytes) -> bool:
    try:
        _Parser(mapping, False, _indexed_size_max(source)).parse(_decode_source(source))
    except SearchError:
        return False
    return True


def may_expand(mapping: Mapping) -> bool:
    """Returns whether the cost of indexing a document can be many times its size."""
    return mapping.has_nested or any(
        len(field.multi_fields) > 1
        or field.copy_to
        or field.completion
        or field.null_value is not None
        or (field.analyzer is not None and not field.analyzer.is_standard)
        for field in mapping.fields.values()
    )


def index_entries(mapping: Mapping, document: Document, add_cost: Callable[[int], None] | None = None) -> list[Entry]:
    """Converts a validated document. Values that a later mapping rejects are skipped, so a rebuild never fails.

    `add_cost` receives an estimate of the work of indexing the entries, in characters.
    """
    size_max = REBUILD_FACTOR * _indexed_size_max(document.source)
    parser = _Parser(mapping, True, size_max).parse(_decode_source(document.source))
    root = document.seq_no << _NODE_BITS
    entries = []
    analyzed_size_left = REBUILD_FACTOR * ANALYZED_SIZE_MAX
    validity: list[bool] = []

    def is_valid() -> bool:
        # Validation does not count the terms of short texts, and a document that it accepts must be indexed whole.
        if not validity:
            validity.append(_is_valid(mapping, document.source))
        return validity[0]

    for node in parser.nodes:
        fields: dict[str, list[Any]] = {NODE: [root + node.number]}
        marks, sortable = [NESTED_MARK, f"path:{node.scope}"] if node.parent else [], {}
        for name, values in node.values.items():
            field = mapping.fields[name]
            if field.type in STRUCTURED_TYPES:
                if field.key[0] in "rv":
                    marks.append(f"has:{field.key}")
                    if field.vector is not None:
                        sortable[field.key] = values
                    else:
                        for keys, bounds in zip(range_keys(field), values, strict=False):
                            fields[keys[0]], fields[keys[1]] = [bounds[0]], [bounds[1]]
                    continue
                own = parser.completion_keywords(field, node) if field.completion else starmap(encode_point, values)
                if indexed := sorted(set(own) if field.completion else own):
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
                fields[field.key] = values
            else:
                analyzed: list[list[tuple[str, int]]] = []
                with suppress(SearchError):
                    for value in values:
                        if analyzed_size_left < 0 and not is_valid():
                            break
                        terms = field.analyzer.terms(value)
                        analyzed_size_left -= _terms_size(terms)
                        analyzed.append([(term, at + POSITION_GAP) for term, at in terms] if analyzed else terms)
                    if analyzed:
                        fields[field.key] = analyzed
        for name, count in node.negative_zeros.items():
            marks.append(f"negative_zero:{name}")
            if count == node.values[name].count(0.0):
                marks.append(f"only_negative_zero:{name}")
        fields[MARKS] = marks + sorted(node.marks) if node.marks else marks
        if parser.ignored and node.parent is None and "_ignored" not in mapping.fields:
            fields[IGNORED] = sortable[IGNORED] = sorted(parser.ignored)
            fields[MARKS] += [f"many:{IGNORED}"] * (len(parser.ignored) > 1)
        own_document = document
        if node.parent is not None:
            fields[ROOT], fields[PARENT] = [root], [root + node.parent.number]
            own_document = msgspec.structs.replace(document, source=msgspec.json.encode(node.source))
        entries.append(Entry(fields, _encode_stored(Stored(own_document, sortable, node.location))))
    if add_cost is not None:
        analyzed_size = REBUILD_FACTOR * ANALYZED_SIZE_MAX - analyzed_size_left
        values_size = max(len(document.source), parser.size)
        add_cost(values_size + ANALYZED_COST_FACTOR * analyzed_size + ENTRY_COST * len(entries))
    return entries


def field_values(mapping: Mapping, source: Any, scope: str, *, copies: bool) -> dict[str, list[Any]]:
    """Returns the indexed values of each field in source order, including those of nested documents.

    `source` is a root document, or a nested document at the path `scope`. `copies` adds the values of `copy_to`.
    """
    for key in reversed(scope.split(".")) if scope else ():
        source = {key: source}
    found: dict[str, list[Any]] = {}
    for node in _Parser(mapping, True, REBUILD_FACTOR * INDEXED_SIZE_MAX, copies).parse(source).nodes:
        for name, values in node.values.items():
            found.setdefault(name, []).extend(values)
    return found


def values_at(source: Any, path: str) -> list[Any]:
    """Returns the scalar values at a dotted path of a source, whose own keys may contain dots."""
    if isinstance(source, list):
        return [value for each in source for value in values_at(each, path)]
    if not isinstance(source, dict):
        return [] if path else as_list(source)
    found = (values_at(each, path[len(key) + 1 :]) for key, each in source.items() if f"{path}.".startswith(f"{key}."))
    return [value for values in found for value in values]
