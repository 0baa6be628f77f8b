"""Stop a load that would drop a source column, reset a stored value, or overwrite one of its own rows.

Dropped columns and duplicate keys are checked before each wave, so none of its rows is written. Stored values are
checked in the transaction that replaces them, so that no other write can come between. The other transactions of that
wave may still commit.
"""

import collections
import functools
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.batches.record_batches import Operation
from pytikv.errors import InvalidArgument, TikvError
from pytikv.files.csv_layout import join_names
from pytikv.files.csv_rows import BadRow
from pytikv.model.errors import ReferenceViolation, shown
from pytikv.model.formats.conversion.columns import Numbered
from pytikv.model.formats.conversion.field_mapping import FieldMapping
from pytikv.model.formats.conversion.name_matching import GIVE_ALIAS
from pytikv.model.references.declaration import nullable_fields
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.stamps import Updated
from pytikv.model.transfer.load.resets import ResetFinder

SourceRows = Iterator[Numbered | BadRow]

_MAX_ADVISED: Final = 100
"""The most names that an error lists for `drop_columns`, so that the user can copy them."""


class WouldResetField(TikvError):
    """Aborts a transaction that would reset a stored value.

    It is not an InvalidArgument, because the batch writer would then skip the one row, and write all the others.
    """


class DataLossGuard:
    """Checks one load for data loss that its options do not allow. `keep_last` allows duplicate keys."""

    def __init__(self, rows: Rows[Any], field_mapping: FieldMapping, *, keep_last: bool) -> None:
        self._rows = rows
        self._field_mapping = field_mapping
        self._keep_last = keep_last
        self._resets = ResetFinder(field_mapping)
        allowed = field_mapping.reset_fields
        self._time_field = next((one.field for one in rows.writer.pipeline.hooks if isinstance(one, Updated)), "")
        # Backdating needs the field to be listed. `reset_fields=True` covers only the fields that the source lacks.
        self._may_backdate = not isinstance(allowed, bool) and self._time_field in allowed
        self.kept_times = 0
        self.given: Mapping[str, Any] | None = None
        """The fields that the source provides for the current row, or None if that row cannot reset a stored value."""

    def followed(self, source: SourceRows, look_ahead: Callable[[SourceRows], SourceRows]) -> SourceRows:
        """Yield the rows of `look_ahead(source)`, keeping `self.given` set to the provided fields of the current row.

        `look_ahead` may read ahead, but must yield one row for each row of `source`, in order.
        """
        if not self._field_mapping.follows_rows:
            return look_ahead(source)
        waiting: collections.deque[Mapping[str, Any] | None] = collections.deque()

        def read() -> SourceRows:
            for row in source:
                waiting.append(self._field_mapping.partial())
                yield row

        def taken() -> SourceRows:
            for row in look_ahead(read()):
                self.given = waiting.popleft()
                yield row

        return taken()

    def replayed(self, rows: Sequence[Numbered | BadRow], given: Sequence[Mapping[str, Any] | None]) -> SourceRows:
        """Yield `rows` that were read earlier, and restore `self.given` for each from the parallel list `given`."""
        for row, members in zip(rows, given, strict=True):
            self.given = members
            yield row

    def check_record(self, record: object) -> None:
        """Raise RowError if a record is of a subclass of the table's class, because its extra fields would be lost."""
        self._rows.records.refuse_subclass(record)

    def add(self, operation: Operation, given: Mapping[str, Any] | None) -> None:
        """Attach the reset check to a row's write. `given` has the fields that the source provides for the row."""
        operation.row.may_backdate = self._may_backdate
        if given is not None and not operation.row.has_new_id:
            row = operation.row
            row.check_old = functools.partial(self._check_old, operation.item[1], row.record, given)

    def count_kept_times(self, written: Iterable[Operation]) -> None:
        """Count the `written` rows whose `updated=` field kept its stored time, because the source's time was older."""
        if self._time_field:
            self.kept_times += sum(operation.row.is_time_kept for operation in written)

    def note_kept_times(self) -> None:
        """Warn if some rows kept the stored time in their `updated=` field, because the source's time was older."""
        if self.kept_times:
            allowed = self._field_mapping.reset_fields
            needed = list(dict.fromkeys([*(() if isinstance(allowed, bool) else allowed), self._time_field]))
            self._field_mapping.note(
                "unchanged rows that kept their update time, although the source has an earlier "
                f"{self._time_field!r}: {self.kept_times:,}. To backdate them, load them again and pass "
                f"reset_fields={needed!r}"
            )

    def check_wave(self, duplicates: int) -> None:
        """Raise InvalidArgument if the load would drop a column, or if it has `duplicates` and no `keep_last`."""
        if self._field_mapping.dropped:
            raise self._dropping()
        if duplicates and not self._keep_last:
            raise InvalidArgument(
                "the source has several rows with the same key: remove the others, or pass keep_last=True"
            )

    def _dropping(self) -> InvalidArgument:
        names = list(self._field_mapping.dropped)
        shown_names = [repr(name) if name else "values in a column without a name" for name in names]
        text = f"the source has {join_names(shown_names)}, which the class would drop"
        allowed = names if len(names) <= _MAX_ADVISED else True
        advice = f"rename such a column, or {GIVE_ALIAS}. To ignore it, pass drop_columns={allowed!r}"
        return InvalidArgument(f"{text}: {advice}")

    def _check_old(self, key: object, new: object, given: Mapping[str, Any], old: object) -> None:
        if names := self._resets.of_row(old, new, given):
            allowed = self._field_mapping.reset_fields
            needed = names if isinstance(allowed, bool) else [*allowed, *names]
            raise WouldResetField(
                f"the source lacks {', '.join(map(repr, names))}, so the stored row {shown(key)} "
                f"would lose its value: add it to the source, or pass reset_fields={needed!r}"
            )


