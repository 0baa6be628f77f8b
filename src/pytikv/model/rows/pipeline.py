"""The pipeline of every write: encode, read, decide, apply. Write hooks add the table's features to each phase.

All changes of a call are decided before the first one is made. If a record is refused, the transaction stays as it was,
except for locks of a pessimistic one.
"""

import copy
from collections.abc import Iterable, Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import (
    backend_of,
    fits_one_request,
    has_written,
    is_serializable,
    needs_request,
    snapshot_at,
    write_limit_bytes,
)
from pytikv.client.txn.for_tables.lending import SharedTransaction
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import KeyExists
from pytikv.model.errors import CheckViolation, RowError, RowExists, UniqueViolation
from pytikv.model.rows.bindings import Bindings
from pytikv.model.rows.changes import (
    DELETE,
    INSERT,
    PUT,
    UPDATE,
    UPKEEP,
    Write,
    apply_updates,
    decide,
    follow_write_plan,
    revise,
)
from pytikv.model.rows.hooks import Pending, Phases, WriteHook, read_ahead_to_write, read_to_write
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.rows.row_checks import RowChecks
from pytikv.model.schema.catalog.referrers import due_children
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.write_plans import WritePlan
from pytikv.model.storage.layout import given_key


class WritePipeline:
    """Runs the writes of one table through their phases, and calls its write hooks. Threads and tasks may share it."""

    def __init__(self, catalog: Catalog, hooks: tuple[WriteHook, ...], bindings: Bindings[Any]) -> None:
        self.hooks = hooks
        self._bindings = bindings
        self._catalog = catalog
        self.phases = self._new_phases(catalog.declaration.write_plan(CatalogRow({}, {})))
        """The methods of the hooks for the latest write plan."""

    def add(self, hook: WriteHook) -> None:
        """Append a write hook."""
        self.hooks = (*self.hooks, hook)
        self.phases = self._new_phases(self.phases.write_plan)

    def hooks_for(self, write_plan: WritePlan) -> list[WriteHook]:
        """Return the write hooks that `write_plan` needs, in their order."""
        return [one for one in self.hooks if one.applies_to(write_plan)]

    def _new_phases(self, write_plan: WritePlan) -> Phases:
        return Phases(self.hooks_for(write_plan), write_plan)

    def _phases_for(self, write_plan: WritePlan) -> Phases:
        phases = self.phases
        if phases.write_plan is not write_plan:
            phases = self.phases = self._new_phases(write_plan)
        return phases

    async def run[R](self, txn: AsyncTransaction, write: Write[R], within: Pending | None = None) -> list[NewRow[R]]:
        """Run `write`, and return its new rows.

        `within` is the state of an enclosing write, as in a cascade. That write then applies the changes.
        """
        if not write.rows and not write.records:
            return []
        pending = within or Pending(txn)
        write.start_ts, write.is_pessimistic = txn.start_ts, txn.is_pessimistic

        # The write continues in the pipeline for the stored schema of the transaction's database; see `bindings`.
        rows = self._bindings.known(txn)
        if rows is None:
            # The cached view is due for renewal, or there is none yet. A renewal is sent beside the first read.
            await self.renew(write, pending)
        if rows is None or rows.awaits_schema:
            rows = await self.rows_for(txn, write)
            # If the schema is still not stored, that is because no row would change.
            if rows.awaits_schema:
                return []
        # The write was built before its database was known, so it may have the encoder of another schema.
        if rows.writer.encoder is not write.encoder:
            rows.writer.take_over(write)
        pipeline: WritePipeline = rows.writer.pipeline
        catalog, phases = pipeline._catalog, pipeline.phases

        replaces = write.kind in (PUT, INSERT)
        # An update or delete reads rows before it has a write plan, so first check that the class can read them.
        if not replaces and not catalog.may_read(txn):
            await catalog.require_table(txn)

        # Collect the rows. A put or insert has either records, or rows that a batch has already encoded.
        if write.records:
            for record in write.records:
                write.encoder.records.refuse_subclass(record)
            # `renew` may have encoded the records, to predict the first read.
            if not write.rows:
                await _encode(write, phases, pending)
        elif not replaces:
            # Taking a write plan may change the catalog, so an update or delete first looks for a row to write.
            await pipeline._read(write, phases, pending)
        if not write.rows:
            return []

        # So far, the phases were those of the last write. From here on, they are those of this transaction's plan.
        write.write_plan = catalog.known_write_plan(txn) or await catalog.write_plan(txn)
        expected, phases = phases, pipeline._phases_for(write.write_plan)
        # The earlier plan may have let `_read` omit unchanged index entries, which this plan may need.
        if phases is not expected and write.kind == UPDATE:
            _add_omitted_entries(write)
        write.prefetch_hooks = phases.keys_ahead
        if replaces:
            # A put or insert reads only now, because the plan decides which keys it needs.
            if not write.records:
                _decode_records(write, phases.hooks)
            # The read must have the unique entries of all indexes, declared or not.
            if write.write_plan.layout is not write.encoder.layout:
                follow_write_plan(write)
            # A put reads only if a hook or its caller needs the old rows. An insert must know that there are none.
            if phases.reads or write.kind == INSERT or write.options.reads_groups:
                await pipeline._read(write, phases, pending)

        new_rows = await _run_hooks(txn, write, phases, pending)
        # Only the outermost write applies the changes, so that a refusal in a cascade leaves none of them.
        if within is None:
            await pending.apply()
        return new_rows

    async def rows_for(self, txn: AsyncTransaction, write: Write[Any]) -> Any:
        """Return the `Rows` that perform `write`, after storing the class's schema or its additions if necessary.

        A stored schema is enforced for all classes, so `write` is first tried without one. If a record is invalid, this
        raises RowError. If no row would change, it empties `write.rows`, and the result still `awaits_schema`.
        """
        rows = await self._bindings.on(txn)
        if not rows.awaits_schema:
            return rows
        if write.kind in (PUT, INSERT):
            trial = _trial_of_put(txn, write, rows.writer)
        else:
            trial = copy.copy(write)
            rows.writer.take_over(trial)
            await rows.catalog.require_table(txn)
            # This leaves only the rows that would change.
            pipeline: WritePipeline = rows.writer.pipeline
            await pipeline._read(trial, pipeline.phases, Pending(txn))
        if not trial.rows:
            write.rows = []
            return rows

        table, ids = self._catalog.declaration, rows.writer.ids
        # The trial does not know the values that the table sets itself, such as the id and the revision.
        unknown = {hook.owns[0] for hook in rows.writer.pipeline.hooks if hook.owns} | ({ids.field} if ids else set())
        known = {name: one for name, one in table.schema.checks.items() if unknown.isdisjoint(one.fields)}
        checks = RowChecks(table.schema.name, known, table.records.get)
        for row, new in trial.written():
            # The actual write computes the row again.
            row.new = None
            if write.source == UPKEEP:
                continue
            try:
                checks.enforce(new.record, given_key(new.key))
            except CheckViolation:
                # If no schema can have this check, the fault is in the declaration and not in the record.
                await self._bindings.check_writable(txn)
                raise
        return await self._bindings.for_writing(txn)

    async def renew[R](self, write: Write[R], pending: Pending) -> None:
        """If the lease is due, renew it while prefetching what `write` would first read under the previous view."""
        txn = pending.txn
        # The encoded rows of a batch can be adapted to another schema only once.
        if write.kind in (PUT, INSERT) and not write.records:
            return
        if (last := await self._bindings.outdated(txn)) is None or last.awaits_schema:
            return
        pipeline: WritePipeline = last.writer.pipeline
        try:
            guess = await pipeline._as_guess(write, last.writer, pending)
            keys, ahead = pipeline.first_keys(txn, guess)
        except RowError:
            # The present schema decides whether the records fit.
            write.rows = [] if write.records else write.rows
            return
        children = due_children(txn, guess.write_plan.children if write.kind == DELETE else ())
        await self._bindings.renew_beside(txn, read_ahead_to_write(txn, [*keys, *ahead]), children)
        await self._bindings.on(txn)

    async def _as_guess[R](self, write: Write[R], writer: Any, pending: Pending) -> Write[R]:
        """Return a copy of `write` for predicting its first read. This also encodes the original's records."""
        if write.records:
            if writer.encoder is not write.encoder:
                writer.take_over(write)
            if not write.rows:
                await _encode(write, self.phases, pending)
        guess = copy.copy(write)
        guess.encoder, guess.write_plan = writer.encoder, self.phases.write_plan
        return guess

    def first_keys[R](self, txn: AsyncTransaction, write: Write[R]) -> tuple[list[bytes], list[bytes]]:
        """Return the keys that `write` will probably read first, and those that it would prefetch with them."""
        if write.write_plan.layout is not write.encoder.layout:
            # The hooks expect the entries of the write plan. The original write keeps its rows, as the plan may change.
            write = copy.copy(write)
            write.rows = list(map(copy.copy, write.rows))
            follow_write_plan(write)
        phases = self._phases_for(write.write_plan)
        return _first_keys(txn, write, phases), [] if txn.is_pessimistic else write.keys_ahead()

    async def _read[R](self, write: Write[R], phases: Phases, pending: Pending) -> None:
        """Read the old rows and the hooks' keys in one request. For an update, also compute the new rows."""
        keys = _first_keys(pending.txn, write, phases)
        if write.options.may_assume_new and await _may_skip_read(pending.txn, write, keys):
            # The commit will check that the keys are free, which saves this request.
            write.is_assumed_new = True
            pending.assume_missing(write, keys)
        else:
            if isinstance(pending.txn, SharedTransaction):
                _assume_free_in_group(pending.txn, write, keys, pending)
            await pending.fetch(write, keys)
            write.find_old_rows()
        replaces = write.kind in (PUT, INSERT)
        # This comes before the rows are selected, because it marks those that are expired.
        for examine in phases.examine:
            await examine(write, pending)

        stored = write.encoder.stored
        if not replaces:
            # An update or delete skips missing rows, and those that `if_expired` excludes.
            write.rows = [row for row in write.rows if row.old and write.options.if_expired in (None, row.is_expired)]
        elif phases.old_fields and write.encoder.schema.groups:
            # A hook needs a field of the replaced rows. Where the main value cannot supply it, read the groups too.
            partial = [row for row in write.rows if row.old and stored.needs_groups(row.old, phases.old_fields)]
            await pending.fetch(write, [place for row in partial for place in stored.places(row.encoded_key)])
            write.find_old_rows()
        if write.kind == UPDATE:
            # Unchanged entries may be omitted only if the plan has just the declared indexes, computed from the
            # records. A pessimistic transaction always needs them; see `Pending.apply`.
            is_declared = phases.write_plan.layout is write.encoder.layout and write.encoder.is_direct
            may_omit_entries = phases.may_omit_entries and is_declared and not write.is_pessimistic
            apply_updates(write, write_limit_bytes(pending.txn), may_omit_entries)

    async def unread[R](self, txn: AsyncTransaction, write: Write[R]) -> dict[bytes, bytes | None]:
        """Return the pairs of a put, assuming that none of its rows exists. Raises KeyExists if a hook needs a read."""
        write.start_ts, write.write_plan = txn.start_ts, await self._catalog.write_plan(txn)
        phases = self._phases_for(write.write_plan)
        _decode_records(write, [one for one in phases.hooks if one.sees_unread_records])
        if not all(one.may_skip_read(write) for one in phases.hooks):
            raise KeyExists("a record of the batch cannot be written without reading the stored rows")
        revise(write, phases.revise)
        if any(index.is_unique for index in write.write_plan.layout.schema.indexes.values()):
            # There are no old rows, so `RowChange.compare` would only set these claims.
            for row, new in write.written():
                row.claims = [entry for entry in new.entries if entry.is_exclusive]
        return decide(write, phases.decide)


