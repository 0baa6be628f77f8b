"""Let the put of a strict client keep the stored fields that its class does not have, as an update does.

Another release may have added such a field, or may still read one that this release has removed. So the put reads the
row that it replaces. Groups that the class lacks stay in any case.

A class with extra fields reads such a field as one of them. Only the catalog can tell the two apart.
"""

from __future__ import annotations

import contextlib
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.model.catalog.leases import Leases
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.errors import RowError
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.extras import extra_names, may_have_extras, remove_extras
from pytikv.model.rows.changes import LOAD, PROGRAM, PUT, Write
from pytikv.model.rows.new_rows import Encoder, NewRow
from pytikv.model.rows.participants import Participant
from pytikv.model.rows.pending import Pending
from pytikv.model.storage.stored_rows import StoredRow


class KeptFields(Participant):
    """Copies the fields of other releases from the old rows of a put to the new ones."""

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def __init__(self, comparisons: Comparisons) -> None:
        self._comparisons = comparisons

    async def examine(self, write: Write[Any], pending: Pending) -> None:
        if write.kind != PUT or write.source not in (PROGRAM, LOAD) or not write.is_strict:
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
    held = [value for value in map(write.seen.get, places) if value is not None]
    if encoder.stored.is_old(held[0]):
        return new  # the row needs an upgrade that is gone, so the meaning of its values is unknown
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
    return encoder.with_unknown(old, new, before, record, write.seen, write.duty)


def _with_unknown(message: Any, stored: Any, encoder: Encoder[Any]) -> Any:
    """Return a protobuf message with the unknown fields of a stored one in place of its own."""
    merged = type(stored)()
    merged.CopyFrom(stored)
    for name in encoder.records.fields:
        merged.ClearField(name)
    known = {field.name: value for field, value in message.ListFields() if not field.is_extension}
    merged.MergeFrom(type(stored)(**known))
    return merged
