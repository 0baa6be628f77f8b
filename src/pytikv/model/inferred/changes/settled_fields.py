"""What the migration of a strict client does to fields: it deletes the retired ones, and stores missing defaults.

It also stores the values that accepted code reads, so that a later release can remove that code.

It deletes only fields that its own program has removed (`description.lineage`) and that no other program uses. When it
has passed all rows, the catalog knows that no row lacks a field of the class (`description.facts`).
"""

from __future__ import annotations

import contextlib
import functools
import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import backend_of, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.description.matching import TOP, Matching
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError
from pytikv.model.inferred.catalog.descriptions import edit_row, run_repeatable
from pytikv.model.inferred.catalog.doubts import Doubt, coded_fields
from pytikv.model.inferred.description.evidence import records_within
from pytikv.model.inferred.description.facts import (
    RETIRED,
    Facts,
    KnownClass,
    lineage_names,
    lineage_names_of,
    stored_fields,
)
from pytikv.model.inferred.description.memory import Names
from pytikv.model.rows.pending import read_to_write
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.upgrades import library_of, plain_fields
from pytikv.model.upkeep.table_job import TableJob

logger: Final = logging.getLogger("pytikv")

_ANY_CHANGE: Final = Doubt([])


class SettledFields(TableJob):
    """Deletes and fills the fields for one migration. Several of its steps may run at once."""

    _began = 0
    _filling: frozenset[str] = frozenset()
    _storing: frozenset[str] = frozenset()
    _has_logged = False
    _last_retired: tuple[bytes | None, tuple[Names, list[str]]] | None = None
    _deleted: frozenset[str] = frozenset()

    async def begin(self, *, is_continued: bool) -> None:
        """Announce the fields that will be in every row, and wait until all writers know that they must report gaps."""
        comparisons = self._catalog.inferred.comparisons

        async def announce(txn: AsyncTransaction, row: CatalogRow) -> None:
            if (stored := await comparisons.stored(self._backend, row)) is None:
                return
            # An earlier version of pytikv leaves no trace when it writes with the described class.
            wanted = stored_fields(comparisons.declared) & stored_fields(stored)
            filling = wanted & row.facts.filling if is_continued else wanted - row.facts.filled(stored)
            if filling != row.facts.filling:
                row.facts = row.facts._replace(filling=filling, began=int(txn.start_ts))
                # With another class, such a version leaves a trace only if the class is not yet in `writers`.
                row.memory = row.memory._replace(writers=frozenset())
            storing = self._fields_to_store(row) & (row.facts.storing if is_continued else row.facts.unstored)
            row.facts = row.facts._replace(storing=storing)
            self._began, self._filling, self._storing = row.facts.began, row.facts.filling, storing

        await self._transitions.change(announce)
        if self._filling:
            await Leases.of(self._backend, self._catalog.key).outwait(self._backend)

    def _fields_to_store(self, row: CatalogRow) -> frozenset[str]:
        """Return the fields that the class's code may change in a read, so that the migration stores their values.

        That cannot be undone, so the result is empty unless the class is applied and its code is not in doubt.
        """
        admission, comparisons = self._catalog.inferred.admission, self._catalog.inferred.comparisons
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
        names, groups = await self._retired(backend)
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
        if any(self._is_due(row.values, {}) for row in await self._stored.whole(txn.batch_get, left)):
            await self._catalog.inferred.sharing.note_gaps(backend, self._filling)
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
            await self._catalog.duty(txn, is_upkeep=True)
            await self._rows.writer.update_rows(txn, [row.encoded_key for row in alike], {}, refreshed=fields)
        return {row.row_key for alike in due.values() for row in alike}

    def _changed_fields(self, values: Sequence[bytes], record: Any) -> frozenset[str]:
        return self._storing.intersection(
            one.field for one in self._rows.catalog.inferred.read_checks.changes(_ANY_CHANGE, values, record)
        )

    def _changes_again(self, record: Any) -> bool:
        """Tell whether a record would be read with other values once it is stored, as when code doubles a number."""
        value = self._rows.codec.encode(record)
        return bool(
            self._rows.catalog.inferred.read_checks.changes(_ANY_CHANGE, [value], self._rows.codec.decode([value]))
        )

    async def _note_unstored(self, backend: TxnBackend, fields: set[str]) -> None:
        def edit(row: CatalogRow) -> None:
            row.facts = row.facts.with_unstored(fields)

        await run_repeatable(backend, lambda txn: edit_row(txn, self._schema.place, edit))

    async def finish(self) -> None:
        """Store what the migration has shown about all rows."""

        async def end(txn: AsyncTransaction, row: CatalogRow) -> None:
            facts, stored = row.facts, await self._catalog.inferred.comparisons.stored(self._backend, row)
            if stored is not None and facts.began == self._began:
                facts = facts.after_filling(stored)
            is_applied = row.description == self._catalog.inferred.comparisons.digest
            if is_applied and (done := facts.storing & self._storing):
                facts = facts._replace(unstored=facts.unstored - done, storing=facts.storing - done)
            # Retired classes stay while the table has undeclared indexes, because writers borrow their types.
            if stored is not None and is_applied and self._schema.indexes.keys() >= row.index_states.keys():
                facts = facts._replace(classes=_remaining(facts, stored))
            row.facts = facts

        await self._transitions.change(end)

    async def retired_names(self) -> list[str]:
        """Return what the steps would delete now."""
        names, groups = await self._retired(self._backend)
        return [*sorted(f"{record}/{name}" for record in names for name in names[record]), *sorted(groups)]

    def _is_newer(self, row: StoredRow) -> bool:
        codec = self._rows.codec
        return not codec.is_plain and codec.version_of(row.values[0]) > codec.version

    async def _retired(self, backend: TxnBackend) -> tuple[Names, list[str]]:
        """Return the fields and groups that this program has removed, and that no program has used since `apply`."""
        view = await Leases.of(backend, self._catalog.key).read(backend)
        # Comparing the descriptions takes as long as a step, and the catalog row rarely changes.
        if self._last_retired is None or self._last_retired[0] != view.value:
            self._last_retired = view.value, await self._retired_in(backend, view.row)
        return self._last_retired[1]

    async def _retired_in(self, backend: TxnBackend, catalog: CatalogRow) -> tuple[Names, list[str]]:
        declared = self._catalog.inferred.comparisons.declared
        stored = await self._catalog.inferred.comparisons.stored(backend, catalog)
        if stored is None:
            return {}, []
        removed, in_use = catalog.memory.removed_names(stored, declared), _in_use(catalog, stored, declared)
        own = catalog.facts.removed_by(stored, declared)

        def may_go(record: str, name: str) -> bool:
            return name not in in_use.get(record, ()) and own >= lineage_names_of(declared, record, name)

        going = {record: frozenset(name for name in removed[record] if may_go(record, name)) for record in removed}
        names = {record: gone for record, gone in going.items() if gone}
        kept = sorted(name for record in removed for name in removed[record] - names.get(record, frozenset()))
        if kept and not self._has_logged:
            self._has_logged = True
            logger.warning(
                "migrate keeps the fields %s of table %r, because another program or an index may still use them. To "
                "delete them, stop that program, drop that index, and run pytikv table apply and migrate again. If "
                "they stay, and no other program uses the table, raise version and migrate without strict",
                *(", ".join(map(repr, kept)), self._schema.name),
            )
        others = self._declaration.duty(catalog).other_groups
        return names, [group for group in others if all(may_go(TOP, one) for one in catalog.rows["groups"][group])]

    def _log_deletion(self, what: str) -> None:
        if what not in self._deleted:
            self._deleted |= {what}
            logger.warning("migrate deletes %s of table %r, which its class has removed", what, self._schema.name)

    async def _delete_groups(self, txn: AsyncTransaction, rows: Sequence[StoredRow], groups: list[str]) -> set[bytes]:
        owners = {self._layout.group_key(row.encoded_key, group): row.row_key for row in rows for group in groups}
        stored = await read_to_write(txn, list(owners)) if owners else {}
        for group in groups:
            if any(self._layout.group_key(row.encoded_key, group) in stored for row in rows):
                self._log_deletion(f"the group {group!r}")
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
        declared = self._catalog.inferred.comparisons.declared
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
        for _, record, members in list(_records(self._catalog.inferred.comparisons.declared, fields)):
            for name in sorted(members.keys() & names.get(record, ())):
                self._log_deletion(f"the field {f'{record}.{name}' if record else name!r}")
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


def _in_use(catalog: CatalogRow, stored: Description, declared: Description) -> dict[str, set[str]]:
    """Return the described fields, and those of later writers, other services and live indexes, by their records."""
    found: dict[str, set[str]] = {}
    for record in Matching(stored, declared).records:
        names = found.setdefault(record.new_name, set())
        names.update(record.old_fields, catalog.memory.undescribed.get(record.old_name, ()))
    found[TOP].update(stored.renamed)
    for other in catalog.facts.other_services(stored):
        for record in Matching(other, declared).records:
            found.setdefault(record.new_name, set()).update(record.old_fields, () if record.path else other.renamed)
    for index in catalog.live():
        if index not in declared.indexes:
            form = catalog.forms.get(index, {})
            found[TOP].update(
                name for names in (*form.get("names", ()), *form.get("cover_names", ())) for name in names
            )
    return found
