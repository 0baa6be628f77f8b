"""Refuse records whose id still has its default None, since they would overwrite each other. No I/O."""

from collections.abc import Iterator
from typing import Any

from pytikv.model.errors import RowError
from pytikv.model.records.classes import Records
from pytikv.model.rows.changes import LOAD, PROGRAM, PUT, UPDATE, RowChange, Write
from pytikv.model.rows.hooks import WriteHook
from pytikv.model.storage.table_schema import DeclaredTable


def numbering_fields(schema: DeclaredTable, records: Records[Any]) -> list[str]:
    """Return the key fields that look like an id and have the default None.

    These are the last field, and one that is called `id`. None in another field, such as the parent of a folder, is a
    real value.
    """
    names = schema.key_fields
    return [name for name in names if name in (names[-1], "id") and _defaults_to_none(records, name)]


class UnsetKeys(WriteHook):
    """The write hook that keeps a record from replacing a row while one of its `numbering` fields is still None."""

    sees_records = False
    allows_plain_updates = True

    def __init__(self, numbering: list[str], schema: DeclaredTable, records: Records[Any], has_revisions: bool) -> None:
        self._records = records
        self._names = schema.key_fields
        self._numbering = numbering
        # With revisions, a new record has revision 0, so it cannot replace a row even if its key is unset.
        self.judges_puts = not has_revisions
        self._may_lack_all = all(_defaults_to_none(records, name) for name in self._names)

    def stamp(self, write: Write[Any], record: Any) -> Any:
        is_given = write.source in (PROGRAM, LOAD) and write.kind != UPDATE and isinstance(record, self._records.cls)
        if is_given and self._may_lack_all and all(self._records.get(record, name) is None for name in self._names):
            raise self._records.error(
                "is the key and still has its default None, so such records would replace each other: set it, or "
                f"declare the table with ids=Sequence({self._records.table!r})",
                self._names[-1],
            )
        return record

    def _unset(self, write: Write[Any]) -> Iterator[tuple[RowChange[Any], str]]:
        # A load must accept the rows of an export, so it guards such keys itself; see `id_assignment`.
        for row, new in write.written() if self.judges_puts and write.kind == PUT and write.source == PROGRAM else ():
            if unset := [name for name in self._numbering if new.key[self._names.index(name)] is None]:
                yield row, unset[0]

    def keys(self, write: Write[Any]) -> list[bytes]:
        return [row.row_key for row, _ in self._unset(write)]

    def revise(self, write: Write[Any]) -> None:
        earlier = set()
        for row, field in self._unset(write):
            if row.row_key in earlier or (row.old is not None and not row.is_expired):
                raise replacement_refused(self._records, field)
            earlier.add(row.row_key)


def _defaults_to_none(records: Records[Any], name: str) -> bool:
    field = records.fields[name]
    # A default factory may have side effects, such as a counter, so it is called only if the type allows None.
    may_be_none = bool(field.constant) or records.type_of(name).allows_none
    return may_be_none and field.default is not None and field.default() is None


def replacement_refused(records: Records[Any], field: str) -> RowError:
    """Return the error for a record that would replace a row because its key `field` is still None."""
    return records.error(
        f"is part of the key and still has its default None, so this record would replace another one: set it, or "
        f"declare the table with ids=Sequence({records.table!r}). If None is a real value, remove the default or use "
        "update",
        field,
    )
