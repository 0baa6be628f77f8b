"""Finds the tables that a range has without the sequence of their ids. By default, a sequence has no prefix."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from pytikv.backup.errors import BackupDamaged
from pytikv.backup.plan.table_search import Scan, label, point, spans_of
from pytikv.backup.spans import Span
from pytikv.model.schema.footprint import Place, footprint, place_of, sequence_key, sequence_name

_EVERYTHING: Final = (Span("txn", b"", b""),)
_UNPREFIXED: Final = spans_of(footprint(Place("any", b"", is_text=False), None).sequences)[0]


def lost_sequences(
    scan: Scan, catalogs: Iterable[bytes], taken: Sequence[Span], held: Sequence[Span] = _EVERYTHING
) -> list[str]:
    """Return a warning for each sequence that is not in `taken`, although a table that uses it is.

    `catalogs` are the keys of the tables' catalog rows, and `scan` knows only the keys in `held`.
    """
    if not _UNPREFIXED.without(taken):
        return []
    users: dict[str, list[Place]] = {}
    for place in filter(None, map(place_of, catalogs)):
        with contextlib.suppress(BackupDamaged):
            if _has(taken, place.catalog_key) and (name := _outside_sequence(scan, place, taken)):
                users.setdefault(name, []).append(place)
    return list(_warnings(scan, users, held))


def _has(spans: Sequence[Span], key: bytes) -> bool:
    return any(map(point(key).overlaps, spans))


def _get(scan: Scan, key: bytes) -> bytes | None:
    return dict(scan(point(key))).get(key)


def _outside_sequence(scan: Scan, place: Place, taken: Sequence[Span]) -> str | None:
    """Return the name of a table's sequence, unless `taken` has it. The description does not tell its prefix."""
    value = _get(scan, place.description_key)
    name = None if value is None else sequence_name(place, value)
    if name is None or _has(taken, sequence_key(name, b"")):
        return None
    own = sequence_key(name, place.prefix)
    return None if _has(taken, own) and _get(scan, own) is not None else name


def _warnings(scan: Scan, users: dict[str, list[Place]], held: Sequence[Span]) -> Iterator[str]:
    for name, places in users.items():
        key = sequence_key(name, b"")
        with contextlib.suppress(BackupDamaged):
            if _has(held, key) and _get(scan, key) is None:
                continue
        more = f" and {len(places) - 1:,} more" if len(places) > 1 else ""
        yield (
            f"the range has table {label(places[0])}{more} without the sequence {name!r}, so another store would give "
            "out the same ids again: there, move the sequence past the largest id with `advance`"
        )
