"""Collects the values of a document by field, and checks them against the mapping."""

from itertools import product
from math import inf
from operator import itemgetter
from typing import Any

import msgspec

from services.search.engine.deadline import check_deadline
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError
from services.search.mapping import analysis_work
from services.search.mapping.analysis import Analyzer
from services.search.mapping.fields import (
    FLAT_TYPES,
    RANGES_MAX,
    STRUCTURED_TYPES,
    TERM_BYTES_MAX,
    UNCHECKED_TEXT_LENGTH_MAX,
    Field,
    is_negative,
)
from services.search.mapping.mapping import FIELDS_MAX, Mapping
from services.search.mapping.structured import is_one_value, parse_structured
from services.search.options import as_text
from services.search.result_size import ResultSize
from services.search.work_budget import require_thread

NESTED_DOCUMENTS_MAX = 10_000
VALUE_SIZE = 8
"""The size that is counted for a value or a term, in addition to its characters."""
FREE_PATH_LENGTH = 256
"""The characters of a field's path that are not counted. Entries and new definitions repeat the whole path."""
DEFINITIONS_BYTES_MAX = 16 << 20
"""The limit on the definitions that dynamic templates produce for a document. A whole mapping may have far less."""
_TERM = itemgetter(0)


class Node(msgspec.Struct, gc=False):
    """The values of the root document or of one nested document."""

    source: Any
    scope: str = ""
    parent: "Node | None" = None
    number: int = 0
    location: list[tuple[str, int]] = []
    values: dict[str, list[Any]] = {}
    children: dict[str, int] = {}
    marks: set[str] = set()
    negative_zeros: dict[str, int] = {}
    """The number of values -0.0 in each field."""


def is_plain(mapping: Mapping, source: Any) -> bool:
    """Returns whether a document has only mapped strings and integers that need no conversion, and thus no `Parser`."""
    if type(source) is not dict or mapping.constants or not mapping.objects[""].enabled:
        return False
    fields = mapping.root_fields
    for key, value in source.items():
        if (field := fields.get(key)) is None or not (
            len(value) <= field.plain_length_max
            if type(value) is str
            else type(value) is int and value.bit_length() < field.plain_bits
        ):
            return False
    return True


