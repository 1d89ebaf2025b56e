"""The mapping of an index: its fields, objects and rules for dynamic fields."""

from dataclasses import dataclass
from typing import Any

from services.search.errors import ILLEGAL_ARGUMENT, MAPPER_PARSING, SearchError, unsupported
from services.search.mapping.analysis import Analysis
from services.search.mapping.fields import Field, build_field
from services.search.mapping.settings import WINDOW_MAX
from services.search.options import Options, as_list, glob_matches

FIELDS_MAX = 1000
DEPTH_MAX = 20
PATH_LENGTH_MAX = 16_384
"""The limit on the path of a new field. A mapping holds the whole path of each field."""
METADATA_FIELDS = ("_id", "_index", "_source", "_routing", "_version", "_seq_no", "_node", "_root", "_parent", "_marks")
_UNSEARCHABLE = ("_index", "_routing", "_version", "_seq_no", "_source", "_ignored", "_field_names", "_nested_path")
_UPDATABLE = (
    "search_analyzer",
    "ignore_above",
    "ignore_malformed",
    "coerce",
    "copy_to",
    "fielddata",
    "meta",
    "dynamic",
)
_DEFAULTS = {"index": True, "enabled": True, "store": False, "doc_values": True}
_ID = Field("_id", "keyword", "k:_id")


@dataclass(frozen=True, slots=True)
class ObjectField:
    """An object in a mapping. `scope` is its own path if it is nested, and otherwise the scope of its parent."""

    scope: str
    is_nested: bool
    dynamic: str
    enabled: bool


@dataclass(frozen=True, slots=True)
class DynamicTemplate:
    """A rule that chooses the definition of a new field. `patterns` holds the conditions on its name and type."""

    patterns: dict[str, list[str]]
    definition: dict[str, Any]

    def applies(self, path: str, json_type: str) -> bool:
        name = path.rpartition(".")[2]
        subjects = {"match_mapping_type": json_type, "match": name, "unmatch": name}
        return all(
            any(glob_matches(pattern, subjects.get(key, path)) for pattern in patterns) != key.endswith("unmatch")
            for key, patterns in self.patterns.items()
        )


class Mapping:
    """An immutable, validated mapping. `definition` is its JSON form, and `settings` comes from `merge_settings`."""

    def __init__(self, settings: dict[str, Any], definition: dict[str, Any], analysis: Analysis | None = None) -> None:
        self.settings = settings
        self.definition = definition
        self.analysis = analysis or Analysis(settings.get("analysis", {}))
        self.window = int(float(settings.get("max_result_window", WINDOW_MAX)))
        self.fields: dict[str, Field] = {}
        self.objects: dict[str, ObjectField] = {}
        options = Options("mappings", definition, MAPPER_PARSING)
        self.date_detection = options.flag("date_detection", True)
        self.numeric_detection = options.flag("numeric_detection")
        requires_routing({"_routing": options.object("_routing")})
        self.templates = [_template(each) for each in as_list(options.get("dynamic_templates"))]
        options.object("_meta")
        if options.object("_source") not in ({}, {"enabled": True}):
            raise unsupported("a [_source] mapping that omits fields", MAPPER_PARSING)
        self._add_object("", options, ObjectField("", False, "true", True))
        limit = int(float(settings.get("mapping", {}).get("total_fields", {}).get("limit", FIELDS_MAX)))
        if len(self.fields) + len(self.objects) - 1 > (limit := min(limit, 10 * FIELDS_MAX)):
            raise SearchError(ILLEGAL_ARGUMENT, f"Limit of total fields [{limit}] has been exceeded")
        self.completions = [each for each in self.fields.values() if each.completion]
        self.has_nested = any(each.is_nested for each in self.objects.values())

    def field(self, name: str) -> Field | None:
        """Returns a field, or None if it is unmapped. Raises SearchError for a metadata field other than `_id`."""
        if name in _UNSEARCHABLE and name not in self.fields:
            # Treated as unmapped, it would make a negated clause match every document.
            raise unsupported(f"a search on the metadata field [{name}]")
        return _ID if name == "_id" else self.fields.get(name)

    def matching(self, pattern: str) -> list[Field]:
        """Returns the fields whose names match a pattern with `*`."""
        if "*" not in pattern:
            return as_list(self.field(pattern))
        return [field for name, field in self.fields.items() if glob_matches(pattern, name)]

    def merged(self, update: Any) -> "Mapping":
        """Returns this mapping with `update` added. Raises SearchError if the update conflicts with it."""
        return Mapping(self.settings, _merge("", self.definition, update, 0), self.analysis)

    def _add_object(self, path: str, options: Options, parent: ObjectField) -> None:
        is_nested = bool(path) and options.text("type", "object") == "nested"
        dynamic = options.choice("dynamic", ("true", "false", "strict"), parent.dynamic)
        own = ObjectField(path if is_nested else parent.scope, is_nested, dynamic, options.flag("enabled", True))
        self.objects[path] = own
        for key, definition in options.object("properties").items():
            name = f"{path}.{key}" if path else key
            if name in METADATA_FIELDS:
                raise SearchError(MAPPER_PARSING, f"Field [{name}] is a metadata field and cannot be added")
            if definition.get("type", "object") in ("object", "nested"):
                self._add_object(name, Options(name, definition, MAPPER_PARSING), own)
            else:
                field = build_field(name, definition, own.scope, self.analysis)
                self.fields |= {each.name: each for each in (field, *field.multi_fields)}
        options.finish()


def requires_routing(definition: dict[str, Any]) -> bool:
    """Returns whether a mapping requires a routing value, without building it. Raises SearchError if it is invalid."""
    return "_routing" in definition and Options("_routing", definition["_routing"] or {}).flag("required")


def _template(entry: Any) -> DynamicTemplate:
    options = Options(*Options("dynamic_templates", entry, MAPPER_PARSING).only_entry(), MAPPER_PARSING)
    keys = ("match_mapping_type", "match", "unmatch", "path_match", "path_unmatch")
    patterns = {key: options.texts(key) for key in keys if key in options.unread}
    template = DynamicTemplate(patterns, options.object("mapping"))
    options.finish()
    return template


def _merge(path: str, current: dict[str, Any], update: Any, depth: int) -> dict[str, Any]:
    """Merges two definitions of one field. A name with dots is expanded into objects."""
    if depth > DEPTH_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"Limit of mapping depth [{DEPTH_MAX}] has been exceeded by [{path}]")
    if len(path) > PATH_LENGTH_MAX and not current:
        raise SearchError(ILLEGAL_ARGUMENT, f"the path of a field has more than {PATH_LENGTH_MAX} characters")
    options = Options(path or "mappings", update, MAPPER_PARSING)
    old, new = current.get("type", "object"), options.unread.get("type", "object")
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
        if path and current and key not in ("type", *_UPDATABLE) and value != before:
            raise SearchError(
                ILLEGAL_ARGUMENT, f"Cannot update parameter [{key}] of [{path}] from [{before}] to [{value}]"
            )
        merged[key] = str(value).lower() if key == "dynamic" else as_list(value) if key == "copy_to" else value
    if path and merged.setdefault("type", "object") == "object" and "properties" in merged:
        del merged["type"]
    return merged
