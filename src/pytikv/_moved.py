"""The former paths of modules, which pickles and programs of earlier versions name.

When you move a module whose classes can be in a pickle, add it to `MOVED`. Python asks the finder here only after it
has found no file, so other imports cost nothing more.
"""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

MOVED: Final = {
    "pytikv.call_context": "pytikv.calls.context",
    "pytikv.config": "pytikv.settings.client_config",
    "pytikv.interceptors": "pytikv.calls.interceptors",
    "pytikv.model.deployment": "pytikv.model.changes.deployment",
    "pytikv.model.dispatch": "pytikv.model.storage.dispatch",
    "pytikv.model.maintain": "pytikv.model.upkeep.checks",
    "pytikv.model.planner": "pytikv.model.queries.keywords",
    "pytikv.model.planning": "pytikv.model.changes.planning",
    "pytikv.model.schema": "pytikv.model.storage.table_schema",
    "pytikv.model.schema.checks": "pytikv.model.upkeep.checks",
    "pytikv.model.sweeper": "pytikv.model.patterns.sweeper",
    "pytikv.model.tuples": "pytikv.model.storage.tuples",
    "pytikv.model.walk": "pytikv.model.storage.walk",
    "pytikv.policies": "pytikv.settings.policies",
}
"""Each former path, and the module that has its names now."""


class _FormerPaths:
    """Finds and loads a former path, as an empty module that takes each name from the present one."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in MOVED:
            return None
        # Deriving from `importlib.abc.Loader` would make every program import that large module.
        loader: Any = self
        # Only a package can have further former paths below it.
        return ModuleSpec(name, loader, is_package=True)

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an ordinary module."""

    def exec_module(self, module: ModuleType) -> None:
        def forward(name: str) -> Any:
            # Tools that ask every module for its `__file__` must not cause imports.
            if name.startswith("__") and name != "__all__":
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            return getattr(importlib.import_module(MOVED[module.__name__]), name)

        vars(module)["__getattr__"] = forward


def keep_former_paths() -> None:
    """Make the paths in `MOVED` importable."""
    sys.meta_path.append(_FormerPaths())
