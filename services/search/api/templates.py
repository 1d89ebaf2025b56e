"""The APIs for legacy, composable and component templates.

A composable template with `composed_of` is stored with its components applied, so that creating an index reads only one
entry, as nodes of earlier releases do. Changing a component therefore rewrites the templates that use it.
"""

from functools import partial
from itertools import product
from typing import Any

from services.search.api.indexes import encode_definitions, render_settings
from services.search.api.rest import ACKNOWLEDGED, Call, RestApi
from services.search.catalog.alias_filters import FilterValidator
from services.search.catalog.edit import EditSteps
from services.search.catalog.model import Catalog, is_changed
from services.search.catalog.store import CatalogStore, ChangeSize, build_index, validate_name
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.mapping.settings import flatten_settings, public_settings
from services.search.options import Options, check_patterns, glob_matches
from services.search.work_budget import charge_inline

LEGACY, COMPOSABLE, COMPONENT = KINDS = ("_template", "_index_template", "_component_template")
COMPONENTS_MAX = 100
NAMES_MAX = 20
OVERLAP_WORK_MAX = 5_000_000
"""The limit on the characters of a template's patterns, times the other patterns of the same priority."""
_OWN = "own_template"
"""The key of a template's own layer, if its key `template` is missing or includes components."""


def stored_templates(catalog: Catalog, kind: str, pattern: str) -> dict[str, Any]:
    """Returns the templates of one of `KINDS` whose names match a pattern."""
    return {
        key.partition("/")[2]: each for key, each in catalog.templates.items() if glob_matches(f"{kind}/{pattern}", key)
    }


def _render_layer(call: Call, layer: dict[str, Any]) -> dict[str, Any]:
    if not layer.get("settings"):
        return layer
    flat = {f"index.{name}": value for name, value in flatten_settings(layer["settings"]).items()}
    return layer | {"settings": render_settings(call, flat)}


async def _compose(
    catalog: Catalog, template_key: str, steps: EditSteps, filters: FilterValidator
) -> dict[str, Any] | None:
    """Returns a composable template with its components applied, or None if it is unchanged. Raises SearchError."""
    template = catalog.templates[template_key]
    keys = {name: f"{COMPONENT}/{name}" for name in template["composed_of"]}
    if missing := [name for name, key in keys.items() if key not in catalog.templates]:
        reason = f"the index template specifies component templates [{', '.join(missing)}] that do not exist"
        raise SearchError("invalid_index_template_exception", reason)
    layers = [*(catalog.templates[keys[name]][_OWN] for name in template["composed_of"]), template[_OWN]]

    def compose() -> dict[str, Any] | None:
        index = build_index("{index}", layers, filters, True)
        layer = {"settings": public_settings(index.settings), "mappings": index.mappings, "aliases": index.aliases}
        return template | {"template": layer} if is_changed(template["template"], layer) else None

    entries = {key: catalog.templates[key] for key in (template_key, *keys.values())}
    return await steps.run(template_key, entries, compose, layers)


def _users(catalog: Catalog, component: str) -> list[str]:
    return [key for key, each in catalog.templates.items() if component in each.get("composed_of", ())]


def _can_match_same_name(one: str, other: str) -> bool:
    if "*" not in one or "*" not in other:
        return glob_matches(one, other) or glob_matches(other, one)
    a, *_, b = one.split("*")
    c, *_, d = other.split("*")
    return (a.startswith(c) or c.startswith(a)) and (b.endswith(d) or d.endswith(b))


