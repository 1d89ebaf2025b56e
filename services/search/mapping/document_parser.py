"""Collects the values of a document by field, and checks them against the mapping.

The parser counts the size of what it collects, because multi-fields and `copy_to` can multiply a small document. A
strict parser validates a new document, and raises SearchError for an invalid value or an excessive size. A lenient
parser reads a stored document, and skips such values. Its result depends only on the document and the mapping.
"""

from itertools import product
from typing import Any

import msgspec

from services.search.engine.deadline import check_deadline
from services.search.engine.field_kinds import UNINDEXED, is_numeric
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError
from services.search.mapping.analysis import Analyzer
from services.search.mapping.fields import FLAT_TYPES, NODE_BITS, STRUCTURED_TYPES, TERM_BYTES_MAX, Field, is_negative
from services.search.mapping.limits import ITEM_SIZE, new_expanded_size
from services.search.mapping.mapping import FIELDS_MAX, Mapping
from services.search.mapping.structured import check_value_count, is_one_value, parse_structured
from services.search.options import as_text
from services.search.result_size import ResultSize

FREE_PATH_LENGTH = 256
"""The characters of a field's path that are not counted. Entries and new definitions repeat the whole path."""


class Node(msgspec.Struct, gc=False):
    """The values of the root document or of one nested document."""

    source: Any
    scope: str = ""
    """The path of the nested object, or empty for the root."""
    parent: "Node | None" = None
    number: int = 0
    """The node's index in `Parser.nodes`, which fits into `NODE_BITS`."""
    location: list[tuple[str, int]] = []
    """For each nested level down to this node, its path and its offset among its parent's nodes with that path."""
    values: dict[str, list[Any]] = {}
    """The converted values by the name of their field."""
    child_counts: dict[str, int] = {}
    marks: set[str] = set()
    negative_zeros: dict[str, int] = {}
    """The number of values -0.0 in each field."""


def is_plain(mapping: Mapping, source: Any) -> bool:
    """Returns whether a document has only mapped strings and integers that need no conversion, and thus no `Parser`."""
    if type(source) is not dict or mapping.constants or not mapping.objects[""].enabled:
        return False
    fields = mapping.root_fields
    for key, value in source.items():
        field = fields.get(key)
        if field is None:
            return False
        if type(value) is str:
            if len(value) > field.plain_length_max:
                return False
        elif type(value) is not int or value.bit_length() >= field.plain_bits:
            return False
    return True


def _value_for_empty_string(field: Field) -> Any:
    """Returns the value that stands for an empty string, which a numeric field treats like null."""
    if not is_numeric(field.key) or field.type == "boolean" or field.counted is not None:
        return ""
    if field.is_first_format or field.type in ("date", "date_nanos") or field.null_value == "":
        return None
    return field.null_value


def _is_number_above_limit(field: Field, value: Any) -> bool:
    """Returns whether `ignore_above` applies to the text of a number or a Boolean."""
    if field.type != "keyword" or field.is_first_format or not isinstance(value, int | float):
        return False
    return len(as_text(value)) > field.ignore_above


