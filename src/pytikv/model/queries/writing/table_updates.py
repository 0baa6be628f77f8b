# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""`upsert`, `upsert_many` and `update_many` of `Table`. They check their arguments before anything is read."""

from __future__ import annotations

from collections.abc import Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, cast, overload

from pytikv.client.txn.for_tables.access import note_source
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import shown
from pytikv.model.queries.language.columns import Column, name_of
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.per_table import Queries
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.dispatch import AsyncWritable, Writable, WriteNeeds, listed, locking_missing_rows, writing

if TYPE_CHECKING:
    from pytikv.model.queries.writing.upserts import Upsert

_UPSERT: Final = WriteNeeds("upsert", may_extend_expiry=True)
_UPSERT_MANY: Final = WriteNeeds("upsert_many", may_extend_expiry=True, has_many_rows=True)
_UPDATE_MANY: Final = WriteNeeds("update_many", may_extend_expiry=True, has_many_rows=True)


class TableUpdates[R]:
    """The base class that gives `Table` its methods `upsert`, `upsert_many` and `update_many`."""

    rows: Rows[R]
    queries: Queries[R]

    @overload  # generated
    def upsert(
        self,
        txn: Writable,
        record: R,
        *,
        by: str | Column | Iterable[str | Column] | None = None,
        update: Mapping[str, object] | Iterable[str] | None = None,
    ) -> R: ...
    @overload
    def upsert(
        self,
        txn: AsyncWritable,
        record: R,
        *,
        by: str | Column | Iterable[str | Column] | None = None,
        update: Mapping[str, object] | Iterable[str] | None = None,
    ) -> Coroutine[Any, Any, R]: ...
    def upsert(
        self,
        txn: object,
        record: R,
        *,
        by: str | Column | Iterable[str | Column] | None = None,
        update: Mapping[str, object] | Iterable[str] | None = None,
    ) -> object:
        """Insert a record, or else update the row that it would collide with. Return the record as it is stored.

        Racing calls give one row and lose no increment, at any isolation level. An expired row counts as missing. As
        in `update`, the revision of the row is raised, and not compared with that of the record.

        Args:
            txn: A transaction, or a client.
            record: The row to insert. It gets an id only if it is inserted.
            by: The fields or columns of a unique index that finds the row. Default: the key.
            update: The changes for a row that exists. A dict has values or formulas, as for `update`. A list names
                fields that take the record's values. An empty one leaves the row as it is. Default: all fields except
                the key, `revision` and `updated`. With `by`, there is no default.

        Raises:
            InvalidArgument: `by` is given without `update`.
            RowError: The record or a change does not fit, or the index of `by` would have no entry for the record.
            RowExists: `by` finds no row, but another row has the key of the record.
            UniqueViolation: Another row has one of the values in a unique index.
            SchemaError: The index of `by` is not built.
        """
        upsert, given, computed = self._upsert((record,), by, update)
        return writing(self.rows.schema, _UPSERT, txn, upsert.run_one, fields=given, computed=computed)

    @overload  # generated
    def upsert_many(
        self,
        txn: Writable,
        records: Iterable[R],
        *,
        by: str | Column | Iterable[str | Column] | None = None,
        update: Mapping[str, object] | Iterable[str] | None = None,
    ) -> list[R]: ...
    @overload
    def upsert_many(
        self,
        txn: AsyncWritable,
        records: Iterable[R],
        *,
        by: str | Column | Iterable[str | Column] | None = None,
        update: Mapping[str, object] | Iterable[str] | None = None,
    ) -> Coroutine[Any, Any, list[R]]: ...
    def upsert_many(
        self,
        txn: object,
        records: Iterable[R],
        *,
        by: str | Column | Iterable[str | Column] | None = None,
        update: Mapping[str, object] | Iterable[str] | None = None,
    ) -> object:
        """Insert or update rows like `upsert`, and return the stored records in the order of `records`.

        All rows are read together. If one record is refused, none is written. Each record finds its row as it was
        before the call, so two records with the same key, or with the same values in `by`, raise RowError.
        """
        upsert, given, computed = self._upsert(listed("records", records), by, update)

        async def write(own: AsyncTransaction) -> list[R]:
            stored = await upsert.run(own)
            note_source(own, records)
            return stored

        return writing(self.rows.schema, _UPSERT_MANY, txn, write, fields=given, computed=computed)

    def _upsert(
        self,
        records: Sequence[R],
        by: str | Column | Iterable[str | Column] | None,
        update: Mapping[str, object] | Iterable[str] | None,
    ) -> tuple[Upsert[R], set[str], set[str]]:
        """Check the arguments of an upsert. Return it, the fields that it sets to values, and those it computes."""
        from pytikv.model.queries.writing.upserts import Upsert, check_record, values_of

        rows = self.rows
        if by is not None and update is None:
            raise InvalidArgument(
                "upsert with by= needs update=, or the record's defaults would replace stored values: list the fields "
                "to change, as in update=['name'], or pass update=[] to leave an existing row as it is"
            )
        if isinstance(by, Mapping):
            raise WrongType("by= takes the names of fields, not a dict: the row is found by the values of the record")
        if isinstance(by, (str, Column)):
            by = (by,)
        fields = rows.schema.key_fields if by is None else list(map(name_of, listed("by", by)))
        for record in records:
            rows.writer.check_class(record)
        if isinstance(update, Mapping):
            changes = [self._assignments(cast("Mapping[str, object]", update))] * len(records)
            for record, new in zip(records, changes, strict=True):
                check_record(rows, record, new.given)
        else:
            names = None if update is None else listed("update", update)
            changes = [Assignments(rows.records, values_of(rows, record, names)) for record in records]
            for new in changes:
                rows.writer.check_changes(new.given)
        upsert = Upsert(rows, self.queries.types, records, fields, changes, is_whole=update is None)
        given = {name for new in changes for name in new.given}
        # Listing the key fields makes even an upsert without changes invalidate a concurrent task's put of the row.
        computed = {name for new in changes for name in new.formulas}.union(rows.schema.key_fields)
        return upsert, given, computed

    @overload  # generated
    def update_many(self, txn: Writable, changes: Mapping[Any, Mapping[str, object]]) -> list[R | None]: ...
    @overload
    def update_many(
        self, txn: AsyncWritable, changes: Mapping[Any, Mapping[str, object]]
    ) -> Coroutine[Any, Any, list[R | None]]: ...
    def update_many(self, txn: object, changes: Mapping[Any, Mapping[str, object]]) -> object:
        """Change rows like `update`, each in its own way: `{1: {"left": 7}, 2: {"left": stock.c.left - 1}}`.

        Return the new records in the order of the keys, with None for missing rows. All rows are read together, and can
        exchange their unique values. If one is refused, none of them is written.
        """
        if not isinstance(changes, Mapping) or not all(isinstance(one, Mapping) for one in changes.values()):
            raise WrongType(f"update_many takes a dict that maps each key to a dict of changes, not {shown(changes)}")
        each = [(key, self._assignments(one)) for key, one in changes.items()]
        updates = [(key, new.given, new.compute) for key, new in each]
        given = {name for _, new in each for name in new.given}
        computed = {name for _, new in each for name in new.formulas}
        layout, update = self.rows.layout, self.rows.writer.update_each
        write = locking_missing_rows(txn, update, lambda one: layout.row_key(layout.encoded(one[0])))
        return writing(self.rows.schema, _UPDATE_MANY, txn, write, updates, fields=given, computed=computed)

    def _assignments(self, changes: Mapping[str, object]) -> Assignments[R]:
        """Check `changes` as far as that is possible without the stored row, and return them as `Assignments`."""
        rows = self.rows
        rows.records.check_fields([name for name in changes if not isinstance(name, str)])
        new = Assignments(rows.records, changes)
        rows.writer.check_changes({**new.given, **dict.fromkeys(new.formulas)})
        rows.records.refuse_impossible(new.given)
        return new
