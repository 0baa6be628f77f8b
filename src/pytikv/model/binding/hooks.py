"""Write hooks that enforce a stored schema on encoded rows, where the class omits fields or rules."""

from collections.abc import Iterable, Sequence
from typing import Any

from pytikv._support.dates import datetime
from pytikv.model.binding.codec import BoundCodec
from pytikv.model.binding.constraints import Constraints
from pytikv.model.binding.translation import Members
from pytikv.model.errors import CheckViolation, RowError
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.classes import Records
from pytikv.model.rows.changes import INSERT, PROGRAM, PUT, UPDATE, UPKEEP, RowChange, Write
from pytikv.model.rows.expiry import Expiry
from pytikv.model.rows.hooks import Pending, WriteHook
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.rows.row_checks import RowChecks
from pytikv.model.rows.stamps import Updated, time_of_write
from pytikv.model.schema.catalog.write_plans import WritePlan
from pytikv.model.schema.definition.fields import Field
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow


def _with_values(new: NewRow[Any], values: Iterable[tuple[bytes, bytes]]) -> NewRow[Any]:
    # A batch may write its row again in another transaction, so that row must stay as it is.
    new = new.copy()
    new.puts.update(values)
    return new


def _stored_members(codec: BoundCodec[Any], values: Iterable[bytes | None]) -> Members | None:
    """Return the members of an old row, or None if it is damaged. A put can replace such a row."""
    try:
        return codec.translated.members(map(codec.unframed, filter(None, values)))
    except (RowError, *REFUSALS):
        return None


class OmittedFields(WriteHook):
    """Preserves the fields that the class omits when a put replaces a row. For that, it reads the old row."""

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def __init__(self, codec: BoundCodec[Any], omits_fields: bool) -> None:
        self._codec = codec
        self._omits_fields = omits_fields

    def may_skip_read(self, write: Write[Any]) -> bool:
        """Return False if the class omits fields, because the constraints may depend on their stored values."""
        return not self._omits_fields

    def keys(self, write: Write[Any]) -> Sequence[bytes]:
        return write.places() if write.kind == PUT else ()

    def revise(self, write: Write[Any]) -> None:
        has_groups = bool(write.encoder.schema.groups)
        for row in write.rows if write.kind != UPDATE else ():
            # An expired row counts as deleted. A new row with a single value was encoded with its fills.
            old = None if row.is_expired else row.old
            if row.new is not None and (self._has_more(old) if old else has_groups and self._omits_fields):
                row.new = self._completed(write, row.new, old is not None)

    def _has_more(self, old: StoredRow) -> bool:
        """Return True if the row `old` may store a value that the class would not write back."""
        codec, value = self._codec, old.values[0]
        try:
            if codec.translated.has_groups:
                return True
            if not codec.translated.may_have_omitted(codec.unframed(value)):
                return False
            # If the class would have stored the same bytes, the row has nothing else.
            return codec.encode(codec.decode_one(value) if old.record is None else old.record) != value
        except (RowError, *REFUSALS):
            return True

    def _completed(self, write: Write[Any], new: NewRow[Any], exists: bool) -> NewRow[Any]:
        codec, body, places = self._codec, self._codec.translated, write.encoder.stored.places(new.encoded_key)
        old = _stored_members(codec, map(write.seen.get, places)) if exists else None
        members = body.members([codec.unframed(new.puts[place]) for place in places])
        bodies = body.filled(members) if old is None else body.kept(old, members)
        return _with_values(new, zip(places, [codec.framed(one, codec.version) for one in bodies], strict=True))


class OmittedIds(WriteHook):
    """Refuses a new row whose id still has its default, if the table is declared without the schema's sequence.

    Such records would replace each other. A row that has this id from before the sequence stays writable.
    """

    sees_records = False
    allows_plain_rows = True
    allows_plain_updates = True

    def __init__(self, records: Records[Any], field: str, sequence: str) -> None:
        self._records = records
        self._field = field
        self._default = records.fields[field].constant[0]
        self._sequence = sequence

    def _unset(self, write: Write[Any]) -> list[RowChange[Any]]:
        # A load must accept the rows of an export.
        if write.source != PROGRAM or write.kind not in (PUT, INSERT):
            return []
        return [row for row, new in write.written() if new.key[-1] == self._default]

    def may_skip_read(self, write: Write[Any]) -> bool:
        return not self._unset(write)

    def keys(self, write: Write[Any]) -> list[bytes]:
        return [row.row_key for row in self._unset(write)]

    def revise(self, write: Write[Any]) -> None:
        if any(row.old is None for row in self._unset(write)):
            raise self._records.error(
                f"still has its default {self._default!r}, so such records would replace each other: set it, or "
                f"declare the table with ids=Sequence({self._sequence!r}). If this is a real id, remove the default",
                self._field,
            )


