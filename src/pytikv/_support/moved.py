"""The former paths of modules, which pickles and programs of earlier versions name.

When you move a module whose classes can be in a pickle, add it to `MOVED`. Python asks the finder here only after it
has found no file, so other imports cost nothing more.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final, TypeVar

from pytikv._support.lazy import LazyNames, advice_for_import

T = TypeVar("T")

MOVED: Final = {
    "pytikv.call_context": "pytikv.calls.context",
    "pytikv.config": "pytikv.settings.client_config",
    "pytikv.interceptors": "pytikv.calls.interceptors",
    "pytikv.model.changes": "pytikv.model.inferred.changes",
    "pytikv.model.changes.deployment": "pytikv.model.inferred.changes.deployment",
    "pytikv.model.deployment": "pytikv.model.inferred.changes.deployment",
    "pytikv.model.description.changes": "pytikv.model.inferred.description.changes",
    "pytikv.model.description.default_trial": "pytikv.model.inferred.description.default_trial",
    "pytikv.model.description.facts": "pytikv.model.inferred.description.facts",
    "pytikv.model.description.memory": "pytikv.model.inferred.description.memory",
    "pytikv.model.maintain": "pytikv.model.upkeep.checks",
    "pytikv.model.planner": "pytikv.model.earlier_queries.keywords",
    "pytikv.model.planning": "pytikv.model.inferred.changes.planning",
    "pytikv.model.queries.arguments": "pytikv.model.queries.language.arguments",
    "pytikv.model.queries.changing": "pytikv.model.earlier_queries.changing",
    "pytikv.model.queries.columns": "pytikv.model.queries.language.columns",
    "pytikv.model.queries.conditions": "pytikv.model.queries.language.conditions",
    "pytikv.model.queries.formulas": "pytikv.model.queries.language.formulas",
    "pytikv.model.queries.keywords": "pytikv.model.earlier_queries.keywords",
    "pytikv.model.queries.language.binding": "pytikv.model.queries.language.subqueries",
    "pytikv.model.queries.leaves": "pytikv.model.queries.language.leaves",
    "pytikv.model.queries.nested": "pytikv.model.queries.language.nested",
    "pytikv.model.queries.query": "pytikv.model.queries.language.query",
    "pytikv.model.queries.subqueries": "pytikv.model.queries.language.subqueries",
    "pytikv.model.queries.values": "pytikv.model.queries.language.values",
    "pytikv.model.rows.read_checks": "pytikv.model.inferred.rows.read_checks",
    "pytikv.model.schema": "pytikv.model.storage.table_schema",
    "pytikv.model.schema.checks": "pytikv.model.upkeep.checks",
    "pytikv.model.sweeper": "pytikv.model.patterns.sweeper",
    "pytikv.model.table_queries": "pytikv.model.queries.per_table",
    "pytikv.model.tuples": "pytikv.model.storage.tuples",
    "pytikv.model.upkeep.whole_table": "pytikv.model.whole_table",
    "pytikv.model.walk": "pytikv.model.storage.walk",
    "pytikv.policies": "pytikv.settings.policies",
    "pytikv.service_classes": "pytikv.calls.service_classes",
}
"""Each former path, and the module that has its names now."""

MOVED_NAMES: Final = {
    "pytikv.client.txn.backend": {
        "GcState": "pytikv.client.txn.backend.interface",
        "RequestContext": "pytikv.client.txn.backend.interface",
    },
    "pytikv.client.txn.blocking": {
        "Snapshot": "pytikv.client.txn.blocking.snapshot",
        "Transaction": "pytikv.client.txn.blocking.transaction",
        "TransactionAttempts": "pytikv.client.txn.blocking.client",
        "TransactionClient": "pytikv.client.txn.blocking.client",
    },
    "pytikv.model.patterns.versions": {"StaleRow": "pytikv.model.errors"},
    "pytikv.model.queries.conditions": {
        "Between": "pytikv.model.queries.language.leaves",
        "Contains": "pytikv.model.queries.language.leaves",
        "HasElement": "pytikv.model.queries.language.leaves",
        "Not": "pytikv.model.earlier_queries.keywords",
        "OneOf": "pytikv.model.queries.language.leaves",
        "Prefix": "pytikv.model.earlier_queries.keywords",
        "StartsWith": "pytikv.model.queries.language.leaves",
    },
    "pytikv.model.queries.values": {"Subject": "pytikv.model.records.values"},
}
"""Classes that have left a module, and where they are now. If the module still exists, see `keep_former_names`."""


class _FormerPaths:
    """Finds and loads a former path, as an empty module that takes each name from the present one."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # `from pytikv import Table` asks here last, and would hide the text of an AttributeError.
        if advice := advice_for_import(name):
            raise ImportError(f"cannot import {name}: {advice}", name="pytikv")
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
            elsewhere = MOVED_NAMES.get(module.__name__, {})
            present = elsewhere.get(name, MOVED[module.__name__])
            return getattr(importlib.import_module(present), name)

        vars(module)["__getattr__"] = forward


def keep_former_paths() -> None:
    """Make the paths in `MOVED` importable."""
    sys.meta_path.append(_FormerPaths())


def keep_former_names(*modules: str) -> None:
    """Let some modules of `MOVED_NAMES` find their former classes. A package above them must call this."""
    for module in modules:
        namespace = vars(importlib.import_module(module))
        namespace["__getattr__"] = LazyNames(namespace, MOVED_NAMES[module]).get


def pickled_in(former: str) -> Callable[[type[T]], type[T]]:
    """Decorate a class so that its pickles name a path of `MOVED`, at which the last release finds it too."""

    def rename(cls: type[T]) -> type[T]:
        # `typing` and `inspect` look for the globals and the source of a class under this name.
        sys.modules[former] = sys.modules[cls.__module__]
        cls.__module__ = former
        return cls

    return rename