def _trial_of_put(txn: AsyncTransaction, write: Write[Any], writer: Any) -> Write[Any]:
    """Return a new write with the encoded records of the put or insert `write`. It takes no id. Raises RowError."""
    trial: Write[Any] = writer.request(write.kind, write.source)
    trial.start_ts = txn.start_ts
    for record in write.records or [_decoded(write, new) for _, new in write.written()]:
        writer.check_class(record)
        if write.records and writer.needs_id(record):
            record = writer.ids.filled(record, writer.ids.blocks.first)
        trial.rows.append(trial.encoded(record))
    return trial


async def _run_hooks[R](txn: AsyncTransaction, write: Write[R], phases: Phases, pending: Pending) -> list[NewRow[R]]:
    """Let the hooks decide what `write` changes, and return its new rows."""
    # The hooks first make the new rows final. Only then do they know what else they must read to decide.
    try:
        new_rows = revise(write, phases.revise)
        for read_more in phases.read_more:
            await read_more(write, pending)
        pending.writes |= decide(write, phases.decide)
    except (RowExists, UniqueViolation) as error:
        # If the other row is newer than the transaction, a retry would see it, and might act differently.
        error.retryable = await _is_newer(txn, write, error)
        raise
    # Cascades come after the decision, so that they see this write's changes in `pending`.
    pending.decided.append(write)
    for follow in phases.follow:
        await follow(write, pending)
    return new_rows


