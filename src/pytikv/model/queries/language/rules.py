"""Turn the columns and conditions in a declaration into the terms and expressions that can be stored. No I/O."""

from __future__ import annotations

import contextlib
import copy
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from pytikv.codec.tuples import Desc
from pytikv.model.errors import SchemaError, shown
from pytikv.model.expressions.expression_json import stored_constant
from pytikv.model.expressions.nodes import Comparison, Expression, In, all_of, any_of, negated
from pytikv.model.queries.language.arguments import suspect_constant
from pytikv.model.queries.language.columns import Column, Columns, FieldTypes, name_of
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, Negation
from pytikv.model.queries.language.field_comparisons import FieldComparison
from pytikv.model.queries.language.formulas import Formula, Operand, subjects_of
from pytikv.model.queries.language.leaves import (
    Between,
    Contains,
    EndsWith,
    FoldedContains,
    FoldedStartsWith,
    HasElement,
    Leaf,
    OneOf,
    StartsWith,
)
from pytikv.model.queries.language.nested import Nested
from pytikv.model.records.classes import Records
from pytikv.model.records.kinds import records_of
from pytikv.model.records.paths import Path
from pytikv.model.records.terms import Term
from pytikv.model.records.values import NO_TABLE, Subject, ValueType
from pytikv.model.storage.table_schema import Index, index_list

MAX_RULE_DEPTH: Final = 32
"""How deeply `&`, `|` and `~` may be nested in a stored condition. Every writer decodes it by recursion."""


def columns(cls: type) -> Columns:
    """Return the columns of a class, like `Table.c` but before the table exists.

        c = columns(User)
        users = Table("user", User, key="id", unique=[Index(c.email.lower())], checks={"credit": c.credit >= 0})

    They also work in the queries of every table of this class, or of a subclass that keeps the type of the field.
    Raises SchemaError if no table can have the class.
    """
    records: Records[Any] = records_of(cls, NO_TABLE)
    return Columns(FieldTypes(None, records).column, records.fields)


def _untyped_column(name: str) -> Column:
    subject = Subject(NO_TABLE, object, name)
    return Column(ValueType(subject, Any, None), None, Path(subject, Any))


ANY_COLUMNS: Final = Columns(_untyped_column, ())
"""The `c` of migrations, which accepts any field name and knows no types. Use brackets for nested fields."""


# --- conditions -------------------------------------------------------------------------------------------------------


def expression_of(condition: object) -> Expression:
    """Convert a `Condition` to an `Expression` that a schema can store. Raises SchemaError if that is impossible."""
    if isinstance(condition, Expression):
        return condition
    if not isinstance(condition, Condition):
        raise SchemaError(
            f"the condition must compare a column, as in c.age >= 18 with c = columns(User), not {shown(condition)}"
        )
    if getattr(condition, "depth", 0) > MAX_RULE_DEPTH:
        raise SchemaError(f"a stored condition can be nested at most {MAX_RULE_DEPTH} deep")
    return _expression(condition.resolved())


def _expression(condition: Condition) -> Expression:
    match condition:
        case Leaf():
            return _of_value(Term.parse(condition.subject.field), condition)
        case Nested():
            return _of_value(condition.path.term, condition.inner)
        case FieldComparison():
            return Comparison(condition.left.term, condition.operator, condition.right.term)
        case Negation():
            return negated(_expression(condition.inner))
        case AllOf():
            return all_of(map(_expression, condition.parts))
        case AnyOf():
            return any_of(map(_expression, condition.parts))
        case _:
            raise _reads_other_rows()