class Parser(msgspec.Struct, gc=False):
    """Collects the values of a document and the definitions of its unmapped fields."""

    _mapping: Mapping
    _lenient: bool
    _size_max: int
    _analyzed_size_max: int
    _copies: bool = True
    size: int = 0
    _unchecked_size: float = 0
    _unchecked_work: float = 0
    _costly_texts: list[tuple[Analyzer, str]] = []
    _definitions_size: ResultSize | None = None
    nodes: list[Node] = []
    new: dict[str, Any] = {}
    ignored: set[str] = set()

    def parse(self, source: Any) -> "Parser":
        if not isinstance(source, dict):
            raise SearchError(MAPPER_PARSING, "failed to parse: the document must be a JSON object")
        self.nodes.append(root := Node(source))
        if self._mapping.objects[""].enabled:
            fields = self._mapping.root_fields
            values = root.values
            for key, value in source.items():
                field = None if key in values else fields.get(key)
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
                    self.size += VALUE_SIZE + len(field.constant or "")
                    if not self._count_path(field.name, 1):
                        break
                    node.values[field.name] = [field.constant]
        if self._costly_texts and self.new:  # The last pass analyzes them.
            require_thread()
        elif self._costly_texts:
            self._check_terms()
        if self._mapping.completions and not self._lenient and not self.new:
            for node, field in product(self.nodes, self._mapping.completions):
                if field.name in node.values:
                    self.completion_keywords(field, node)
        return self

    def _visit(self, parent: str, key: str, value: Any, node: Node, is_copy: bool = False) -> None:
        if key.endswith(".") and not is_copy:
            key = key.rstrip(".") or key  # OpenSearch ignores trailing dots.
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
                self.nodes.append(node := Node(value, path, node, len(self.nodes), [*node.location, (path, offset)]))
            for name, each in value.items():
                self._visit(path, name, each, node, is_copy)
        elif own.enabled and value is not None:
            self._reject(
                f"object mapping for [{path}] tried to parse field [{key}] as object, but found a concrete value"
            )
        return None

    def _reject(self, reason: str, error_type: str = MAPPER_PARSING) -> None:
        check_deadline()  # An analyzer's error might have been the timeout.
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

    def _add(self, field: Field, value: Any, node: Node, is_copy: bool) -> None:
        if isinstance(value, list) and not is_one_value(field, value):
            for each in value:
                self._add(field, each, node, is_copy)
            return
        if isinstance(value, dict) and field.declared_type in FLAT_TYPES:
            self._add(field, list(value.values()), node, is_copy)
            return
        for each in (field, *field.multi_fields):
            check_deadline()
            own = each.null_value if value is None else value
            if each.type in STRUCTURED_TYPES:
                self._add_structured(each, own, node)
                continue
            if field.completion is not None and isinstance(own, dict):
                self._add(each, own.get("input"), node, True)
                continue
            self.size += VALUE_SIZE  # Skipping a value also takes time.
            if self.size > self._size_max:
                self._reject_size()
                return
            if own == "" and each.key[0] in "if" and each.type != "boolean" and not each.counted:
                is_skipped = each.is_first_format or each.type.startswith("date") or each.null_value == ""
                own = None if is_skipped else each.null_value
            if own is None:
                continue
            if each.key[0] == "-":
                if each.searchable and (each.type == "binary" or each.missing):
                    node.marks.add(f"has:{each.key}")
                continue
            if type(own) is str and len(own) > each.ignore_above:
                continue
            is_converted = each.type == "keyword" and isinstance(own, int | float) and not each.is_first_format
            if is_converted and len(as_text(own)) > each.ignore_above:
                continue
            self.size += len(own) if type(own) is str else 0
            if len(each.name) > FREE_PATH_LENGTH and each.name not in node.values:
                self.size += len(each.name) - FREE_PATH_LENGTH
            if self.size > self._size_max:
                self._reject_size()
                return
            try:
                if each.type == "text" and type(own) is str:
                    converted: Any = own
                else:  # The `null_value` of a `token_count` is the count itself.
                    converted = (each.convert if value is None and each.counted else each.convert_document_value)(own)
            except SearchError as error:  # A normalizer exceeded its limit.
                self._reject(error.reason, error.error_type)
                continue
            except ValueError as error:
                self._malformed(each, error)
                continue
            if not self._lenient and each.analyzer is not None and not each.analyzer.is_standard:
                self._add_analyzed_text(each.analyzer, as_text(own))
            if each.type == "keyword" and len(str(converted).encode()) > TERM_BYTES_MAX:
                if each.searchable:
                    self._reject(f"field [{each.name}] has a term longer than {TERM_BYTES_MAX} bytes", ILLEGAL_ARGUMENT)
            else:
                node.values.setdefault(each.name, []).append(converted)
                if not converted and each.has_signed_zero and is_negative(own):
                    node.negative_zeros[each.name] = node.negative_zeros.get(each.name, 0) + 1
        if self._copies and not is_copy and value is not None:
            for name in field.copy_to:
                if self.size > self._size_max:
                    self._reject_size()
                    return
                self._copy(name, value, node)

    def _malformed(self, field: Field, error: ValueError) -> None:
        if field.ignore_malformed:
            self.ignored.add(field.name)
        elif not self._lenient:
            reason = f"failed to parse field [{field.name}] of type [{field.declared_type}]: {error}"
            cause = SearchError(ILLEGAL_ARGUMENT, str(error)).cause()
            raise SearchError(MAPPER_PARSING, reason, details={"caused_by": cause})

    def _add_structured(self, field: Field, value: Any, node: Node) -> None:
        if value is None:
            return
        self.size += VALUE_SIZE * (len(value) if isinstance(value, list) else 1)
        if not self._count_path(field.name, field.name not in node.values):
            return
        sets_dimension = field.vector is not None and not field.vector.dimension and isinstance(value, list)
        if sets_dimension and (definition := self._mapping.field_definition(field.name)):
            self.new.setdefault(field.name, definition | {"dims": len(value)})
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
            if field.completion is not None:  # One object can have any number of inputs, which share its contexts.
                self.size += VALUE_SIZE * (len(parsed) + sum(map(len, parsed[0].contexts.values())))
            node.values.setdefault(field.name, []).extend(parsed)

    def completion_keywords(self, field: Field, node: Node) -> list[str]:
        """Returns the keywords of a completion field, whose contexts can depend on the node's other fields."""
        assert field.completion is not None
        assert field.analyzer is not None

        keywords: list[str] = []
        copied = sum(len(node.values.get(each.path, ())) for each in field.completion.contexts.values())
        try:
            shared = field.completion.path_contexts(node.values)
        except ValueError as error:
            self._reject(f"{error} [{field.name}]", ILLEGAL_ARGUMENT)
            return []
        for suggestion in node.values[field.name]:
            try:
                own = field.completion.keywords(field.analyzer, suggestion, shared)
                if any(len(each.encode()) > TERM_BYTES_MAX for each in own):
                    raise ValueError(f"an input and its contexts exceed {TERM_BYTES_MAX} bytes in the field")
            except (ValueError, SearchError) as error:
                self._reject(f"{error} [{field.name}]", ILLEGAL_ARGUMENT)
                break
            self.size += VALUE_SIZE + sum(map(len, own)) + copied + sum(map(len, suggestion.contexts.values()))
            if self.size > self._size_max:
                self._reject_size()
                break
            keywords += own
        return keywords

    def _add_analyzed_text(self, analyzer: Analyzer, text: str) -> None:
        """Selects a text for `_check_terms`, unless it is far from the limits on terms and on work."""
        size = self._unchecked_size + (own := analyzer.growth * (len(text) + 1))
        work = self._unchecked_work + own * analyzer.work
        is_cheap = size <= self._analyzed_size_max / 2 and work <= analysis_work.ANALYSIS_WORK_MAX / 2
        if is_cheap and len(text) <= UNCHECKED_TEXT_LENGTH_MAX:
            self._unchecked_size = size
            self._unchecked_work = work
        else:
            self._costly_texts.append((analyzer, text))

    def _check_terms(self) -> None:
        """Raises SearchError if the texts produce too many terms."""
        size = 0
        for analyzer, text in self._costly_texts:
            if (size := size + terms_size(analyzer.terms(text))) > self._analyzed_size_max:
                self._reject(f"the terms of the document exceed {self._analyzed_size_max} characters", ILLEGAL_ARGUMENT)

    def _copy(self, name: str, value: Any, node: Node) -> None:
        target = self._mapping.fields.get(name)
        while node.parent is not None and node.scope != (target.scope if target else ""):
            node = node.parent
        if target is not None:
            self._add(target, value, node, True)
            return
        self.size += VALUE_SIZE
        if self._count_path(name, 1):
            self._visit("", name, value, node, True)

    def _unmapped(self, parent: str, path: str, value: Any) -> None:
        check_deadline()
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


def terms_size(terms: list[tuple[str, int]]) -> int:
    """Returns the size that is counted for analyzed terms."""
    return VALUE_SIZE * len(terms) + sum(map(len, map(_TERM, terms)))
