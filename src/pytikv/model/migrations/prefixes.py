"""Detect whether a migration has literal table names and prefixes, or computes them at run time. No I/O."""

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
    """Return True if `source` gives the names and prefixes of all its tables as literals. If unsure, return False.

    `names` are the migration's global variables, and `steps` its steps.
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
    """Resolve a dotted name in a migration's global variables, `names`, following only modules."""
    first, _, rest = dotted.partition(".")
    value = names.get(first)
    return _value_of(rest, vars(value) if isinstance(value, types.ModuleType) else {}) if rest else value
