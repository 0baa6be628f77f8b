"""What a migration does to fields: it deletes those that `removed_fields` chooses, and reports those that stay.

It also stores missing defaults, and the values that accepted code reads, so that a later release can
change both. When it has passed all rows, the catalog knows that no row lacks a field (`description.facts`).
"""

from __future__ import annotations

import contextlib
import functools
import logging
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.catalog.descriptions import edit_row, run_repeatable
from pytikv.model.inferred.catalog.doubts import Doubt, coded_fields
from pytikv.model.inferred.changes.removed_fields import Removal, field_text, named_fields, removal
from pytikv.model.inferred.description.evidence import records_within
from pytikv.model.inferred.description.facts import (
    RETIRED,
    Facts,
    KnownClass,
    lineage_names,
    stored_fields,
)
from pytikv.model.inferred.description.memory import Memory, Names
from pytikv.model.inferred.rules import rules_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.participants import read_to_write
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import library_of, plain_fields
from pytikv.model.storage.walk import Pace
from pytikv.model.upkeep.table_job import TableJob

logger: Final = logging.getLogger("pytikv")

_ANY_CHANGE: Final = Doubt([])

_DELETES: Final = "migrate deletes the field {names} of table {table!r}, which its class has removed"
_DELETES_GROUP: Final = "migrate deletes the group {names} of table {table!r}, which its class has removed"
_KEEPS: Final = (
    "migrate keeps the fields {names} of table {table!r}, because another program or an index may still use them. If "
    "none does, run pytikv table apply, and delete them with migrate(db, drop=[{names}])"
)
_KEEPS_PROTOBUF: Final = (
    "migrate keeps the fields {names} of table {table!r}. To delete the values of a protobuf field, clear it with a "
    "class that has it, in a backfill"
)
_SKIPS: Final = (
    "migrate keeps the fields {names} in the rows of table {table!r} that have a newer version or do not fit the "
    "class: correct the rows that table.check(db) lists, and migrate with the newest release"
)
_UNKNOWN: Final = "migrate is to drop {names}, but no known class of table {table!r} had such a field"
_OVERWRITES: Final = (
    "migrate overwrites the stored values of {names} in table {table!r} with what the class's validators and hooks "
    "make of them. This cannot be undone"
)
_UNAPPLIED: Final = (
    "migrate does not store the defaults of {names} in table {table!r}, because the applied class lacks these fields: "
    "run pytikv table apply with this release, and migrate again"
)


