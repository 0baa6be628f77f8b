"""The aggregates of a query as immutable values: `Count()`, `Sum(c.price * c.quantity)`. No I/O.

`running.accumulation` computes them, and `running.grouping` reads the rows.
"""

import dataclasses
import decimal
import itertools
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from pytikv._support.dates import datetime
from pytikv.codec.tuples import Desc
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import shown
from pytikv.model.queries.language.arguments import check_choice
from pytikv.model.queries.language.columns import Column, FieldTypes, has_elements, name_of, value_type_of
from pytikv.model.queries.language.formulas import Formula, check_subjects, refuse_method, subjects_of
from pytikv.model.queries.language.query import Query
from pytikv.model.records.sql_expressions import sql_advice
from pytikv.model.records.values import ValueType, names_of
from pytikv.model.storage.table_schema import Part

SUMMABLE: Final = (int, float, decimal.Decimal, datetime.timedelta)


@dataclasses.dataclass(frozen=True, eq=False, repr=False)
class Aggregate:
    """A value that is computed from many rows: `Count`, `Sum`, `Min`, `Max` or `Avg`. It is immutable.

    Each takes the name of a field or property, a column, or a formula. As in SQL, a formula is None if one of its
    operands is, and None is skipped.
    """

    of: str | Column | Formula | None

    def __post_init__(self) -> None:
        given: object = self.of
        refuse_method(given)
        if isinstance(given, (str, Column, Formula)) or (given is None and isinstance(self, Count)):
            return
        raise WrongType(f"{type(self).__name__} takes a field or a formula, not {sql_advice(given) or shown(given)}")

    def __repr__(self) -> str:
        argument = "" if self.of is None else repr(self.of)
        return f"{type(self).__name__}({argument})"


@dataclasses.dataclass(frozen=True, eq=False, repr=False)
class Count(Aggregate):
    """The number of rows, or with an argument the number of its values that are not None."""

    of: str | Column | Formula | None = None


class Sum(Aggregate):
    """The sum of numbers or timedeltas, or None without values. It is exact, and a sum of floats is rounded once."""


class Avg(Aggregate):
    """The mean of numbers or timedeltas, or None without values. The mean of ints is a float."""


class Min(Aggregate):
    """The least value, or None without values. NaN is skipped, and enums go by their values."""


class Max(Aggregate):
    """The greatest value, or None without values. NaN is skipped, and enums go by their values."""


def checked_aggregates(
    types: FieldTypes[Any], given: Mapping[str, object], groups: Sequence[Part] = ()
) -> dict[str, Aggregate]:
    """Check the keywords of `aggregate`, and return them with columns in place of field names.

    `groups` are the fields of `group_by`, whose names no aggregate may have. Raises InvalidArgument and RowError.
    """
    if not given:
        raise InvalidArgument("aggregate needs at least one keyword, as in aggregate(db, n=Count())")
    for part in groups:
        if part.field in given:
            raise InvalidArgument(f"{part.field!r} is a field of group_by: give the aggregate another name")
    return {name: _checked(types, name, one) for name, one in given.items()}


def _checked(types: FieldTypes[Any], name: str, given: object) -> Aggregate:
    if not isinstance(given, (Count, Sum, Avg, Min, Max)):
        raise WrongType(f"{name} must be a Count, Sum, Min, Max or Avg of pytikv.model, not {shown(given)}")
    if isinstance(given.of, str):
        given = dataclasses.replace(given, of=types.column(given.of))
    check_subjects(types.records, subjects_of(given.of), "a value from")
    field = field_of(given)
    if isinstance(given.of, Column) and isinstance(given, (Sum, Avg)):
        kind = value_type_of(given.of) if field is None else types.of(field)
        if not kind.may_be(*SUMMABLE):
            raise kind.subject.error(f"contains {names_of(kind.classes or ())}, but {given!r} needs numbers")
    if field is not None and isinstance(given, (Min, Max)):
        refuse_collection(types.of(field), type(given).__name__)
    return given


def field_of(aggregate: Aggregate) -> str | None:
    """Return the field or property that `aggregate` reads, or None for a formula, a nested value or `Count()`."""
    if not isinstance(aggregate.of, Column):
        return None
    (subject,) = subjects_of(aggregate.of)
    return subject.field if subject.field == name_of(aggregate.of) else None


def checked_groups(types: FieldTypes[Any], fields: Sequence[object]) -> tuple[Part, ...]:
    """Check the arguments of `group_by`, and return each field with its sort direction."""
    if not fields:
        raise InvalidArgument("group_by needs at least one field")
    check_choice(types, "group_by", fields, takes_properties=True)
    parts: dict[str, Part] = {}
    for one in fields:
        given = one.value if isinstance(one, Desc) else one
        field = name_of(given)
        if not isinstance(field, str):
            raise WrongType(f"group_by takes fields and properties, not {sql_advice(given) or shown(given)}")
        check_subjects(types.records, subjects_of(given), "a value from")
        refuse_collection(types.of(field), "group_by")
        if field in parts:
            raise types.records.error("is in group_by twice", field)
        parts[field] = Part(field, isinstance(one, Desc))
    return tuple(parts.values())


def checked_group_order(types: FieldTypes[Any], given: Sequence[object]) -> tuple[Part, ...]:
    """Check the arguments of `Grouped.order_by`, and return each name with its sort direction."""
    check_choice(types, "order_by", given, takes_properties=True)
    parts = []
    for one in given:
        name = name_of(one.value if isinstance(one, Desc) else one)
        if not isinstance(name, str):
            raise WrongType(f"groups are ordered by their fields or by keywords of aggregate, not by {shown(one)}")
        parts.append(Part(name, isinstance(one, Desc)))
    return tuple(parts)


def order_of_groups(
    types: FieldTypes[Any],
    query: Query,
    groups: Sequence[Part],
    totals: Collection[str],
    own: tuple[Part, ...] | None,
) -> tuple[Part, ...]:
    """Return the order in which a query with `group_by` returns its groups. Raises InvalidArgument and RowError.

    `own` is the order that was given after `group_by`. Without it, the order of `query` applies. `totals` are the names
    of the aggregates.
    """
    by_field = {part.field: part for part in groups}
    if own is not None:
        names = [*by_field, *totals]
        for part in own:
            if part.field not in names:
                raise InvalidArgument(f"cannot order the groups by {part.field!r}: they have {', '.join(names)}")
        return own
    if query.is_sliced:
        # With a limit or an offset, the query's order selects the input rows, and does not sort the groups.
        return ()
    leading = list(itertools.takewhile(lambda part: part.field in by_field, query.order))
    if len(leading) < min(len(query.order), len(groups)):
        text = "is not in group_by, so it cannot order the groups: call order_by after group_by"
        raise types.records.error(text, query.order[len(leading)].field)
    return tuple([Part(part.field, part.is_descending or by_field[part.field].is_descending) for part in leading])


def refuse_collection(kind: ValueType, use: str) -> None:
    """Raise RowError if `kind` is a list, set or dict, which has no order. `use` names the caller for the message."""
    if has_elements(kind) and not kind.may_be(tuple):
        raise kind.subject.error(f"is a collection, which {use} cannot use. To count its elements, call count_by")
