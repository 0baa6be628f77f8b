"""The state of a write, and the pure functions that turn old and new rows into key-value changes. No I/O."""

import contextlib
import operator
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from pytikv.errors import TransactionTooLarge
from pytikv.model.errors import RowError, RowExists, shown
from pytikv.model.rows.new_rows import Encoder, NewRow
from pytikv.model.schema.catalog.write_plans import WritePlan
from pytikv.model.storage.layout import Entry, given_key
from pytikv.model.storage.stored_rows import StoredRow

PUT, INSERT, UPDATE, DELETE = "put", "insert", "update", "delete"
PROGRAM: Final = "program"
LOAD: Final = "load"
UPKEEP: Final = "upkeep"
"""The source of a write by maintenance, which stores the same records in another encoding or under another key."""
_is_exclusive: Final = operator.attrgetter("is_exclusive")


class RowChange[R]:
    """One row of a write, with its old and new state. Defaults are class attributes, to keep creation cheap."""

    given: Any = None
    """The key as the caller of an update or delete has passed it."""
    fields: Mapping[str, Any] | None = None
    """The changes of an update for this row alone. They and its `compute` then replace those of the write."""
    compute: Callable[[R], Mapping[str, Any] | None] | None = None
    old: StoredRow | None = None
    is_expired = False
    """Whether the old row is expired."""
    is_time_kept = False
    """Whether a load has kept the stored `updated` time, instead of the record's earlier one."""
    before: Sequence[Entry] = ()
    """The entries that the old row has."""
    deletes: Collection[bytes] = ()
    """The keys of the old entries that must be deleted."""
    kept: Collection[bytes] = ()
    """The keys of the new entries that need no write, usually because the old row has them too."""
    claims: Sequence[Entry] = ()
    """The unique entries that are new to the row. No other row may have them."""

    def __init__(self, encoded_key: bytes, row_key: bytes, new: NewRow[R] | None = None) -> None:
        self.encoded_key = encoded_key
        self.row_key = row_key
        self.new = new

    def compare(self, before: Sequence[Entry]) -> None:
        """Set `deletes`, `kept` and `claims` by comparing the new row's entries with the old ones, `before`."""
        new_entries = () if self.new is None else self.new.entries
        # The usual cases create few containers, because each one adds to the work of the garbage collector.
        if not before:
            self.before, self.deletes, self.kept = before, (), ()
            self.claims = list(filter(_is_exclusive, new_entries))
            return
        held = {}
        for entry in before:
            held[entry.key] = entry.value
        if not new_entries:
            self.before, self.deletes, self.kept, self.claims = before, held, (), ()
            return
        if before is new_entries:
            self.before, self.deletes, self.kept, self.claims = before, (), held, ()
            return
        kept, claims = set(), []
        for entry in new_entries:
            value = held.pop(entry.key, None)
            if value == entry.value:
                kept.add(entry.key)
            elif value is None and entry.is_exclusive:
                claims.append(entry)
        self.before, self.deletes, self.kept, self.claims = before, held, kept, claims


