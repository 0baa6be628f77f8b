# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""The base classes of the modules that `pytikv table types` writes. Only type checkers read them.

They have no instances: at run time, such a module returns the declared tables themselves. Programs keep these modules
in their repositories, so the names and type parameters here must stay.
"""

# These classes refuse arguments that their bases accept, and have no code.
# mypy: disable-error-code="override, no-overload-impl, empty-body, assignment"
# pyright: reportIncompatibleMethodOverride=false, reportNoOverloadImplementation=false

from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any, Generic, TypeVar, overload

from pytikv.client.txn.blocking.client import Transaction
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.queries.language.columns import Column, Columns, TypedColumn
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.formulas import Formula
from pytikv.model.storage.dispatch import AsyncReadable, AsyncWritable, Readable, Writable
from pytikv.model.table import Table

__all__ = [
    "Async",
    "AsyncReadable",
    "AsyncWritable",
    "Change",
    "CollectionColumn",
    "Filter",
    "Readable",
    "RecordColumn",
    "TypedColumn",
    "TypedColumns",
    "TypedTable",
    "Writable",
]

# `TypedColumn` says why the parameters of columns are covariant.
V_co = TypeVar("V_co", covariant=True)
A_co = TypeVar("A_co", covariant=True)
E_co = TypeVar("E_co", covariant=True)

type Async[V] = Coroutine[Any, Any, V]
"""The result of a method that got an asyncio client or transaction."""
type Change[V] = V | Column[V | None, Any] | Formula
"""What `update` takes for a field."""
type Filter[R] = Condition | Callable[[R], object]
"""A positional argument of `select`."""


class TypedColumns(Columns):
    """Has only the columns that a subclass declares."""

    __getattr__: None  # type: ignore[misc]  # this removes the method


class RecordColumn(TypedColumn[V_co, A_co]):
    """A column of nested records, which has only the fields that a subclass declares."""

    __getattr__: None  # type: ignore[misc]  # this removes the method


class CollectionColumn(TypedColumn[V_co, V_co], Generic[V_co, E_co]):  # noqa: UP046  # its variance is declared
    """A column of lists or sets with elements of type `E_co`, or of dicts with such keys."""

    def contains(self, part: E_co) -> Condition: ...  # type: ignore[misc]  # it is covariant on purpose


class TypedTable[R, K](Table[R]):
    """A table whose keys have the type `K`."""

    @overload  # generated
    def get(self, txn: Readable, key: K) -> R | None: ...
    @overload
    def get(self, txn: AsyncReadable, key: K) -> Coroutine[Any, Any, R | None]: ...
    @overload  # generated
    def get(self, txn: Readable, key: K, *, fields: Sequence[str]) -> dict[str, Any] | None: ...
    @overload
    def get(
        self, txn: AsyncReadable, key: K, *, fields: Sequence[str]
    ) -> Coroutine[Any, Any, dict[str, Any] | None]: ...

    @overload  # generated
    def get_many(self, txn: Readable, keys: Iterable[K]) -> list[R | None]: ...
    @overload
    def get_many(self, txn: AsyncReadable, keys: Iterable[K]) -> Coroutine[Any, Any, list[R | None]]: ...
    @overload  # generated
    def get_many(self, txn: Readable, keys: Iterable[K], *, fields: Sequence[str]) -> list[dict[str, Any] | None]: ...
    @overload
    def get_many(
        self, txn: AsyncReadable, keys: Iterable[K], *, fields: Sequence[str]
    ) -> Coroutine[Any, Any, list[dict[str, Any] | None]]: ...

    @overload  # generated
    def get_for_update(self, txn: Transaction, key: K, *, wait: float | None = None) -> R | None: ...
    @overload
    def get_for_update(
        self, txn: AsyncTransaction, key: K, *, wait: float | None = None
    ) -> Coroutine[Any, Any, R | None]: ...

    @overload  # generated
    def get_many_for_update(
        self, txn: Transaction, keys: Iterable[K], *, wait: float | None = None
    ) -> list[R | None]: ...
    @overload
    def get_many_for_update(
        self, txn: AsyncTransaction, keys: Iterable[K], *, wait: float | None = None
    ) -> Coroutine[Any, Any, list[R | None]]: ...

    @overload  # generated
    def exists(self, txn: Readable, key: K) -> bool: ...
    @overload
    def exists(self, txn: AsyncReadable, key: K) -> Coroutine[Any, Any, bool]: ...

    @overload  # generated
    def delete(self, txn: Writable, key: K) -> bool: ...
    @overload
    def delete(self, txn: AsyncWritable, key: K) -> Coroutine[Any, Any, bool]: ...

    @overload  # generated
    def delete_many(self, txn: Writable, keys: Iterable[K]) -> int: ...
    @overload
    def delete_many(self, txn: AsyncWritable, keys: Iterable[K]) -> Coroutine[Any, Any, int]: ...
