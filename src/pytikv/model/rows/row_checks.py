"""Evaluate the check constraints of a table on a row. No I/O."""

from collections.abc import Mapping

from pytikv.model.errors import CheckViolation, shown
from pytikv.model.expressions.evaluation import Get, check_test
from pytikv.model.expressions.nodes import Expression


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