class OmittedStamps(WriteHook):
    """Increments the `revision` field and sets the `updated` field, if the class omits them.

    Such a put cannot raise StaleRow, because its record has no revision. But it makes the records of other processes
    stale.
    """

    sees_records = False

    def __init__(self, codec: BoundCodec[Any], revision: Field | None, updated: Field | None) -> None:
        self._codec = codec
        self._revision = revision
        self._updated = updated

    def revise(self, write: Write[Any]) -> None:
        codec, body = self._codec, self._codec.translated
        for row, new in write.written() if write.source != UPKEEP else ():
            old = _stored_members(codec, () if row.old is None else row.old.values) or {}
            members = body.split(codec.unframed(new.puts[new.row_key]))
            if field := self._revision:
                revision = self._value(old, field, int)
                if revision is None and old and field.missing:
                    revision = field.missing[0]
                members |= _under_all_names(field, (revision or 0) + 1)
            if field := self._updated:
                members |= _under_all_names(field, time_of_write(write, self._value(old, field, datetime.datetime)))
            row.new = _with_values(new, [(new.row_key, codec.framed(body.join(members), codec.version))])

    def _value(self, members: Members, field: Field, cls: type) -> Any:
        try:
            return self._codec.translated.library.decode(members[field.stored_name], type=cls)
        except (KeyError, *REFUSALS):
            return None


def _under_all_names(field: Field, value: object) -> Members:
    return dict.fromkeys(field.stored_names, value)


class KeptUpdated(Updated):
    """A write hook that sets the `updated` field in puts and inserts, but leaves it unchanged in updates.

    An update still cannot set the field explicitly.
    """

    def stamp(self, write: Write[Any], record: Any) -> Any:
        return record if write.kind == UPDATE else super().stamp(write, record)


class OmittedExpiry(Expiry):
    """Decides whether rows have expired if the class omits the expiry field. A generated struct decodes them."""

    def until(self, row: StoredRow) -> object:
        return super().until(StoredRow(row.key, row.encoded_key, row.row_key, row.values[:1]))

    def _until_of_new(self, new: NewRow[Any]) -> object:
        return self.until(StoredRow(new.key, new.encoded_key, new.row_key, (new.puts[new.row_key],)))


class ZonedExpiry(WriteHook):
    """Refuses an expiry time without a time zone. It applies only until the expiry index makes the same check."""

    def __init__(self, records: Records[Any], field: str, index: str) -> None:
        self._records = records
        self._field = field
        self._index = index

    def applies_to(self, write_plan: WritePlan) -> bool:
        return self._index not in write_plan.live

    def decide(self, write: Write[Any]) -> None:
        for _, new in write.written() if write.source != UPKEEP else ():
            until = getattr(new.record, self._field)
            if isinstance(until, datetime.datetime) and until.tzinfo is None:
                text = "has no time zone, so the row would never expire: add one, such as tzinfo=UTC"
                error = self._records.error(text, self._field)
                error.key = given_key(new.key)
                raise error


class Validation(WriteHook):
    """Refuses rows that violate the types or checks of the schema. It must run after all hooks that change rows."""

    sees_records = False

    def __init__(self, constraints: Constraints) -> None:
        self._check = constraints.check_stored

    def revise(self, write: Write[Any]) -> None:
        # Maintenance changes no value, and must not fail on rows that are older than a constraint.
        if write.source == UPKEEP:
            return
        places = write.encoder.stored.places if write.encoder.schema.groups else None
        for row in write.rows:
            if (new := row.new) is None:
                continue
            try:
                self._check([new.puts[one] for one in places(new.encoded_key)] if places else (new.puts[new.row_key],))
            except RowError as error:
                error.key = given_key(new.key)
                raise


class DeclaredCheck(WriteHook):
    """Enforces a check that the class declares and the stored schema does not have.

    Another release may have stored a row that fails the check. That row stays writable, or it would block this release.
    """

    def __init__(self, check: RowChecks) -> None:
        self._check = check

    def _passes(self, record: object) -> bool:
        try:
            self._check.enforce(record)
        except CheckViolation:
            return False
        return True

    def may_skip_read(self, write: Write[Any]) -> bool:
        return all(self._passes(new.record) for _, new in write.written())

    async def read_more(self, write: Write[Any], pending: Pending) -> None:
        """Raise CheckViolation if a new record fails the check, unless the row that it replaces fails it too.

        The old row is read only for a record that fails.
        """
        stored = write.encoder.stored
        for row, new in write.written() if write.source != UPKEEP else ():
            if self._passes(new.record):
                continue
            old = await pending.read(stored.places(row.encoded_key))
            if row.row_key not in old or row.is_expired or self._passes(stored.record(row.row_key, [*old.values()])):
                self._check.enforce(new.record, given_key(new.key))
