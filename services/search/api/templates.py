"""The APIs for legacy, composable and component templates.

A composable template with `composed_of` is stored with its components applied, so that creating an index reads only one
entry. Changing a component therefore rewrites the templates that use it.
"""

from functools import partial
from itertools import product
from typing import Any

from services.search.api.descriptions import dotted_settings, encode_definitions, render_settings
from services.search.api.rest import ACKNOWLEDGED, Call, RestApi
from services.search.catalog.definitions import build_index, validate_name
from services.search.catalog.model import Catalog, is_changed
from services.search.catalog.store import CatalogStore
from services.search.catalog.validation import ChangeSize
from services.search.engine.deadline import until_deadline
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.settings import public_settings
from services.search.options import Options, check_patterns, glob_matches
from services.search.work_budget import WorkBudget

LEGACY = "_template"
COMPOSABLE = "_index_template"
COMPONENT = "_component_template"
KINDS = (LEGACY, COMPOSABLE, COMPONENT)
_LAYER_KEYS = ("settings", "mappings", "aliases")
"""The parts of a layer, which is what one template contributes to an index."""
_OWN_LAYER = "own_template"
"""The key of a template's own layer, if its key `template` is missing or includes components."""


def stored_templates(catalog: Catalog, kind: str, pattern: str) -> dict[str, Any]:
    """Returns the templates of one of `KINDS` whose names match a pattern, by name."""
    templates = {}
    for key, template in catalog.templates.items():
        template_kind, _, name = key.partition("/")
        if template_kind == kind and glob_matches(pattern, name):
            templates[name] = template
    return templates


