"""Builds the definition of an index or alias from a request and the matching templates.

The functions do no I/O and change no shared state, so a `WorkBudget` can repeat them in a thread.
"""

from operator import itemgetter
from typing import Any

from services.search.catalog.model import Catalog, Index
from services.search.engine.deadline import check_deadline
from services.search.errors import TIMEOUT, SearchError, unsupported
from services.search.mapping.analysis import FORMAT, FORMAT_SETTING
from services.search.mapping.mapping import Mapping
from services.search.mapping.settings import merge_settings
from services.search.options import Options, as_list, glob_matches
from services.search.query.request import compile_search

NAME_BYTES_MAX = 255
_FORBIDDEN_CHARACTERS = ' "*\\<|,>/?'
_OBJECT_TYPES = (None, "object", "nested")


def validate_name(name: str, kind: str = "index") -> None:
    """Raises SearchError unless `name` is a valid name of an index, alias or template."""
    if any(character in name for character in _FORBIDDEN_CHARACTERS):
        problem = f"must not contain the following characters [{', '.join(_FORBIDDEN_CHARACTERS)}]"
    elif "#" in name or ":" in name or not name.isprintable():
        problem = "must not contain '#', ':' or control characters"
    elif name in ("", ".", "..") or name.startswith(("_", "-", "+")):
        problem = "must not be empty, '.' or '..', or start with '_', '-', or '+'"
    elif kind == "index" and name != name.lower():
        problem = "must be lowercase"
    elif len(name.encode()) > NAME_BYTES_MAX:
        problem = f"must not be longer than {NAME_BYTES_MAX} bytes"
    else:
        return
    raise SearchError(f"invalid_{kind}_name_exception", f"Invalid {kind} name [{name}], {problem}")


def alias_definition(name: str, options: Options, mapping: Mapping | None) -> dict[str, Any]:
    """Returns the validated definition of an alias. Only a filter requires `mapping`. Raises SearchError."""
    validate_name(name, "alias")
    definition: dict[str, Any] = {}
    if query := options.object("filter"):
        assert mapping is not None
        check_deadline()
        compile_search(name, mapping, {}, 0, query)  # It rejects an invalid filter.
        definition["filter"] = query
    if options.unread.get("is_write_index") is not None:
        definition["is_write_index"] = options.flag("is_write_index")
    if options.flag("is_hidden"):
        raise unsupported("a hidden alias")
    options.finish("is_write_index")
    return definition


def build_index(name: str, layers: list[Any], *, is_composable: bool = False, index_format: int = FORMAT) -> Index:
    """Returns an index without an ID. Raises SearchError.

    Each layer has settings, mappings and aliases, and overrides the earlier layers.
    """
    parts = [Options("index", layer) for layer in layers]
    settings: dict[str, Any] = {"number_of_shards": "1"}  # `merge_settings` adds a format only to empty settings.
    if index_format > 1:
        settings[FORMAT_SETTING] = str(index_format)
    for part in parts:
        settings = merge_settings(settings, part.object("settings"))

    empty_mapping = Mapping(settings, {})
    definition: dict[str, Any] = {}
    alias_bodies: dict[str, Any] = {}
    for part in parts:
        layer_mapping = empty_mapping.merged(part.object("mappings"), is_layer=True)
        definition = _overlay(definition, layer_mapping.definition, is_composable)
        alias_bodies |= part.object("aliases")
        part.finish()
    mapping = empty_mapping.merged(definition)

    alias_bodies = {alias.replace("{index}", name): body for alias, body in alias_bodies.items()}
    aliases = {alias: alias_definition(alias, Options(alias, body), mapping) for alias, body in alias_bodies.items()}
    return Index(name, id=0, created_ms=0, settings=settings, mappings=mapping.definition, aliases=aliases)


def _overlay(old: dict[str, Any], new: dict[str, Any], is_composable: bool = False) -> dict[str, Any]:
    """Combines two valid object mappings by field. Only a composable template also merges its dynamic templates."""
    fields = dict(old.get("properties", {}))
    for name, field in new.get("properties", {}).items():
        if name in fields and _is_object(fields[name]) and _is_object(field):
            fields[name] = _overlay(fields[name], field)
        else:
            fields[name] = field
    combined = old | new | {"properties": fields}

    if is_composable:
        old_templates = as_list(old.get("dynamic_templates"))
        new_templates = as_list(new.get("dynamic_templates"))
        if old_templates and new_templates:
            # The only key of a dynamic template is its name.
            by_name = {min(template): template for template in [*old_templates, *new_templates]}
            combined["dynamic_templates"] = list(by_name.values())
    elif old.get("_source") and "_source" in new:
        # The options are merged, because a layer that only sets `enabled` must not drop `excludes`.
        new_source = new["_source"] or {}
        combined["_source"] = old["_source"] | {key: value for key, value in new_source.items() if value is not None}
    return combined


def _is_object(field: dict[str, Any]) -> bool:
    return field.get("type") in _OBJECT_TYPES


def matching_templates(catalog: Catalog, name: str) -> list[dict[str, Any]]:
    """Returns the templates that have a pattern for the index `name`, in the order of their keys."""
    templates = []
    for _, template in sorted(catalog.templates.items()):
        check_deadline()
        if any(glob_matches(pattern, name) for pattern in template["index_patterns"]):
            templates.append(template)
    return templates


def build_from_templates(templates: list[dict[str, Any]], name: str, body: Any, *, index_format: int) -> Index:
    """Builds an index on the composable template with the highest priority, or else on all legacy templates."""
    composable = [template for template in templates if "template" in template]
    is_composable = bool(composable)
    if is_composable:
        winner = max(composable, key=itemgetter("priority"))
        layers = [winner["template"]]
    else:
        layers = [_legacy_layer(template) for template in sorted(templates, key=itemgetter("order"))]
    while True:
        try:
            return build_index(name, [*layers, body], is_composable=is_composable, index_format=index_format)
        except SearchError:
            if index_format == 1 or not _are_layers_invalid(name, layers, index_format):
                raise
        index_format -= 1  # A template of an earlier release can have parts that only its own format accepts.


def _legacy_layer(template: dict[str, Any]) -> dict[str, Any]:
    return {section: template[section] for section in ("settings", "mappings", "aliases")}


def _are_layers_invalid(name: str, layers: list[Any], index_format: int) -> bool:
    """Returns whether a format rejects the layers of the templates, even without a request's body."""
    try:
        build_index(name, [*layers, {}], index_format=index_format)
    except SearchError as error:
        return error.error_type != TIMEOUT
    return False