class Write[R]:
    """One write to one table. `kind`, `source`, `records` and `options` are the request; the pipeline adds the rest."""

    class Options(NamedTuple):
        """The optional parts of a write's request."""

        fields: Mapping[str, Any] = {}
        """The changes of an update that are the same for all rows."""
        compute: Callable[[Any], Mapping[str, Any] | None] | None = None
        """Returns further changes for an old record, or None to leave its row alone."""
        refreshed: Collection[str] = ()
        """The fields that an update stores as the class reads them, even if it does not change them."""
        judges_expiry: bool = True
        if_expired: bool | None = None
        """If True, only expired rows are written, and if False, only live ones. An update must not revive a row."""
        reads_groups: bool = False
        """Whether a delete or a put reads the whole old rows, because its caller needs them."""
        may_assume_new: bool = False
        """Whether the commit may check that the keys of an inserted row are free, in place of a read."""
        has_revisions: bool = False
        """Whether rows that were passed already encoded have their new revisions."""
        defers_parents: bool = False
        """Whether a later write of the call may add parents. The caller must then await `Write.check_parents`."""

    PLAIN: Final = Options()

    is_assumed_new = False
    """Whether the insert has skipped its read, and left it to the commit to check that its keys are free."""
    has_old_rows_at_hand = False
    """Whether the transaction has already read or written the rows, so that reading them takes no request."""
    stamps: Sequence[Stamp] = ()
    """The functions of the write hooks that set the table's own fields in a record, such as the revision."""
    prefetch_hooks: Sequence[Callable[[Write[Any]], Iterable[bytes]]] = ()
    """The functions of the write hooks that name keys to prefetch with the first read."""
    check_parents: Callable[[], Awaitable[None]] | None = None
    """The check that `defers_parents` has left to the caller, or None if no row has a new parent."""
    start_ts = 0
    """The transaction's timestamp, or 0 while a batch collects its records."""
    now_ts = 0
    """The timestamp against which expiry is judged, or 0 until it is needed."""
    is_pessimistic = False
    is_serializable = False

    def __init__(
        self, kind: str, source: str, records: Sequence[R], options: Options, encoder: Encoder[R], write_plan: WritePlan
    ) -> None:
        self.kind: Final = kind
        self.source: Final = source
        self.records: Final = records
        """The records of a put or insert, unless its rows come encoded."""
        self.options = options
        self.encoder = encoder
        self.write_plan = write_plan
        self.rows: list[RowChange[R]] = []
        self.seen: dict[bytes, bytes | None] = {}
        """The values that were read, with None for keys that do not exist."""
        self.changes: dict[bytes, bytes | None] = {}
        """Further pairs that write hooks put or delete (None), besides the rows and their entries."""
        self.locks: list[bytes] = []
        """The keys that write hooks lock without writing them."""

    def stamped(self, record: R) -> R:
        """Return `record` with the fields that the table sets itself, such as the revision."""
        for stamp in self.stamps:
            record = stamp(self, record)
        return record

    def encoded(self, record: R, has_new_id: bool = False) -> RowChange[R]:
        """Stamp and encode a record that is put or inserted. Raises RowError."""
        new = self.encoder.new_row(self.stamped(record) if self.stamps else record)
        new.has_new_id = has_new_id
        return RowChange(new.encoded_key, new.row_key, new)

    def find_old_rows(self) -> None:
        """Set `old` in each row whose stored value is in `seen`."""
        encoder, decodes = self.encoder, bool(self.write_plan.layout.schema.indexes)
        decodes = decodes and (encoder.is_direct or self.kind == UPDATE)
        seen = self.seen
        found = [row for row in self.rows if seen.get(row.row_key) is not None]
        if not found:
            return
        if self.kind == DELETE:
            keys = encoder.layout.keys_of_rows([row.row_key for row in found])
        else:
            # An update gets the key with its new row.
            keys = [() if row.new is None else row.new.key for row in found]
        for row, key in zip(found, keys, strict=True):
            row.old = encoder.old_row(key, row.encoded_key, row.row_key, seen, decodes)

    def places(self) -> list[bytes]:
        """Return the stored keys of all values of the rows."""
        if not self.encoder.schema.groups:
            return [row.row_key for row in self.rows]
        return [place for row in self.rows for place in self.encoder.stored.places(row.encoded_key)]

    def keys_ahead(self) -> list[bytes]:
        """Return the keys that later phases will probably read, so that they can be prefetched."""
        return [key for prefetch_hook in self.prefetch_hooks for key in prefetch_hook(self)]

    def given_changes(self) -> list[Mapping[str, Any]]:
        """Return the changes of an update that are known before its read: those of each row, or those for all."""
        return [row.fields for row in self.rows if row.fields is not None] or [self.options.fields]

    def written(self) -> list[tuple[RowChange[R], NewRow[R]]]:
        """Return (change, new row) for each row that is not deleted."""
        return [(row, row.new) for row in self.rows if row.new is not None]

    def owner(self, index: str, key: bytes, value: bytes) -> bytes:
        """Return the encoded key of the row to which an entry of `index` points.

        If the entry is unreadable, this raises RowError for a ready index, and otherwise returns empty bytes.
        """
        layout = self.write_plan.layout
        try:
            return layout.encoded_key(layout.read_entry(layout.schema.indexes[index], key, value)[0])
        except RowError:
            if index in self.write_plan.ready:
                raise
            return b""  # the entry was written for another declaration

    def is_foreign(self, entry: Entry, row: RowChange[R]) -> bool:
        """Return True if the unique `entry` was read, and points to another row than `row`."""
        value = self.seen.get(entry.key)
        return value is not None and self.owner(entry.index_name, entry.key, value) != row.encoded_key


Stamp = Callable[[Write[Any], Any], Any]
Rule = Callable[[Write[Any]], None]


