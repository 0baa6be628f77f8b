"""Test against the stored rows whether a declaration would misread them.

A description can be wrong: the first writer of an older table stores its own, and earlier releases write without one.
A field may also have no values. So a program is not refused if the rows prove it right.
"""

from __future__ import annotations

import base64
from collections.abc import Sequence
from typing import Any, Final

from pytikv.client.txn.access import Reader
from pytikv.model.description.misreads import Misread, other_codec
from pytikv.model.errors import RowError
from pytikv.model.records.framing import codec_of
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.model.storage.walk import read_batch

__all__ = ["MisreadRows"]

FIRST_ROWS = 1000
"""How many rows a request may read for a proof."""

_PAGE: Final = 256


class MisreadRows:
    """The rows of one declared table as evidence. Immutable."""

    def __init__(self, layout: Layout, stored: StoredRows[Any]) -> None:
        self._layout = layout
        self._stored = stored

    async def confirmed(self, reader: Reader, found: Sequence[Misread], *, reads_all: bool = False) -> Misread | None:
        """Return the first of some misreads that the rows do not disprove. A table without rows disproves all."""
        first = await read_batch(reader, self._layout.everything()[:1], None, _PAGE) if found else []
        for one in found if first else ():
            if one.is_codec and 2 * sum(self._fields([value]) is not None for _, value in first) > len(first):
                continue
            if not one.field or not await self._fit(reader, one, reads_all=reads_all):
                return one
        return None

    async def of_codec(self, reader: Reader, codec: str) -> Misread | None:
        """Return the misread of a table without a description, if its first rows name only other codecs."""
        first = (
            [] if self._layout.schema.is_text else await read_batch(reader, self._layout.everything()[:1], None, _PAGE)
        )
        named = sorted({name for _, value in first if (name := codec_of(value))})
        return other_codec(named[0], codec) if named and codec not in named else None

    async def _fit(self, reader: Reader, misread: Misread, *, reads_all: bool) -> bool:
        """Tell whether a field has no values, or a text that cannot be the bytes that the description states."""
        after, seen, has_values = None, 0, False
        while reads_all or seen <= FIRST_ROWS:
            size = _PAGE if reads_all else min(_PAGE, FIRST_ROWS + 1 - seen)
            found = await read_batch(reader, self._layout.ranges(None), after, size)
            rows = await self._stored.whole(reader.batch_get, [self._stored.at(*pair) for pair in found])
            texts = [text for row in rows for text in _texts((self._fields(row.values) or {}).get(misread.field))]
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


def _texts(value: Any) -> list[str]:
    """Return the texts in a value or a list, except empty ones, which are also empty bytes."""
    if isinstance(value, list):
        return [text for one in value for text in _texts(one)]
    return [value] if isinstance(value, str) and value else []


def _is_base64(text: str) -> bool:
    try:
        base64.b64decode(text, validate=True)
    except ValueError:
        return False
    return True