# --- deferred fields --------------------------------------------------------------------------------------------------
# To load tables that refer to each other, one is loaded without its references first, and again after the others.


class DeferredFields:
    """Implements the `defer_fields` option, which stores None in some fields until a second load fills them.

    Raises InvalidArgument for a field that cannot be None.
    """

    def __init__(self, rows: Rows[Any], names: Collection[str]) -> None:
        self._rows = rows
        self.names = list(names)
        own = [one.owns[0] for one in rows.writer.pipeline.hooks if one.owns is not None]
        for name in self.names:
            if name not in rows.records.fields or name in own or not nullable_fields(rows, (name,)):
                raise InvalidArgument(
                    f"cannot defer {shown(name)}: name a field of table {rows.schema.name!r} that allows None, and "
                    "that is not part of the key or set by the table"
                )

    def put_operation(self, record: Any, id: int | None = None, replaces: bool = False) -> Operation:
        """Return the put operation for `record`, with None in the deferred fields.

        Raises InvalidArgument, for example if the row has no id of its own.
        """
        records, new = self._rows.records, self._rows.writer.put_operation(record, id, replaces).row
        if new.has_new_id:
            raise InvalidArgument(
                "the row needs its own id with defer_fields, because the second load would otherwise insert it again"
            )
        # Write a draft, so that the second load can store the revision and the update time of the source.
        return self._rows.writer.draft_operation(records.replace(new.record, dict.fromkeys(self.names)))

    @property
    def note(self) -> str:
        """The warning that reminds the user to load the rows again without `defer_fields`."""
        return f"the rows have None in {', '.join(map(repr, self.names))} until you load them again without deferring"


def advice_on_parent(rows: Rows[Any], error: TikvError) -> str | None:
    """Return advice on the load order if `error` is about a missing parent in another table, or else None."""
    if not isinstance(error, ReferenceViolation) or error.table != rows.schema.name or error.parent == error.table:
        return None
    first = f"load table {error.parent!r} first if it has not been loaded. If the tables refer to each other, "
    fields = tuple(name for name in error.field.split(", ") if name in rows.records.fields)
    if names := nullable_fields(rows, fields):
        return (
            f"{first}load {error.table!r} with defer_fields={names!r}, then {error.parent!r}, and then "
            f"{error.table!r} again in full"
        )
    return (
        f"{first}load {error.parent!r} with defer_fields=[...] for its reference, then {error.table!r}, and then "
        f"{error.parent!r} again in full"
    )