class SettledFields(TableJob):
    """Deletes and fills the fields for one migration. Several of its steps may run at once."""

    def __init__(self, db: AsyncTransactionClient, rows: Rows[Any], pace: Pace, drop: Collection[str]) -> None:
        super().__init__(db, rows, pace, None)
        self._drop = named_fields(drop, self._comparisons.declared)
        self._began = 0
        self._filling: frozenset[str] = frozenset()
        self._storing: frozenset[str] = frozenset()
        self._last_removal: tuple[bytes | None, Removal] | None = None
        self._logged: frozenset[tuple[str, str]] = frozenset()

    @property
    def _comparisons(self) -> Comparisons:
        return rules_of(self._rows.catalog).comparisons

    def _warn(self, message: str, names: Iterable[str]) -> None:
        """Log a message, once for each of some names."""
        if new := sorted(name for name in set(names) if (message, name) not in self._logged):
            self._logged |= {(message, name) for name in new}
            logger.warning(message.format(names=", ".join(map(repr, new)), table=self._schema.name))

    async def prepare(self) -> None:
        """Check `drop` against the catalog. Raises SchemaError."""
        planned = await self._removal(self._backend)
        if self._rows.records.kind == "protobuf":
            self._warn(_KEEPS_PROTOBUF, _texts(planned.kept))
        if self._drop:
            memory = Memory.of((await self._catalog.load(self._backend)).row)
            self._warn(_UNKNOWN, _texts(self._drop) - _texts(memory.retired) - _texts(memory.undescribed))

    async def begin(self, *, is_continued: bool) -> None:
        """Announce the fields that will be in every row, and wait until all writers know that they must report gaps."""
        comparisons = self._comparisons

        async def announce(txn: AsyncTransaction, row: CatalogRow) -> None:
            if (stored := await comparisons.stored(self._backend, row)) is None:
                return
            added = [
                one.name_of(field) for one in Matching(stored, comparisons.declared).records for field in one.added
            ]
            self._warn(_UNAPPLIED, added if stored_fields(comparisons.declared) else ())
            # An earlier version of pytikv leaves no trace when it writes with the described class.
            wanted = stored_fields(comparisons.declared) & stored_fields(stored)
            facts = Facts.of(row)
            filling = wanted & facts.filling if is_continued else wanted - facts.filled(stored)
            if filling != facts.filling:
                facts = facts._replace(filling=filling, began=int(txn.start_ts))
                # With another class, such a version leaves a trace only if the class is not yet in `writers`.
                Memory.of(row)._replace(writers=frozenset()).store_in(row)
            storing = self._fields_to_store(row) & (facts.storing if is_continued else facts.unstored)
            facts._replace(storing=storing).store_in(row)
            self._began, self._filling, self._storing = facts.began, facts.filling, storing

        await self._transitions.change(announce)
        if self._filling:
            await Leases.of(self._backend, self._catalog.key).outwait(self._backend)

    def _fields_to_store(self, row: CatalogRow) -> frozenset[str]:
        """Return the fields that the class's code may change in a read, so that the migration stores their values.

        That cannot be undone, so the result is empty unless the class is applied and its code is not in doubt.
        """
        admission, comparisons = rules_of(self._catalog).admission, self._comparisons
        if row.description != comparisons.digest or admission.doubt(self._backend) is not None:
            return frozenset()
        return frozenset(coded_fields(admission.code, comparisons.declared))

    async def step(self, txn: AsyncTransaction, found: Mapping[bytes, bytes]) -> set[bytes]:
        """Settle the fields of some rows, given as main values. Return the stored keys of those that have changed."""
        if not found:
            return set()
        # A program records its fields in the catalog before it writes them, so a new read of the catalog shows every
        # field that these rows can have.
        backend = backend_of(txn)
        planned = await self._removal(backend)
        names, groups = planned.names, planned.groups
        await self._report_kept(txn, found, planned)
        if not self._schema.groups and not groups and not self._storing:
            # Most rows need nothing, and then their keys and records need not be decoded.
            found = {key: value for key, value in found.items() if self._is_due((value,), names)}
        rows = self._stored.all_at(found)
        own = [row for row in rows if not self._is_newer(row)]
        changed = await self._delete_groups(txn, own, groups)
        if self._storing:
            changed |= await self._store_read_values(txn, rows)
        if not names and not self._filling:
            return changed

        due: list[StoredRow] = []
        left = [row for row in rows if self._is_newer(row)]
        for row in await self._stored.whole(txn.batch_get, own):
            if self._is_due(row.values, names):
                (due if self._fits(row) else left).append(row)
        left = list(await self._stored.whole(txn.batch_get, left))
        self._warn(_SKIPS, self._present(left, names))
        if any(self._is_due(row.values, {}) for row in left):
            await rules_of(self._catalog).sharing.note_gaps(backend, self._filling)
        if due:
            await self._catalog.duty(txn, is_upkeep=True)
            trim = functools.partial(self._without, names) if names else None
            await self._rows.writer.update_rows(txn, [row.encoded_key for row in due], {}, trim=trim)
        return changed.union(row.row_key for row in due)

    async def _store_read_values(self, txn: AsyncTransaction, rows: Sequence[StoredRow]) -> set[bytes]:
        """Rewrite the rows that the class reads with other values than they store. Return their stored keys."""
        due: dict[frozenset[str], list[StoredRow]] = {}
        left: set[str] = set()
        for row in await self._stored.whole(txn.batch_get, rows):
            with contextlib.suppress(RowError):  # `check` reports such a row
                record = self._stored.record_of(row)
                fields = self._changed_fields(row.values, record)
                if fields and (self._is_newer(row) or self._changes_again(record)):
                    left |= fields
                elif fields:
                    due.setdefault(fields, []).append(row)
        if left:
            await self._note_unstored(backend_of(txn), left)
        for fields, alike in due.items():
            self._warn(_OVERWRITES, fields)
            await self._catalog.duty(txn, is_upkeep=True)
            await self._rows.writer.update_rows(txn, [row.encoded_key for row in alike], {}, refreshed=fields)
        return {row.row_key for alike in due.values() for row in alike}

    def _changed_fields(self, values: Sequence[bytes], record: Any) -> frozenset[str]:
        return self._storing.intersection(
            one.field for one in rules_of(self._rows.catalog).read_checks.changes(_ANY_CHANGE, values, record)
        )

    def _changes_again(self, record: Any) -> bool:
        """Tell whether a record would be read with other values once it is stored, as when code doubles a number."""
        value = self._rows.codec.encode(record)
        return bool(
            rules_of(self._rows.catalog).read_checks.changes(_ANY_CHANGE, [value], self._rows.codec.decode([value]))
        )

    async def _note_unstored(self, backend: TxnBackend, fields: set[str]) -> None:
        def edit(row: CatalogRow) -> None:
            Facts.of(row).with_unstored(fields).store_in(row)

        await run_repeatable(backend, lambda txn: edit_row(txn, self._schema.place, edit))

    async def finish(self) -> None:
        """Store what the migration has shown about all rows."""

        async def end(txn: AsyncTransaction, row: CatalogRow) -> None:
            facts, stored = Facts.of(row), await self._comparisons.stored(self._backend, row)
            if stored is not None and facts.began == self._began:
                facts = facts.after_filling(stored)
            is_applied = row.description == self._comparisons.digest
            if is_applied and (done := facts.storing & self._storing):
                facts = facts._replace(unstored=facts.unstored - done, storing=facts.storing - done)
            # Retired classes stay while the table has undeclared indexes, because writers borrow their types.
            if stored is not None and is_applied and self._schema.indexes.keys() >= row.index_states.keys():
                facts = facts._replace(classes=_remaining(facts, stored))
            facts.store_in(row)

        await self._transitions.change(end)

    async def retired_names(self) -> list[str]:
        """Return what the steps would delete now."""
        names, groups, _, _ = await self._removal(self._backend)
        return [*sorted(f"{record}/{name}" for record in names for name in names[record]), *sorted(groups)]

    def _is_newer(self, row: StoredRow) -> bool:
        codec = self._rows.codec
        return not codec.is_plain and codec.version_of(row.values[0]) > codec.version

    async def _removal(self, backend: TxnBackend) -> Removal:
        view = await Leases.of(backend, self._catalog.key).read(backend)
        # Comparing the descriptions takes as long as a step, and the catalog row rarely changes.
        if self._last_removal is None or self._last_removal[0] != view.value:
            stored, declared = await self._comparisons.stored(backend, view.row), self._comparisons.declared
            infers = stored is not None
            self._last_removal = view.value, removal(view.row, stored or declared, declared, self._drop, infers=infers)
        return self._last_removal[1]

    async def _report_kept(self, txn: AsyncTransaction, found: Mapping[bytes, bytes], planned: Removal) -> None:
        """Warn of the removed fields that some rows keep. The catalog cannot tell whether any row still has them."""
        if all((_KEEPS, name) in self._logged for name in _texts(planned.kept)):
            return
        rows = await self._stored.whole(txn.batch_get, self._stored.all_at(found))
        kept = self._present(rows, planned.kept)
        for group, names in planned.kept_groups.items():
            if await txn.batch_get([self._layout.group_key(row.encoded_key, group) for row in rows]):
                kept.update(names)
        self._warn(_KEEPS_PROTOBUF if self._rows.records.kind == "protobuf" else _KEEPS, kept)

    def _present(self, rows: Sequence[StoredRow], names: Names) -> set[str]:
        """Return those of some fields that any of the rows stores."""
        found: set[str] = set()
        for row in rows:
            with contextlib.suppress(RowError):  # `check` reports such a row
                fields = plain_fields(self._rows.codec, self._rows.records, row.values)
                for _, record, members in _records(self._comparisons.declared, fields):
                    found.update(field_text(record, name) for name in members.keys() & names.get(record, ()))
        return found

    async def _delete_groups(self, txn: AsyncTransaction, rows: Sequence[StoredRow], groups: list[str]) -> set[bytes]:
        owners = {self._layout.group_key(row.encoded_key, group): row.row_key for row in rows for group in groups}
        stored = await read_to_write(txn, list(owners)) if owners else {}
        for group in groups:
            if any(self._layout.group_key(row.encoded_key, group) in stored for row in rows):
                self._warn(_DELETES_GROUP, [group])
        await write_all(txn, dict.fromkeys(stored))
        return {owners[key] for key in stored}

    def _is_due(self, values: Sequence[bytes], names: Names) -> bool:
        """Tell whether a row has one of some retired fields, or lacks one that is being filled."""
        if not names and not self._filling:
            return False
        try:
            fields = plain_fields(self._rows.codec, self._rows.records, values)
        except RowError:
            return False  # no class reads a default from a damaged row
        declared = self._comparisons.declared
        for head, record, members in _records(declared, fields):
            own = declared.definitions[record]["properties"] if record else self._declaration.stored_names
            lacking = [head + name for name in own if name not in members]
            if not self._filling.isdisjoint(lacking) or not members.keys().isdisjoint(names.get(record, ())):
                return True
        return False

    def _fits(self, row: StoredRow) -> bool:
        with contextlib.suppress(RowError):  # `check` reports such a row
            self._stored.record_of(row)
            return True
        return False

    def _without(self, names: Names, value: bytes) -> bytes:
        """Return a stored value without some fields."""
        codec = self._rows.codec
        library = library_of(codec)
        fields = library.decode(codec.opened(value))
        for _, record, members in list(_records(self._comparisons.declared, fields)):
            for name in sorted(members.keys() & names.get(record, ())):
                self._warn(_DELETES, [field_text(record, name)])
                del members[name]
        return codec.closed(library.encode(fields), 0 if codec.is_plain else codec.version_of(value))


def _records(declared: Description, fields: dict[str, Any]) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Yield a row and its nested records, each as: its prefix in `Facts.lacking`, its record name, its members."""
    yield "", TOP, fields
    for field in declared.fields.values():
        if not isinstance(value := fields.get(field.stored_name), (dict, list)):
            continue
        for record, members in records_within(declared, field.schema, value):
            yield f"{field.stored_name}/{record}/", record, members


def _remaining(facts: Facts, stored: Description) -> tuple[KnownClass, ...]:
    """Return the classes without the retired ones, unless the rows keep a field of theirs."""
    settled = lineage_names(stored) | facts.removed_by(stored, stored)
    return tuple(one for one, its in facts.described(stored) if one.state != RETIRED or lineage_names(its) - settled)


def _texts(names: Names) -> set[str]:
    return {field_text(record, name) for record in names for name in names[record]}
