"""The rules that bind a write. A migration adds or removes a rule at some moment of its command."""

import collections
import dataclasses
from collections.abc import Iterator
from typing import Any, ClassVar

from tests.application.truth.schema import CHECKS, Index, Reference, Row, Schema, values_of

Stored = dict[str, dict[Any, Any]]
"""The rows of each table, also the expired ones. Nothing in it is ever changed in place, so it is a snapshot."""


@dataclasses.dataclass(frozen=True)
class Check:
    table: str
    source: str
    error: ClassVar = "CheckViolation"

    def broken_by(self, rows: list[Row], stored: Stored) -> list[Row]:
        return [row for row in rows if not CHECKS[self.source](row)]


@dataclasses.dataclass(frozen=True)
class Excluded:
    """A value that the type of a field does not allow."""

    table: str
    field: str
    value: Any
    error: ClassVar = "RowError"

    def broken_by(self, rows: list[Row], stored: Stored) -> list[Row]:
        return [row for row in rows if self.field in row and row[self.field] == self.value]


@dataclasses.dataclass(frozen=True)
class Unique:
    table: str
    index: Index
    error: ClassVar = "UniqueViolation"

    def broken_by(self, rows: list[Row], stored: Stored) -> list[Row]:
        holders = collections.defaultdict(list)
        for row in rows:
            for entry in self.index.entries(row):
                holders[entry].append(row)
        later = {id(row) for entry, same in holders.items() if None not in entry for row in same[1:]}
        return [row for row in rows if id(row) in later]


@dataclasses.dataclass(frozen=True)
class HasParent:
    table: str
    reference: Reference
    error: ClassVar = "ReferenceViolation"

    def broken_by(self, rows: list[Row], stored: Stored) -> list[Row]:
        fields, parents = self.reference.fields, stored[self.reference.parent]
        return [row for row in rows if row.get(fields[-1]) is not None and values_of(row, fields) not in parents]


Rule = Check | Excluded | Unique | HasParent


def rules_of(schema: Schema) -> Iterator[Rule]:
    """Yield the rules that tables declare, apart from their types."""
    for name, table in schema.tables.items():
        yield from (Check(name, source) for source in table.checks)
        yield from (Unique(name, index) for index in table.unique)
        yield from (HasParent(name, reference) for reference in table.references)


class Rules:
    """The rules during some time. A write must keep the certain ones, and may be refused for the others."""

    def __init__(self, first: list[Rule], *others: list[Rule]) -> None:
        """Each list has the rules of one moment."""
        self.is_certain = dict.fromkeys(first, True)
        self.given_up: list[HasParent] = []
        """The `cascade` and `set_null` references that other releases declare, but this program's release does not."""
        for rules in others:
            self.extend(Rules(rules))

    def extend(self, later: Rules) -> None:
        """Let the time go on under other rules."""
        old, new = self.is_certain, later.is_certain
        self.is_certain = {rule: old.get(rule, False) and new.get(rule, False) for rule in old | new}

    def certain(self) -> list[Rule]:
        return [rule for rule, is_certain in self.is_certain.items() if is_certain]

    def uncertain(self) -> list[Rule]:
        return [rule for rule, is_certain in self.is_certain.items() if not is_certain]

    def may_explain(self, table: str, problem: Any) -> bool:
        """Tell whether `check` may report this problem because a rule of the table is being added or dropped."""
        kinds = {type(rule) for rule in self.uncertain() if rule.table == table}
        if problem.kind == "orphan":
            return HasParent in kinds
        return Check in kinds and problem.kind == "unreadable" and problem.reason.startswith("check ")

    def ending(self) -> list[HasParent]:
        """Return the given-up rules that the store may still have. A delete that would need one may be refused."""
        return [rule for rule in self.given_up if rule in self.is_certain]

    def references(self) -> list[HasParent]:
        """Return the references that a delete follows."""
        return [rule for rule in self.is_certain if isinstance(rule, HasParent) and rule not in self.given_up]
