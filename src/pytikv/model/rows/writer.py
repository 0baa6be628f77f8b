"""`table.rows.writer`: the methods that write a table's rows. Each builds a `Write`, and runs it in the pipeline."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, cast

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.batches.record_batches import Item, Operation
from pytikv.client.txn.for_tables.access import require_one_request
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TikvError
from pytikv.model.errors import ReferenceViolation, RowError, SchemaError, read_only, shown
from pytikv.model.rows.bindings import Bindings
from pytikv.model.rows.changes import DELETE, INSERT, LOAD, PROGRAM, PUT, UPDATE, UPKEEP, RowChange, Write
from pytikv.model.rows.hooks import Pending, WriteHook, read_to_write
from pytikv.model.rows.ids import Ids
from pytikv.model.rows.new_rows import Encoder, NewRow, Recoder
from pytikv.model.rows.pipeline import WritePipeline
from pytikv.model.rows.stamps import Revisions
from pytikv.model.schema.catalog.linking import reference_rank
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow

Compute = Callable[[Any], Mapping[str, Any] | None]
_SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})
_UNREAD: Final = Write.Options(may_assume_new=True)


class Writer[R]:
    """Writes the rows of one table. Each call is atomic. With `within`, a write becomes part of another call."""

    def __init__(
        self,
        encoder: Encoder[R],
        catalog: Catalog,
        hooks: tuple[WriteHook, ...],
        bindings: Bindings[Any],
    ) -> None:
        self.encoder = encoder
        self.pipeline = WritePipeline(catalog, hooks, bindings)
        self._bindings = bindings
        self.recoder: Recoder | None = None
        self.ids: Ids[R] | None = next((one for one in hooks if isinstance(one, Ids)), None)
        self.revisions: Revisions[R] | None = next((one for one in hooks if isinstance(one, Revisions)), None)
        self.table_id = (encoder.schema.prefix, encoder.schema.name)
        """(prefix, name), which identifies the stored table, whichever object declares it."""
        self.cls: type = encoder.records.cls
        self.put_needs_old_row = any(one.judges_puts for one in hooks)
        self._declaration = catalog.declaration
        self._layout = encoder.layout

    def add(self, hook: WriteHook) -> None:
        """Append a write hook."""
        self.pipeline.add(hook)
        self.put_needs_old_row |= hook.judges_puts

    def request(
        self, kind: str, source: str = PROGRAM, records: Sequence[R] = (), options: Write.Options = Write.PLAIN
    ) -> Write[R]:
        """Return a new `Write` for this table, whose `rows` are still empty."""
        write = Write(kind, source, records, options, self.encoder, self.pipeline.phases.write_plan)
        write.stamps = self.pipeline.phases.stamp
        return write

    def take_over(self, write: Write[R]) -> None:
        """Adapt `write`, which was built by another writer of the same class, to this writer's stored schema."""
        source, phases = write.encoder, self.pipeline.phases
        write.encoder, write.write_plan, write.stamps = self.encoder, phases.write_plan, phases.stamp
        if write.records:
            # The write encodes its records anew when it finds no rows.
            write.rows = []
        elif write.kind not in (PUT, INSERT):
            if phases.stamp:
                self._refuse_owned_changes(write)
        elif self.recoder is None or self.recoder.source is not source:
            for row, new in write.written():
                row.new = self._encoded_again(write, source, new)
        elif self.recoder.changes_rows:
            for row, new in write.written():
                row.new = self.recoder.row(new)

    def _refuse_owned_changes(self, write: Write[R]) -> None:
        """Refuse an update of fields that the table sets under the stored schema, whatever the class declares."""
        self._refuse_owned(write.options.fields)
        if write.options.compute is not None:
            write.options = write.options._replace(compute=self._checking(write.options.compute))
        for row in write.rows:
            self._refuse_owned(row.fields or {})
            if row.compute is not None:
                row.compute = self._checking(row.compute)

    def _encoded_again(self, write: Write[R], source: Encoder[R], new: NewRow[R]) -> NewRow[R]:
        # The application may have changed the record since the batch has encoded it.
        record = source.stored.record(new.row_key, [new.puts[one] for one in source.stored.places(new.encoded_key)])
        if self.revisions is not None and not write.options.has_revisions:
            record = self.revisions.stamp(write, record)
        return self.encoder.again(new, record)

    def _of_keys(self, kind: str, keys: Iterable[Any], options: Write.Options = Write.PLAIN) -> Write[R]:
        write, layout = self.request(kind, options=options), self._layout
        for key in keys:
            encoded = layout.encoded(key)
            row: RowChange[R] = RowChange(encoded, layout.row_key(encoded))
            row.given = key
            write.rows.append(row)
        return write

    def _of_rows(self, kind: str, source: str, rows: Iterable[NewRow[R]], reads_groups: bool = False) -> Write[R]:
        options = Write.Options(reads_groups=reads_groups, has_revisions=self.revisions is not None)
        write = self.request(kind, source, options=options)
        write.rows = [RowChange(new.encoded_key, new.row_key, new) for new in rows]
        return write

    async def put_one(self, txn: AsyncTransaction, record: R, must_be_new: bool = False) -> R:
        """Write one record, and return it as it is stored. With `must_be_new`, an existing row raises RowExists."""
        return (await self.pipeline.run(txn, self.request(INSERT if must_be_new else PUT, PROGRAM, (record,))))[
            0
        ].record

    async def put_unread(self, txn: AsyncTransaction, record: R, must_be_new: bool = False) -> R:
        """Write one record, and return it as it is stored. An insert may skip the read that checks its key.

        The commit then makes that check, so the caller must commit with `commit_if_new`.
        """
        options = _UNREAD if must_be_new else Write.PLAIN
        write = self.request(INSERT if must_be_new else PUT, PROGRAM, (record,), options)
        try:
            (new,) = await self.pipeline.run(txn, write)
        except RowError, SchemaError:
            if not write.is_assumed_new:
                raise
        else:
            if write.is_assumed_new and not new.has_new_id:
                # The cached regions may be out of date.
                require_one_request(txn)
            return new.record
        # A taken key is reported before any other refusal.
        return await self.put_one(txn, record, must_be_new)

    async def put(self, txn: AsyncTransaction, records: Sequence[R], must_be_new: bool = False) -> list[R]:
        """Write rows, and return the records as they are stored. Of several with one key, the last is written.

        Raises UniqueViolation, RowError, StaleRow, and RowExists if `must_be_new`.
        """
        write = self.request(INSERT if must_be_new else PUT, PROGRAM, records)
        return [new.record for new in await self.pipeline.run(txn, write)]

    def check_changes(self, changes: Mapping[str, Any]) -> None:
        """Raise RowError if `changes` name an unknown field or one that the table sets, or contain SQL."""
        if not changes:
            return
        records = self.encoder.records
        records.refuse_unknown(changes)
        records.refuse_sql(changes)
        self._refuse_owned(changes)

    def _refuse_owned(self, changes: Mapping[str, Any]) -> None:
        for one in self.pipeline.hooks:
            if one.owns is not None and one.owns[0] in changes:
                raise self.encoder.records.error(one.owns[1], one.owns[0])

    async def update(
        self, txn: AsyncTransaction, key: Any, changes: Mapping[str, Any], compute: Compute | None = None
    ) -> R | None:
        """Change fields of the row with `key`. Return the new record, or None if the row is missing.

        `compute` returns further changes for the old record. Raises UniqueViolation or RowError.
        """
        self.check_changes(changes)
        options = Write.Options(changes, compute and self._checking(compute), if_expired=False)
        updated = await self.pipeline.run(txn, self._of_keys(UPDATE, (key,), options))
        if not updated:
            self.encoder.records.refuse_impossible(changes)
            return None
        return updated[0].record

    async def update_each(
        self, txn: AsyncTransaction, updates: Sequence[tuple[Any, Mapping[str, Any], Compute | None]]
    ) -> list[R | None]:
        """Apply several `updates`, each a (key, changes, compute), in one write. The caller has checked the names.

        Return the new record for each, or None if its row is missing.
        """
        write = self._of_keys(UPDATE, [key for key, _, _ in updates], Write.Options(if_expired=False))
        rows = list(write.rows)
        taken: set[bytes] = set()
        for row, (key, changes, compute) in zip(rows, updates, strict=True):
            if row.row_key in taken:
                raise self.encoder.records.error(
                    f"was given the key {shown(key)} twice: give each row one dict of changes"
                )
            taken.add(row.row_key)
            row.fields, row.compute = changes, compute
        updated = {new.row_key: new.record for new in await self.pipeline.run(txn, write)}
        return [updated.get(row.row_key) for row in rows]

    async def update_rows(
        self,
        txn: AsyncTransaction,
        encoded_keys: Sequence[bytes],
        changes: Mapping[str, Any],
        *,
        compute: Compute | None = None,
        skips_expired: bool = False,
        refreshed: Collection[str] = (),
        within: Pending | None = None,
    ) -> list[NewRow[R]]:
        """Change fields of those rows with `encoded_keys` that exist, and return the new rows.

        Even without changes, this stores the defaults of missing fields, and encodes the `refreshed` fields again.
        Everything else keeps its bytes, since several releases may run at once. A row also keeps its version, and
        without changes its revision.
        """
        checked = compute and self._checking(compute)
        options = Write.Options(changes, checked, refreshed, skips_expired, if_expired=False)
        write = self.request(UPDATE, PROGRAM if changes or compute else UPKEEP, options=options)
        write.rows = list(map(RowChange, encoded_keys, self._layout.row_keys(encoded_keys)))
        return await self.pipeline.run(txn, write, within)

    def _checking(self, compute: Compute) -> Compute:
        """Return a function that calls `compute`, and checks the changes that it returns."""
        checked_names: tuple[str, ...] = ()

        def checked(record: Any) -> Mapping[str, Any] | None:
            nonlocal checked_names
            changes = compute(record)
            if changes:
                names = tuple(changes)
                # Most rows get the same fields, and only an object of another library can be refused for its value.
                if names != checked_names or not _SCALARS.issuperset(map(type, changes.values())):
                    self.check_changes(changes)
                    checked_names = names
            return changes

        return checked

    async def delete(self, txn: AsyncTransaction, keys: Sequence[Any]) -> int:
        """Delete rows with their entries. Return how many existed and were not expired."""
        write = self._of_keys(DELETE, keys)
        await self.pipeline.run(txn, write)
        return sum([not row.is_expired for row in write.rows])

    async def delete_at(
        self, txn: AsyncTransaction, row_keys: Sequence[bytes], *, within: Pending | None = None
    ) -> int:
        """Delete the rows at `row_keys` with their entries. Return how many existed, including expired ones."""
        return len(await self._delete_at(txn, row_keys, False, within))

    async def delete_whole(
        self, txn: AsyncTransaction, encoded_keys: Sequence[bytes], within: Pending
    ) -> list[StoredRow]:
        """Delete the rows with `encoded_keys`, even expired ones. Return them with all their field groups."""
        write = self.request(DELETE, options=Write.Options(judges_expiry=False, reads_groups=True))
        write.rows = list(map(RowChange, encoded_keys, self._layout.row_keys(encoded_keys)))
        await self.pipeline.run(txn, write, within)
        return [row.old for row in write.rows if row.old is not None]

    async def delete_expired(
        self, txn: AsyncTransaction, row_keys: Collection[bytes], *, within: Pending | None = None
    ) -> set[bytes]:
        """Delete the expired rows among `row_keys`, and return their stored keys."""
        if not row_keys or self.encoder.schema.expires is None:
            return set()
        return {row.row_key for row in await self._delete_at(txn, row_keys, True, within)}

    async def _delete_at(
        self, txn: AsyncTransaction, row_keys: Collection[bytes], only_expired: bool, within: Pending | None
    ) -> list[RowChange[R]]:
        write = self.request(DELETE, options=Write.Options(judges_expiry=only_expired, if_expired=only_expired or None))
        write.rows = [RowChange(self._layout.encoded_of_row(row_key), row_key) for row_key in row_keys]
        await self.pipeline.run(txn, write, within)
        return write.rows

    async def move(self, txn: AsyncTransaction, row_key: bytes) -> bool:
        """Move a row whose stored key has another numeric type than the class declares to its proper key.

        Return False if another row is already there.
        """
        stored = self.encoder.stored
        seen = await read_to_write(txn, stored.places(self._layout.encoded_of_row(row_key)))
        if row_key not in seen:
            return True
        old = stored.at(row_key, seen[row_key])._replace(values=list(seen.values()))
        new = self.encoder.new_row(stored.record_of(old))
        if await read_to_write(txn, [new.row_key]):
            return False

        # The stored values may have fields of other releases, so they move as they are.
        pairs = zip(stored.places(old.encoded_key), stored.places(new.encoded_key), strict=True)
        new.puts.update((place, seen[former]) for former, place in pairs if former in seen)
        await self.delete_at(txn, [row_key])
        await self.pipeline.run(txn, self._of_rows(INSERT, UPKEEP, [new]))
        return True

    # --- for batch writers: `record_batches.RowWriter` describes these ------------------------------------------------

    async def rank_in(self, backend: TxnBackend) -> int:
        """Return a rank that is higher for child tables than for their parents, or 0 for a table without references.

        It is the number of tables that this one refers to, directly or not, including itself.
        """
        return await reference_rank(backend, self.encoder.schema.place) or self._declared_rank()

    def _declared_rank(self) -> int:
        if not self._declaration.relatives and not self._declaration.children_by_name():
            return 0
        found = [self._declaration]
        for one in found:
            found += {parent for parent in one.parents.values() if parent not in found}
        return len(found)

    def depends_on_others(self, error: TikvError) -> bool:
        """Return True if `error` refuses a record because of its parent or its children."""
        return isinstance(error, ReferenceViolation)

    def orphans(self, error: TikvError) -> Mapping[bytes, tuple[bytes, TikvError]]:
        """Return all rows without a parent that the transaction found before it failed with `error`."""
        return error._orphans if isinstance(error, ReferenceViolation) else {}  # noqa: SLF001 (private to the package)

    @property
    def schema_links(self) -> dict[str, Link]:
        """The stored references on fields that the class has, as of the last call, by their names in errors."""
        if (latest := self._bindings.latest) is None:
            return {}
        rows, view = latest
        in_class = rows.catalog.declaration.link_in_class
        return {stored.name: link for stored in rows.catalog.write_plan_of(view).links if (link := in_class(stored))}

    @property
    def own_links(self) -> dict[str, Link]:
        """The references from the table to itself, as of the last write, by their names in errors."""
        links = {link.name: link for link in self.pipeline.phases.write_plan.links} | self.schema_links
        return {name: link for name, link in links.items() if link.target.place == link.child}

    def own_parents(self, new: NewRow[R]) -> list[bytes]:
        """Return the row keys of the parents that `new` has in this table."""
        write = self.request(PUT)
        if self._bindings.has_schemas:
            write.write_plan = write.write_plan._replace(links=tuple(self.own_links.values()))
        return [key for one in self.pipeline.hooks for key in one.own_parents(write, new)]

    def in_order(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Return the put `operations` ordered so that parents come before their children, except in cycles."""
        if not self.own_links:
            return operations
        from pytikv.model.rows.parents_first import parents_first

        by_key = {operation.row_key: operation for operation in operations}

        def parents_of(row_key: bytes) -> list[bytes]:
            return [key for key in self.own_parents(by_key[row_key].row) if key in by_key]

        return [by_key[key] for group in parents_first(by_key, parents_of) for key in group]

    def note_lost_commit(self, rows: Sequence[NewRow[R]]) -> None:
        """Mark `rows` as possibly written by a commit with an unknown outcome, before they are written again."""
        for new in rows:
            new.may_repeat = True

    def reaches_unwritten(self, key: Any, put: Item) -> TikvError:
        """Return the error for a delete of `key` that would cascade to a row whose `put` in the batch has failed."""
        text = (
            f"the batch did not delete the row {shown(key)} of table {self.table_id[1]!r}, because that would delete "
            f"or change the row {shown(put[1])} of table {put[0]!r}, whose put has failed: correct that put first"
        )
        return ReferenceViolation(text, table=put[0], parent=self.table_id[1], key=key)

    def needs_id(self, record: R) -> bool:
        """Return True if `record` must get its id from the table's sequence."""
        return self.ids is not None and self.ids.is_needed(record)

    async def next_id(self, backend: TxnBackend) -> int:
        """Return an id of the table's sequence."""
        assert self.ids is not None
        return (await self.ids.take(backend, 1))[0]

    def check_class(self, record: R) -> None:
        """Raise RowError for a record of a subclass."""
        self.encoder.records.refuse_subclass(record)

    def put_operation(self, record: R, id: int | None = None, replaces: bool = False) -> Operation:
        """Encode `record` for a batch, with `id` if given. `replaces` is True for a load. Raises RowError."""
        if self.encoder.records.is_reflected:
            raise read_only(self.table_id[1])
        if id is not None and self.ids is not None:
            record = self.ids.filled(record, id)
        if self.pipeline.phases.stamp:
            record = self.request(PUT, LOAD if replaces else PROGRAM).stamped(record)
        new = self.encoder.new_row(record)
        new.has_new_id, new.is_loaded = id is not None, replaces
        return self._operation(new)

    def draft_operation(self, record: R) -> Operation:
        """Encode a loaded record for a provisional write, which its load will replace. Raises RowError."""
        for one in self.pipeline.hooks:
            record = one.draft(record)
        return self.stamped_operation(record)

    def stamped_operation(self, record: R) -> Operation:
        """Encode a loaded record without changing its revision or `updated` time. Raises RowError."""
        new = self.encoder.new_row(record)
        new.is_loaded = True
        return self._operation(new)

    def _operation(self, new: NewRow[R]) -> Operation:
        place = self._layout.unsharded_key(new.encoded_key)
        return Operation(self, place, (self.table_id[1], given_key(new.key)), new.size, new, new.row_key)

    def delete_operation(self, key: Any) -> Operation:
        """Check and encode the key of a row to delete. Raises RowError."""
        if self.encoder.records.is_reflected:
            raise read_only(self.table_id[1])
        encoded = self._layout.encoded(key)
        place, row_key = self._layout.unsharded_key(encoded), self._layout.row_key(encoded)
        return Operation(self, place, (self.table_id[1], key), len(encoded), None, row_key)

    async def put_rows(self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]) -> bool:
        """Write the encoded `rows` of a batch or a load. Return True if that removed index entries of older rows."""
        checks = {new.row_key: new.check_old for new in rows if new.check_old is not None}
        write = self._of_rows(PUT, LOAD if rows and rows[0].is_loaded else PROGRAM, rows, reads_groups=bool(checks))
        await self.pipeline.run(txn, write)
        if write.source == LOAD:
            kept = {row.row_key for row in write.rows if row.is_time_kept}
            for new in rows:
                new.is_time_kept = new.row_key in kept
        if checks:
            self._check_old_rows(write, checks)
        return any(row.deletes for row in write.rows)

    def _check_old_rows(self, write: Write[R], checks: Mapping[bytes, Callable[[R], None]]) -> None:
        """Call each row's `check_old` with the record that it replaces. An error rolls back the batch's transaction."""
        stored = write.encoder.stored
        for row in write.rows:
            if row.old is not None and not row.is_expired and row.row_key in checks:
                values = [write.seen.get(place) for place in stored.places(row.encoded_key)]
                checks[row.row_key](stored.record(row.row_key, [value for value in values if value is not None]))

    async def insertions(
        self, txn: AsyncTransaction, rows: Sequence[NewRow[R]]
    ) -> tuple[dict[bytes, bytes], list[bytes]]:
        """Return the pairs that insert `rows` without a read, and the keys that the commit must find absent."""
        write = self._of_rows(PUT, LOAD if rows[0].is_loaded else PROGRAM, rows)
        writer: Writer[R] = (await self.pipeline.rows_for(txn, write)).writer
        if writer is not self:
            writer.take_over(write)
        pairs = cast("dict[bytes, bytes]", await writer.pipeline.unread(txn, write))
        return pairs, [row.row_key for row in write.rows] + [entry.key for row in write.rows for entry in row.claims]
