"""The option `ids=` of a table, which fills the last field of the key from a sequence."""

import itertools
from typing import Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.errors import WrongType
from pytikv.model.errors import RowExists, SchemaError, shown
from pytikv.model.records.classes import Records
from pytikv.model.rows.changes import PROGRAM, RowChange, Write
from pytikv.model.rows.hooks import Pending, WriteHook
from pytikv.model.rows.id_blocks import IdBlocks
from pytikv.model.storage.table_schema import DeclaredTable


class IdSequence(Protocol):
    """A `Sequence`. Tables cannot import that class, because the package `patterns` imports them."""

    blocks: IdBlocks


class Ids[R](WriteHook):
    """The write hook that gives new records their ids from a sequence. The id is the last field of the key."""

    sees_records = False
    allows_plain_rows = True

    allows_plain_updates = True

    def __init__(self, sequence: object, schema: DeclaredTable, records: Records[R], revision: str | None) -> None:
        blocks = getattr(sequence, "blocks", None)
        if not isinstance(blocks, IdBlocks):
            raise WrongType(f"ids must be a pytikv.model.Sequence, not {type(sequence).__name__}")
        self.blocks = blocks
        self.field = schema.key_fields[-1]
        self._records = records
        self._revision = revision
        classes = set(records.classes_of(self.field) or ())
        if classes - {type(None)} != {int}:
            raise SchemaError(f"table {schema.name!r}: ids= needs the type int | None for the key field {self.field!r}")
        if records.omits_defaults and type(None) not in classes:
            raise SchemaError(f"table {schema.name!r}: ids= needs the key field {self.field!r} to be optional")
        self._unset = (None, *records.fields[self.field].constant)
        """The values that stand for no id, such as the 0 of `id: int = 0`."""

    async def take(self, backend: TxnBackend, count: int) -> list[int]:
        """Return `count` new ids. The field's default is skipped, because a record with it would seem to lack an id."""
        ids: list[int] = []
        while len(ids) < count:
            ids += itertools.filterfalse(self._unset.__contains__, await self.blocks.take(backend, count - len(ids)))
        return ids

    def is_missing(self, record: R) -> bool:
        """Return True if the id of `record` is None or the default. Objects of other classes are refused later."""
        return isinstance(record, self._records.cls) and self._records.get(record, self.field) in self._unset

    def is_needed(self, record: R) -> bool:
        """Return True if a put or insert must give `record` a new id."""
        if not self.is_missing(record):
            return False
        # A record with a revision was read from a row, so a default such as 0 is its real id.
        if self._revision is not None and self._records.get(record, self.field) is not None:
            return not self._records.get(record, self._revision)
        return True

    def filled(self, record: R, id: int) -> R:
        """Return a copy of a record with an id. Raises RowError."""
        return self._records.with_field(record, self.field, id)

    async def prepare(self, write: Write[R], pending: Pending) -> None:
        needs = list(map(self.is_needed, write.records)) if write.source == PROGRAM else []
        if count := sum(needs):
            ids = iter(await self.take(backend_of(pending.txn), count))
            for record, is_needed in zip(write.records, needs, strict=True):
                write.rows.append(write.encoded(self.filled(record, next(ids)) if is_needed else record, is_needed))

    def keys(self, write: Write[R]) -> list[bytes]:
        return [row.row_key for row in write.rows if row.new is not None and row.new.has_new_id]

    async def examine(self, write: Write[R], pending: Pending) -> None:
        """Replace each new id that a stored row or another record has. A batch has returned its ids, so they stay."""
        stride = 0
        while write.records and (taken := _taken(write.rows)):
            # Rows were stored with their own ids. Growing strides get past any number of them in a few steps.
            backend, highest = backend_of(pending.txn), max(new.key[-1] for _, new in write.written() if new.has_new_id)
            await self.blocks.skip(backend, highest + stride)
            stride = 2 * stride + 1
            for at, id in zip(taken, await self.take(backend, len(taken)), strict=True):
                write.rows[at] = write.encoded(self.filled(write.records[at], id), has_new_id=True)
            await pending.fetch(write, self.keys(write))
            write.find_old_rows()

    def revise(self, write: Write[R]) -> None:
        for row in write.rows:
            if row.old is not None and row.new is not None and row.new.has_new_id:
                table = self._records.table
                raise RowExists(
                    f"table {table!r} already has a row with the new id {shown(row.new.key[-1])}: move its sequence "
                    "past the stored ids with sequence.advance(db, highest_id)",
                    table=table,
                    key=row.row_key,
                )


def _taken[R](rows: list[RowChange[R]]) -> list[int]:
    """Return the list positions of the `rows` whose new id belongs to a stored row or to another row of the write."""
    new, given = [], set()
    for at, row in enumerate(rows):
        if row.new is not None and row.new.has_new_id:
            new.append(at)
        else:
            given.add(row.row_key)
    return [at for at in new if rows[at].old is not None or rows[at].row_key in given]
