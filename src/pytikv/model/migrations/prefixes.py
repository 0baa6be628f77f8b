"""Tell the files that spell out where their tables are from those that compute it, as from the environment. No I/O."""

from __future__ import annotations

import functools
import types
from collections import Counter
from collections.abc import Mapping, Sequence

from pytikv.introspection.syntax_trees import CallSyntax, calls_in
from pytikv.model.migrations.steps.base import MigrationStep
from pytikv.model.migrations.steps.references import AddReference
from pytikv.model.migrations.steps.tables import CreateTable

_calls_in = functools.lru_cache(256)(calls_in)


def has_fixed_prefixes(source: bytes, names: Mapping[str, object], steps: Sequence[MigrationStep]) -> bool:
    """Tell whether the tables and parents of a file have the names and prefixes that its text shows. In doubt, not.

    `names` are the variables of the file after it has run.
    """
    schemas = [step.schema for step in steps if isinstance(step, CreateTable)]
    refs = [ref for schema in schemas for ref in schema.refs]
    refs += [step.reference for step in steps if isinstance(step, AddReference)]
    if not schemas and not refs:
        return True
    calls = _calls_in(source)
    parents = {call.literals.get("parent_prefix", "None") for call in calls} | {"None"}
    if None in parents or not parents.issuperset(str(ref.parent_prefix) for ref in refs):
        return False
    shown = [_table_in(call) for call in calls if _value_of(call.name, names) is CreateTable]
    return Counter(shown) == Counter((one.name, str(one.prefix)) for one in schemas)


def _table_in(call: CallSyntax) -> tuple[str | None, str | None]:
    prefix = None if "**" in call.literals else call.literals.get("prefix", str(b""))
    return call.literals.get(0, call.literals.get("table")), prefix


def _value_of(dotted: str, names: Mapping[str, object]) -> object:
    """Look a name up in a file and in the modules that it has imported."""
    first, _, rest = dotted.partition(".")
    value = names.get(first)
    return _value_of(rest, vars(value) if isinstance(value, types.ModuleType) else {}) if rest else value
