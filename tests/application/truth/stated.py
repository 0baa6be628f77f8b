"""Conditions as trees, for the partial indexes and checks that a seed draws, and for queries that resemble them."""

import dataclasses
import operator
from typing import Any, NamedTuple

from msgspec import UNSET

from tests.application.truth.schema import Row, value_of

COMPARISONS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
SIGNS = COMPARISONS | {"==": operator.eq, "!=": operator.ne}
_METHODS = {
    "in_": lambda value, values: value in values,
    "startswith": lambda text, part: text.startswith(part),
    "endswith": lambda text, part: text.endswith(part),
    "contains": operator.contains,
}
_OPERATORS = SIGNS | _METHODS


def _without_unset(row: Row) -> Row:
    return row | {"hint": None} if row.get("hint") is UNSET else row


class Stated:
    """Calling it with a row gives its result in an index. `str` gives its source."""

    def __call__(self, row: Row) -> bool:
        return self.result(_without_unset(row), in_check=False)

    def selects(self, row: Row) -> bool:
        """Return its result in a query, which tells UNSET from None."""
        return self.result(row, in_check=False)

    def passes(self, row: Row) -> bool:
        """Tell whether a row passes this as a check."""
        return self.result(_without_unset(row), in_check=True) is not False

    def result(self, row: Row, *, in_check: bool) -> bool | None:
        """In a check, None stands for SQL's *unknown*."""
        raise NotImplementedError


class Field(NamedTuple):
    """Another field of the row as an operand."""

    name: str

    def __repr__(self) -> str:
        return f"c.{self.name}"


@dataclasses.dataclass(frozen=True)
class Leaf(Stated):
    field: str
    sign: str
    operand: Any

    def __str__(self) -> str:
        if self.sign in SIGNS:
            return f"c.{self.field} {self.sign} {self.operand!r}"
        return f"c.{self.field}.{self.sign}({self.operand!r})"

    def result(self, row: Row, *, in_check: bool) -> bool | None:
        left = value_of(row, self.field)
        right = value_of(row, self.operand.name) if isinstance(self.operand, Field) else self.operand
        if left is None or right is None:
            if in_check and not self._is_never_unknown():
                return None
            if self.sign not in ("==", "!=", "in_"):
                return False
        return _OPERATORS[self.sign](left, right)

    def _is_never_unknown(self) -> bool:
        if self.sign == "in_":
            return None in self.operand or not self.operand
        return self.operand is None


@dataclasses.dataclass(frozen=True)
class Negated(Stated):
    inner: Stated

    def __str__(self) -> str:
        return f"~({self.inner})"

    def result(self, row: Row, *, in_check: bool) -> bool | None:
        result = self.inner.result(row, in_check=in_check)
        return None if result is None else not result


@dataclasses.dataclass(frozen=True)
class Joined(Stated):
    sign: str
    parts: tuple[Stated, ...]

    def __str__(self) -> str:
        return f" {self.sign} ".join(f"({part})" for part in self.parts)

    def result(self, row: Row, *, in_check: bool) -> bool | None:
        results = [part.result(row, in_check=in_check) for part in self.parts]
        choose = min if self.sign == "&" else max
        return choose(results, key=[False, None, True].index)
