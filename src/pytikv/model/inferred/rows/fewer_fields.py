"""The writes of a client whose class lacks fields of other programs. They must not break those programs.

An update keeps such fields, and so does a put of an existing row. Only a new row lacks them.
"""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Sequence
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.model.catalog.duties import Duty
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError, shown
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.catalog.sharing import Sharing
from pytikv.model.inferred.description.changes import Difference
from pytikv.model.inferred.description.facts import Facts
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.verdicts import borrowed_revisions, ignored_revision, needed_fields
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.dropped_keys import extra_names, may_have_extras, remove_extras
from pytikv.model.rows.changes import CONVERT, LOAD, PROGRAM, PUT, UPDATE, UPKEEP, RowChange, Write
from pytikv.model.rows.new_rows import Encoder, NewRow
from pytikv.model.rows.participants import Participant, Pending
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import library_of


def for_fewer_fields(
    sharing: Sharing, row: CatalogRow, stored: Description, declared: Description
) -> tuple[Participant, ...]:
    """Return the participants for a writer, given the catalog row and the stored description."""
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


# --- kept fields ------------------------------------------------------------------------------------------------------
# Let a put keep the stored fields that its class does not have, as an update does.
#
# Another release may have added such a field, or may still read one that this release has removed. So the put reads the
# row that it replaces. Groups that the class lacks stay in any case.
#
# A class with extra fields reads such a field as one of them. Only the catalog can tell the two apart.


class KeptFields(Participant):
    """Copies the fields of other releases from the old rows of a put to the new ones."""

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def __init__(self, comparisons: Comparisons) -> None:
        self._comparisons = comparisons

    async def examine(self, write: Write[Any], pending: Pending) -> None:
        if write.kind != PUT or write.source not in (PROGRAM, LOAD, CONVERT):
            return
        write.keeps_unknown = True
        places = write.places()
        if not all(map(write.seen.__contains__, places)):
            await pending.fetch(write, places)
            write.find_old_rows()
        if write.encoder.records.kind != "protobuf" and _drops_extras(write):
            write.other_fields = await self._other_fields(backend_of(pending.txn))

    async def _other_fields(self, backend: TxnBackend) -> dict[str, set[str]]:
        """Return the names that are fields in any release, by the name that their class has in this one."""
        declared = self._comparisons.declared
        # A release notes its fields just before its first write, so a view within its lease may lack them.
        row = (await Leases.of(backend, declared.place.catalog_key).read(backend)).row
        described = await self._comparisons.stored(backend, row)
        found: dict[str, set[str]] = {}
        for one in Matching(described, declared).records if described else ():
            # A description tells namesakes apart by underscores at the end.
            names = found.setdefault(one.new_name.rstrip("_"), set())
            names.update(one.old_fields)
            names.update(Memory.of(row).undescribed.get(one.old_name, ()), Memory.of(row).retired.get(one.old_name, ()))
        return found

    def revise(self, write: Write[Any]) -> None:
        for row, new in write.written() if write.keeps_unknown else ():
            # An expired row counts as deleted.
            if row.old is None or row.is_expired:
                continue
            try:
                row.new = _keeping(write, row.old, new)
            except (RowError, *REFUSALS):
                continue  # a put must be able to replace a damaged row


def _drops_extras(write: Write[Any]) -> bool:
    """Tell whether an old row has an extra field that its new row lacks."""
    encoder = write.encoder
    if not may_have_extras(encoder.records.cls):
        return False
    for _, new in write.written():
        places = encoder.stored.places(new.encoded_key)
        held = [value for place in places if (value := write.seen.get(place)) is not None]
        with contextlib.suppress(RowError, *REFUSALS):
            if held and (extras := extra_names(encoder.codec.decode(held))):
                record = encoder.codec.decode([new.puts[place] for place in places])
                if extras - extra_names(record):
                    return True
    return False


def _keeping(write: Write[Any], old: StoredRow, new: NewRow[Any]) -> NewRow[Any]:
    """Return a new row with the unknown fields of the old one."""
    encoder, codec = write.encoder, write.encoder.codec
    places = encoder.stored.places(new.encoded_key)
    seen = write.seen
    held = [value for value in map(seen.get, places) if value is not None]
    if encoder.stored.is_old(held[0]):
        # This raises RowError if the upgrade is gone. The meaning of the stored values is unknown then.
        held = list(encoder.stored.upgraded(held))
        seen = dict.fromkeys(places) | {places[0]: held[0]}
        old = old._replace(values=tuple(held), record=None)
    # The record of the old row must stay as it is for other rules.
    before = None if write.other_fields else old.record
    if before is None:
        with contextlib.suppress(RowError):
            before = codec.decode(held)
    if before is not None and write.other_fields:
        remove_extras(before, write.other_fields[TOP], write.other_fields)
    is_message = encoder.records.kind == "protobuf"
    if before is not None and not is_message and held == [codec.encode(before)]:
        return new

    # The program may have changed the record of a batch since it was encoded.
    record = new.record if write.records else codec.decode([new.puts[place] for place in places])
    if is_message:
        record = record if before is None else _with_unknown(record, before, encoder)
        new = encoder.again(new, record)
    return encoder.with_unknown(old, new, before, record, seen, write.duty)


def _with_unknown(message: Any, stored: Any, encoder: Encoder[Any]) -> Any:
    """Return a protobuf message with the unknown fields of a stored one in place of its own."""
    merged = type(stored)()
    merged.CopyFrom(stored)
    for name in encoder.records.fields:
        merged.ClearField(name)
    known = {field.name: value for field, value in message.ListFields() if not field.is_extension}
    merged.MergeFrom(type(stored)(**known))
    return merged
