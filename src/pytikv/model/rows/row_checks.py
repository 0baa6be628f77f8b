"""Evaluate the check constraints of a table on a row. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pytikv.model.errors import CheckViolation, shown
from pytikv.model.expressions.evaluation import Get, check_test
from pytikv.model.expressions.nodes import Expression
from pytikv.model.rows.changes import UPKEEP, Write
from pytikv.model.rows.hooks import WriteHook
from pytikv.model.storage.layout import given_key


class RowChecks:
    """The compiled check constraints of one table. `get(row, name)` reads a field. Immutable."""

    def __init__(self, table: str, checks: Mapping[str, Expression], get: Get = getattr) -> None:
        self._table = table
        self._checks = checks
        self._get = get
        self._tests = [(name, check_test(check, get)) for name, check in checks.items()]

    def enforce(self, row: object, key: object = None) -> None:
        """Raise CheckViolation for the first check that a row fails."""
        for name, passes in self._tests:
            if not passes(row):
                raise self._violation(name, row, key)

    def _violation(self, name: str, row: object, key: object) -> CheckViolation:
        check = self._checks[name]
        fields = sorted(check.fields)
        values = " and ".join(f"{field}={shown(self._get(row, field))}" for field in fields)
        text = f"check {name!r} of table {self._table!r} refuses a row with {values}: it requires {check!r}"
        return CheckViolation(text, table=self._table, field=", ".join(fields), check=name, key=key)


class Checks(WriteHook):
    """Refuses the rows that fail a declared check."""

    # If a batch dropped an earlier put of a row, and the later one were refused, neither would be written.
    judges_puts = True

    def __init__(self, checks: RowChecks) -> None:
        self._checks = checks

    def revise(self, write: Write[Any]) -> None:
        """Judge each requested row, also one that a later row replaces or that is expired and will not be stored."""
        # Maintenance changes no record, and must get past the rows that are older than a check.
        if write.source == UPKEEP:
            return
        for _, new in write.written():
            self._checks.enforce(new.record, given_key(new.key))
