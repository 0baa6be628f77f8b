"""Hold back the rows whose parent in the same table is missing, and write them, parents first, when the source ends."""

import contextlib
import enum
from collections.abc import Container, Generator, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.client.txn.batches import step_size
from pytikv.client.txn.batches.record_batches import Operation
from pytikv.errors import InvalidArgument, TikvError
from pytikv.files.spilling import SpillList, SpillMap
from pytikv.model.errors import ReferenceViolation, RowError, shown
from pytikv.model.references.declaration import nullable_fields
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.rows.parents_first import Group, parents_first
from pytikv.model.storage.layout import given_key
from pytikv.model.transfer.load.resets import plain_outline
from pytikv.model.transfer.load.wave_rows import EncodedRow

_NONE: Final = -1
_REFUSED: Final = b"!"


class _SpilledRow(NamedTuple):
    """A waiting row as plain values that can be spilled to disk."""

    line: int
    row_key: bytes
    values: list[bytes]
    parents: list[bytes]
    has_new_id: bool
    given: Mapping[str, Any] | None
    reason: str
    """The error message with which the row was rejected."""
    missing: bytes | None
    """The unsharded key of the missing parent, or None if the row was rejected for another reason."""
    earlier: int
    """The index of the previous waiting row with the same key, or `_NONE`."""


class WaitingRows:
    """Holds the waiting rows of a load in bounded memory. Raises TikvError if a temporary file cannot be written."""

    def __init__(self, rows: Rows[Any]) -> None:
        self._rows = rows
        self._kept: SpillList[tuple[Any, ...]] = SpillList()
        self._latest = SpillMap()
        """Maps each row key to the list index of the last waiting row with that key.

        The value is empty if a later row was written in its place, and ends with `_REFUSED` if its parent never
        appeared.
        """
        self.count = 0
        """The number of distinct keys among the waiting rows."""

    def lacks_parent(self, error: TikvError) -> bool:
        """Return True if `error` says that a row's parent in the same table is missing."""
        return self._parent_in(error) is not None

    def _parent_in(self, error: TikvError) -> bytes | None:
        """Return the encoded key of the missing parent, if `error` is about one in the same table, or else None."""
        if not isinstance(error, ReferenceViolation):
            return None
        if error.table == self._rows.schema.name and error.field in self._rows.writer.own_links:
            return self._rows.layout.encoded(error.key)
        return None

    def line_of_parent(self, error: TikvError) -> int | None:
        """Return the source line of the missing parent that `error` names, or None unless it is a waiting row."""
        parent = self._parent_in(error)
        position = None if parent is None else self._latest.get(self._rows.layout.row_key(parent))
        if not position:
            return None
        return _SpilledRow(*self._kept[int.from_bytes(position[:8])]).line

    def add(self, row: EncodedRow, error: TikvError) -> None:
        """Add a row that was rejected with `error`, to retry it when the source has ended."""
        new = row.operation.row
        values = [new.puts[place] for place in self._rows.stored.places(new.encoded_key)]
        given = None if row.given is None else plain_outline(row.given)
        earlier = self._position(new.row_key)
        parents, lacked = self._rows.writer.own_parents(new), self._parent_in(error)
        missing = None if lacked is None else self._rows.layout.unsharded_key(lacked)
        kept = _SpilledRow(row.line, new.row_key, values, parents, new.has_new_id, given, str(error), missing, earlier)
        self._latest.put(new.row_key, len(self._kept).to_bytes(8))
        self._kept.append(tuple(kept))
        self.count += earlier == _NONE

    def forget(self, row_keys: Iterable[bytes]) -> None:
        """Drop the waiting rows with these keys, because later rows with the same keys have been written."""
        for row_key in self._latest.known(list(row_keys)) if self.count else ():
            self.count -= self._position(row_key) != _NONE
            self._latest.put(row_key, b"")

    def take_orphans(self, in_source: Container[bytes]) -> Iterator[tuple[int, str]]:
        """Remove each row whose missing parent is not among the keys `in_source`. Yield its line and its error."""
        for position in range(len(self._kept)):
            kept = _SpilledRow(*self._kept[position])
            # If several waiting rows have this key, another of them may succeed, so keep them all.
            is_alone = kept.earlier == _NONE and self._position(kept.row_key) == position
            if is_alone and kept.missing is not None and kept.missing not in in_source:
                self._latest.put(kept.row_key, position.to_bytes(8) + _REFUSED)
                self.count -= 1
                yield kept.line, kept.reason

    def groups(self) -> Generator[Group]:
        """Yield the keys of the waiting rows in groups, parents first. A group of several keys is a reference cycle."""
        keys = (_SpilledRow(*self._kept[position]).row_key for position in range(len(self._kept)))
        return parents_first(filter(self._is_waiting, keys), self._parents_of)

    def with_key(self, row_key: bytes) -> list[EncodedRow]:
        """Return all waiting rows with the key `row_key`, in source order."""
        return [self._taken(kept) for kept in self._last_first(row_key)][::-1]

    def close(self) -> None:
        """Drop all rows, and delete the temporary files."""
        self._kept.close()
        self._latest.close()
        self.count = 0

    def _position(self, row_key: bytes) -> int:
        position = self._latest.get(row_key)
        if position is None or len(position) != 8:
            return _NONE
        return int.from_bytes(position)

    def _is_waiting(self, row_key: bytes) -> bool:
        return self._position(row_key) != _NONE

    def _last_first(self, row_key: bytes) -> Iterator[_SpilledRow]:
        position = self._position(row_key)
        while position != _NONE:
            kept = _SpilledRow(*self._kept[position])
            yield kept
            position = kept.earlier

    def _parents_of(self, row_key: bytes) -> list[bytes]:
        parents = dict.fromkeys(parent for kept in self._last_first(row_key) for parent in kept.parents)
        return list(filter(self._is_waiting, parents))

    def _taken(self, kept: _SpilledRow) -> EncodedRow:
        operation = self._rows.writer.stamped_operation(self._rows.codec.decode(kept.values))
        operation.row.has_new_id = kept.has_new_id
        return EncodedRow(kept.line, operation, kept.given)


