"""Find the tables of the keyspaces that have traffic. This only reads.

A search costs a few requests for each table, and reads at most `discovery.MAX_OTHER_KEYS` keys of no table. It is
repeated for tables that appear later, but rarely enough to take only a hundredth of the time.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any, Final

from pytikv import AsyncRawClient, AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.codec import api, memcomparable
from pytikv.errors import TikvError
from pytikv.model.catalog.row import CatalogRow, marked_version
from pytikv.model.upkeep.discovery import stored_tables
from pytikv.model.upkeep.footprint import Place, footprint, place_of
from pytikv.tools.heat.atlas import Atlas, printable
from pytikv.tools.heat.parts import END, Part, table_parts
from pytikv.tools.heat.spans import Span
from pytikv.transfer.escape import escape

_SEARCH_S: Final = 30.0
_AGAIN_S: Final = 30.0
_PAUSE_FACTOR: Final = 100
"""A keyspace is searched again after so many times the duration of its search, and at least after `_AGAIN_S`."""
_AT_ONCE: Final = 8
"""The most keyspaces to search after one sample."""


class Namer:
    """Keeps `atlas` up to date. `keyspaces` has the ids by name, and is empty with API v1."""

    def __init__(self, url: str, keyspaces: Mapping[str, int]) -> None:
        self._url = url
        self._ids = keyspaces
        self._whole = {name: _whole(name, keyspace_id) for name, keyspace_id in self._ids.items()}
        self._keyspaces = Atlas(itertools.chain.from_iterable(self._whole.values()))
        self._found: dict[str, list[Part]] = {}
        self._next_at: dict[str, float] = {}
        self.atlas = self._make_atlas()
        self.problems: dict[str, str] = {}
        """By keyspace: why some of its tables may have no name."""

    def _make_atlas(self) -> Atlas:
        parts = itertools.chain.from_iterable((self._whole | self._found).values())
        return Atlas(parts, self._keyspaces if self._ids else None)

    async def look(self, busiest: Sequence[Span]) -> None:
        """Search the keyspaces of some spans that are due. New keyspaces come first, in the order of the spans."""
        touched = (part.keyspace for span in busiest for part in self._keyspaces.parts_in(span.start, span.end))
        names = dict.fromkeys(touched) if self._ids else [""]
        due = [name for name in names if time.monotonic() >= self._next_at.get(name, 0.0)]
        due.sort(key=lambda name: name in self._next_at)
        for name in due[:_AT_ONCE]:
            began = time.monotonic()
            self.problems.pop(name, None)
            try:
                async with asyncio.timeout(_SEARCH_S):
                    self._found[name] = await self._search(name, busiest)
            except (TikvError, TimeoutError, ValueError, TypeError, AttributeError) as error:
                # The last three come from a damaged catalog row, or borders that are not those of transactions.
                self.problems[name] = str(error) or f"the search took more than {_SEARCH_S:.0f} s"
            self.atlas = self._make_atlas()
            self._next_at[name] = began + max(_AGAIN_S, _PAUSE_FACTOR * (time.monotonic() - began))

    async def _search(self, name: str, busiest: Sequence[Span]) -> list[Part]:
        options: dict[str, Any] = {"keyspace": name} if name else {}
        codec = api.v2(self._ids[name], is_raw=False) if name else api.txn_v1()
        async with AsyncTransactionClient.connect(self._url, **options) as db:
            places, is_complete = await _places(db, _user_keys(codec, busiest))
            parts = await _parts(await db.snapshot(), places)
        if not is_complete:
            self.problems[name] = "the search ended after many keys of no table"
        found = [_with_borders(part, codec)._replace(keyspace=name) for part in parts]
        if name:
            async with AsyncRawClient.connect(self._url, **options) as raw:
                if await _first_key(raw.scan(limit=1, keys_only=True)) is not None:
                    found.append(self._whole[name][0])
        return found


def _whole(name: str, keyspace_id: int) -> list[Part]:
    raw, transactional = api.keyspace_ranges(keyspace_id)
    return [Part(*raw, "raw keys", keyspace=name), Part(*transactional, "transactional keys", keyspace=name)]


def _with_borders(part: Part, codec: api.KeyCodec) -> Part:
    start, end = codec.encode_range(part.start, b"" if part.end == END else part.end)
    return part._replace(start=codec.region_border(start), end=codec.region_border(end) or END)


def _user_keys(codec: api.KeyCodec, spans: Sequence[Span]) -> list[bytes]:
    """Return those borders of the spans that are keys of a keyspace."""
    keys = []
    for border in (border for span in spans for border in span.borders):
        with contextlib.suppress(ValueError):
            keys.append(codec.decode_key(memcomparable.decode(border)[0]))
    return keys


async def _places(db: AsyncTransactionClient, hints: Sequence[bytes]) -> tuple[set[Place], bool]:
    """Return the tables, and whether these are all. If the search ends early, `hints` are keys of further tables."""
    found, is_complete = await stored_tables(db)
    if not is_complete:
        for head in {place.head for place in map(place_of, hints) if place and not place.is_text}:
            found += (await stored_tables(db, head))[0]
    return {table.place for table in found}, is_complete


async def _parts(snapshot: AsyncSnapshot, places: set[Place]) -> list[Part]:
    """Return the parts of the tables, and one for each range between them that has keys."""
    catalogs = await snapshot.batch_get([place.catalog_key for place in places])
    parts: list[Part] = []
    taken = [(END, END)]
    counts = Counter(place.name for place in places)
    for place in places:
        catalog = catalogs.get(place.catalog_key)
        row, keys = CatalogRow.decode(catalog), footprint(place, catalog)
        indexes = [name for name in row.indexes if not marked_version(name)]
        own = table_parts(place, indexes, int(row.rows.get("shards", 0)), has_groups=bool(row.rows.get("groups")))
        shown = place.name if counts[place.name] == 1 else printable(escape(place.prefix), 24) + place.name
        parts += [part._replace(name=shown) for part in own]
        taken += [*keys.data, *keys.notes, *keys.sequences, (place.catalog_key, place.catalog_key + b"\0")]
    position = b""
    for start, end in sorted(taken):
        if position < start:
            first = await _first_key(snapshot.scan(position, None if start == END else start, limit=1, keys_only=True))
            if first is not None:
                parts.append(Part(position, start, "other keys", f"such as {printable(escape(first), 24)}"))
        position = max(position, end)
    return parts


async def _first_key(pairs: AsyncIterator[tuple[bytes, bytes]]) -> bytes | None:
    keys = [key async for key, _ in pairs]
    return keys[0] if keys else None
