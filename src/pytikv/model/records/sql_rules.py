"""The rules that a class of SQLModel or SQLAlchemy declares for a SQL database. No I/O.

Neither library is imported. A class without their attributes, such as an ordinary pydantic model, has no rules.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

Kind = Literal["primary_key", "unique", "foreign_key", "onupdate", "default", "version", "check", "relationship"]

_BY_KEYWORD: Final[Mapping[str, Kind]] = {
    "onupdate": "onupdate",
    "server_onupdate": "onupdate",
    "server_default": "default",
    "default": "default",
}


class Rule(NamedTuple):
    """One rule about some fields."""

    kind: Kind
    fields: tuple[str, ...]
    detail: str = ""
    """The parent of a foreign key, the keyword of a column, the text of a check, or the name of an index."""
    on_delete: str = ""
    """The action of a foreign key, in the words of SQL."""
    is_partial: bool = False
    """Whether a unique index has a condition."""
    is_computed: bool = False
    """Whether a unique index has an expression."""


def sql_rules(cls: Any) -> list[Rule]:
    """Return the rules of a class."""
    rules = [Rule("relationship", (name,)) for name in getattr(cls, "__sqlmodel_relationships__", ())]
    if hasattr(getattr(cls, "__table__", None), "constraints") and hasattr(cls, "__mapper__"):
        rules += _of_table(cls.__table__, cls.__mapper__)
    else:
        for name, info in getattr(cls, "__pydantic_fields__", {}).items():
            rules += _of_field(name, info)
    return sorted(set(rules))


def _of_table(table: Any, mapper: Any) -> Iterator[Rule]:
    names = {column.key: name for name, column in mapper.columns.items()}

    def fields_of(columns: Any) -> tuple[str, ...]:
        return tuple(names.get(column.key, column.key) for column in columns)

    for constraint in table.constraints:
        yield from _of_constraint(constraint, fields_of(constraint.columns))
    for index in table.indexes:
        if index.unique:
            yield _of_index(index, fields_of(index.columns))
    for column in table.columns:
        yield from _of_keywords(fields_of([column]), {name: getattr(column, name) for name in _BY_KEYWORD})
        for constraint in column.constraints:
            yield from _of_constraint(constraint, fields_of([column]))
    if mapper.version_id_col is not None:
        yield Rule("version", fields_of([mapper.version_id_col]))


def _of_constraint(constraint: Any, fields: tuple[str, ...]) -> Iterator[Rule]:
    kinds = {one.__name__ for one in type(constraint).__mro__}
    if "PrimaryKeyConstraint" in kinds and fields:
        yield Rule("primary_key", fields)
    elif "UniqueConstraint" in kinds:
        yield Rule("unique", fields)
    elif "ForeignKeyConstraint" in kinds:
        yield _foreign_key(fields, constraint.elements[0].target_fullname, constraint.ondelete)
    # The check that belongs to a type, such as an enumeration, is made by the field's type too.
    elif "CheckConstraint" in kinds and not getattr(constraint, "_type_bound", False):
        yield Rule("check", fields, str(constraint.sqltext))


def _of_index(index: Any, fields: tuple[str, ...]) -> Rule:
    is_partial = any(name.endswith("_where") and value is not None for name, value in index.dialect_kwargs.items())
    # `desc(column)` and the like have a modifier, and change no value.
    plain = [one.element if getattr(one, "modifier", None) else one for one in index.expressions]
    is_computed = not all(hasattr(one, "nullable") for one in plain)
    name = str(index.name) if is_partial or is_computed else ""
    return Rule("unique", fields, name, is_partial=is_partial, is_computed=is_computed)


def _foreign_key(fields: tuple[str, ...], target: str, on_delete: object) -> Rule:
    action = on_delete.upper() if isinstance(on_delete, str) else ""
    return Rule("foreign_key", fields, target.rpartition(".")[0] or target, action)


def _of_keywords(fields: tuple[str, ...], keywords: Mapping[str, Any]) -> Iterator[Rule]:
    for name, kind in _BY_KEYWORD.items():
        if keywords.get(name) is not None:
            yield Rule(kind, fields, name)


def _of_field(name: str, info: Any) -> Iterator[Rule]:
    """Yield the rules in the `Field` of a SQLModel class without `table=True`."""
    # Depending on its version, SQLModel keeps its arguments in the field or in its metadata.
    for held in (info, *info.metadata):
        if not type(held).__module__.startswith("sqlmodel."):
            continue
        column: Any = getattr(held, "sa_column", None)
        if getattr(held, "unique", None) is True or getattr(column, "unique", None) is True:
            yield Rule("unique", (name,))
        if isinstance(target := getattr(held, "foreign_key", None), str):
            yield _foreign_key((name,), target, getattr(held, "ondelete", None))
        for key in getattr(column, "foreign_keys", ()):
            yield _foreign_key((name,), key.target_fullname, key.ondelete)
        yield from _of_keywords((name,), {one: getattr(column, one, None) for one in _BY_KEYWORD})
        if isinstance(keywords := getattr(held, "sa_column_kwargs", None), Mapping):
            yield from _of_keywords((name,), keywords)
