"""Orrery's layers in an installed wheel. The build copies this file to `orrery/_layers/__init__.py`.

The layers import each other as `orrery._layers.cluster` and so on, so an application's packages never replace them.
Code that was written for a checkout can still import `cluster`, unless the application has a package of that name.
"""

import sys
from collections.abc import Sequence
from importlib import import_module, util
from importlib.machinery import ModuleSpec
from types import ModuleType

LAYERS = ("structures", "runtime", "storage", "net", "cluster", "lab", "plugin", "services")
PREFIX = "orrery._layers."


class LayerAliasFinder:
    """An import hook that resolves a layer's short name when nothing else provides that name."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        top, dot, _ = name.partition(".")
        if top not in LAYERS:
            return None
        if dot:
            is_ours = getattr(sys.modules.get(top), "__name__", "") == PREFIX + top
        else:
            others = (each for each in sys.meta_path if each is not self and hasattr(each, "find_spec"))
            is_ours = not any(finder.find_spec(name, path, target) for finder in others)
        return ModuleSpec(name, self) if is_ours and util.find_spec(PREFIX + name) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Requests a default module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        """Makes the short name an alias, so that each class exists only once."""
        sys.modules[module.__name__] = import_module(PREFIX + module.__name__)


if f"{__name__}." == PREFIX:
    sys.meta_path.insert(0, LayerAliasFinder())