async def _encode(write: Write[Any], phases: Phases, pending: Pending) -> None:
    """Prepare and encode the records of a put or insert into `write.rows`. Raises RowError."""
    for prepare in phases.prepare:
        await prepare(write, pending)
    write.rows = write.rows or list(map(write.encoded, write.records))


def _add_omitted_entries(write: Write[Any]) -> None:
    """Give all rows of an update their entries, because its write plan is not the one under which it was encoded."""
    for row, new in write.written():
        if new.omits_entries:
            row.new = write.encoder.with_entries(new, write.encoder.layout)


def _first_keys(txn: AsyncTransaction, write: Write[Any], phases: Phases) -> list[bytes]:
    """Copy the transaction's properties into `write` for the hooks, and return the keys of the first read."""
    write.is_pessimistic, write.is_serializable = txn.is_pessimistic, is_serializable(txn)
    places = write.places()
    write.has_old_rows_at_hand = not needs_request(txn, places)
    write.prefetch_hooks = phases.keys_ahead
    keys = phases.first_keys(write)
    if write.has_old_rows_at_hand:
        # The old rows show which unique values change, often none. `read_more` asks only for those.
        return keys if keys == places else [key for key in keys if not needs_request(txn, (key,))]
    return keys


async def _may_skip_read(txn: AsyncTransaction, write: Write[Any], keys: Iterable[bytes]) -> bool:
    """Return True if the insert of one row may leave it to the commit to check that `keys` are free.

    A refused commit of several requests leaves rollback records, which conflict with the transactions that are writing
    the stored row. A refused commit of one request leaves nothing, and a generated id is almost never taken.
    """
    (row,) = write.rows
    if row.new is None or write.has_old_rows_at_hand or write.keys_ahead():
        return False
    if not all(map(row.new.puts.__contains__, keys)):
        return False
    return row.new.has_new_id or await fits_one_request(txn, row.new.puts)


