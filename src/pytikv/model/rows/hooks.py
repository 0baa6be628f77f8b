"""Write hooks, through which features such as indexes take part in writes, and the I/O that a call shares."""

import itertools
from collections.abc import Awaitable, Collection, Coroutine, Iterable, Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import (
    can_read_ahead,
    needs_request,
    read_ahead,
    show_unchanged,
    write_all,
    write_at_once,
    write_in_order,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.rows.changes import DELETE, PROGRAM, PUT, UPDATE, Write
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.schema.catalog.write_plans import WritePlan


class WriteHook:
    """The base class of write hooks. A write calls the methods from `prepare` on in the order in which they stand.

    Methods that are not `async` do no I/O. Any of them may refuse the write by raising an error.
    """

    old_field: str | None = None
    """A field that the hook needs from the rows that a put replaces. `StoredRows.field` can then read it."""
    owns: tuple[str, str] | None = None
    """(field, reason) if the hook sets a field that an update therefore may not name."""
    judges_puts = False
    """Whether the hook may refuse a put because of the old row. A batch then drops no earlier put of that row."""
    sees_records = True
    """Whether the hook looks at new records. Those of a batch are then decoded from their bytes."""
    sees_unread_records = True
    """Whether the hook also looks at new records in a put that skips the read of the old rows."""
    allows_plain_rows = False
    """Whether a load may insert new rows on its fast path, which skips this hook."""
    allows_plain_updates = False
    """Whether an update that changes no key, index entry or reference needs only this hook's `stamp`."""

    def applies_to(self, write_plan: WritePlan) -> bool:
        """Return True if writes under `write_plan` need this hook."""
        return True

    def may_skip_read(self, write: Write[Any]) -> bool:
        """Return True if a batch may insert the rows without a read. Then only `revise` and `decide` are called."""
        return True

    async def prepare(self, write: Write[Any], pending: Pending) -> None:
        """Fetch what the records of a put or insert need before they can be encoded, such as ids."""

    def stamp(self, write: Write[Any], record: Any) -> Any:
        """Return `record`, which is about to be encoded, with the fields that the hook sets."""
        return record

    def draft(self, record: Any) -> Any:
        """Return a loaded `record` with an earlier revision or time, for a provisional write.

        The load's final write can then store the record with its original values.
        """
        return record

    def own_parents(self, write: Write[Any], new: NewRow[Any]) -> Iterable[bytes]:
        """Return the row keys of the parents that `new`, a row of a batch, has in its own table."""
        return ()

    def keys(self, write: Write[Any]) -> Iterable[bytes]:
        """Return keys to add to the write's first read. Without indexes or an `old_field`, a put reads no others.

        An update or delete gets its write plan only once it has found a row, so for them this is only a prefetch.
        """
        return ()

    def keys_ahead(self, write: Write[Any]) -> Iterable[bytes]:
        """Return keys that this hook will probably read later. They are prefetched, and stay out of the read set."""
        return ()

    async def examine(self, write: Write[Any], pending: Pending) -> None:
        """Inspect the old rows after the first read, for example to mark those that are expired."""

    def revise(self, write: Write[Any]) -> None:
        """Compare the new rows with the old ones, and correct or refuse them."""

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        """Read the keys that are known only once the new rows are final."""

    def decide(self, write: Write[Any]) -> None:
        """Check the final rows, and add to `write.changes` and `write.locks`."""

    async def follow(self, write: Write[Any], pending: Pending) -> None:
        """Make further writes in the same call, such as cascades. The changes so far are only in `pending`."""


def _has_plain_indexes(write_plan: WritePlan) -> bool:
    """Return True if there are indexes, all ready, whose entries depend only on the values of the indexed fields."""
    layout, schema = write_plan.layout, write_plan.layout.schema
    # An expired row gives up its unique values, which `Expiry` finds among the new entries.
    if layout.sees_records or schema.expires is not None:
        return False
    return bool(schema.indexes) and write_plan.ready.issuperset(schema.indexes)


class Phases:
    """The methods of write hooks to call in each phase under one write plan. Empty inherited ones are left out."""

    def __init__(self, hooks: Sequence[WriteHook], write_plan: WritePlan) -> None:
        self.write_plan = write_plan
        self.may_omit_entries = _has_plain_indexes(write_plan) and all(one.allows_plain_updates for one in hooks)
        """Whether no rule needs the index entries of a row whose update changes no indexed value."""
        self.hooks = used = tuple(hooks)
        self.old_fields = tuple(one.old_field for one in used if one.old_field is not None)
        # Keep only the methods that a hook overrides, so that a write pays for no call that does nothing.
        self.prepare = [one.prepare for one in used if type(one).prepare is not WriteHook.prepare]
        self.stamp = [one.stamp for one in used if type(one).stamp is not WriteHook.stamp]
        self.keys = [one.keys for one in used if type(one).keys is not WriteHook.keys]
        self.keys_ahead = [one.keys_ahead for one in used if type(one).keys_ahead is not WriteHook.keys_ahead]
        self.examine = [one.examine for one in used if type(one).examine is not WriteHook.examine]
        self.revise = [one.revise for one in used if type(one).revise is not WriteHook.revise]
        self.read_more = [one.read_more for one in used if type(one).read_more is not WriteHook.read_more]
        self.decide = [one.decide for one in used if type(one).decide is not WriteHook.decide]
        self.follow = [one.follow for one in used if type(one).follow is not WriteHook.follow]
        # If no hook needs stored data, a put can skip its read.
        self.reads = bool(self.old_fields or self.keys or self.examine)

    def first_keys(self, write: Write[Any]) -> list[bytes]:
        """Return the keys of the write's first read: those of the old rows, and those that the hooks ask for."""
        encoder, keys = write.encoder, []
        if write.kind != PUT or self.old_fields or self.write_plan.indexes or write.options.reads_groups:
            keys = [row.row_key for row in write.rows]
            if encoder.schema.groups and self._reads_groups(write):
                keys += [place for row in write.rows for place in encoder.stored.places(row.encoded_key)[1:]]
        for further in self.keys:
            keys += further(write)
        return keys

    def _reads_groups(self, write: Write[Any]) -> bool:
        if write.kind == UPDATE or write.options.reads_groups:
            return True
        if write.kind == DELETE or write.is_pessimistic:
            return False
        # The main value is not enough if the code of the class may change what a hook needs.
        return write.encoder.records.runs_code or (bool(self.old_fields) and not write.encoder.stored.has_exact_fields)


# --- pending ----------------------------------------------------------------------------------------------------------
# The I/O of a call that writes rows: its reads, and its changes until they enter the transaction's buffer.


def read_to_write(txn: AsyncTransaction, keys: Sequence[bytes]) -> Awaitable[dict[bytes, bytes]]:
    """Read keys that a change depends on. A pessimistic transaction locks them."""
    return txn.batch_get_for_update(keys) if txn.is_pessimistic else txn.batch_get(keys)


def read_ahead_to_write(
    txn: AsyncTransaction, keys: Sequence[bytes], wait: float | None = None
) -> Coroutine[Any, Any, dict[bytes, bytes]]:
    """Prefetch `keys` that a write will read, so that its read needs no request.

    A pessimistic transaction locks the keys, and keeps the values that the locks return.
    """
    return txn.batch_get_for_update(keys, wait=wait) if txn.is_pessimistic else read_ahead(txn, keys)


def _shows_entries(write: Write[Any], index: str) -> bool:
    """Return True if the transaction may assume that the computed entries of old rows are stored in `index`.

    An index that is not ready may lack them, and the job that builds it must see that.
    """
    return index in write.write_plan.ready or (write.source == PROGRAM and index not in write.write_plan.unsettled)


class Pending:
    """The changes of one call that are not yet in the transaction's buffer. Cascading writes share this object."""

    __slots__ = ("_assumed", "decided", "shared", "txn", "writes")

    def __init__(self, txn: AsyncTransaction) -> None:
        self.txn = txn
        self.decided: list[Write[Any]] = []
        self.writes: dict[bytes, bytes | None] = {}
        self.shared: dict[object, Any] = {}
        """State that write hooks keep during the call."""
        self._assumed: Collection[bytes] = ()

    async def read(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Read `keys` as if the pending changes were already made. A pessimistic transaction locks them."""
        found = await read_to_write(self.txn, keys)
        if not self.writes:
            return found
        values = ((key, self.writes.get(key, found.get(key))) for key in keys)
        return {key: value for key, value in values if value is not None}

    async def fetch(self, write: Write[Any], keys: Iterable[bytes], ahead: Sequence[bytes] = ()) -> None:
        """Read those `keys` that are not in `write.seen` yet, in one request, and add them to it.

        If there is a request, it also prefetches the keys in `ahead` and those of `write.keys_ahead`.
        """
        seen = write.seen
        if missing := list(itertools.filterfalse(seen.__contains__, keys)):
            if ahead or write.prefetch_hooks:
                await self._read_ahead(write, missing, ahead)
            seen |= dict.fromkeys(missing)
            seen |= await (self.read(missing) if self.writes else read_to_write(self.txn, missing))

    async def _read_ahead(self, write: Write[Any], keys: Sequence[bytes], ahead: Sequence[bytes]) -> None:
        txn = self.txn
        if txn.is_pessimistic or not can_read_ahead(txn) or not needs_request(txn, keys):
            return
        if later := [*ahead, *write.keys_ahead()]:
            await read_ahead(txn, [*keys, *later])

    def assume_missing(self, write: Write[Any], keys: Sequence[bytes]) -> None:
        """Record `keys`, which the write will store, as absent without reading them. The commit checks that they are.

        The transaction must be optimistic, and its owner must repeat the call with a read if that check fails.
        """
        write.seen |= dict.fromkeys(keys)
        self._assumed = frozenset(keys)

    async def apply(self) -> None:
        """Put all changes into the transaction's buffer, or none."""
        txn = self.txn
        for write in self.decided:
            if write.locks:
                await txn.lock_keys(write.locks)
        if write_at_once(txn, self.writes, self._assumed):
            return
        if self._assumed:
            await write_in_order(txn, self.writes, self._assumed)
            return
        await write_all(txn, self.writes)
        # Queries of a pessimistic transaction must find the entries that rows keep, also those newer than its start.
        for write in self.decided if txn.is_pessimistic else ():
            for entry in [entry for row in write.rows for entry in row.before]:
                if entry.key not in self.writes and _shows_entries(write, entry.index_name):
                    show_unchanged(txn, entry.key, entry.value)