class TemplateApi:
    """The templates of one of `KINDS`."""

    def __init__(self, rest: RestApi, catalog: CatalogStore, kind: str) -> None:
        self._catalog = catalog
        self._kind = kind
        group = "cluster" if kind == COMPONENT else "indices"
        path = f"/{kind}/{{name}}"
        rest.add_operation(f"{group}.get{kind}", "GET", f"/{kind} {path}", self.get_template, "flat_settings")
        rest.add_operation(f"{group}.put{kind}", "PUT POST", path, self.put_template, "cause create")
        rest.add_operation(f"{group}.delete{kind}", "DELETE", path, self.delete_template)

    async def get_template(self, call: Call, name: str = "") -> Any:
        call.caller.require("read", None)
        catalog = await self._catalog.read()
        patterns = (name or "*").split(",")
        templates = await self._catalog.budget().run(partial(self._select, catalog, patterns), [patterns])
        if name and not templates:
            call.status = 404
            if "*" not in name and self._kind != LEGACY:
                raise SearchError("resource_not_found_exception", f"template matching [{name}] not found", 404)
        rendered = ((key, self._render(call, template)) for key, template in templates.items())
        encoded = await encode_definitions(call, rendered)
        if self._kind == LEGACY:
            return encoded
        label = self._kind.removeprefix("_")
        return {f"{label}s": [{"name": key, label: template} for key, template in encoded.items()]}

    def _select(self, catalog: Catalog, patterns: list[str]) -> dict[str, Any]:
        templates: dict[str, Any] = {}
        for pattern in until_deadline(patterns):
            templates |= stored_templates(catalog, self._kind, pattern)
        return templates

    def _render(self, call: Call, template: dict[str, Any]) -> dict[str, Any]:
        """Returns a stored template in the form in which it was created."""
        if self._kind == LEGACY:
            return _render_layer(call, template)
        shown = dict(template)
        own_layer = shown.pop(_OWN_LAYER) if _OWN_LAYER in shown else shown["template"]
        shown["template"] = _render_layer(call, own_layer)
        if self._kind == COMPONENT:
            del shown["index_patterns"]
            return shown
        return {"composed_of": []} | shown

    async def put_template(self, call: Call, name: str) -> Any:
        call.caller.require("admin", None)
        validate_name(name, "template")
        template, layer = self._parse(call.json())
        key = f"{self._kind}/{name}"
        budget = self._catalog.budget()
        if self._kind == COMPONENT:
            # A component's mappings can use the analyzers of another one, so they are validated when it is composed.
            layer = layer | {"mappings": {}, "aliases": {}}
        if "composed_of" not in template:
            await budget.run(partial(build_index, "template", [layer]), [layer])

        async def edit(catalog: Catalog) -> None:
            if call.flag("create") and key in catalog.templates:
                raise SearchError(ILLEGAL_ARGUMENT, f"index template [{name}] already exists")
            if self._kind == COMPOSABLE:
                stored = stored_templates(catalog, COMPOSABLE, "*")
                await budget.run(partial(_check_priority, name, template, stored), [template["index_patterns"]])
            catalog.templates[key] = template
            if self._kind == COMPONENT:
                await _compose_all(catalog, _users_of_component(catalog, name), budget)
            elif "composed_of" in template:
                await _compose_all(catalog, [key], budget)

        await self._catalog.change(edit)
        return ACKNOWLEDGED

    def _parse(self, body: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
        """Returns the entry to store, and its own layer."""
        options = Options("template", body)
        template: dict[str, Any] = {"index_patterns": []}
        if self._kind != COMPONENT:
            template["index_patterns"] = check_patterns(options.texts("index_patterns"))
            if not template["index_patterns"]:
                raise options.error("requires [index_patterns]")
        if self._kind == LEGACY:
            layer = {key: options.object(key) for key in _LAYER_KEYS}
            template["order"] = options.integer("order", 0, lowest=-(2**31))
            template.update(layer)
        elif self._kind == COMPONENT:
            layer = Options("template", options.required("template")).unread
            template[_OWN_LAYER] = layer
        else:
            layer = options.object("template")
            template["priority"] = options.integer("priority", 0)
            template["template"] = layer
            if components := options.texts("composed_of"):
                template["composed_of"] = components
                template[_OWN_LAYER] = layer
        options.finish("version", "_meta")
        return template | options.unread, layer

    async def delete_template(self, call: Call, name: str) -> Any:
        call.caller.require("admin", None)

        async def edit(catalog: Catalog) -> None:
            templates = stored_templates(catalog, self._kind, name)
            if not templates and "*" not in name:
                raise SearchError("index_template_missing_exception", f"index_template [{name}] missing", 404)
            used = _used_components(catalog) if self._kind == COMPONENT else set()
            for key in templates:
                if key in used:
                    raise SearchError(ILLEGAL_ARGUMENT, f"component template [{key}] is in use by an index template")
                del catalog.templates[f"{self._kind}/{key}"]

        await self._catalog.change(edit)
        return ACKNOWLEDGED


def _render_layer(call: Call, layer: dict[str, Any]) -> dict[str, Any]:
    if not layer.get("settings"):
        return layer
    return layer | {"settings": render_settings(call, dotted_settings(layer["settings"]))}


def _used_components(catalog: Catalog) -> set[str]:
    names: set[str] = set()
    for template in catalog.templates.values():
        names.update(template.get("composed_of", ()))
    return names


def _users_of_component(catalog: Catalog, component: str) -> list[str]:
    """Returns the catalog keys of the templates that are composed of a component."""
    return [key for key, template in catalog.templates.items() if component in template.get("composed_of", ())]


async def _compose_all(catalog: Catalog, keys: list[str], budget: WorkBudget) -> None:
    """Applies the current components to the composable templates with these catalog keys. Raises SearchError."""
    size = ChangeSize()  # An oversized change fails before the remaining templates are composed.
    for key in keys:
        template = catalog.templates[key]
        layers = [*_component_layers(catalog, template["composed_of"]), template[_OWN_LAYER]]
        composed = await budget.run(partial(_compose, template, layers), layers)
        if composed is not None:
            size.add(key, composed)
            catalog.templates[key] = composed


def _component_layers(catalog: Catalog, names: list[str]) -> list[dict[str, Any]]:
    missing = [name for name in dict.fromkeys(names) if f"{COMPONENT}/{name}" not in catalog.templates]
    if missing:
        reason = f"the index template specifies component templates [{', '.join(missing)}] that do not exist"
        raise SearchError("invalid_index_template_exception", reason)
    return [catalog.templates[f"{COMPONENT}/{name}"][_OWN_LAYER] for name in names]


def _compose(template: dict[str, Any], layers: list[dict[str, Any]]) -> dict[str, Any] | None:
    """Returns a composable template with the layers merged, or None if that leaves it unchanged."""
    index = build_index("{index}", layers, is_composable=True)  # This name keeps the placeholder in aliases.
    merged = {"settings": public_settings(index.settings), "mappings": index.mappings, "aliases": index.aliases}
    if not is_changed(template["template"], merged):
        return None
    return template | {"template": merged}


def _check_priority(name: str, template: dict[str, Any], stored: dict[str, Any]) -> None:
    """Raises SearchError if another composable template could apply to the same index with the same priority."""
    priority = template["priority"]
    for other_name, other in stored.items():
        if other_name == name or other["priority"] != priority:
            continue
        for other_pattern, pattern in until_deadline(product(other["index_patterns"], template["index_patterns"])):
            if _can_match_same_name(pattern, other_pattern):
                reason = (
                    f"index template [{name}] has the pattern [{pattern}], which overlaps [{other_pattern}] of the "
                    f"template [{other_name}] with the same priority [{priority}]; use a different priority"
                )
                raise SearchError(ILLEGAL_ARGUMENT, reason)


def _can_match_same_name(one: str, other: str) -> bool:
    if "*" not in one or "*" not in other:
        return glob_matches(one, other) or glob_matches(other, one)
    # A `*` can match all inner parts of the other pattern, so only the ends can conflict.
    prefix, suffix = _literal_ends(one)
    other_prefix, other_suffix = _literal_ends(other)
    prefixes_agree = prefix.startswith(other_prefix) or other_prefix.startswith(prefix)
    suffixes_agree = suffix.endswith(other_suffix) or other_suffix.endswith(suffix)
    return prefixes_agree and suffixes_agree


def _literal_ends(pattern: str) -> tuple[str, str]:
    """Returns the text before the first `*` of a pattern, and the text after the last."""
    return pattern[: pattern.index("*")], pattern[pattern.rindex("*") + 1 :]
