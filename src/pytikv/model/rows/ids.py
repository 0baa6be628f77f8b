"""The field that `ids=` fills, also in a load, and the refusal of keys that nobody has set."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, Generic, Protocol, TypeVar

from pytikv.client.txn.backend import TxnBackend
from pytikv.errors import WrongType
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.records.classes import Records
from pytikv.model.rows.id_blocks import IdBlocks
from pytikv.model.storage.table_schema import TableSchema

__all__ = ["IdSequence", "Ids", "LoadIds", "replacement_refused", "unset_field"]

R = TypeVar("R")

_FIRST_STOCK: Final = 256
_MAX_STOCK: Final = 1 << 16


class IdSequence(Protocol):
    """A `Sequence`. Tables cannot import that class, because the package `patterns` imports them."""

    blocks: IdBlocks


class Ids(Generic[R]):
    """Gives records the ids of a sequence. The id is the last field of the key."""

    def __init__(self, sequence: object, schema: TableSchema, records: Records[R]) -> None:
        blocks = getattr(sequence, "blocks", None)
        if not isinstance(blocks, IdBlocks):
            raise WrongType(f"ids must be a pytikv.model.Sequence, not {type(sequence).__name__}")
        self.blocks = blocks
        self.field = schema.key_fields[-1]
        self._records = records
        classes = set(records.classes_of(self.field) or ())
        if classes - {type(None)} != {int}:
            raise SchemaError(f"table {schema.name!r}: ids= needs the type int | None for the key field {self.field!r}")
        if records.kind == "protobuf" and type(None) not in classes:
            raise SchemaError(f"table {schema.name!r}: ids= needs the key field {self.field!r} to be optional")
        self._unset = (None, *records.fields[self.field].constant)
        """The values that stand for no id, such as the 0 of `id: int = 0`."""

    async def take(self, backend: TxnBackend, count: int) -> list[int]:
        """Return new ids. The field's default is left out, because its row would count as new again."""
        ids: list[int] = []
        while len(ids) < count:
            ids += [id for id in await self.blocks.take(backend, count - len(ids)) if id not in self._unset]
        return ids

    def is_missing(self, record: R) -> bool:
        """Tell whether a record needs an id. One of another class does not: it is refused when it is encoded."""
        return isinstance(record, self._records.cls) and self._records.get(record, self.field) in self._unset

    def error(self, text: str) -> RowError:
        """Return an error about the id's field."""
        return self._records.error(text, self.field)

    def filled(self, record: R, id: int) -> R:
        """Return a copy of a record with an id. Raises RowError."""
        return self._records.with_field(record, self.field, id)


class LoadIds(Generic[R]):
    """The ids of one load. Either all its rows have ids, or all get them: a later row could bring a given id again.

    A load cannot wait while it fills a wave. So it takes ids from a stock, and ends the wave when that is empty.
    """

    def __init__(self, ids: Ids[R], *, can_repeat: bool) -> None:
        self._ids = ids
        self._can_repeat = can_repeat
        self._fills: bool | None = None
        self._stock: list[int] = []
        self._wanted = _FIRST_STOCK

    def must_reserve(self, record: R) -> bool:
        """Tell whether a record needs an id, and the stock is empty. Raises RowError if it cannot be loaded."""
        is_missing = self._ids.is_missing(record)
        if is_missing and self._can_repeat:
            raise self._ids.error(
                "is not set, but a load with a checkpoint may write a row twice: give each row its id"
            )
        if self._fills is None:
            self._fills = is_missing
        if is_missing != self._fills:
            raise self._ids.error(
                "is None in only some rows, or has its default: load the rows with ids first, and then the others"
            )
        return is_missing and not self._stock

    def next(self) -> int | None:
        """Return the id for the next record, or None if the records have their own."""
        return self._stock.pop() if self._fills else None

    async def before_wave(self, backend: TxnBackend, keys: Iterable[Any]) -> None:
        """Fill the stock for the next wave, or move the sequence past the keys of this one."""
        if not self._fills:
            highest = max((key[-1] if isinstance(key, tuple) else key for key in keys), default=-1)
            if highest >= 0:
                await self._ids.blocks.skip(backend, highest)
        elif not self._stock:
            self._stock = (await self._ids.take(backend, self._wanted))[::-1]
            self._wanted = min(4 * self._wanted, _MAX_STOCK)


def unset_field(schema: TableSchema, records: Records[R], key: tuple[Any, ...]) -> str:
    """Return the field of a key that would number its rows and still has its default None, or an empty text.

    That is the last field, or one that is called `id`. None in another field, such as the parent of a folder, is a
    value. Raises RowError if no field of the key is set.
    """
    names = schema.key_fields
    unset = [name for name, value in zip(names, key, strict=True) if value is None and _defaults_to_none(records, name)]
    if len(unset) == len(names):
        raise records.error(
            "is the key and still has its default None, so such records would replace each other: set it, or declare "
            f"the table with ids=Sequence({schema.name!r})",
            names[-1],
        )
    return next((name for name in unset if name in (names[-1], "id")), "")


def _defaults_to_none(records: Records[R], name: str) -> bool:
    default = records.fields[name].default
    return default is not None and default() is None


def replacement_refused(records: Records[R], field: str, verb: str) -> RowError:
    """Return the error for a record with an `unset_field` that would or could (`verb`) replace a row."""
    return records.error(
        f"is part of the key and still has its default None, so this record {verb} replace another one: set it, or "
        f"declare the table with ids=Sequence({records.table!r}). If None is a real value, remove the default or use "
        "update",
        field,
    )
