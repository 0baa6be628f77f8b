"""Compare a sample of rows with the release before. This finds which fields they store, and what upgrades change."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import InvalidArgument
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError
from pytikv.model.inferred.changes.samples import Tally
from pytikv.model.inferred.changes.trial import Upgraded, row_text
from pytikv.model.inferred.description.evidence import records_within
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.records.renames import names_for
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import library_of, plain_fields
from pytikv.model.table import Table

_GROUP_VALUES: Final = 64


class History:
    """Compares rows with the release before, which has the description `before`. None: the store has none."""

    def __init__(self, table: Table[Any], before: Description | None, memory: Memory, misfits: Tally) -> None:
        self._declared = declared = table.description
        self._rows = table.rows
        self._before = before
        self._reshaped = -1 if memory.reshaped is None else memory.reshaped
        self._misfits = misfits
        matching = Matching(before or declared, declared)
        self._shared = {new.name: old.default for old, new in matching.top.pairs}
        """The fields of both releases, each with its default in the release before."""
        self._added = {field.name for field in matching.top.added if not field.may_be_absent and not field.number}
        self._nested_added = {field.stored_name for one in matching.records[1:] for field in one.added}
        self._name_changes = [change for change in matching.name_changes() if not change.is_rollback]
        self._in_main: set[str] = set()
        self._in_groups: set[str] = set()
        self.in_place = Tally()
        """The rows in which a new upgrade changes a field that the release before has too."""
        self.converted: set[str] | None = None
        self.unconverted: set[str] = set()
        self.lacking: set[tuple[str, str]] = set()
        self.present: set[tuple[str, str]] = set()
        """These four are as in `Evidence`."""

    def look(self, rows: Iterable[Upgraded]) -> None:
        """Check the rows that a `Trial` could read."""
        for row, upgraded in rows if self._before != self._declared else ():
            # A class may store its records as something other than a map of fields.
            with contextlib.suppress(RowError):
                self._look_at(row, upgraded)

    def _look_at(self, row: StoredRow, upgraded: Sequence[bytes]) -> None:
        if self._before is None:
            if self._rows.schema.groups:
                self._in_main.update(self._values(row.values[:1]))
                self._in_groups.update(self._values(row.values[1:]))
            return
        if self._name_changes:
            self._look_at_names(row)
        stored = self._values(row.values)
        converted = stored if upgraded is row.values else self._values(upgraded)
        if self._rows.records.kind != "protobuf":
            self.present.update(place for place, is_stored in self._places(stored) if is_stored)
            self.lacking.update(place for place, is_stored in self._places(converted) if not is_stored)
        if upgraded is row.values:
            self.unconverted |= self._added - stored.keys()
        elif self._rows.codec.version_of(row.values[0]) > max(self._before.upgrades, default=-1):
            self._look_at_upgrade(row, stored, converted)

    def _look_at_names(self, row: StoredRow) -> None:
        plain = plain_fields(self._rows.codec, self._rows.records, row.values)
        for field, *lists in self._name_changes:
            before, after = ([name for name in names if name in plain] for names in lists)
            if before and (not after or plain[after[0]] != plain[before[0]]):
                fault = f"have this field's value only under its old name {before[0]!r}, which renamed must list first"
                self._misfits.add(field, fault, row_text(row))

    def _look_at_upgrade(self, row: StoredRow, stored: dict[str, Any], converted: dict[str, Any]) -> None:
        names = stored.keys() | converted.keys()
        changed = {name for name in names if repr(stored.get(name, ...)) != repr(converted.get(name, ...))}
        self.converted = changed.union(self.converted or ())
        # Any update stores the defaults of the fields that were added since, so these may stand for no value.
        predates_fields = self._rows.codec.version_of(row.values[0]) <= self._reshaped
        for name, default in self._shared.items():
            if name not in stored or self._keeps(stored[name], converted.get(name)):
                continue
            if not (predates_fields and stored[name] in default and self._fills(row, name, converted.get(name))):
                self.in_place.add(name, "get another value, which the release before may misread", row_text(row))

    def _fills(self, row: StoredRow, name: str, result: Any) -> bool:
        """Tell whether the upgrades compute a field from the others: None in its place gives the same result."""
        if self._rows.records.kind == "protobuf":
            return False  # an update stores no defaults in a message
        codec, declared = self._rows.codec, self._declared
        blanks = dict.fromkeys(names_for(declared.fields[name].stored_name, declared.renames))
        body = library_of(codec).encode(plain_fields(codec, self._rows.records, row.values) | blanks)
        try:
            upgraded = self._rows.stored.upgraded([codec.closed(body, codec.version_of(row.values[0]))])
        except RowError:
            return False
        return repr(self._values(upgraded).get(name)) == repr(result)

    def _keeps(self, stored: Any, converted: Any) -> bool:
        """Tell whether an upgrade has at most set the new fields of nested records in a value."""
        if isinstance(stored, dict) and isinstance(converted, dict):
            names = (stored.keys() | converted.keys()) - (self._nested_added - stored.keys())
            return all(self._keeps(stored.get(name, ...), converted.get(name, ...)) for name in names)
        if isinstance(stored, list) and isinstance(converted, list):
            return len(stored) == len(converted) and all(map(self._keeps, stored, converted))
        return repr(stored) == repr(converted)

    def _places(self, row: dict[str, Any]) -> Iterator[tuple[tuple[str, str], bool]]:
        """Yield each declared field of the records in a row, and whether it is stored."""
        declared = self._declared
        for name, field in declared.fields.items():
            yield (TOP, field.stored_name), name in row
            for record, members in records_within(declared, field.schema, row.get(name)):
                for member in declared.definitions[record]["properties"]:
                    yield (record, member), member in members

    def _values(self, values: Sequence[bytes]) -> dict[str, Any]:
        """Return the stored fields by their names in the class, without regard to their declared types."""
        codec, records = self._rows.codec, self._rows.records
        if records.kind == "protobuf":
            return {field.name: value for field, value in codec.decode(values).ListFields()}
        return plain_fields(codec, records, values, by_field=True)

    async def look_at_groups(self, snapshot: AsyncSnapshot, rows: Sequence[Upgraded], groups: Iterable[str]) -> None:
        """Count the rows whose upgrade needs one of some undeclared groups, which it does not get."""
        old = [row for row, upgraded in rows if upgraded is not row.values]
        for group in sorted(groups) if old else ():
            places = {self._rows.layout.group_key(row.encoded_key, group): row for row in old}
            fault = f"get another value from the upgrade without the group {group!r}: declare it until apply has run"
            for place, value in (await snapshot.batch_get(list(places))).items():
                for name in self._depending_on(value, places[place].values):
                    self._misfits.add(name, fault, row_text(places[place]))

    def _depending_on(self, group: bytes, values: Sequence[bytes]) -> list[str]:
        """Return the fields to which the upgrade gives another value if it also gets a group."""
        upgraded = self._rows.stored.upgraded
        try:
            # The second run shows which fields differ each time, as a random id does.
            results = [self._values(upgraded(one)) for one in (values, values, [*values, group])]
        except RowError:
            return []
        first, second, whole = results
        return [name for name in self._rows.records.fields if first.get(name) == second.get(name) != whole.get(name)]

    async def lost_fields(self, snapshot: AsyncSnapshot) -> dict[str, str]:
        """Return the fields that the first rows have only in a group that is not declared, each with the group."""
        layout, lost = self._rows.layout, dict[str, str]()
        if self._before is not None or self._rows.schema.is_text:
            return lost
        async for key, value in snapshot.scan(*layout.group_range(), limit=_GROUP_VALUES):
            with contextlib.suppress(RowError, InvalidArgument):
                row_key, group = layout.row_of_group(key)
                if group not in self._rows.schema.groups and (main := await snapshot.get(row_key)):
                    fields = self._values([value]).keys() - self._values([main]).keys()
                    lost |= dict.fromkeys(sorted(fields & self._rows.records.fields.keys()), group)
        return lost

    def moved_fields(self) -> list[tuple[str, str]]:
        """Return the fields that no row has in their group yet, each with the group. Only without a description."""
        return [
            (field, group)
            for group, fields in self._rows.schema.groups.items()
            for field in fields
            if field in self._in_main and field not in self._in_groups
        ]
