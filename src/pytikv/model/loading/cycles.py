"""Plan the writes of waiting rows, also of those that refer to each other in a cycle.

A small cycle is written in one transaction. The rows of a large one are written twice: first as *drafts*, which refer
to no other row of the table, and then as the source has them. So every reference is valid at all times.
"""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Generator, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.client.txn.batches import step_size
from pytikv.client.txn.batches.record_batches import Operation
from pytikv.errors import InvalidArgument
from pytikv.model.errors import RowError, shown
from pytikv.model.loading.waiting_rows import WaitingRows
from pytikv.model.loading.wave_rows import Taken
from pytikv.model.references.declaration import nullable_fields
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.rows.parents_first import Group
from pytikv.model.storage.layout import given_key

_SMALL_BYTES: Final = 2 << 20
"""The largest cycle for which one transaction is preferred, as `step_size` counts."""


class Form(enum.Enum):
    """What the rows of a wave are."""

    WHOLE = enum.auto()
    DRAFTS = enum.auto()
    AFTER_DRAFTS = enum.auto()


class Wave(NamedTuple):
    """Rows whose parents are stored, or are among them."""

    form: Form
    rows: list[Taken]


def waves_of(waiting: WaitingRows, rows: Rows[Any], wave_bytes: int) -> Generator[Wave, None, None]:
    """Yield all waiting rows. Raises InvalidArgument for a cycle that cannot be written."""
    whole: list[Taken] = []
    claimed: set[bytes] = set()
    size_bytes, has_cycle = 0, False
    with contextlib.closing(waiting.groups()) as groups:
        for group in groups:
            together = _together(waiting, rows, group)
            values = {value for row in together or () for value in _unique_values(row.operation.row)}
            # The search for the second row with a unique value would cut a cycle in two, and refuse both halves.
            if (has_cycle or len(group) > 1) and not claimed.isdisjoint(values):
                yield Wave(Form.WHOLE, whole)
                whole, claimed, size_bytes, has_cycle = [], set(), 0, False
            claimed |= values
            has_cycle = has_cycle or len(group) > 1
            for row in together or ():
                whole.append(row)
                size_bytes += row.operation.size
            if whole and (together is None or size_bytes >= wave_bytes):
                yield Wave(Form.WHOLE, whole)
                whole, claimed, size_bytes, has_cycle = [], set(), 0, False
            if together is None:
                yield from _with_drafts(waiting, rows, group, wave_bytes)
    if whole:
        yield Wave(Form.WHOLE, whole)


def unique_conflicts(rows: Mapping[int, Taken]) -> dict[int, InvalidArgument]:
    """Return an error for each row that has a unique value of an earlier one, by the numbers in `rows`.

    A batch cannot find these in a cycle, because each of the rows lacks its parent when it is tried alone.
    """
    owners: dict[bytes, Taken] = {}
    errors = {}
    for at, row in sorted(rows.items(), key=lambda pair: pair[1].line):
        for entry in row.operation.row.entries:
            owner = owners.setdefault(entry.key, row) if entry.is_exclusive else row
            if owner.operation.row_key != row.operation.row_key:
                value = shown(given_key(entry.values))
                text = f"the row in line {owner.line} also has {value} in the unique index {entry.index_name!r}"
                errors[at] = InvalidArgument(text)
    return errors


def _together(waiting: WaitingRows, rows: Rows[Any], group: Group) -> list[Taken] | None:
    """Return the rows of a group for one transaction, or None if they need drafts."""
    if (small := _up_to(waiting, group, _SMALL_BYTES)) is not None:
        return small
    lacking = next((row for row in _last_rows(waiting, group) if _draft(rows, row.operation.row) is None), None)
    if lacking is None:
        return None
    # The other half is for the locks of the transaction, and for the other rows of its wave.
    if (large := _up_to(waiting, group, step_size.STEP_BYTES // 2)) is not None:
        return large
    raise InvalidArgument(
        f"{len(group):,} rows refer to each other in a cycle that is too large for one transaction, and the row in "
        f"line {lacking.line} cannot be stored without its parent first: allow None in the fields of the reference"
    )


def _up_to(waiting: WaitingRows, group: Group, limit_bytes: int) -> list[Taken] | None:
    """Return the rows of a group, or None if it is a cycle above a limit."""
    found: list[Taken] = []
    size_bytes = 0
    for row_key in group:
        found += waiting.with_key(row_key)
        last = found[-1].operation
        size_bytes += last.size + step_size.CHANGE_BYTES * len(last.row.puts)
        if size_bytes > limit_bytes and len(group) > 1:
            return None
    return found


def _last_rows(waiting: WaitingRows, group: Group) -> Iterator[Taken]:
    return (waiting.with_key(row_key)[-1] for row_key in group)


def _with_drafts(waiting: WaitingRows, rows: Rows[Any], group: Group, wave_bytes: int) -> Iterator[Wave]:
    def drafts() -> Iterator[Taken]:
        for row in _last_rows(waiting, group):
            draft = _draft(rows, row.operation.row)
            assert draft is not None
            yield Taken(row.line, draft, row.given)

    def finals() -> Iterator[Taken]:
        for row in _last_rows(waiting, group):
            # The draft has taken the id, and has been compared with any row that it replaced.
            row.operation.row.has_new_id = False
            yield Taken(row.line, row.operation, None)

    yield from _cut(Form.DRAFTS, drafts(), wave_bytes)
    yield from _cut(Form.AFTER_DRAFTS, finals(), wave_bytes)


def _cut(form: Form, rows: Iterable[Taken], wave_bytes: int) -> Iterator[Wave]:
    wave: list[Taken] = []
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
    """Return the put of a row's draft, or None if the class or a unique index allows none."""
    try:
        operation = rows.writer.draft_operation(rows.records.replace(new.record, _without_parents(rows, new)))
    except RowError:
        return None
    draft = operation.row
    draft.has_new_id = new.has_new_id
    is_alone = draft.row_key == new.row_key and set(rows.writer.own_parents(draft)) <= {new.row_key}
    # Any other unique value may belong to another row of the cycle.
    if is_alone and _unique_values(draft) <= _unique_values(new):
        return operation
    return None


def _without_parents(rows: Rows[Any], new: NewRow[Any]) -> dict[str, Any]:
    """Return the changes after which a row refers to no row of its table, or else to itself."""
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
