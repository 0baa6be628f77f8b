"""Test against the stored rows whether a declaration would misread them.

A description can be wrong: the first writer of an older table stores its own, and earlier releases write without one.
A field may also have no values. So a program is not refused if the rows prove it right.
"""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Iterator, Sequence
from typing import Any, Final

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.errors import RowError
from pytikv.model.inferred.description.misreads import Misread, other_codec
from pytikv.model.records.framing import codec_of
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRow, StoredRows
from pytikv.model.storage.walk import read_batch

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