# --- cycles -----------------------------------------------------------------------------------------------------------
# Plan the waves for the waiting rows, including rows that refer to each other in a cycle.
#
# A small cycle is written in one transaction. The rows of a large one are written twice: first as *drafts*, which refer
# to no other row of the table, and then as the source has them. So every reference is valid at all times.

_SMALL_BYTES: Final = 2 << 20
"""A cycle of up to this size, by the estimate of `step_size`, is written in one transaction and without drafts."""


class WaveKind(enum.Enum):
    """Whether a wave has complete rows, the drafts of a large cycle, or the final rows that replace these drafts."""

    WHOLE = enum.auto()
    DRAFTS = enum.auto()
    AFTER_DRAFTS = enum.auto()


class Wave(NamedTuple):
    """A wave of waiting rows. The parent of each row is either already stored or in the same wave."""

    form: WaveKind
    rows: list[EncodedRow]


def waves_of(waiting: WaitingRows, rows: Rows[Any], wave_bytes: int) -> Generator[Wave]:
    """Yield waves that write all waiting rows, parents first. Raises InvalidArgument for an unwritable cycle."""
    whole: list[EncodedRow] = []
    claimed: set[bytes] = set()
    size_bytes, has_cycle = 0, False
    with contextlib.closing(waiting.groups()) as groups:
        for group in groups:
            together = _together(waiting, rows, group)
            values = {value for row in together or () for value in _unique_values(row.operation.row)}
            # Keep rows with the same unique value out of a wave that has a cycle. The batch writer would bisect the
            # wave to find the conflict, which could split the cycle and fail both halves.
            if (has_cycle or len(group) > 1) and not claimed.isdisjoint(values):
                yield Wave(WaveKind.WHOLE, whole)
                whole, claimed, size_bytes, has_cycle = [], set(), 0, False
            claimed |= values
            has_cycle = has_cycle or len(group) > 1
            for row in together or ():
                whole.append(row)
                size_bytes += row.operation.size
            if whole and (together is None or size_bytes >= wave_bytes):
                yield Wave(WaveKind.WHOLE, whole)
                whole, claimed, size_bytes, has_cycle = [], set(), 0, False
            if together is None:
                yield from _with_drafts(waiting, rows, group, wave_bytes)
    if whole:
        yield Wave(WaveKind.WHOLE, whole)


def unique_conflicts(rows: Mapping[int, EncodedRow]) -> dict[int, InvalidArgument]:
    """Return an error for each row that repeats a unique value of an earlier row, under the row's key in `rows`.

    The batch writer cannot diagnose this within a cycle, because each row lacks its parent when it is tried alone.
    """
    owners: dict[bytes, EncodedRow] = {}
    errors = {}
    for at, row in sorted(rows.items(), key=lambda pair: pair[1].line):
        for entry in row.operation.row.entries:
            owner = owners.setdefault(entry.key, row) if entry.is_exclusive else row
            if owner.operation.row_key != row.operation.row_key:
                value = shown(given_key(entry.values))
                text = f"the row in line {owner.line} also has {value} in the unique index {entry.index_name!r}"
                errors[at] = InvalidArgument(text)
    return errors


