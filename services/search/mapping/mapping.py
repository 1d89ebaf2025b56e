"""The mapping of an index: its fields, objects and rules for dynamic fields."""

from contextvars import ContextVar
from dataclasses import dataclass
from itertools import chain
from typing import Any

import msgspec

from services.search.engine.deadline import check_deadline, until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError, unsupported
from services.search.execution.source_filter import SourceFilter
from services.search.mapping.analysis import Analysis, is_first_format
from services.search.mapping.dynamic import DynamicRules
from services.search.mapping.field_definitions import build_field
from services.search.mapping.fields import FLAT_TYPES, IGNORED, Field
from services.search.mapping.limits import CHARACTER_BYTES_MAX, new_expanded_size
from services.search.mapping.merging import merge_definitions
from services.search.mapping.settings import LIMITS, setting_limit
from services.search.options import Options, as_list, check_patterns, glob_matches
from structures.json_values import decode_json_value

FIELDS_MAX = 10_000
"""The fields of a mapping, whatever the setting `mapping.total_fields.limit` allows."""
METADATA_FIELDS = ("_id", "_index", "_source", "_routing", "_version", "_seq_no")
_UNSEARCHABLE = ("_index", "_routing", "_version", "_seq_no", "_source", "_ignored", "_field_names", "_nested_path")
_ID = Field("_id", "keyword", "k:_id")
_IGNORED = Field("_ignored", "keyword", IGNORED)
_PATH_COPIES = 2
"""A field has its whole path in its name and in its key."""


@dataclass(frozen=True, slots=True)
class ObjectField:
    """An object in a mapping. `scope` is its own path if it is nested, and otherwise the scope of its parent."""

    scope: str
    is_nested: bool
    dynamic: str
    enabled: bool


