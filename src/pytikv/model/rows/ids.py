"""The field that `ids=` fills, and the refusal of keys that nobody has set."""

from __future__ import annotations

from typing import Any, Generic, Protocol, TypeVar

from pytikv.client.txn.backend import TxnBackend
from pytikv.errors import WrongType
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.records.classes import Records
from pytikv.model.rows.id_blocks import IdBlocks
from pytikv.model.storage.table_schema import TableSchema

R = TypeVar("R")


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

    def filled(self, record: R, id: int) -> R:
        """Return a copy of a record with an id. Raises RowError."""
        return self._records.with_field(record, self.field, id)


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