def apply_updates[R](write: Write[R], limit_bytes: int | None = None, may_omit_entries: bool = False) -> None:
    """Compute the new rows of an update from the old ones, and remove the rows that `compute` does not change.

    Raises TransactionTooLarge as soon as the rows exceed `limit_bytes`, since all of them may not fit into memory. With
    `may_omit_entries`, no index entries are computed for a row whose indexed fields do not change.
    """
    encoder, options, changed = write.encoder, write.options, []
    size_bytes = 0
    for row in write.rows:
        assert row.old is not None
        changes, compute = options.fields, options.compute
        if row.fields is not None:
            changes, compute = row.fields, row.compute
        if compute is not None:
            # The function gets a record of its own, because it may change it.
            computed = compute(encoder.stored.record(row.row_key, row.old.values))
            if computed is None or not (computed or changes):
                continue
            changes = {**changes, **computed}
        row.new, row.old = encoder.updated(
            row.old, write.seen, changes, write.stamped, options.refreshed, may_omit_entries
        )
        changed.append(row)
        if limit_bytes is not None and len(write.rows) > 1:
            size_bytes += _written_bytes(write, row.old, row.new)
            if size_bytes > limit_bytes:
                raise TransactionTooLarge(
                    f"{len(changed)} of the {len(write.rows)} updated rows of table {encoder.schema.name!r} already "
                    f"take more than the option max_txn_bytes={limit_bytes}, so none was written: update fewer rows "
                    "at once, or raise the option"
                )
    write.rows = changed


def _written_bytes[R](write: Write[R], old: StoredRow, new: NewRow[R]) -> int:
    """Return a lower bound of the bytes that updating `old` to `new` writes. Unchanged entries are not written."""
    if write.encoder.schema.groups:
        size_bytes = sum([len(new.puts[place]) for place in write.encoder.stored.places(new.encoded_key)])
    else:
        size_bytes = len(new.puts[new.row_key])
    # Only an index over elements can take far more than the values, so only then are the old entries worth computing.
    if len(new.entries) > len(write.encoder.schema.indexes) and old.record is not None:
        with contextlib.suppress(RowError):
            kept = {entry.key for entry in write.encoder.layout.entries(old.record, new.encoded_key, new.key)}
            added = [entry for entry in new.entries if entry.key not in kept]
            size_bytes += sum(len(entry.key) + len(entry.value) for entry in added)
    return size_bytes


def revise[R](write: Write[R], rules: Iterable[Rule]) -> list[NewRow[R]]:
    """Let `rules` correct or refuse the new rows, and then keep only the last row for each key in `write`.

    Return all new rows in the order of the request, including those that a later one replaces.
    """
    encoder, write_plan = write.encoder, write.write_plan
    if write.kind == INSERT:
        _refuse_existing(write)
    for rule in rules:
        rule(write)

    requested = [row.new for row in write.rows if row.new is not None]
    if len(write.rows) > 1:
        write.rows = list({row.row_key: row for row in write.rows}.values())
    if write_plan.layout is not encoder.layout:
        follow_write_plan(write)
    return requested


def _refuse_existing[R](write: Write[R]) -> None:
    taken = set()
    for row in write.rows:
        if row.new is not None and (row.row_key in taken or (row.old is not None and not row.is_expired)):
            table = write.encoder.schema.name
            text = f"table {table!r} already has a row with the key {shown(given_key(row.new.key))}"
            raise RowExists(text, table=table, key=row.row_key)
        taken.add(row.row_key)


def follow_write_plan[R](write: Write[R]) -> None:
    """Give the new rows the entries for the indexes in the write plan, instead of those for the declared indexes."""
    for row, new in write.written():
        row.new = write.encoder.with_entries(new, write.write_plan.layout)


def decide[R](write: Write[R], rules: Iterable[Rule]) -> dict[bytes, bytes | None]:
    """Let `rules` check the final rows, and return all pairs to put or delete (None).

    Only the end result is checked, so the rows of one write can exchange their unique values.
    """
    for rule in rules:
        rule(write)

    pairs: dict[bytes, bytes | None] = {}
    has_groups = write.encoder.schema.groups or write.write_plan.other_groups
    for row in write.rows:
        if row.new is None and has_groups:
            pairs |= dict.fromkeys(write.encoder.all_places(row.encoded_key, write.write_plan))
        elif row.new is None:
            pairs[row.row_key] = None
        for key in row.deletes:
            pairs[key] = None
    for row in write.rows:
        if row.new is not None and row.kept:
            for key, value in row.new.puts.items():
                if key not in row.kept:
                    pairs[key] = value
        elif row.new is not None:
            pairs |= row.new.puts
    pairs |= write.changes
    return pairs
