"""The mapping of an index: its fields, objects and rules for dynamic fields."""

from contextvars import ContextVar
from dataclasses import dataclass
from functools import cached_property
from itertools import accumulate, chain, takewhile
from typing import Any

import msgspec

from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError, unsupported
from services.search.execution.source_filter import SourceFilter
from services.search.mapping.analysis import Analysis, is_first_format
from services.search.mapping.dynamic import DynamicRules
from services.search.mapping.field_definitions import build_field
from services.search.mapping.fields import FLAT_TYPES, IGNORED, Field
from services.search.mapping.settings import WINDOW_MAX, setting_limit
from services.search.options import Options, as_list, check_patterns, glob_matches
from services.search.result_size import decoded_size
from services.search.work_budget import charge_inline
from structures.json_values import decode_json_value

INLINE_SOURCE_BYTES_MAX = 16 << 10
_USUAL_CONVERSIONS = 8
_PATTERN_STEPS_PER_CHARACTER = 40
FIELDS_MAX = 1000
RANGE_FIELDS_MAX = 1000
"""A range field takes up to 32 of tantivy's 65,535 fields."""
DEPTH_MAX = 20
SOURCE_PATTERNS_MAX = 128
PATH_LENGTH_MAX = 16_384
"""The limit on the path of a new field. A mapping holds the whole path of each field."""
PATH_BYTES_MAX = 65_000
"""The marks of a document contain its paths, and tantivy omits a term of more than 65,530 bytes."""
PATHS_LENGTH_MAX = 2_000_000
FIELD_BYTES = 500
METADATA_FIELDS = ("_id", "_index", "_source", "_routing", "_version", "_seq_no")
_UNSEARCHABLE = ("_index", "_routing", "_version", "_seq_no", "_source", "_ignored", "_field_names", "_nested_path")
_UPDATABLE = (
    "search_analyzer", "search_quote_analyzer", "ignore_above", "ignore_malformed", "coerce", "copy_to", "fielddata",
    "meta", "dynamic", "eager_global_ordinals", "path", "boost",
)  # fmt: skip
_DEFAULTS = {"index": True, "enabled": True, "store": False, "doc_values": True}
_ID = Field("_id", "keyword", "k:_id")
_IGNORED = Field("_ignored", "keyword", IGNORED)


@dataclass(frozen=True, slots=True)
class ObjectField:
    """An object in a mapping. `scope` is its own path if it is nested, and otherwise the scope of its parent."""

    scope: str
    is_nested: bool
    dynamic: str
    enabled: bool


