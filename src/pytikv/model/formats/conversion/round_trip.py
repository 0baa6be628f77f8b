"""Check that exported rows would load back as the same records. No I/O."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from pytikv.model.errors import RowError, shown
from pytikv.model.records.classes import Records
from pytikv.model.records.equality import comparer_of
from pytikv.model.records.framing import VERSION


class RoundTripCheck:
    """Checks the export of one table in one format. `key` has the fields that identify a row in error messages."""

    def __init__(self, records: Records[Any], key: Sequence[str], format: str) -> None:
        self._records = records
        self._key = key
        self._format = format
        self._is_deep = records.is_deep

    def sample(self, records: list[Any]) -> list[Any]:
        """Return the leading `records` of a page that need the check: all, one or none.

        Raises RowError for a reflected row that lacks a field which the format cannot leave out, and for a message with
        an extension that the format cannot hold.
        """
        # A library reads its own JSON back.
        if self._records.has_own_json:
            for record in records:
                if lost := self._records.lost_in_export(record, self._format):
                    raise self._refused(record, *lost)
            return []
        if self._records.is_reflected and self._format != "jsonl":
            # A row of another version is exported as it is stored. The load decides whether to accept it.
            self._refuse_missing([row for row in records if VERSION not in row])
        # Reflected rows have no class to be loaded into.
        if self._records.is_reflected:
            return []
        # Flat records of scalars always round-trip, unless the constructor changes them, which one row reveals.
        return records if self._is_deep else records[:1]

    def _refuse_missing(self, rows: list[Any]) -> None:
        """Raise RowError if a row lacks a field whose empty cell would be loaded as a value, not as the default."""
        for name, field in self._records.fields.items():
            if {str, type(None)}.isdisjoint(field.classes or ()):
                continue
            if lacking := [row for row in rows if name not in row]:
                why = (
                    "the row lacks this field, but an empty cell would be loaded as a value: use the format jsonl, "
                    "or add --tables"
                )
                raise self._refused(lacking[0], name, why)

    def check(self, sample: list[Any], written: Iterable[Any], read: Callable[[Any], Any]) -> None:
        """Raise RowError unless each record in `sample` equals `read` of the corresponding item in `written`."""
        for record, form in zip(sample, written, strict=False):
            try:
                back = read(form)
            except RowError as error:
                raise self._refused(record, error.field, str(error)) from None
            comparer = comparer_of(self._records.cls)
            change = None if comparer.is_equal(record, back) else comparer.change(record, back)
            if change is not None:
                why = f"{shown(change.given)} would be loaded as {shown(change.back)}"
                raise self._refused(record, change.name, why)

    def _refused(self, record: Any, name: str, why: str) -> RowError:
        key = ", ".join(shown(self._records.get(record, field)) for field in self._key)
        return self._records.error(f"cannot be exported as {self._format} in the row with the key {key}: {why}", name)