def _together(waiting: WaitingRows, rows: Rows[Any], group: Group) -> list[EncodedRow] | None:
    """Return the rows of `group` if they are to be written in one transaction, or None if they need drafts.

    Raises InvalidArgument for a cycle that allows neither.
    """
    if (small := _up_to(waiting, group, _SMALL_BYTES)) is not None:
        return small
    lacking = next((row for row in _last_rows(waiting, group) if _draft(rows, row.operation.row) is None), None)
    if lacking is None:
        return None
    # No drafts are possible, so allow half of a transaction. The other half is for locks and the wave's other rows.
    if (large := _up_to(waiting, group, step_size.STEP_BYTES // 2)) is not None:
        return large
    raise InvalidArgument(
        f"{len(group):,} rows refer to each other in a cycle that is too large for one transaction, and the row in "
        f"line {lacking.line} cannot be stored without its parent first: allow None in the fields of the reference"
    )


def _up_to(waiting: WaitingRows, group: Group, limit_bytes: int) -> list[EncodedRow] | None:
    """Return the rows of `group`, or None if it is a cycle that is larger than `limit_bytes`."""
    found: list[EncodedRow] = []
    size_bytes = 0
    for row_key in group:
        found += waiting.with_key(row_key)
        last = found[-1].operation
        size_bytes += last.size + step_size.CHANGE_BYTES * len(last.row.puts)
        if size_bytes > limit_bytes and len(group) > 1:
            return None
    return found


def _last_rows(waiting: WaitingRows, group: Group) -> Iterator[EncodedRow]:
    return (waiting.with_key(row_key)[-1] for row_key in group)


def _with_drafts(waiting: WaitingRows, rows: Rows[Any], group: Group, wave_bytes: int) -> Iterator[Wave]:
    def drafts() -> Iterator[EncodedRow]:
        for row in _last_rows(waiting, group):
            draft = _draft(rows, row.operation.row)
            assert draft is not None
            yield EncodedRow(row.line, draft, row.given)

    def finals() -> Iterator[EncodedRow]:
        for row in _last_rows(waiting, group):
            # The draft has already claimed the id and passed the reset check, so the final row needs neither.
            row.operation.row.has_new_id = False
            yield EncodedRow(row.line, row.operation, None)

    yield from _cut(WaveKind.DRAFTS, drafts(), wave_bytes)
    yield from _cut(WaveKind.AFTER_DRAFTS, finals(), wave_bytes)


def _cut(form: WaveKind, rows: Iterable[EncodedRow], wave_bytes: int) -> Iterator[Wave]:
    wave: list[EncodedRow] = []
    size_bytes = 0
    for row in rows:
        wave.append(row)
        size_bytes += row.operation.size
        if size_bytes >= wave_bytes:
            yield Wave(form, wave)
            wave, size_bytes = [], 0
    if wave:
        yield Wave(form, wave)


def _draft(rows: Rows[Any], new: NewRow[Any]) -> Operation | None:
    """Return the put operation for a row's draft, or None if the class or a unique index does not allow a draft."""
    try:
        operation = rows.writer.draft_operation(rows.records.replace(new.record, _without_parents(rows, new)))
    except RowError:
        return None
    draft = operation.row
    draft.has_new_id = new.has_new_id
    is_alone = draft.row_key == new.row_key and set(rows.writer.own_parents(draft)) <= {new.row_key}
    # The draft must add no unique value, because that value might belong to another row of the cycle.
    if is_alone and _unique_values(draft) <= _unique_values(new):
        return operation
    return None


def _without_parents(rows: Rows[Any], new: NewRow[Any]) -> dict[str, Any]:
    """Return field values that remove a row's references to its own table: None where allowed, or else its own key."""
    key_fields = rows.schema.key_fields
    bound, _ = rows.bindings.latest or (rows, None)
    changes: dict[str, Any] = {}
    for link in rows.writer.own_links.values():
        if nullable := [field for field in nullable_fields(rows, link.fields) if field not in bound.never_none]:
            changes |= dict.fromkeys(nullable)
            continue
        for field, part in zip(link.fields, key_fields, strict=True):
            if field not in key_fields:
                changes[field] = rows.records.get(new.record, part)
    return changes


def _unique_values(new: NewRow[Any]) -> set[bytes]:
    return {entry.key for entry in new.entries if entry.is_exclusive}
