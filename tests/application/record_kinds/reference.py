"""The reference model: a dict of rows, with the rules of types, indexes and checks in plain Python."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from tests.application.record_kinds.fields import COLORS, INT_RANGES, Type, float32, without_nanos
from tests.application.record_kinds.limits import Variant

if TYPE_CHECKING:
    from tests.application.record_kinds.conditions import Condition, Path

Row = dict[str, Any]
_MAX_FLOAT32 = (2 - 2**-23) * 2**127
_MAX_DURATION = timedelta(days=10_000 * 365.25)
_CLASSES = {
    "int": (int,),
    "enum": (int,),
    "float": (float,),
    "bool": (bool,),
    "string": (str,),
    "bytes": (bytes,),
    "Duration": (timedelta,),
    "union": (int, str),
    "list": (list,),
    **dict.fromkeys(("map", "record", "Struct"), (dict,)),
}


class Refused(Exception):
    """pytikv must refuse the step with an error of one of the classes `errors`. "misfit" is any error about a value."""

    def __init__(self, reason: str, *errors: str) -> None:
        super().__init__(reason)
        self.errors = errors or ("misfit",)


class Inapplicable(Exception):
    """The step has no defined result for this variant, so it is not run."""


@dataclasses.dataclass(frozen=True)
class Index:
    name: str
    parts: tuple[Path, ...]
    is_unique: bool = False
    is_each: bool = False
    covering: tuple[str, ...] = ()
    where: Condition | None = None

    @property
    def source(self) -> str:
        arguments = [part.source for part in self.parts]
        arguments += [f"each={self.parts[0].field!r}"] * self.is_each
        arguments += ["unique=True"] * self.is_unique
        arguments += [f"covering={list(self.covering)}"] * bool(self.covering)
        arguments += [f"where={self.where.source}"] if self.where else []
        return f"Index({', '.join(arguments)}, name={self.name!r})"

    def entries(self, model: Model, row: Row) -> set[tuple[Any, ...]]:
        if self.where and not self.where.holds(model, row):
            return set()
        values = tuple(part.read(row) for part in self.parts)
        found = {(one,) for one in values[0]} if self.is_each else {values}
        return {entry for entry in found if None not in entry or not model.has_limit("None in an index")}


@dataclasses.dataclass(frozen=True)
class Check:
    name: str
    condition: Condition

    @property
    def source(self) -> str:
        return f"{self.name!r}: {self.condition.source}"


Rule = Index | Check


class Model:
    """The rows that one variant should have. Rows are never changed in place."""

    def __init__(self, row: Type, variant: Variant) -> None:
        self.row = row
        self.variant = variant
        self.rules: list[Rule] = []
        self.stored: dict[Any, Row] = {}

    def has_limit(self, name: str) -> bool:
        """Return True if the documented limit applies to this variant."""
        return self.variant.limits[name]

    def refuse_by_limit(self, name: str) -> None:
        if self.has_limit(name):
            raise Refused(f"the limit {name!r}")

    def in_key_order(self) -> list[Row]:
        keys = sorted(self.stored)
        if keys != (as_texts := sorted(keys, key=str)) and self.has_limit("order of keys"):
            keys = as_texts
        return [self.stored[key] for key in keys]

    # --- values -------------------------------------------------------------------------------------------------------

    def operand(self, type_: Type, value: Any) -> Any:
        """Convert a value in a condition to `type_`. Raises Refused."""
        if value is None:
            return None
        value = self._of_class(type_, value)
        match type_.family:
            case "list":
                return [self.operand(type_.item, one) for one in value]
            case "map":
                return {self.operand(type_.key, key): self.operand(type_.item, one) for key, one in value.items()}
            case "record":
                if value.keys() != type_.fields.keys():
                    raise Refused("this is no record")
                return {name: self.operand(one, value[name]) for name, one in type_.fields.items()}
            case "enum" if value not in COLORS.values() and not self.has_limit("open enums"):
                raise Refused("the enum has no such member")
            case "float" if type_.name == "float" and self.has_limit("32-bit floats"):
                return float32(value)
            case "Timestamp" if value.tzinfo is None:
                self.refuse_by_limit("times without a zone")
                # The other kinds can store such times, but do not compare them with those that the rows have.
                raise Inapplicable
            case "Timestamp" if getattr(value, "nanos", 0) and not self.has_limit("nanoseconds"):
                return without_nanos(value)
            case "Struct" if repr(_with_doubles(value)) != repr(value) and self.has_limit("numbers in documents"):
                return _with_doubles(value)
        return value

    def _of_class(self, type_: Type, value: Any) -> Any:
        family = type_.family
        if family == "float" and type(value) is int:
            return float(value)
        if family in ("int", "union") and type(value) is float and value.is_integer():
            return int(value)
        if isinstance(value, datetime) if family == "Timestamp" else type(value) in _CLASSES[family]:
            return value
        if family == "union" and self.has_limit("unions"):
            raise Inapplicable
        raise Refused(f"{value!r} is no {type_.name}")

    def assigned(self, type_: Type, value: Any) -> Any:
        """Convert a value that an update or a load gives to a field. Raises Refused."""
        if value is None and not type_.is_optional:
            raise Refused("the field cannot be None")
        if type_.name == "enum" and type(value) is str and value in COLORS and self.has_limit("names of members"):
            return COLORS[value]
        if type_.name == "float" and type(value) is float and _MAX_FLOAT32 < abs(value) < math.inf:
            self.refuse_by_limit("32-bit floats")
        if type_.name == "Duration" and type(value) is timedelta and abs(value) > _MAX_DURATION:
            self.refuse_by_limit("long durations")
        return self.operand(type_, value)

    def _refuse_unstorable(self, row: Row) -> None:
        for type_, value in leaves(self.row, row):
            if type_.family == "int" and value not in INT_RANGES[type_.name]:
                self.refuse_by_limit("widths of integers")
            if type_.family == "int" and not -(2**63) <= value < 2**64:
                self.refuse_by_limit("integers beyond 64 bits")
            if type_.family == "float" and not math.isfinite(value):
                self.refuse_by_limit("NaN and infinities")

    # --- writes -------------------------------------------------------------------------------------------------------

    def changed(self, row: Row, changes: Row) -> Row:
        """Return `row` with converted `changes`. Raises Refused."""
        fields = self.row.fields
        new = row | {name: self.assigned(fields[name], value) for name, value in changes.items()}
        chosen = [name for name, one in fields.items() if one.oneof and new[name] is not None]
        if len(chosen) > 1 and self.has_limit("oneofs"):
            if changes.keys() >= set(chosen):
                raise Refused("a oneof has two values")
            new |= {name: None for name in chosen if name not in changes}
        return new

    def write(self, rows: Iterable[Row]) -> None:
        """Store all of these converted rows, or raise Refused."""
        written = {row["id"]: row for row in rows}
        after = self.stored | written
        errors = {}
        for row in written.values():
            try:
                self._refuse_unstorable(row)
                self._refuse_entries(row)
            except Refused as refusal:
                errors["misfit"] = str(refusal)
        for rule in self.rules:
            if isinstance(rule, Check):
                if any(rule.condition.verdict(self, row) is False for row in written.values()):
                    errors["CheckViolation"] = f"the check {rule.name!r}"
            elif rule.is_unique:
                entries = [entry for row in after.values() for entry in rule.entries(self, row) if None not in entry]
                if len(set(entries)) < len(entries):
                    errors["UniqueViolation"] = f"the index {rule.name!r}"
        if errors:
            raise Refused(" and ".join(errors.values()), *errors)
        self.stored = after

    def _refuse_entries(self, row: Row) -> None:
        for index in self.indexes():
            for entry in index.entries(self, row):
                # The row's key follows the values, except in a unique index.
                followed = entry[:-1] if index.is_unique else entry
                if any(isinstance(value, str) and "_" in value for value in followed):
                    self.refuse_by_limit("underscores")
                if any(isinstance(value, (float, bytes)) for value in entry):
                    self.refuse_by_limit("types in an index")

    def delete(self, keys: Iterable[Any]) -> int:
        gone = self.stored.keys() & set(keys)
        self.stored = {key: row for key, row in self.stored.items() if key not in gone}
        return len(gone)

    # --- declarations -------------------------------------------------------------------------------------------------

    def indexes(self) -> list[Index]:
        return [rule for rule in self.rules if isinstance(rule, Index)]

    def declare(self, rule: Rule) -> None:
        """Add an index or a check to the empty table. Raises Refused."""
        condition = rule.condition if isinstance(rule, Check) else rule.where
        for leaf in condition.leaves() if condition else ():
            leaf.validate(self)
            compared = [path.type.item if path.type.name == "list" else path.type for path in leaf.compared_paths()]
            is_in_wrapper = any(path.is_in_wrapper for path in leaf.compared_paths())
            if is_in_wrapper or any(one.is_time or one.is_wrapped for one in compared):
                self.refuse_by_limit("rules on well-known types")
        for part in rule.parts if isinstance(rule, Index) else ():
            part.validate(self)
            type_ = part.type.item if rule.is_each else part.type
            if type_.is_time or type_.is_wrapped or part.is_in_wrapper:
                self.refuse_by_limit("indexes on well-known types")
            if type_.family in ("float", "bytes") and not rule.is_each:
                self.refuse_by_limit("types in an index")
            if rule.covering:
                self.refuse_by_limit("covering")
        self.rules.append(rule)


def leaves(type_: Type, value: Any) -> Iterator[tuple[Type, Any]]:
    """Yield the values within `value` that are not None and no containers or records, with their types."""
    if value is None:
        return
    if type_.name == "record":
        for name, one in type_.fields.items():
            yield from leaves(one, value[name])
    elif type_.item is not None:
        for one in value.values() if type_.name == "map" else value:
            yield from leaves(type_.item, one)
    else:
        yield type_, value


def _with_doubles(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _with_doubles(one) for key, one in value.items()}
    if isinstance(value, list):
        return list(map(_with_doubles, value))
    return float(value) if type(value) is int else value
