"""Try the upgrades of a table on stored rows, to find results that a release cannot rely on. No I/O.

An upgrade runs at each read until its row is stored again. So its result must follow from the record alone, and it
must leave what the release before reads.
"""

from __future__ import annotations

import contextlib
import copy
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from google.protobuf.unknown_fields import UnknownFieldSet

from pytikv._support.dates import datetime
from pytikv.introspection.functions import reads_clock
from pytikv.model.description.field_types import scalar_in
from pytikv.model.description.matching import Matching, arms_of
from pytikv.model.description.stored_form import fields_in
from pytikv.model.description.value import Description, FieldDescription
from pytikv.model.errors import RowError
from pytikv.model.inferred.changes.trial import Tally, Upgraded, row_text
from pytikv.model.inferred.description.changes import Change, Difference
from pytikv.model.inferred.description.evidence import records_within
from pytikv.model.records.renames import resolved
from pytikv.model.records.scalars import bytes_of_text
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import Upgrade, library_of, plain_fields
from pytikv.model.table import Table

_Members = dict[str, Any]
"""The values of a row as the codec has them, by the `identity` of their fields."""

_FIRST_RUNS: Final = 16
"""How often the first row is upgraded again. One run would miss a random choice in a small table."""
_FAULTS: Final = {
    Change.UPGRADE_VARIES: "get another value each time the upgrade runs: compute it from the row alone",
    Change.DEFAULT_IGNORED: (
        "lack a field, and the upgrade gives another result once an update has stored its default: let the upgrade "
        "treat both alike"
    ),
    Change.UPGRADE_REMOVES: "lose this field in the upgrade, and the release before reads it: leave it in the row",
    Change.CONVERTED_IN_PLACE: "get another value, which the release before may misread",
}


