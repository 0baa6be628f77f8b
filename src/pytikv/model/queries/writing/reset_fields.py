"""The warning for an `upsert` with `by` and without `update`, which replaces stored values by defaults. No I/O.

Most records do not remember which of their fields were given. A program that means the default then looks the same as
one that has forgotten `update`, so this is a warning for every client.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, TypeVar

from pytikv.model.records.classes import Records
from pytikv.model.records.fields import Field, kind_of
from pytikv.settings.strictness import warn_caller

R = TypeVar("R")


def warn_of_resets(records: Records[R], record: R, stored: R, names: Iterable[str]) -> None:
    """Warn if a default of `record` is about to replace another value of `stored`, in one of the fields `names`."""
    fields = [records.fields[name] for name in names if name in records.fields]
    defaults = [field.name for field in fields if _may_be_default(record, field)]
    reset = [name for name in defaults if not _is_same(records.get(record, name), records.get(stored, name))]
    if reset:
        # The values are left out: they may be secret, and Python shows each distinct text once more.
        text = (
            f"may lose data: upsert replaces the stored values of {', '.join(map(repr, reset))} by what may be only "
            "the record's defaults. List the fields to change in update=[...]"
        )
        warn_caller(str(records.error(text)))


def _may_be_default(record: Any, field: Field) -> bool:
    if field.default is None:
        return False
    kind = kind_of(type(record))
    if kind == "protobuf":
        return all(given.name != field.name for given, _ in record.ListFields())
    if kind == "pydantic" and field.name in record.model_fields_set:
        return False
    # Any value can come from a factory, such as that of a random token.
    return not field.constant or _is_same(getattr(record, field.name), field.constant[0])


def _is_same(one: object, other: object) -> bool:
    are_both_nan = one != one and other != other
    return one == other or are_both_nan