_ROOT_DEFAULTS = ObjectField(scope="", is_nested=False, dynamic="true", enabled=True)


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
        self.window = setting_limit(settings, "max_result_window")

        options = Options("mappings", definition, MAPPER_PARSING)
        self.dynamic = DynamicRules(options, self.is_first_format)
        self._requires_routing = Options("_routing", options.object("_routing")).flag("required")
        options.object("_meta")
        source = Options("_source", options.object("_source"), MAPPER_PARSING)
        self.has_source = source.flag("enabled", True)
        self._source_includes = source.texts("includes")
        self._source_excludes = source.texts("excludes")
        source.finish()
        self.filters_source = not self.has_source or bool(self._source_includes or self._source_excludes)

        self.fields: dict[str, Field] = {}
        """The leaves by path, including multi-fields."""
        self.objects: dict[str, ObjectField] = {}
        """The objects by path. The root has the empty path."""
        self.aliases: dict[str, str] = {}
        """The target of each field of the type `alias`."""
        self._fields_max = min(setting_limit(settings, "mapping.total_fields.limit"), FIELDS_MAX)
        self._paths_size = new_expanded_size("paths of all fields")
        self._add_object("", options, _ROOT_DEFAULTS)
        self._check_field_count()
        self._check_range_count()
        if not is_layer:
            self._check_aliases()

        fields = self.fields.values()
        self.root_fields = {field.name: field for field in fields if "." not in field.name}
        """The fields of the root object, without multi-fields."""
        self.constants = [field for field in fields if field.constant is not None]
        self.completions = [field for field in fields if field.completion is not None]
        self.has_nested = any(object_field.is_nested for object_field in self.objects.values())
        self._flat_prefixes = tuple(f"{field.name}." for field in fields if field.declared_type in FLAT_TYPES)

    def field(self, name: str) -> Field | None:
        """Returns a field, or None if it is unmapped. Raises SearchError for a field that cannot be searched."""
        if name == "_id":
            return _ID
        field = self.fields.get(self.aliases.get(name, name))
        if field is not None:
            return field
        if name == "_ignored" and not self.is_first_format:
            return _IGNORED
        if name.startswith(self._flat_prefixes):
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
        """Returns the fields whose names, or the names of whose aliases, match a pattern with `*`."""
        if "*" not in pattern:
            return as_list(self.field(pattern))
        check_patterns([pattern])
        while "**" in pattern:
            pattern = pattern.replace("**", "*")
        aliases = until_deadline(self.aliases.items())
        targets = {target for name, target in aliases if glob_matches(pattern, name)}
        fields = until_deadline(self.fields.items())
        return [field for name, field in fields if glob_matches(pattern, name) or name in targets]

    def visible_source(self, source: bytes, prefix: str = "") -> bytes | None:
        """Returns the part of a source that the `_source` mapping keeps, or None if `_source` is disabled.

        The whole source is always stored, because indexes are rebuilt from it. `prefix` is the path of a nested
        document, with a final dot.
        """
        if not self.has_source:
            return None
        if not self.filters_source:
            return source
        source_filter = SourceFilter(self._source_includes, self._source_excludes)
        return msgspec.json.encode(source_filter.apply(decode_json_value(source), prefix))

    def merged(self, update: Any, *, is_layer: bool = False) -> "Mapping":
        """Returns this mapping with `update` added. Raises SearchError if the update conflicts with it."""
        definition = merge_definitions(self.definition, update)
        merged = Mapping(self.settings, definition, self.analysis, is_layer=is_layer)
        if self.definition:
            self._check_successor(merged)
        merged.check_limits()
        return merged

    def require_space_for(self, properties: dict[str, Any]) -> None:
        """Raises SearchError if new top-level fields exceed the limit. Unlike `merged`, it builds no field."""
        added = 0
        for name, definition in properties.items():
            if name in self.fields or name in self.objects or name in self.aliases:
                continue
            added += 1
            multi_fields = definition.get("fields")
            if isinstance(multi_fields, dict):
                added += len(multi_fields)
        self._check_field_count(added)

    def check_limits(self) -> None:
        """Raises SearchError if the mapping exceeds a limit that the index sets."""
        limits = self.settings.get("mapping")
        if not limits:
            return
        # The members of the root have the depth 1, and those of its objects the depth 2.
        depths = [path.count(".") + 2 for path in self.objects if path]
        names = (path.rpartition(".")[2] for path in chain(self.objects, self.fields))
        sizes = {
            "depth": max(depths, default=1),
            "nested_fields": len([path for path, object_field in self.objects.items() if object_field.is_nested]),
            "field_name_length": max(map(len, names)),
        }
        for name, size in sizes.items():
            limit = setting_limit(self.settings, f"mapping.{name}.limit")
            if name in limits and size > limit:
                raise SearchError(ILLEGAL_ARGUMENT, f"Limit of {name.replace('_', ' ')} [{limit}] has been exceeded")

    def _check_successor(self, successor: "Mapping") -> None:
        """Raises SearchError if a later mapping changes something that only the first one can set."""
        new_parameters = successor._fixed_parameters()
        for name, value in self._fixed_parameters().items():
            if value != new_parameters[name]:
                raise SearchError(ILLEGAL_ARGUMENT, f"Cannot update parameter [{name}]; create a new index instead")
        for field in successor.constants:
            # The indexed documents lack the value, so a negation would match them.
            if field.name not in self.fields:
                raise unsupported(f"adding the [constant_keyword] field [{field.name}] to an existing mapping")

    def _fixed_parameters(self) -> dict[str, object]:
        return {
            "_source": (self.has_source, set(self._source_includes), set(self._source_excludes)),
            "_routing": self._requires_routing,
            "enabled": self.objects[""].enabled,
        }

    def _check_field_count(self, added: int = 0) -> None:
        """Raises SearchError if the fields so far and `added` further ones exceed the limit."""
        objects_without_root = len(self.objects) - 1
        if len(self.fields) + objects_without_root + len(self.aliases) + added > self._fields_max:
            raise SearchError(ILLEGAL_ARGUMENT, f"Limit of total fields [{self._fields_max}] has been exceeded")

    def _check_range_count(self) -> None:
        """Keeps the default limit on fields for ranges, each of which takes up to 32 of tantivy's 65,535 fields."""
        limit = LIMITS["mapping.total_fields.limit"]
        ranges = [field for field in self.fields.values() if field.bound is not None]
        if len(ranges) > limit:
            raise SearchError(ILLEGAL_ARGUMENT, f"a mapping can have at most {limit} range fields")

    def _check_aliases(self) -> None:
        for name, path in self.aliases.items():
            parent = self.objects[name.rpartition(".")[0]]
            target = self.fields.get(path)
            if target is None or target.scope != parent.scope:
                reason = "an alias must refer to an existing field in the same nested scope"
                raise SearchError(MAPPER_PARSING, f"Invalid [path] value [{path}] for field alias [{name}]: {reason}")

    def _add_object(self, path: str, options: Options, parent: ObjectField) -> None:
        is_nested = path != "" and options.text("type", "object") == "nested"
        object_field = ObjectField(
            scope=path if is_nested else parent.scope,
            is_nested=is_nested,
            dynamic=options.choice("dynamic", ("true", "false", "strict"), parent.dynamic),
            enabled=options.flag("enabled", True),
        )
        self.objects[path] = object_field
        if is_nested:
            options.choice("include_in_parent", ("false",), "false")
            options.choice("include_in_root", ("false",), "false")
        for name, definition in options.object("properties").items():
            self._add_property(f"{path}.{name}" if path else name, definition, object_field)
        options.finish()

    def _add_property(self, path: str, definition: dict[str, Any], parent: ObjectField) -> None:
        check_deadline()
        multi_field_count = len(definition.get("fields", ()))
        self._check_field_count(multi_field_count)
        if not self.is_first_format:  # Its stored mappings must stay valid, and they have no limit on their paths.
            path_bytes = _PATH_COPIES * CHARACTER_BYTES_MAX * len(path)
            self._paths_size.add(path_bytes * (1 + multi_field_count))
        if path in METADATA_FIELDS:
            raise SearchError(MAPPER_PARSING, f"Field [{path}] is a metadata field and cannot be added")
        match definition.get("type", "object"):
            case "object" | "nested":
                self._add_object(path, Options(path, definition, MAPPER_PARSING), parent)
            case "alias":
                options = Options(path, definition, MAPPER_PARSING)
                self.aliases[path] = options.text("path")
                options.finish("type")
            case _:
                field = build_field(path, definition, parent.scope, self.analysis, self.settings)
                for leaf in (field, *field.multi_fields):
                    self.fields[leaf.name] = leaf


def requires_routing(definition: dict[str, Any]) -> bool:
    """Returns whether a mapping requires a routing value, without building it. Raises SearchError if it is invalid."""
    routing = definition.get("_routing")
    if not routing:
        return False
    return Options("_routing", routing).flag("required")


searched_mapping = ContextVar[Mapping]("searched_mapping")
"""The mapping of the shard that the current thread searches, for the queries that analyze documents again."""