def _assume_free_in_group(txn: SharedTransaction, write: Write[Any], keys: Sequence[bytes], pending: Pending) -> None:
    """Let new rows in a group commit assume that their `keys` and unique values are free, if that saves a request.

    The whole group would wait for that request. Only the first write of a call can skip it.
    """
    if not txn.may_assume_free or pending.decided or write.seen:
        return
    if write.kind != INSERT and not all(row.new and row.new.has_new_id for row in write.rows):
        return
    written = {key for _, new in write.written() for key in new.puts}
    unknown = [key for key in (*keys, *write.keys_ahead()) if needs_request(txn, (key,))]
    if unknown and written.issuperset(unknown):
        txn.assume_free(unknown)
        pending.assume_missing(write, unknown)


def _decode_records[R](write: Write[R], rules: Iterable[WriteHook]) -> None:
    """If hooks need a batch's records, decode them again, since the application may have changed them after `put`."""
    encoder = write.encoder
    is_needed = (write.write_plan.layout is not encoder.layout and encoder.is_direct) or any(
        one.sees_records for one in rules
    )
    if is_needed and not encoder.codec.is_deep:  # `check_for_write` has decoded deep records
        for _, new in write.written():
            new.record = _decoded(write, new)


def _decoded[R](write: Write[R], new: NewRow[R]) -> R:
    return write.encoder.codec.decode([new.puts[place] for place in write.encoder.stored.places(new.encoded_key)])


async def _is_newer(txn: AsyncTransaction, write: Write[Any], error: RowExists | UniqueViolation) -> bool:
    """Return True if the conflicting row of `error` is newer than the transaction, so that a retry would see it.

    Only a pessimistic transaction meets such rows. An optimistic one gets a WriteConflict when it commits.
    """
    key = error.key
    if key is None or not txn.is_pessimistic or has_written(txn, key):
        return False
    newest = (await read_to_write(txn, [key])).get(key)
    at_start = await snapshot_at(backend_of(txn), txn.start_ts).get(key)
    if newest is None or newest == at_start:
        return False
    if at_start is None or write.encoder.schema.expires is not None:
        # The transaction has seen no row, or may have seen an expired one.
        return True
    if isinstance(error, RowExists):
        return False
    # The error has the class's name for the index, which may not be the stored one.
    index = next((one.index_name for row in write.rows for one in row.claims if one.key == key), error.index)
    return write.owner(index, key, newest) != write.owner(index, key, at_start)