def _inline_bytes_max(fields: dict[str, Field]) -> int:
    """Returns a limit that falls as the number of conversions that one value can need rises."""
    if any(each.completion or each.counted for each in fields.values()):  # They run an analyzer even on short values.
        return 0
    own = {
        name: sum(1 + each.format.count("||") + len(each.format) // 64 for each in (field, *field.multi_fields))
        for name, field in fields.items()
    }
    most = max((own[name] + sum(own.get(to, 1) for to in each.copy_to) for name, each in fields.items()), default=0)
    return INLINE_SOURCE_BYTES_MAX * _USUAL_CONVERSIONS // max(most, _USUAL_CONVERSIONS)


class Mapping:
    """An immutable, validated mapping. `definition` is its JSON form, and `settings` comes from `merge_settings`."""

    def __init__(
        self,
        settings: dict[str, Any],
        definition: dict[str, Any],
        analysis: Analysis | None = None,
        *,
        is_layer: bool = False,
    ) -> None:
        """With `is_layer`, the definition is one layer of an index, whose field aliases can refer to another."""
        self.settings = settings
        self.definition = definition
        self.is_first_format = is_first_format(settings)
        """Whether the index lacks `FORMAT_SETTING`. Its entries can lack `_ignored` and the marks of binaries."""
        self.analysis = analysis or Analysis(settings.get("analysis", {}), settings)
        self.nested_objects_max = setting_limit(settings, "mapping.nested_objects.limit")
        self.window = int(float(settings.get("max_result_window", WINDOW_MAX)))
        self.fields: dict[str, Field] = {}
        self.objects: dict[str, ObjectField] = {}
        self.aliases: dict[str, str] = {}
        """The target of each field of the type `alias`."""
        options = Options("mappings", definition, MAPPER_PARSING)
        self.dynamic = DynamicRules(options, self.is_first_format)
        requires_routing({"_routing": options.object("_routing")})
        options.object("_meta")
        source = Options("_source", options.object("_source"), MAPPER_PARSING)
        self.has_source = source.flag("enabled", True)
        self._source_patterns = source.texts("includes"), source.texts("excludes")
        if sum(map(len, self._source_patterns)) > SOURCE_PATTERNS_MAX:
            raise source.error(f"has more than {SOURCE_PATTERNS_MAX} patterns")
        source.finish()
        self.filters_source = not self.has_source or any(self._source_patterns)
        limit = int(float(settings.get("mapping", {}).get("total_fields", {}).get("limit", FIELDS_MAX)))
        self._fields_max = min(limit, 10 * FIELDS_MAX)
        self._path_characters = 0
        self._add_object("", options, ObjectField("", False, "true", True))
        self._check_size()
        if sum(each.bound is not None for each in self.fields.values()) > RANGE_FIELDS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a mapping can have at most {RANGE_FIELDS_MAX} range fields")
        if not is_layer:
            for name, path in self.aliases.items():
                if path not in self.fields or self.fields[path].scope != self.objects[name.rpartition(".")[0]].scope:
                    reason = "an alias must refer to an existing field in the same nested scope"
                    raise SearchError(
                        MAPPER_PARSING, f"Invalid [path] value [{path}] for field alias [{name}]: {reason}"
                    )
        self.constants = [each for each in self.fields.values() if each.constant is not None]
        self.root_fields = {name: each for name, each in self.fields.items() if "." not in name}
        """The fields of the root object, without multi-fields."""
        self._flat = tuple(f"{name}." for name, each in self.fields.items() if each.declared_type in FLAT_TYPES)
        self.completions = [each for each in self.fields.values() if each.completion]
        self.inline_bytes_max = _inline_bytes_max(self.fields)
        """The size up to which sources are parsed on the event loop."""
        self.has_nested = any(each.is_nested for each in self.objects.values())

    def field(self, name: str) -> Field | None:
        """Returns a field, or None if it is unmapped. Raises SearchError for a field that cannot be searched."""
        if name == "_id":
            return _ID
        if (field := self.fields.get(self.aliases.get(name, name))) is not None:
            return field
        if name == "_ignored" and not self.is_first_format:
            return _IGNORED
        if name.startswith(self._flat):
            raise unsupported(f"a search on the key [{name}] of a flat object")
        if name in _UNSEARCHABLE:
            # Treated as unmapped, it would make a negated clause match every document.
            raise unsupported(f"a search on the metadata field [{name}]")
        return None

    def field_definition(self, name: str) -> dict[str, Any]:
        """Returns the definition of a field. It is empty for a multi-field."""
        definition = self.definition
        for key in name.split("."):
            definition = definition.get("properties", {}).get(key, {})
        return definition

    def matching(self, pattern: str) -> list[Field]:
        """Returns the fields whose names match a pattern with `*`."""
        if "*" not in pattern:
            return as_list(self.field(pattern))
        check_patterns([pattern])
        charge_inline((len(self.fields) + len(self.aliases)) * pattern.count("*"))
        while "**" in pattern:
            pattern = pattern.replace("**", "*")
        targets = {path for name, path in until_deadline(self.aliases.items()) if glob_matches(pattern, name)}
        fields = until_deadline(self.fields.items())
        return [field for name, field in fields if glob_matches(pattern, name) or name in targets]

    def visible_source(self, source: bytes, prefix: str = "") -> bytes | None:
        """Returns the part of a source that the `_source` mapping keeps, or None if `_source` is disabled.

        The whole source is always stored, because indexes are rebuilt from it. `prefix` is the path of a nested
        document, with a final dot.
        """
        if not self.has_source or not self.filters_source:
            return source if self.has_source else None
        charge_inline(sum(map(len, chain(*self._source_patterns))) * len(source) / _PATTERN_STEPS_PER_CHARACTER)
        return msgspec.json.encode(SourceFilter(*self._source_patterns).apply(decode_json_value(source), prefix))

    def merged(self, update: Any, *, is_layer: bool = False) -> "Mapping":
        """Returns this mapping with `update` added. Raises SearchError if the update conflicts with it."""
        merged = Mapping(self.settings, _merge("", self.definition, update, 0), self.analysis, is_layer=is_layer)
        fixed = merged._fixed_parameters()
        if self.definition:
            for name, value in self._fixed_parameters().items():
                if value != fixed[name]:
                    raise SearchError(ILLEGAL_ARGUMENT, f"Cannot update parameter [{name}]; create a new index instead")
        if self.definition:
            for each in merged.constants:
                if (
                    each.name not in self.fields
                ):  # The indexed documents lack the value, so a negation would match them.
                    raise unsupported(f"adding the [constant_keyword] field [{each.name}] to an existing mapping")
        merged.check_limits()
        return merged

    def require_space_for(self, properties: dict[str, Any]) -> None:
        """Raises SearchError if new top-level fields exceed the limit. Unlike `merged`, it builds no field."""
        new = (
            definition
            for name, definition in properties.items()
            if not (name in self.fields or name in self.objects or name in self.aliases)
        )
        multi_fields = (each.get("fields") for each in new)
        self._check_size("", sum(1 + (len(each) if isinstance(each, dict) else 0) for each in multi_fields))

    def _fixed_parameters(self) -> dict[str, object]:
        """Returns the parameters of the root that only the first mapping of an index can set."""
        return {
            "_source": (self.has_source, *map(set, self._source_patterns)),
            "_routing": requires_routing(self.definition),
            "enabled": self.objects[""].enabled,
        }

    def check_limits(self) -> None:
        """Raises SearchError if the mapping exceeds a limit that the index sets."""
        if not (limits := self.settings.get("mapping")):
            return
        sizes = {
            "depth": max(name.count(".") + 2 if name else 1 for name in self.objects),
            "nested_fields": sum(each.is_nested for each in self.objects.values()),
            "field_name_length": max(len(name.rpartition(".")[2]) for name in chain(self.objects, self.fields)),
        }
        for name, size in sizes.items():
            if name in limits and size > (limit := setting_limit(self.settings, f"mapping.{name}.limit")):
                raise SearchError(ILLEGAL_ARGUMENT, f"Limit of {name.replace('_', ' ')} [{limit}] has been exceeded")

    def _check_size(self, path: str = "", multi_fields: int = 0) -> None:
        """Counts the paths of a new field before they are built. Release 0.4 has no limit on them."""
        if len(self.fields) + len(self.objects) + len(self.aliases) - 1 + multi_fields > self._fields_max:
            raise SearchError(ILLEGAL_ARGUMENT, f"Limit of total fields [{self._fields_max}] has been exceeded")
        self._path_characters += len(path) * (1 + multi_fields)
        if self._path_characters > PATHS_LENGTH_MAX and not self.is_first_format:
            raise SearchError(ILLEGAL_ARGUMENT, f"the paths of all fields have more than {PATHS_LENGTH_MAX} characters")

    @cached_property
    def copied_nested_max(self) -> int:
        """The most nested documents that `copy_to` can create for one value."""

        def nested_parents(path: str) -> set[str]:
            parents = takewhile(self.objects.__contains__, accumulate(path.split(".")[:-1], "{}.{}".format))
            return {each for each in parents if self.objects[each].is_nested}

        def count(field: Field) -> int:
            own = nested_parents(field.name)
            return sum(len(nested_parents(target) - own) for target in field.copy_to)

        return max((count(each) for each in self.fields.values() if each.copy_to), default=0)

    @cached_property
    def estimated_bytes(self) -> int:
        """The memory of the mapping and its definition."""
        definition_bytes = decoded_size(msgspec.json.encode([self.settings, self.definition]))
        return (
            definition_bytes
            + self.analysis.estimated_bytes
            + FIELD_BYTES * len(self.fields)
            + 8 * self._path_characters
        )

    def _add_object(self, path: str, options: Options, parent: ObjectField) -> None:
        is_nested = bool(path) and options.text("type", "object") == "nested"
        dynamic = options.choice("dynamic", ("true", "false", "strict"), parent.dynamic)
        own = ObjectField(path if is_nested else parent.scope, is_nested, dynamic, options.flag("enabled", True))
        self.objects[path] = own
        if is_nested:
            for key in ("include_in_parent", "include_in_root"):
                options.choice(key, ("false",), "false")
        for key, definition in options.object("properties").items():
            name = f"{path}.{key}" if path else key
            self._check_size(name, len(definition.get("fields", ())))
            if name in METADATA_FIELDS:
                raise SearchError(MAPPER_PARSING, f"Field [{name}] is a metadata field and cannot be added")
            if definition.get("type", "object") in ("object", "nested"):
                self._add_object(name, Options(name, definition, MAPPER_PARSING), own)
            elif definition["type"] == "alias":
                alias = Options(name, definition, MAPPER_PARSING)
                self.aliases[name] = alias.text("path")
                alias.finish("type")
            else:
                field = build_field(name, definition, own.scope, self.analysis, self.settings)
                self.fields |= {each.name: each for each in (field, *field.multi_fields)}
        options.finish()


def requires_routing(definition: dict[str, Any]) -> bool:
    """Returns whether a mapping requires a routing value, without building it. Raises SearchError if it is invalid."""
    return "_routing" in definition and Options("_routing", definition["_routing"] or {}).flag("required")


def _merge(path: str, current: dict[str, Any], update: Any, depth: int) -> dict[str, Any]:
    """Merges two definitions of one field. A name with dots is expanded into objects."""
    if depth > DEPTH_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"Limit of mapping depth [{DEPTH_MAX}] has been exceeded by [{path}]")
    if len(path) > PATH_LENGTH_MAX and not current:
        raise SearchError(ILLEGAL_ARGUMENT, f"the path of a field has more than {PATH_LENGTH_MAX} characters")
    if not current and len(path.encode(errors="surrogatepass")) > PATH_BYTES_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"the path of a field has more than {PATH_BYTES_MAX} bytes")
    options = Options(path or "mappings", update, MAPPER_PARSING)
    old = current.get("type", "object")
    new = options.unread.get("type", "object")
    if current and old != new and (old != "nested" or "type" in options.unread):
        raise SearchError(ILLEGAL_ARGUMENT, f"mapper [{path}] cannot be changed from type [{old}] to [{new}]")
    # A leaf is redefined as a whole, so an omitted parameter returns to its default.
    merged = {key: value for key, value in current.items() if key not in _UPDATABLE or key == "dynamic"}
    for section in ("properties", "fields"):
        children = dict(current.get(section, {}))
        for key, child in options.object(section).items():
            name, dot, rest = key.partition(".")
            if not name.strip():
                raise SearchError(MAPPER_PARSING, f"the field name [{key}] has an empty component")
            own = {"properties": {rest: child}} if dot else child
            children[name] = _merge(f"{path}.{name}".lstrip("."), children.get(name, {}), own, depth + 1)
        if children:
            merged[section] = dict(sorted(children.items()))
    for key, value in options.unread.items():
        before = current.get(key, _DEFAULTS.get(key))
        before = value if key == "dims" and before is None else before
        if path and current and key not in ("type", *_UPDATABLE) and value != before:
            raise SearchError(
                ILLEGAL_ARGUMENT, f"Cannot update parameter [{key}] of [{path}] from [{before}] to [{value}]"
            )
        merged[key] = str(value).lower() if key == "dynamic" else as_list(value) if key == "copy_to" else value
    if path and merged.setdefault("type", "object") == "object" and "properties" in merged:
        del merged["type"]
    return merged


searched_mapping = ContextVar[Mapping]("searched_mapping")
"""The mapping of the shard that the current thread searches, for the queries that analyze documents again."""
