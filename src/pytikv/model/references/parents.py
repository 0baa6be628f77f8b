"""Check that the parents of written child rows exist, and keep them from being deleted until the commit.

An optimistic transaction reads a parent in its snapshot. A later delete makes its commit conflict on the guard. A
pessimistic transaction waits for the guard instead, so it must read the parent afterwards, at a new timestamp.

A parent that the transaction has written needs no guard, because a delete would conflict on the row itself.

A serializable transaction does not add guarded parents to its read set. It does add the reads behind a
ReferenceViolation, because the application may act on that error.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from pytikv.client.txn.for_tables.access import (
    backend_of,
    existence,
    has_written,
    is_serializable,
    note_later_read,
    note_presence,
    part_reader,
    read_unchecked,
    snapshot_at,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import KeyLocked
from pytikv.model.errors import ReferenceViolation, shown
from pytikv.model.references.guards import SPREAD, Guards, guard_key, mark_key, refuse_unguarded
from pytikv.model.schema.catalog.links import Link
from pytikv.model.storage.layout import given_key


class Parent(NamedTuple):
    """A parent row that a child refers to: its primary key, its database key, and the key of its mark."""

    link: Link
    key: tuple[Any, ...]
    row_key: bytes
    mark: bytes


def parent_at(link: Link, key: tuple[Any, ...]) -> Parent | None:
    """Return the parent row for the foreign key values `key`, or None if one of them is None."""
    if None in key:
        return None
    row_key = link.target.row_key(link.target.encoded(key))
    return Parent(link, key, row_key, mark_key(link.target.place, row_key))


def keys_to_read(parents: Iterable[Parent]) -> list[bytes]:
    """Return the row key and the mark key of each of `parents`, which a check of their existence reads."""
    return list(dict.fromkeys(key for parent in parents for key in (parent.row_key, parent.mark)))


def violation(link: Link, key: tuple[Any, ...], text: str) -> ReferenceViolation:
    """Return a ReferenceViolation with the message `text`, for `link` and the parent's primary `key`."""
    child, parent = link.child.name, link.target.place.name
    return ReferenceViolation(text, table=child, field=link.name, parent=parent, key=given_key(key))


def missing(parent: Parent) -> ReferenceViolation:
    """Return the error for a parent that does not exist."""
    link = parent.link
    text = (
        f"table {link.child.name!r} cannot store {shown(given_key(parent.key))} in {link.name!r}, because table "
        f"{link.target.place.name!r} has no row with that key"
    )
    return violation(link, parent.key, text)


async def hold_parents(txn: AsyncTransaction, parents: Sequence[Parent]) -> dict[bytes, bytes]:
    """Check that `parents` exist, and lock their guards. Return the marks to write. Raises ReferenceViolation."""
    if not parents:
        return {}
    refuse_unguarded(txn, parents[0].link.child.name)
    own: list[Parent] = []
    others: list[Parent] = []
    for parent in parents:
        (own if has_written(txn, parent.row_key) else others).append(parent)
    if own:
        _require(own, await txn.batch_get([one.row_key for one in own]))
    if not others:
        return {}

    guards = Guards.of(txn)
    # While a foreign key is being added, a delete may not know of the guards yet. So the row itself is locked too.
    young = [one.row_key for one in others if one.link.is_young(txn.start_ts)]
    wanted = [one for one in others if one.mark not in guards.held]
    if txn.is_pessimistic:
        await txn.lock_keys(young)
        chosen = await _lock_and_read(txn, guards, wanted)
    else:
        chosen = await _read_and_lock(txn, guards, wanted)
        if young:
            await txn.lock_keys(young)
    guards.held.update(chosen)
    return {mark: SPREAD for mark, guard in chosen.items() if guard == mark and guards.spreads(mark)}


def _require(parents: Iterable[Parent], found: Collection[bytes]) -> None:
    for parent in parents:
        if parent.row_key not in found:
            raise missing(parent)


async def _note_refusal(
    txn: AsyncTransaction, parents: Sequence[Parent], found: Collection[bytes], at_start: Collection[bytes]
) -> None:
    """If a parent is missing, add it and the parents before it to the read set of a serializable commit."""
    keys = [parent.row_key for parent in parents]
    count = next((at for at, key in enumerate(keys, 1) if key not in found), 0)
    unchanged = []
    for key in keys[:count]:
        if (key in found) == (key in at_start):
            unchanged.append(key)
        else:
            note_presence(txn, key, exists=key in found)
    if unchanged:
        await part_reader(txn, existence)(unchanged)


def _choose(guards: Guards, parents: Iterable[Parent], found: Collection[bytes]) -> dict[bytes, bytes]:
    """Return the key to lock for each mark."""
    return {one.mark: guards.choose(one.mark, is_spread=one.mark in found) for one in parents}


async def _read_and_lock(txn: AsyncTransaction, guards: Guards, parents: Sequence[Parent]) -> dict[bytes, bytes]:
    if not parents:
        return {}
    # The guard protects this read, so a serializable transaction need not check it, and conflict with updates.
    if is_serializable(txn):
        found = await read_unchecked(txn, keys_to_read(parents))
        await _note_refusal(txn, parents, found, found)
    else:
        found = await txn.batch_get(keys_to_read(parents))
    _require(parents, found)
    chosen = _choose(guards, parents, found)
    await txn.lock_keys(chosen.values())
    return chosen


async def _lock_and_read(txn: AsyncTransaction, guards: Guards, parents: Sequence[Parent]) -> dict[bytes, bytes]:
    if not parents:
        return {}
    # A serializable transaction must know whether the newest parents are other ones than its plain reads see.
    first_keys = keys_to_read(parents) if is_serializable(txn) else [one.mark for one in parents]
    found = at_start = await snapshot_at(backend_of(txn), txn.start_ts).batch_get(first_keys)
    while True:
        chosen = await _lock(txn, guards, parents, found)
        found = await snapshot_at(backend_of(txn), None).batch_get(keys_to_read(parents))
        if is_serializable(txn):
            await _note_refusal(txn, parents, found, at_start)
            if any(one.row_key in found and one.row_key not in at_start for one in parents):
                note_later_read(txn)
        _require(parents, found)
        # A parent that was deleted and inserted again meanwhile has lost its mark, and has few guards.
        if all(mark in found or not guards.needs_spread(mark, guard) for mark, guard in chosen.items()):
            return chosen


async def _lock(
    txn: AsyncTransaction, guards: Guards, parents: Sequence[Parent], found: Mapping[bytes, bytes]
) -> dict[bytes, bytes]:
    """Lock a guard or the mark of each parent. It waits only if no slot is free."""
    chosen = _choose(guards, parents, found)
    if await _try_lock(txn, guards, chosen):
        return chosen
    spreading = _choose(guards, parents, found)
    if spreading != chosen and await _try_lock(txn, guards, spreading):
        return spreading
    for slot in guards.other_slots():
        chosen = {one.mark: guard_key(one.mark, slot, is_spread=one.mark in found) for one in parents}
        if await _try_lock(txn, guards, chosen):
            guards.keep(slot, txn)
            return chosen
    # Another child may be writing the mark. Transactions that waited there would run one by one.
    chosen = {one.mark: guards.guard(one.mark, is_spread=one.mark in found) for one in parents}
    await txn.lock_keys(chosen.values())
    return chosen


async def _try_lock(txn: AsyncTransaction, guards: Guards, chosen: Mapping[bytes, bytes]) -> bool:
    try:
        await txn.lock_keys(chosen.values(), wait=0)
    except KeyLocked as error:
        guards.note_conflict(error.key, chosen)
        return False
    return True
