# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""`Returning`: an update or delete of a query that returns the affected rows instead of their number."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import TYPE_CHECKING, Any, overload

from pytikv.model.records.classes import Records
from pytikv.model.storage.dispatch import AsyncWritable, Writable

if TYPE_CHECKING:
    from pytikv.model.queries.writing.calls import Writes


class Returning[T]:
    """The `update` and `delete` of a query, made by `Select.returning`. Threads and tasks may share it.

    They return a list in the form of `Select.all`: records, dicts after `only`, or values after `values`. It has the
    order of `order_by`, by the values before the change. Without `order_by`, it has any order.
    """

    def __init__(self, writes: Writes, records: Records[Any], fields: Sequence[str] | None, value: str | None) -> None:
        """Get this object from `Select.returning`. This constructor is internal."""
        self._writes = writes
        self._records = records
        self._fields = fields
        self._value = value

    @overload  # generated
    def update(self, txn: Writable, /, **changes: object) -> list[T]: ...
    @overload
    def update(self, txn: AsyncWritable, /, **changes: object) -> Coroutine[Any, Any, list[T]]: ...
    def update(self, txn: object, /, **changes: object) -> object:
        """Change rows like `Select.update`, and return them as they are stored."""
        return self._writes.update(txn, changes, self._result)

    @overload  # generated
    def delete(self, txn: Writable) -> list[T]: ...
    @overload
    def delete(self, txn: AsyncWritable) -> Coroutine[Any, Any, list[T]]: ...
    def delete(self, txn: object) -> object:
        """Delete rows like `Select.delete`, and return them as they were.

        Rows that only a cascade deletes are left out. If a row does not fit the class, this raises RowError and
        deletes nothing.
        """
        return self._writes.delete(txn, self._result)

    def _result(self, record: object) -> object:
        if self._value is not None:
            return self._records.get(record, self._value)
        if self._fields is not None:
            return {name: self._records.get(record, name) for name in self._fields}
        return record