class UpgradeTrial:
    """Tries a table's upgrades. `before` describes the previous release, or is None if the store does not know it."""

    def __init__(self, table: Table[Any], before: Description | None) -> None:
        self._table = table
        self._rows = table.rows
        self._declared = declared = table.description
        self._before = before or declared
        self._renames = self._before.renames | declared.renames
        self._removed = Matching(self._before, declared).top.removed
        self._names = {field.identity: field.name for field in (*self._removed, *declared.fields.values())}
        self._tallies: dict[Change, Tally] = defaultdict(Tally)
        self._versions: set[int] = set()
        """The versions of the rows that were tried."""

    def look(self, rows: Iterable[Upgraded]) -> None:
        """Check the rows that a `Trial` could read."""
        for row, upgraded in rows:
            if upgraded is not row.values:
                self._look_at(row, upgraded)

    def differences(self, seen: int) -> Iterator[Difference]:
        """Yield what was found in a sample of `seen` rows."""
        for change, tally in self._tallies.items():
            for name, reason in tally.found(seen):
                yield Difference(change, name, reason)
        upgrades = self._table.upgrades
        if upgrades is None or not self._versions or Change.UPGRADE_VARIES in self._tallies:
            return
        for version, function in upgrades.functions_for(min(self._versions)):
            # Two runs in a row do not show that a function reads the date.
            if reads_clock(function.function if isinstance(function, Upgrade) else function):
                reason = f"upgrade[{version}] reads the clock, so a row may get another value later: use a fixed time"
                yield Difference(Change.UPGRADE_READS_CLOCK, "", reason)

    def _look_at(self, row: StoredRow, upgraded: Sequence[bytes]) -> None:
        version = self._rows.codec.version_of(row.values[0])
        runs = 1 if version in self._versions else _FIRST_RUNS
        self._versions.add(version)
        varying = {name for _ in range(runs) for name in self._other_results(row.values, upgraded)}
        self._count(Change.UPGRADE_VARIES, varying, row)
        # The release before does not read such a row as it is stored.
        if version <= max(self._before.upgrades, default=-1):
            return
        if self._removed:
            self._look_at_removed(row, upgraded)
        stored = self._members(row.values)
        if self._add_defaults(stored, self._before):
            codec = self._rows.codec
            updated = codec.closed(library_of(codec).encode(stored), version)
            self._count(Change.DEFAULT_IGNORED, self._other_results([updated], upgraded) - varying, row)

    def _look_at_removed(self, row: StoredRow, upgraded: Sequence[bytes]) -> None:
        stored, converted = self._members(row.values), self._members(upgraded)
        changed = _differing(stored, converted) & stored.keys() & {field.identity for field in self._removed}
        self._count(Change.UPGRADE_REMOVES, changed - converted.keys(), row)
        self._count(Change.CONVERTED_IN_PLACE, changed & converted.keys(), row)

    def _count(self, change: Change, identities: Iterable[str], row: StoredRow) -> None:
        for identity in sorted(identities):
            self._tallies[change].add(self._names.get(identity, identity), _FAULTS[change], row_text(row))

    def _other_results(self, values: Sequence[bytes], expected: Sequence[bytes]) -> set[str]:
        """Upgrade a row, and return the fields that are not read as expected. An empty name stands for an error."""
        try:
            upgraded = self._rows.stored.upgraded(values)
        except RowError:
            return {""}
        if upgraded == expected:
            return set()
        return _differing(self._as_read(upgraded), self._as_read(expected))

    def _as_read(self, values: Sequence[bytes]) -> _Members:
        members = self._members(values)
        # The former defaults come first, because a changed default is no fault of the upgrade.
        self._add_defaults(members, self._before)
        self._add_defaults(members, self._declared)
        return members

    def _members(self, values: Sequence[bytes]) -> _Members:
        codec, records = self._rows.codec, self._rows.records
        if records.kind == "protobuf":
            return _message_members(codec.decode(values))
        return resolved(plain_fields(codec, records, values), self._renames)

    def _add_defaults(self, members: _Members, release: Description) -> bool:
        """Add the constant defaults that an update by a release would store. Return whether one was missing."""
        if self._rows.records.kind == "protobuf":
            return False
        was_missing = False
        for record, name, field in self._places(members, release):
            if name not in record and field.default:
                record[name] = _stored_default(field, release.codec)
                was_missing = True
        return was_missing

    def _places(self, members: _Members, release: Description) -> Iterator[tuple[_Members, str, FieldDescription]]:
        """Yield the fields of a row at any depth, each with its record and its name there."""
        for field in release.fields.values():
            # An upgrade never gets the fields of an undeclared group.
            if release.group_of(field.name) not in (None, *self._declared.groups):
                continue
            name = self._renames.get(field.stored_name, field.stored_name)
            yield members, name, field
            for definition, record in records_within(release, field.schema, members.get(name)):
                for inner in fields_in(release.definitions[definition]):
                    yield record, inner.stored_name, inner


def _differing(one: _Members, other: _Members) -> set[str]:
    unequal = [name for name in one.keys() | other.keys() if one.get(name, ...) != other.get(name, ...)]
    # NaN is not equal to itself.
    return {name for name in unequal if repr(one.get(name, ...)) != repr(other.get(name, ...))}


def _message_members(message: Any) -> _Members:
    """Return the fields of a message. An upgrade can only keep or drop unknown ones, so their values are left out."""
    unknown: Any = UnknownFieldSet(message)
    members: _Members = {f"#{field.field_number}": None for field in unknown}
    return members | {f"#{field.number}": value for field, value in message.ListFields()}


def _stored_default(field: FieldDescription, codec: str) -> object:
    """Return a default as a codec has it. A description has the form of JSON."""
    default = copy.deepcopy(field.default[0])
    if codec == "json" or not isinstance(default, str):
        return default
    classes = [scalar.cls for scalar in map(scalar_in, arms_of(field.schema)) if scalar]
    with contextlib.suppress(ValueError):
        if bytes in classes:
            return bytes_of_text(default)
        if datetime.datetime in classes and (moment := datetime.datetime.fromisoformat(default)).tzinfo:
            return moment
    return default
