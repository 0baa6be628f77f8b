"""The fields of a key that a record may have left at their default None. No I/O."""

from __future__ import annotations

from typing import Any, TypeVar

from pytikv.model.errors import RowError
from pytikv.model.records.classes import Records
from pytikv.model.storage.table_schema import TableSchema

R = TypeVar("R")


def numbering_fields(schema: TableSchema, records: Records[R]) -> list[str]:
    """Return the fields of the key that would number its rows, and have the default None.

    These are the last field, and one that is called `id`. None in another field, such as the parent of a folder, is a
    value.
    """
    names = schema.key_fields
    return [name for name in names if name in (names[-1], "id") and _defaults_to_none(records, name)]


def unset_field(schema: TableSchema, records: Records[R], key: tuple[Any, ...]) -> str:
    """Return one of the `numbering_fields` that is None in a key, or an empty text.

    Raises RowError if no field of the key is set.
    """
    names = schema.key_fields
    unset = [name for name, value in zip(names, key, strict=True) if value is None and _defaults_to_none(records, name)]
    if len(unset) == len(names):
        raise records.error(
            "is the key and still has its default None, so such records would replace each other: set it, or declare "
            f"the table with ids=Sequence({schema.name!r})",
            names[-1],
        )
    return next((name for name in unset if name in numbering_fields(schema, records)), "")


def _defaults_to_none(records: Records[R], name: str) -> bool:
    default = records.fields[name].default
    return default is not None and default() is None


def replacement_refused(records: Records[R], field: str) -> RowError:
    """Return the error for a record with an `unset_field` that would replace a row."""
    return records.error(
        f"is part of the key and still has its default None, so this record would replace another one: set it, or "
        f"declare the table with ids=Sequence({records.table!r}). If None is a real value, remove the default or use "
        "update",
        field,
    )
