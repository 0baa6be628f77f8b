"""Compare a declaration with the stored description, before a program reads or writes.

The catalog row has the digest of the stored description. What was found out is kept by that digest, so a program reads
the description only when another release has changed it.

Only `apply` replaces a description, unless it is of no use: it belongs to an empty table that was declared otherwise,
or the rows disprove it. Any other writer only adds to the table's `memory` and `facts`.
"""

from __future__ import annotations

import base64
import contextlib
import copy
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from pytikv._support.properties import cached_property
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.leases import View
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.stored_description import read_stored
from pytikv.model.catalog.transitions import is_empty, is_managed
from pytikv.model.description.stored_form import Stored, digest_of
from pytikv.model.description.value import Description
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.inferred.catalog.descriptions import edit_row, note_writer, run_repeatable, write_description
from pytikv.model.inferred.description.facts import Facts
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.misreads import Misread, misreads, other_codec
from pytikv.model.inferred.description.verdicts import finished_renames
from pytikv.model.records.framing import codec_of
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRow, StoredRows
from pytikv.model.storage.walk import read_batch


class Comparisons:
    """What one declaration knows about stored descriptions. Threads and tasks may share it."""

    def __init__(self, layout: Layout, stored: StoredRows[Any], describe: Callable[[], Description]) -> None:
        self._describe = describe
        self._layout = layout
        self.rows = MisreadRows(layout, stored)
        self._stored: dict[str, Description | None] = {"": None}
        self._misreads: dict[tuple[str, frozenset[int], str], list[Misread]] = {}
        self._confirmed: tuple[View | None, Misread | None] = (None, None)
        """The last view for which the rows were asked, and their answer."""
        self._settled: dict[bool, bytes | None] = {}
        """The last value of the catalog row for which `settle` had nothing to do, by its `is_admitted`."""

    @cached_property
    def declared(self) -> Description:
        """The description of the declaration. It is made when it is first needed, to keep imports quick."""
        return self._describe()

    @cached_property
    def digest(self) -> str:
        """The digest of `declared`."""
        return digest_of(self.declared)

    async def misread(self, backend: TxnBackend, view: View) -> Misread | None:
        """Return why the declaration would misread the rows of the table that a view describes, or None."""
        if not (found := await self._possible(backend, view.row)):
            return None
        last = self._confirmed
        if last[0] is not view:
            last = self._confirmed = (view, await self.rows.confirmed(snapshot_at(backend, None), found))
        return last[1]

    async def _possible(self, backend: TxnBackend, row: CatalogRow) -> list[Misread]:
        """Return how the declaration would misread rows that have the description of a catalog row."""
        known = (row.description, Memory.of(row).upgrades, repr(Memory.of(row).members))
        if known in self._misreads:
            return self._misreads[known]
        stored = await self.stored(backend, row)
        found: list[Misread] = []
        if stored is not None and stored is not self.declared:
            found = misreads(stored, self.declared, Memory.of(row))
        if row.description in self._stored:
            self._misreads[known] = found
        return found

    async def stored(self, backend: TxnBackend, row: CatalogRow) -> Description | None:
        """Return the description of a catalog row, or a newer one. None: there is none that can be decoded."""
        digest = row.description
        if digest in self._stored:
            return self._stored[digest]
        declared = self.declared
        if digest == self.digest:
            return self._stored.setdefault(digest, declared)
        try:
            stored = await read_stored(snapshot_at(backend, None), declared.place)
        except SchemaError:
            stored = None  # programs do not depend on the description, and `plan` reports the damage
        found = None if stored is None else stored.description
        # The description may have been replaced since the catalog row was read.
        if stored is None or stored.digest == digest:
            self._stored[digest] = found
        return found

    async def refuse_old_names(self, backend: TxnBackend, row: CatalogRow) -> None:
        """Raise SchemaError if the class has a field under a name that other programs no longer write."""
        declared = self.declared
        names = {field.stored_name for field in declared.fields.values()}
        stored = None if names.isdisjoint(row.renamed) else await self.stored(backend, row)
        finished = {} if stored is None else finished_renames(stored, Facts.of(row), row.renamed)
        for old, new in finished.items():
            if old in names and new not in names and new not in declared.renamed:
                raise _old_name(declared.name, old, new)

    def is_settled(self, view: View, *, is_admitted: bool) -> bool:
        """Tell whether `settle` is known to have nothing to do."""
        return view.value is not None and view.value == self._settled.get(is_admitted)

    async def settle(self, backend: TxnBackend, view: View, *, is_admitted: bool) -> bool:
        """Before a write, store the description or note the writer, if that is due. Return whether it was."""
        if self.is_settled(view, is_admitted=is_admitted) or await self._is_noted(backend, view.row, is_admitted):
            self._settled[is_admitted] = view.value
            return False
        self._settled[is_admitted] = await run_repeatable(backend, lambda txn: self._offer(txn, is_admitted))
        return True

    async def _is_noted(self, backend: TxnBackend, row: CatalogRow, is_admitted: bool) -> bool:
        stored, declared = await self.stored(backend, row), self.declared
        if stored is declared:
            return True
        if stored is None or _is_other_table(stored, declared) or await self._possible(backend, row):
            return False
        noted = copy.copy(row)
        note_writer(noted, stored, declared, is_admitted=is_admitted)
        return noted == row

    async def _offer(self, txn: AsyncTransaction, is_admitted: bool) -> bytes | None:
        """Store the description or note the writer, and return the value of the catalog row."""
        declared = self.declared
        if await is_managed(txn, declared.place):
            return await txn.get(self._layout.catalog_key)
        try:
            stored = await read_stored(txn, declared.place)
        except SchemaError:
            return await txn.get(self._layout.catalog_key)
        if stored is None and (misread := await self.rows.of_codec(txn, declared.codec)):
            raise SchemaError(misread.text(declared.name))
        if stored is not None and await self._stays(txn, stored):

            def note(row: CatalogRow) -> None:
                # The digest may be missing, because the first releases drop it when they write the catalog row.
                row.description = stored.digest
                Facts.of(row).with_earlier(stored).store_in(row)
                note_writer(row, stored.description, declared, is_admitted=is_admitted)

            await edit_row(txn, declared.place, note)
        else:
            await write_description(txn, declared, stored)
        return await txn.get(self._layout.catalog_key)

    async def _stays(self, txn: AsyncTransaction, stored: Stored) -> bool:
        old, declared = stored.description, self.declared
        row = CatalogRow.decode(await txn.get(self._layout.catalog_key))
        found = misreads(old, declared, Memory.of(row))
        # That an upgrade converts a field does not make the description of the release before wrong.
        if found := [one for one in found if one.moved is None]:
            return await self.rows.confirmed(txn, found) is not None
        return not _is_other_table(old, declared) or not await is_empty(txn, self._layout.everything())


