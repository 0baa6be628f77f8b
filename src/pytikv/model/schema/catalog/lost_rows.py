"""Recognize a new table that has rows but no catalog row.

If a test suite deletes all keys, another process may write rows until its lease ends, and stores no catalog row for
them. Its own later writes restore that row (`Leases.wiped_row`). Other processes have only the rows, so they compare
these with the index entries. Neither the deletion nor an ordinary write pays for this.
"""

import contextlib
from typing import Final

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.schema.catalog.links import UNDATED
from pytikv.model.schema.catalog.row import READY, CatalogRow
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.layout import Entry
from pytikv.model.storage.stored_rows import StoredRows

_MAX_ROWS: Final = 10_000
"""A larger table is not compared, because every query would read all of it."""


async def rebuilt_row(reader: Reader, declaration: Declaration) -> CatalogRow | None:
    """Return a catalog row for a table that has lost its own, if all declared indexes are complete.

    Its links are unchecked. Return None for an empty table, and for text keys, which need no catalog row.
    """
    if declaration.schema.is_text:
        return None
    # The rows may have another key than the declared one.
    with contextlib.suppress(ValueError):
        if await _has_complete_indexes(reader, declaration):
            row = CatalogRow({}, {})
            declaration.note(row)
            row.indexes = dict.fromkeys(declaration.forms, READY)
            row.links = [link._replace(known=UNDATED) for link in declaration.parents]
            return row
    return None


async def _has_complete_indexes(reader: Reader, declaration: Declaration) -> bool:
    """Return True if the table has a few rows, and its indexes have exactly the entries of these rows."""
    layout = declaration.layout
    stored = StoredRows(layout, declaration.records, declaration.codec, None)
    rows, _, *indexes = layout.everything()
    if not 0 < len([key async for key, _ in reader.scan(*rows, limit=_MAX_ROWS + 1, keys_only=True)]) <= _MAX_ROWS:
        return False
    expected: list[Entry] = []
    async for key, value in reader.scan(*rows):
        (held,) = await stored.held(reader.batch_get, layout, [stored.at(key, value)])
        if held.is_guess:
            return False
        expected += held.entries
    found = [pair for span in indexes async for pair in reader.scan(*span, limit=len(expected) + 1)]
    return sorted(found) == sorted((entry.key, entry.value) for entry in expected)
