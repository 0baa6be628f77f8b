"""Keep the source of a table's code when the table is declared.

A table without migrations fingerprints its code at its first use, and the files may have been edited by then. Nothing
tells yet whether a table is managed, so this only keeps the texts, and does not parse them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pytikv.introspection.code_texts import keep_sources_of
from pytikv.model.records.classes import Records
from pytikv.model.records.hints import class_of, reachable
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.model.storage.upgrades import Upgrade, UpgradeFunction


def classes_within(owner: type) -> list[type]:
    """Return a class, and the classes of its fields at any depth."""
    return [cls for cls in map(class_of, reachable(owner)) if cls is not None]


def function_of(upgrade: UpgradeFunction) -> UpgradeFunction:
    """Return the program's function in an upgrade."""
    return upgrade.function if isinstance(upgrade, Upgrade) else upgrade


def keep_code(schema: DeclaredTable, records: Records[Any], upgrades: Mapping[int, UpgradeFunction]) -> None:
    """Keep the source of a declaration's class and functions, if it has any code."""
    indexes = schema.indexes.values()
    functions = [*(index.where for index in indexes if callable(index.where)), *map(function_of, upgrades.values())]
    has_properties = any(name not in records.fields for index in indexes for name in index.read_fields)
    if functions or has_properties or not records.has_exact_fields:
        keep_sources_of([*classes_within(records.cls), *functions])