def _old_name(table: str, old: str, new: str) -> SchemaError:
    return SchemaError(
        f"the field {old!r} of table {table!r} was renamed to {new!r}, and rows are written without the old name by "
        f"now, so this class cannot use the table: rename the field to {new!r}"
    )


def _is_other_table(stored: Description, declared: Description) -> bool:
    """Tell whether two descriptions differ in how rows are found or encoded, as if only the name were the same."""
    key = [(declared.renamed.get(part.field, part.field), part.is_descending) for part in stored.key]
    return (key, stored.shards, stored.codec) != (list(declared.key), declared.shards, declared.codec)


# --- misread rows -----------------------------------------------------------------------------------------------------
# Test against the stored rows whether a declaration would misread them.
#
# A description can be wrong: the first writer of an older table stores its own, and earlier releases write without one.
# A field may also have no values. So a program is not refused if the rows prove it right.

FIRST_ROWS = 1000
"""How many rows a request may read for a proof."""

_PAGE: Final = 256


class MisreadRows:
    """The rows of one declared table as evidence. Immutable."""

    def __init__(self, layout: Layout, stored: StoredRows[Any]) -> None:
        self._layout = layout
        self._stored = stored

    async def confirmed(self, reader: Reader, found: Sequence[Misread], *, limit: float = 0) -> Misread | None:
        """Return the first of some misreads that the rows do not disprove. A table without rows disproves all.

        A proof may read `limit` rows, if that is more than `FIRST_ROWS`.
        """
        first = await read_batch(reader, self._layout.everything()[:1], None, _PAGE) if found else []
        for one in found if first else ():
            if one.is_codec:
                is_disproved = 2 * sum(self._fields([value]) is not None for _, value in first) > len(first)
            elif one.moved is not None:
                rows = await self._stored.whole(reader.batch_get, [self._stored.at(*pair) for pair in first])
                is_disproved = self._is_converted(rows, one)
            else:
                is_disproved = bool(one.path) and await self._fit(reader, one, max(limit, FIRST_ROWS))
            if not is_disproved:
                return one
        return None

    def _is_converted(self, rows: Sequence[StoredRow], misread: Misread) -> bool:
        """Tell whether the upgrades change a field in some row, or no row has a value in it that has moved."""
        is_needed = False
        for row in rows:
            if not self._stored.is_old(row.values[0]):
                continue
            # Whoever reads a row that cannot be upgraded gets the error.
            with contextlib.suppress(RowError):
                both = (row.values, self._stored.upgraded(row.values))
                before, after = (list(_values_at(self._stored.untyped(one), misread.path)) for one in both)
                if before != after:
                    return True
                is_needed = is_needed or any(not misread.moved or one in misread.moved for one in before)
        return not is_needed

    async def of_codec(self, reader: Reader, codec: str) -> Misread | None:
        """Return the misread of a table without a description, if its first rows name only other codecs."""
        if self._layout.schema.is_text:
            return None
        first = await read_batch(reader, self._layout.everything()[:1], None, _PAGE)
        named = sorted({name for _, value in first if (name := codec_of(value))})
        return other_codec(named[0], codec) if named and codec not in named else None

    async def _fit(self, reader: Reader, misread: Misread, limit: float) -> bool:
        """Tell whether a field has no values, or a text that cannot be the bytes that the description states."""
        after, seen, has_values = None, 0, False
        while seen <= limit:
            size = int(min(_PAGE, limit + 1 - seen))
            found = await read_batch(reader, self._layout.ranges(None), after, size)
            rows = await self._stored.whole(reader.batch_get, [self._stored.at(*pair) for pair in found])
            values = [one for row in rows for one in _values_at(self._fields(row.values) or {}, misread.path)]
            # An empty text is also empty bytes.
            texts = [one for one in values if isinstance(one, str) and one]
            if texts and not misread.is_described_as_bytes:
                return False
            if not all(map(_is_base64, texts)):
                return True
            has_values = has_values or bool(texts)
            if len(found) < size:
                return not has_values
            after, seen = found[-1][0], seen + size
        return False

    def _fields(self, values: Sequence[bytes]) -> dict[str, Any] | None:
        try:
            return self._stored.untyped(values)
        except RowError:
            return None


def _values_at(row: dict[str, Any], path: Sequence[str]) -> Iterator[Any]:
    """Yield the single values that a row has in a field, through lists and maps."""
    return _values_below(row.get(path[0]), path[1:])


def _values_below(value: Any, path: Sequence[str]) -> Iterator[Any]:
    if isinstance(value, dict) and path and path[0] in value:
        yield from _values_below(value[path[0]], path[1:])
    elif isinstance(value, (dict, list)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from _values_below(part, path)
    elif value is not None and not path:
        yield value


def _is_base64(text: str) -> bool:
    try:
        base64.b64decode(text, validate=True)
    except ValueError:
        return False
    return True