def _of_value(term: Term, leaf: Condition) -> Expression:
    match leaf:
        # A subclass of `OneOf` holds the results of a subquery, which cannot be stored.
        case OneOf() if type(leaf) is OneOf:
            return In(term, frozenset(map(stored_constant, leaf.values)))
        case Between() if not leaf.constant():
            return all_of(_bounds(term, leaf))
        case StartsWith():
            return Comparison(term, "startswith", stored_constant(leaf.text))
        case EndsWith():
            return Comparison(term, "endswith", stored_constant(leaf.text))
        case Contains():
            return Comparison(term, "contains", stored_constant(leaf.part))
        case HasElement(inner=OneOf(values=values)):
            elements = [Comparison(term, "contains", stored_constant(value)) for value in values]
            return any_of(elements or [In(term, frozenset())])
        case HasElement():
            raise SchemaError(f"{shown(leaf)} cannot be stored: use contains, or a property that computes it")
        case FoldedStartsWith() | FoldedContains():
            raise SchemaError(f"{shown(leaf)} depends on Python's version: use a method of {term!r}.casefold()")
        case _:
            raise _reads_other_rows()


def _bounds(term: Term, leaf: Between) -> Iterator[Expression]:
    if leaf.low is not None:
        yield Comparison(term, ">=" if leaf.includes_low else ">", stored_constant(leaf.low))
    if leaf.high is not None:
        yield Comparison(term, "<=" if leaf.includes_high else "<", stored_constant(leaf.high))


def _reads_other_rows() -> SchemaError:
    return SchemaError("a stored condition can read only its own row, so it cannot contain a query or Has")


# --- declarations -----------------------------------------------------------------------------------------------------


def index_as_data(index: Index) -> Index:
    """Return a copy of `index` with names in place of columns, and its condition as an `Expression`."""
    plain = copy.copy(index)
    plain.parts = tuple(map(_part_as_data, index.parts))
    plain.covering = tuple(map(name_of, index.covering))
    plain.each = name_of(index.each)
    if isinstance(index.where, (Condition, Operand)):
        plain.where = expression_of(index.where)
    return plain


def _part_as_data(part: Any) -> Any:
    if isinstance(part, Desc):
        return Desc(_part_as_data(part.value))
    if isinstance(part, (Formula, Condition)) or callable(part):
        raise SchemaError(
            f"an indexed value must be a column, or a call of its lower, casefold or length, not {shown(part)}"
        )
    return name_of(part)


def declared_indexes(records: Records[Any], specs: Iterable[Any]) -> list[Any]:
    """Check a table's option `index` or `unique`, and convert its columns and conditions to storable data."""
    if isinstance(specs, Operand):
        specs = [specs]
    with _named(records, "an index"):
        return [_declared_index(records, spec) for spec in index_list(specs)]


def _declared_index(records: Records[Any], spec: Any) -> Any:
    if isinstance(spec, tuple):
        return tuple(_declared_index(records, part) for part in spec)
    if not isinstance(spec, Index):
        _check_columns(records, spec)
        return _part_as_data(spec)
    plain = index_as_data(spec)
    for given in (*spec.parts, spec.where):
        _check_columns(records, given)
    return plain


def declared_checks(records: Records[Any], checks: object) -> dict[str, Expression]:
    """Check a table's option `checks`, and convert each condition to an `Expression`. Raises SchemaError."""
    if checks is None:
        return {}
    if not isinstance(checks, Mapping):
        raise SchemaError(f"table {records.table!r}: checks must be a dict of conditions by name, not {shown(checks)}")
    found = {}
    for name, condition in checks.items():
        with _named(records, f"check {name!r}"):
            found[name] = expression_of(condition)
            _check_columns(records, condition)
    return found


def _check_columns(records: Records[Any], given: object) -> None:
    """Raise SchemaError for a column of another class, and for a constant that `select` would refuse."""
    if isinstance(given, Desc):
        given = given.value
    subjects = given.subjects() if isinstance(given, Condition) else subjects_of(given)
    for subject in subjects:
        if not issubclass(records.cls, subject.cls) or records.part(subject.field) is None:
            raise SchemaError(f"c.{subject.field} belongs to another class: use columns({records.cls.__name__})")
    if isinstance(given, Condition) and (suspect := suspect_constant(FieldTypes(None, records), given.resolved())):
        raise SchemaError(f"field {suspect.field!r} {suspect.text}")


@contextlib.contextmanager
def _named(records: Records[Any], rule: str) -> Iterator[None]:
    try:
        yield
    except SchemaError as error:
        raise SchemaError(f"table {records.table!r}: {rule}: {error}") from None
