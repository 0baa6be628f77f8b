"""Conditions that compare two values of one row, such as `c.start < c.end`. They are always filters. No I/O."""

import dataclasses
from collections.abc import Iterable
from typing import Any

from pytikv.model.errors import shown
from pytikv.model.expressions.evaluation import have_mixed_zones, holds, is_unset_class
from pytikv.model.queries.language.conditions import Condition, Read
from pytikv.model.queries.language.leaves import are_texts_or_numbers
from pytikv.model.records.paths import Path
from pytikv.model.records.scalars import scalar_of
from pytikv.model.records.values import Subject, ValueType, comparable, names_of


@dataclasses.dataclass(frozen=True, slots=True, eq=False, repr=False)
class FieldComparison(Condition):
    """A comparison of two values of the same row. `operator` is one of `nodes.COMPARISONS`."""

    left: Path
    operator: str
    right: Path

    def matches(self, read: Read) -> bool:
        return self.accepts(*self.values(read))

    def values(self, read: Read) -> tuple[object, object]:
        """Return the left and the right value of a row, in their `comparable` form."""
        return comparable(self.left.value(read)), comparable(self.right.value(read))

    def accepts(self, left: object, right: object) -> bool:
        """Return True if the comparison holds. Raises RowError for two values of one class that have no order."""
        if holds(left, self.operator, right):
            return True
        if type(left) is type(right) and not is_unset_class(type(left)) and self.is_mismatch(left, right):
            advice = ": give both a time zone, or neither" if have_mixed_zones(left, right) else ""
            raise self.left.root.error(f"has the value {shown(left)}, not comparable with {shown(right)}{advice}")
        return False

    def is_mismatch(self, left: object, right: object) -> bool:
        """Return True if the operator needs an order, and Python cannot order `left` and `right`."""
        return self.operator != "==" and _lack_order(left, right)

    def subjects(self) -> Iterable[Subject]:
        return (self.left.root, self.right.root)

    def __repr__(self) -> str:
        return f"{self.left.term!r} {self.operator} {self.right.term!r}"


def _lack_order(left: Any, right: Any) -> bool:
    """Return True if Python cannot order the two values. None, strings and numbers always have a defined result."""
    if left is None or right is None or are_texts_or_numbers(left, right):
        return False
    try:
        sorted([left, right])
    except TypeError, ArithmeticError:
        return True
    return False


def check_comparable(left: ValueType, operator: str, right: ValueType) -> None:
    """Raise RowError if the types of two fields leave no pair of values that the operator can compare."""
    if left.key_classes is None or right.key_classes is None:
        return
    common = set(map(_family, left.key_classes)).intersection(map(_family, right.key_classes))
    if any(operator == "==" or _has_order(cls) for cls in common):
        return
    raise left.subject.error(
        f"contains {names_of(left.classes or ())}, so {operator} cannot compare it with c.{right.subject.field}, which "
        f"contains {names_of(right.classes or ())}"
    )


def _family(cls: type) -> type:
    """Return a representative of the classes whose values can equal those of `cls`, such as float for all numbers."""
    scalar = scalar_of(cls)
    if scalar is None:
        return set if cls is frozenset else cls
    if scalar.is_number:
        return float
    return scalar.cls


def _has_order(cls: type) -> bool:
    # Records are ordered by the application's code, on which a stored condition must not depend.
    return scalar_of(cls) is not None or issubclass(cls, (tuple, list))