class Parser(msgspec.Struct, gc=False):
    """Collects the values of one document and the definitions of its unmapped fields."""

    mapping: Mapping
    size_max: int
    is_lenient: bool
    applies_copy_to: bool = True
    size: int = 0
    """The size of the values so far. Once it exceeds `size_max`, no further value is converted."""
    nodes: list[Node] = []
    """The root, followed by the nested documents. A parent precedes its children."""
    ignored: set[str] = set()
    """The fields in which `ignore_malformed` skipped a value."""
    new_fields: dict[str, Any] = {}
    """The definitions that the mapping lacks, by path. If there are any, the values are incomplete."""
    texts: list[tuple[Analyzer, str]] = []
    """The texts whose analyzer is not the standard one. Only a strict parser collects them."""
    fields_with_floats: set[str] = set()
    """The text and keyword fields that received a float, whose original digits the JSON decoder has lost."""
    _definitions_size: ResultSize | None = None

    def parse(self, source: Any) -> "Parser":
        if not isinstance(source, dict):
            raise SearchError(MAPPER_PARSING, "failed to parse: the document must be a JSON object")
        root = Node(source)
        self.nodes.append(root)
        if self.mapping.objects[""].enabled:
            fields = self.mapping.root_fields
            values = root.values
            for key, value in source.items():
                # This repeats the test of `is_plain`, because a call for each value would slow down indexing.
                field = fields.get(key)
                if field is None or key in values:
                    is_plain_value = False
                elif type(value) is str:
                    is_plain_value = len(value) <= field.plain_length_max
                else:
                    is_plain_value = type(value) is int and value.bit_length() < field.plain_bits
                if is_plain_value:
                    values[key] = [value]
                else:
                    self._visit("", key, value, root, is_copy=False)
        if self.mapping.constants:
            self._add_constants()
        return self

    def completion_keywords(self, field: Field, node: Node) -> list[str]:
        """Returns the keywords of a completion field, whose contexts can depend on the node's other fields."""
        completion = field.completion
        assert completion is not None
        assert field.analyzer is not None
        try:
            shared_contexts = completion.path_contexts(node.values)
        except ValueError as error:
            self._reject(f"{error} [{field.name}]", ILLEGAL_ARGUMENT)
            return []
        shared_count = sum(map(len, shared_contexts.values()))
        keywords: list[str] = []
        for suggestion in node.values[field.name]:
            try:
                forms = completion.keywords(field.analyzer, suggestion, shared_contexts)
                if any(len(form.encode()) > TERM_BYTES_MAX for form in forms):
                    raise ValueError(f"an input and its contexts exceed {TERM_BYTES_MAX} bytes in the field")
            except (ValueError, SearchError) as error:
                self._reject(f"{error} [{field.name}]", ILLEGAL_ARGUMENT)
                break
            context_count = shared_count + sum(map(len, suggestion.contexts.values()))
            if not self._count(ITEM_SIZE + sum(map(len, forms)) + context_count):
                break
            keywords += forms
        return keywords

    def _reject(self, reason: str, error_type: str = MAPPER_PARSING) -> None:
        """Raises SearchError in a strict parser. In a lenient one it returns, and the caller skips the value."""
        check_deadline()  # An analyzer's error might have been the timeout.
        if not self.is_lenient:
            raise SearchError(error_type, reason)

    def _reject_malformed(self, field: Field, error: ValueError) -> None:
        if field.ignore_malformed:
            self.ignored.add(field.name)
        elif not self.is_lenient:
            reason = f"failed to parse field [{field.name}] of type [{field.declared_type}]: {error}"
            cause = SearchError(ILLEGAL_ARGUMENT, str(error)).cause()
            raise SearchError(MAPPER_PARSING, reason, details={"caused_by": cause})

    def _reject_size(self) -> None:
        reason = f"the values of the document, counted for each field, exceed {self.size_max} characters"
        self._reject(reason, ILLEGAL_ARGUMENT)

    def _count(self, size: int) -> bool:
        """Adds to the document's size, and returns whether that is still within the limit."""
        self.size += size
        if self.size > self.size_max:
            self._reject_size()
            return False
        return True

    def _count_path(self, path: str, copies: int = 1) -> bool:
        return self._count(copies * max(0, len(path) - FREE_PATH_LENGTH))

    def _visit(self, parent: str, key: str, value: Any, node: Node, is_copy: bool) -> None:
        """Adds one member of the object at the path `parent`. `is_copy` is set for the target of `copy_to`."""
        if "." in key:
            key, value = self._expand_dotted_key(parent, key, value, is_copy)
        path = f"{parent}.{key}" if parent else key
        field = self.mapping.fields.get(path)
        if field is not None:
            self._add(field, value, node, is_copy)
            return
        if isinstance(value, list):
            for element in value:
                self._visit(parent, key, element, node, is_copy)
            return
        definition = self.mapping.objects.get(path)
        if definition is None or not key:  # The root's path is also empty.
            self._add_unmapped(parent, path, value)
            return
        if not definition.enabled or value is None:
            return
        if not isinstance(value, dict):
            reason = f"object mapping for [{path}] tried to parse field [{key}] as object, but found a concrete value"
            self._reject(reason)
            return
        owner = self._start_nested(path, value, node) if definition.is_nested else node
        if owner is not None:
            for name, member in value.items():
                self._visit(path, name, member, owner, is_copy)

    def _expand_dotted_key(self, parent: str, key: str, value: Any, is_copy: bool) -> tuple[str, Any]:
        """Converts the member `"a.b": value` to `"a": {"b": value}`."""
        if not is_copy:
            key = key.rstrip(".") or key  # OpenSearch ignores trailing dots.
        first, dot, rest = key.partition(".")
        if not dot:
            return key, value
        outer = self.mapping.objects.get(f"{parent}.{first}" if parent else first)
        if outer is not None and outer.is_nested and not is_copy:  # Each name would start another nested document.
            self._reject(f"the name [{key}] cannot address the nested object [{first}]; use an object")
        return first, {rest: value}

    def _start_nested(self, path: str, source: dict[str, Any], parent: Node) -> Node | None:
        """Returns a new nested document, or None if it exceeds a limit."""
        number = len(self.nodes)
        allowed = self.mapping.nested_objects_max
        if number > allowed and not self.is_lenient:
            self._reject(
                f"The number of nested documents has exceeded the allowed limit of [{allowed}]. This limit can "
                "be set by changing the [index.mapping.nested_objects.limit] index level setting."
            )
        if number.bit_length() > NODE_BITS:
            self._reject(f"the document has more than {number - 1} nested documents")
            return None
        # The entry has a path for each level of its location, and another in its marks.
        levels = len(parent.location) + 1
        if not self._count_path(path, copies=levels + 1):
            return None
        offset = parent.child_counts.get(path, 0)
        parent.child_counts[path] = offset + 1
        node = Node(source, path, parent, number, [*parent.location, (path, offset)])
        self.nodes.append(node)
        return node

    def _add(self, field: Field, value: Any, node: Node, is_copy: bool) -> None:
        """Adds a value or an array to a field, to its multi-fields and to the targets of its `copy_to`."""
        if isinstance(value, list):
            if not is_one_value(field, value):
                for element in value:
                    self._add(field, element, node, is_copy)
                return
        elif isinstance(value, dict) and field.declared_type in FLAT_TYPES:
            self._add(field, list(value.values()), node, is_copy)
            return
        check_deadline()
        for target in (field, *field.multi_fields):
            target_value = target.null_value if value is None else value
            if target.type in STRUCTURED_TYPES:
                self._add_structured(target, target_value, node)
            elif field.completion is not None and isinstance(target_value, dict):
                self._add(target, target_value.get("input"), node, is_copy=True)
            else:
                is_null_value = value is None
                self._add_scalar(target, target_value, node, is_null_value)
            if self.size > self.size_max:
                self._reject_size()
                return
        if field.copy_to and self.applies_copy_to and not is_copy and value is not None:
            self._copy(field, value, node)

    def _add_scalar(self, field: Field, value: Any, node: Node, is_null_value: bool) -> None:
        """Adds one value to one field, unless it is skipped. The caller rejects an excessive size."""
        self.size += ITEM_SIZE  # Skipped values count too, so that the limit also bounds the time.
        if self.size > self.size_max:
            return
        if value == "":
            value = _value_for_empty_string(field)
        if value is None:
            return
        if field.key[0] == UNINDEXED:  # The first character of a key is the field's kind.
            if field.searchable and (field.type == "binary" or field.missing):
                node.marks.add(f"has:{field.key}")
            return
        if type(value) is float and field.type in ("text", "keyword"):
            self.fields_with_floats.add(field.name)
        is_string = type(value) is str
        if is_string:
            if len(value) > field.ignore_above:
                return
            self.size += len(value)
        elif _is_number_above_limit(field, value):
            return
        if len(field.name) > FREE_PATH_LENGTH and field.name not in node.values:
            self.size += len(field.name) - FREE_PATH_LENGTH
        if self.size > self.size_max:
            return

        try:
            if is_string and field.keeps_strings:
                converted = value
            elif is_null_value and field.counted is not None:  # The `null_value` of a `token_count` is the count.
                converted = field.convert(value)
            else:
                converted = field.convert_document_value(value)
        except SearchError as error:  # An analyzer exceeded its limit.
            self._reject(error.reason, error.error_type)
            return
        except ValueError as error:
            self._reject_malformed(field, error)
            return

        if field.type == "text":
            if not self.is_lenient and field.analyzer is not None and not field.analyzer.is_standard:
                self.texts.append((field.analyzer, converted))
        elif field.type == "keyword" and len(converted.encode()) > TERM_BYTES_MAX:
            if field.searchable:
                self._reject(f"field [{field.name}] has a term longer than {TERM_BYTES_MAX} bytes", ILLEGAL_ARGUMENT)
            return
        node.values.setdefault(field.name, []).append(converted)
        is_negative_zero = not converted and field.has_signed_zero and is_negative(value)
        if is_negative_zero:
            node.negative_zeros[field.name] = node.negative_zeros.get(field.name, 0) + 1

    def _add_structured(self, field: Field, value: Any, node: Node) -> None:
        if value is None:
            return
        is_array = isinstance(value, list)
        item_count = len(value) if is_array else 1
        if not self._count(ITEM_SIZE * item_count):
            return
        if field.name not in node.values and not self._count_path(field.name):
            return
        if is_array and field.vector is not None and not field.vector.dimension:
            definition = self.mapping.field_definition(field.name)
            if definition:  # The first vector sets the dimension.
                self.new_fields.setdefault(field.name, definition | {"dims": len(value)})
                return
        try:
            parsed = parse_structured(field, value)
            earlier_values = node.values.get(field.name, ())
            check_value_count(field, len(earlier_values) + 1)
        except ValueError as error:
            self._reject_malformed(field, error)
            return
        if not parsed:
            return
        if field.completion is not None:  # One object can have any number of inputs, which share its contexts.
            context_count = sum(map(len, parsed[0].contexts.values()))
            self.size += ITEM_SIZE * (len(parsed) + context_count)
        node.values.setdefault(field.name, []).extend(parsed)

    def _copy(self, field: Field, value: Any, node: Node) -> None:
        """Adds a value to each target of `copy_to`, in this node or in the ancestor that has the target's scope."""
        for path in field.copy_to:
            if self.size > self.size_max:
                return
            target = self.mapping.fields.get(path)
            scope = target.scope if target is not None else ""
            owner = node
            while owner.parent is not None and owner.scope != scope:
                owner = owner.parent
            if target is not None:
                self._add(target, value, owner, is_copy=True)
            elif self._count(ITEM_SIZE) and self._count_path(path):
                self._visit("", path, value, owner, is_copy=True)

    def _add_constants(self) -> None:
        for node, field in product(self.nodes, self.mapping.constants):
            if field.scope != node.scope:
                continue
            assert field.constant is not None
            if not self._count(ITEM_SIZE + len(field.constant)) or not self._count_path(field.name):
                return
            node.values[field.name] = [field.constant]

    def _add_unmapped(self, parent: str, path: str, value: Any) -> None:
        check_deadline()
        if path in self.mapping.aliases:
            self._reject(f"Cannot write to a field alias [{path}].")
            return
        dynamic = self.mapping.objects[parent].dynamic
        if dynamic == "strict":
            within = parent or "_doc"
            reason = f"mapping set to strict, dynamic introduction of [{path}] within [{within}] is not allowed"
            self._reject(reason, "strict_dynamic_mapping_exception")
            return
        if self.is_lenient or dynamic == "false" or value is None or path in self.new_fields:
            return
        if len(self.new_fields) > FIELDS_MAX:
            self._reject("Limit of total fields has been exceeded", ILLEGAL_ARGUMENT)
        self._count_path(path)
        if self._definitions_size is None:
            self._definitions_size = new_expanded_size("new fields")
        self.new_fields[path] = self.mapping.dynamic.definition(path, value, self._definitions_size)
