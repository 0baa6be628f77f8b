"""Tell the files that spell out where their tables are from those that compute it, as from the environment. No I/O."""

from __future__ import annotations

import functools
from collections.abc import Iterable

from pytikv.introspection.syntax_trees import calls_in
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.tables import CreateTable


def has_fixed_prefixes(source: bytes, steps: Iterable[MigrationStep]) -> bool:
    """Tell whether each table of a file has the name and the prefix that its text shows. In doubt, it has not."""
    created = sorted(step.table for step in steps if isinstance(step, CreateTable))
    if not created and b"parent_prefix" not in source:
        return True
    return _literal_tables(source) == created


@functools.lru_cache(256)
def _literal_tables(source: bytes) -> list[str] | None:
    """Return the tables that the calls of `CreateTable` name. None: a name or a prefix is no literal."""
    names = []
    for call in calls_in(source):
        computed = {key for key, value in call.literals.items() if value is None}
        if "parent_prefix" in computed:
            return None
        if call.name != "CreateTable":
            continue
        name = call.literals.get(0, call.literals.get("table"))
        if name is None or computed & {"prefix", "**"}:
            return None
        names.append(name)
    return sorted(names)