def _check_priority(name: str, template: dict[str, Any], stored: dict[str, Any]) -> None:
    """Raises SearchError if another composable template could apply to the same index with the same priority."""
    rivals = {key: each for key, each in stored.items() if key != name and each["priority"] == template["priority"]}
    patterns = [(key, pattern) for key, each in rivals.items() for pattern in each["index_patterns"]]
    work = len(patterns) * sum(len(each) or 1 for each in template["index_patterns"])
    work += len(template["index_patterns"]) * sum(len(pattern) // 32 for _, pattern in patterns)
    if work > OVERLAP_WORK_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, "the templates of this priority have too many patterns; use another one")
    charge_inline(work)
    for (key, pattern), own in product(patterns, template["index_patterns"]):
        if _can_match_same_name(own, pattern):
            raise SearchError(
                ILLEGAL_ARGUMENT,
                f"index template [{name}] has the pattern [{own}], which overlaps [{pattern}] of the template [{key}] "
                f"with the same priority [{template['priority']}]; use a different priority",
            )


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
        found = dict[str, Any]()
        if len(patterns := (name or "*").split(",")) > NAMES_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"a request can name at most {NAMES_MAX} templates")
        for pattern in patterns:
            found |= stored_templates(catalog, self._kind, pattern)
        if name and not found:
            call.status = 404
            if "*" not in name and self._kind != LEGACY:
                raise SearchError("resource_not_found_exception", f"template matching [{name}] not found", 404)
        if self._kind == LEGACY:
            return await encode_definitions(call, ((key, _render_layer(call, each)) for key, each in found.items()))
        label = self._kind[1:]
        rendered = await encode_definitions(call, ((key, self._render(call, each)) for key, each in found.items()))
        return {f"{label}s": [{"name": key, label: each} for key, each in rendered.items()]}

    def _render(self, call: Call, template: dict[str, Any]) -> dict[str, Any]:
        shown = {key: value for key, value in template.items() if key != _OWN}
        shown["template"] = _render_layer(call, template[_OWN if _OWN in template else "template"])
        if self._kind == COMPONENT:
            del shown["index_patterns"]
            return shown
        return {"composed_of": []} | shown

    def _parse(self, body: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
        """Returns the entry to store, and its own settings, mappings and aliases."""
        options = Options("template", body)
        template: dict[str, Any] = {"index_patterns": []}
        if self._kind != COMPONENT:
            template["index_patterns"] = check_patterns(options.texts("index_patterns"))
            if not template["index_patterns"]:
                raise options.error("requires [index_patterns]")
        if self._kind == LEGACY:
            layer = {key: options.object(key) for key in ("settings", "mappings", "aliases")}
            template |= {"order": options.integer("order", 0, -(2**31)), **layer}
        elif self._kind == COMPONENT:
            template[_OWN] = layer = Options("template", options.required("template")).unread
        else:
            layer = options.object("template")
            template |= {"priority": options.integer("priority", 0), "template": layer}
            if len(components := options.texts("composed_of")) > COMPONENTS_MAX:
                raise options.error(f"can have at most {COMPONENTS_MAX} components")
            template |= {"composed_of": components, _OWN: layer} if components else {}
        options.finish("version", "_meta")
        return template | options.unread, layer

    async def put_template(self, call: Call, name: str) -> Any:
        call.caller.require("admin", None)
        validate_name(name, "template")
        template, layer = self._parse(call.json())
        key = f"{self._kind}/{name}"
        steps = self._catalog.steps()
        if "composed_of" not in template:
            # A component's mappings can use the analyzers of another one, so they are validated when it is composed.
            own = layer | {"mappings": {}, "aliases": {}} if self._kind == COMPONENT else layer
            await steps.budget.run(partial(build_index, "template", [own], FilterValidator(steps.budget.now_s)), [own])

        async def edit(catalog: Catalog) -> None:
            if call.flag("create") and key in catalog.templates:
                raise SearchError(ILLEGAL_ARGUMENT, f"index template [{name}] already exists")
            if self._kind == COMPOSABLE:
                stored = stored_templates(catalog, COMPOSABLE, "*")
                patterns = [each["index_patterns"] for each in stored.values()]
                entries = {f"{COMPOSABLE}/{other}": each for other, each in stored.items()}
                await steps.run("priority", entries, partial(_check_priority, name, template, stored), patterns)
            size = ChangeSize()
            filters = FilterValidator(steps.budget.now_s)
            catalog.templates[key] = template
            for each in _users(catalog, name) if self._kind == COMPONENT else [key] * ("composed_of" in template):
                if (new := await _compose(catalog, each, steps, filters)) is not None:
                    size.add(each, new)
                    catalog.templates[each] = new

        await self._catalog.change(edit, steps)
        return ACKNOWLEDGED

    async def delete_template(self, call: Call, name: str) -> Any:
        async def edit(catalog: Catalog) -> None:
            if not (found := stored_templates(catalog, self._kind, name)) and "*" not in name:
                raise SearchError("index_template_missing_exception", f"index_template [{name}] missing", 404)
            used = {part for each in catalog.templates.values() for part in each.get("composed_of", ())}
            for key in found:
                if self._kind == COMPONENT and key in used:
                    raise SearchError(ILLEGAL_ARGUMENT, f"component template [{key}] is in use by an index template")
                del catalog.templates[f"{self._kind}/{key}"]

        call.caller.require("admin", None)
        await self._catalog.change(edit)
        return ACKNOWLEDGED
