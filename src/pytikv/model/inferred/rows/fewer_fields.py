"""The writes of a strict client whose class lacks fields of other programs. They must not break those programs.

An update keeps such fields, and so does a put of an existing row. Only a new row lacks them.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import backend_of
from pytikv.model.catalog.duties import Duty
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError, shown
from pytikv.model.inferred.catalog.sharing import Sharing
from pytikv.model.inferred.description.changes import Difference
from pytikv.model.inferred.description.facts import Facts
from pytikv.model.inferred.description.verdicts import borrowed_revisions, ignored_revision, needed_fields
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.codecs import RowCodec
from pytikv.model.rows.changes import UPDATE, UPKEEP, RowChange, Write
from pytikv.model.rows.participants import Participant
from pytikv.model.rows.pending import Pending
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import library_of


def for_fewer_fields(
    sharing: Sharing, row: CatalogRow, stored: Description, declared: Description
) -> tuple[Participant, ...]:
    """Return the participants for a strict writer, given the catalog row and the stored description."""
    facts = Facts.of(row)
    needed = [field for one in (stored, *facts.other_services(stored)) for field in needed_fields(one, declared)]
    revisions = borrowed_revisions(facts.in_use(stored), declared)
    return (
        Gaps(sharing, facts.gaps(stored, declared), needed),
        BorrowedRevisions(sharing, revisions, ignored_revision(stored, declared)),
        BorrowedEntries(sharing),
    )


def _lacks_fields(write: Write[Any], row: RowChange[Any]) -> bool:
    """Tell whether a written row has only the fields of the writer's class."""
    return write.kind != UPDATE and (not write.keeps_unknown or row.old is None or row.is_expired)


class Gaps(Participant):
    """Tells the catalog before the first row lacks a field, and refuses a row that other programs could not read."""

    sees_records = False

    def __init__(self, sharing: Sharing, gaps: frozenset[str], needed: Sequence[Difference]) -> None:
        self._sharing = sharing
        self._gaps = gaps
        """The fields that every row stores so far, and that the writer may leave out."""
        self._needed = needed
        """The fields that the writer lacks, and that other programs may need in a new row."""

    def takes_part(self, duty: Duty) -> bool:
        return bool(self._gaps or self._needed)

    def may_skip_read(self, write: Write[Any]) -> bool:
        return False

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        backend, written = backend_of(pending.txn), write.written()
        if any(_lacks_fields(write, row) for row, _ in written):
            await self._sharing.require_review(backend, self._needed)
            await self._sharing.note_gaps(backend, self._gaps)
        elif written:
            # Even an update may add a nested record or omit a value, within the fields that the writer's class has.
            own = write.encoder.records
            names = {own.wire_names.get(name, name) for name in own.fields}
            await self._sharing.note_gaps(backend, frozenset(gap for gap in self._gaps if gap.split("/")[0] in names))


class BorrowedRevisions(Participant):
    """Increments the revision fields that the class lacks, so that other programs notice their stale records."""

    sees_records = False

    def __init__(self, sharing: Sharing, revisions: Sequence[Sequence[str]], ignored: Sequence[Difference]) -> None:
        self._sharing = sharing
        self._revisions = revisions
        """The stored names of each such field."""
        self._ignored = ignored
        """A difference for the described revision field, if the writer cannot increment it."""

    def takes_part(self, duty: Duty) -> bool:
        return bool(self._revisions or self._ignored)

    def may_skip_read(self, write: Write[Any]) -> bool:
        return False

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        if write.source == UPKEEP or not (written := write.written()):
            return
        await self._sharing.require_review(backend_of(pending.txn), self._ignored)
        for row, new in written if self._revisions else ():
            value, old = new.puts[new.row_key], None if row.old is None else row.old.values[0]
            for names in self._revisions:
                value = _with_next_revision(write.encoder.codec, value, old, names)
            row.new = dataclasses.replace(new, puts=new.puts | {new.row_key: value})


def _with_next_revision(codec: RowCodec[Any], value: bytes, old: bytes | None, names: Sequence[str]) -> bytes:
    """Return the main value of a row with a revision above that of the `old` one. All other fields keep their bytes."""
    import msgspec

    library, revision = library_of(codec), 0
    # A put can replace a row that is damaged.
    with contextlib.suppress(RowError, *REFUSALS):
        before = {} if old is None else library.decode(codec.opened(old), type=dict[str, msgspec.Raw])
        revision = max((library.decode(before[name], type=int) for name in names if name in before), default=0)
    fields = library.decode(codec.opened(value), type=dict[str, msgspec.Raw]) | dict.fromkeys(names, revision + 1)
    return codec.closed(library.encode(fields), 0 if codec.is_plain else codec.version_of(value))


class BorrowedEntries(Participant):
    """Gives the new rows their entries in the indexes over fields that the class lacks."""

    sees_records = False

    def __init__(self, sharing: Sharing) -> None:
        self._sharing = sharing

    def takes_part(self, duty: Duty) -> bool:
        return bool(duty.borrowed)

    def may_skip_read(self, write: Write[Any]) -> bool:
        return False

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        lost: dict[str, str] = {}
        for row, new in write.written():
            stored, entries = StoredRow(new.key, new.encoded_key, new.row_key, (new.puts[new.row_key],)), []
            for name, index in write.duty.borrowed.items():
                held = index.stored.entries_of(index.layout, stored)
                if _lacks_fields(write, row) and not index.takes_new_rows:
                    lost[name] = "the writer's class lacks a field that a new row needs in it"
                elif held.unknown and name in write.duty.ready:
                    raise write.encoder.records.error(
                        f"cannot write the row {shown(given_key(new.key))} with this class, because its value for the "
                        f"index {name!r} does not have the described type: use a class with the fields of that index"
                    )
                else:
                    entries += held.entries
            write.encoder.check_lengths(new.key, new.row_key, entries)
            puts = new.puts | {entry.key: entry.value for entry in entries}
            row.new = dataclasses.replace(new, puts=puts, entries=[*new.entries, *entries])
        if lost:
            await self._sharing.abandon(backend_of(pending.txn), lost)
