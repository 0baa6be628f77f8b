"""Finds tables and their sequences in a backup or a database, by scanning keys and without the record classes."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.spans import Span, any_overlap
from pytikv.client.pages import Pair
from pytikv.errors import format_key
from pytikv.model.upkeep.discovery import MAX_OTHER_KEYS
from pytikv.model.upkeep.footprint import (
    ROWS,
    TEXT_CATALOGS,
    Footprint,
    TableLocation,
    Walk,
    footprint,
    is_catalog,
    is_row,
    place_of_catalog,
    places_of,
    sequence_key,
    sequence_name,
)

Scan = Callable[[Span], Iterator[Pair]]
"""A function that iterates over the pairs of a span, in a backup or in a database."""


def spans_of(ranges: Iterable[tuple[bytes, bytes]]) -> list[Span]:
    """Convert `(start, end)` key ranges to transactional spans."""
    return [Span("txn", *each) for each in ranges]


def point(key: bytes) -> Span:
    """Return the span of one transactional key."""
    return Span("txn", key, key + b"\0")


def data_spans(table: Footprint) -> list[Span]:
    """Return the spans of a table's rows, index entries and catalog row."""
    return [*spans_of(table.data), point(table.place.catalog_key)]


def label(place: TableLocation) -> str:
    """Return a table's name, with its key prefix if it has one, for use in a message."""
    return f"{place.name!r}" + (f" with the prefix {format_key(place.prefix)}" if place.prefix else "")


def _get(scan: Scan, key: bytes) -> bytes | None:
    return dict(scan(point(key))).get(key)


def table_at(scan: Scan, place: TableLocation) -> Footprint | None:
    """Return the key ranges of the table at a table location, or None if no such table exists.

    A table exists if it has a catalog row. Unless it has text keys, a data row suffices too.
    """
    catalog = _get(scan, place.catalog_key)
    if is_catalog(catalog):
        return footprint(place, catalog)
    # The first release wrote no catalog row for a table without indexes.
    first = None if place.is_text else next(scan(Span("txn", place.rows_head, place.group_range[0])), None)
    if first is not None and place in places_of(first[0]) and is_row(place, *first):
        return footprint(place, None)
    return None


def text_tables(scan: Scan, prefix: bytes) -> Iterator[Footprint]:
    """Iterate over the tables that have text keys and this prefix."""
    head = prefix + TEXT_CATALOGS
    for key, value in scan(Span("txn", head, head + b"\xff")):
        if is_catalog(value) and (place := place_of_catalog(key)) is not None:
            yield footprint(place, value)


def all_tables(
    scan: Scan, within: Span | None = None, on_limit: Callable[[int], None] | None = None
) -> Iterator[Footprint]:
    """Yield every table in the span `within`, scanning keys but skipping the data of each table that is found.

    With `on_limit`, the search ends after `MAX_OTHER_KEYS` keys that belong to no table, and calls `on_limit` with that
    number.
    """
    rest: list[Span] = [within or Span("txn", b"", b"")]
    walk = Walk()
    while rest:
        span = rest.pop()
        for key, _ in scan(span):
            if table := next(filter(None, (table_at(scan, place) for place in walk.visit(key))), None):
                walk.found(table.place)
                yield table
                known = [Span("txn", b"", key + b"\0"), *data_spans(table), *spans_of(table.notes)]
                rest = [part for each in [*rest, span] for part in reversed(each.without(known))]
                break
            if on_limit is not None and walk.other_keys > MAX_OTHER_KEYS:
                on_limit(MAX_OTHER_KEYS)
                return


def _tables_around(scan: Scan, spans: Sequence[Span], catalogs: Iterable[bytes] = ()) -> list[Footprint]:
    """Return the tables that may straddle a bound of `spans`, and the tables whose catalog keys are in `catalogs`."""
    bounds = {key for span in spans if span.kind == "txn" for key in (span.start, span.end) if key}
    evident = {place for key in bounds for place in (places_of(key) or places_of(key[:-1]))[:1]}
    evident.update(filter(None, map(place_of_catalog, catalogs)))
    # A key between two keys of a table begins with the table's prefix.
    prefixes = sorted({key[:size] for key in bounds for size in range(len(key) + 1)})
    possible = {place for prefix in prefixes for place in places_of(prefix + ROWS)}
    for prefix in prefixes:
        with contextlib.suppress(BackupDamaged):
            possible.update(table.place for table in text_tables(scan, prefix))
    found = []
    for place in sorted(evident | possible):
        try:
            table = table_at(scan, place)
        except BackupDamaged:
            table = footprint(place, None) if place in evident else None
        if table is not None:
            found.append(table)
    return found


def describes_a_table(scan: Scan, key: bytes) -> bool:
    """Return True if `key` is metadata of a table, such as its catalog row or its stored description."""
    tables = _tables_around(scan, [point(key)])
    return any(key == table.place.catalog_key or _has(spans_of(table.notes), key) for table in tables)


def refuse_cut_tables(scan: Scan, spans: Sequence[Span], advice: str) -> None:
    """Raise BackupError if `spans` include only part of a table, so that its rows and indexes would disagree."""
    for table in _tables_around(scan, spans):
        # Without a catalog row, a table with text keys assumes that its indexes are complete. Others assume none exist.
        telling = spans_of(table.data) if table.place.is_text else [point(table.place.catalog_key)]
        has_indexes = len(table.data) > 1 or not table.place.is_text
        is_touched = any_overlap(telling, spans)
        left_out = (rest for each in spans_of(table.data) for rest in each.without(spans))
        if table.catalog and has_indexes and is_touched and any(_may_have_pairs(scan, rest) for rest in left_out):
            raise BackupError(
                f"the range has only a part of table {label(table.place)}, so its rows and indexes would not agree: "
                + advice.format(name=table.place.name)
            )


def _may_have_pairs(scan: Scan, span: Span) -> bool:
    try:
        return next(scan(span), None) is not None
    except BackupDamaged:
        return True


def tables_in(scan: Scan, spans: Sequence[Span], catalogs: Iterable[bytes]) -> list[TableLocation]:
    """Return the locations of the tables with keys in `spans`, which may be unreadable in a damaged backup.

    They are found through the catalog keys in `catalogs`, and through the keys around `spans`.
    """
    tables = _tables_around(scan, spans, catalogs)
    return sorted({one.place for one in tables if any_overlap(data_spans(one), spans)})


# --- sequences --------------------------------------------------------------------------------------------------------

_EVERYTHING: Final = (Span("txn", b"", b""),)
_UNPREFIXED: Final = spans_of(footprint(TableLocation("any", b"", is_text=False), None).sequences)[0]


def lost_sequences(
    scan: Scan, catalogs: Iterable[bytes], taken: Sequence[Span], held: Sequence[Span] = _EVERYTHING
) -> list[str]:
    """Return a warning for each sequence outside the spans `taken` that is used by a table inside them.

    `catalogs` are the keys of the tables' catalog rows, and `scan` can read only the spans `held`. Sequences have no
    key prefix by default, which is why a prefix range can miss them.
    """
    if not _UNPREFIXED.without(taken):
        return []
    users: dict[str, list[TableLocation]] = {}
    for place in filter(None, map(place_of_catalog, catalogs)):
        with contextlib.suppress(BackupDamaged):
            if _has(taken, place.catalog_key) and (name := _outside_sequence(scan, place, taken)):
                users.setdefault(name, []).append(place)
    return list(_warnings(scan, users, held))


def _has(spans: Sequence[Span], key: bytes) -> bool:
    return any(map(point(key).overlaps, spans))


def _outside_sequence(scan: Scan, place: TableLocation, taken: Sequence[Span]) -> str | None:
    """Return the name of the table's sequence if it is outside `taken`. Its prefix is not stored, so both are tried."""
    name = sequence_name(place, _get(scan, place.description_key), _get(scan, place.schema_key))
    if name is None or _has(taken, sequence_key(name, b"")):
        return None
    own = sequence_key(name, place.prefix)
    if _has(taken, own) and _get(scan, own) is not None:
        return None
    return name


def _warnings(scan: Scan, users: dict[str, list[TableLocation]], held: Sequence[Span]) -> Iterator[str]:
    for name, places in users.items():
        key = sequence_key(name, b"")
        with contextlib.suppress(BackupDamaged):
            if _has(held, key) and _get(scan, key) is None:
                continue
        more = f" and {len(places) - 1:,} more" if len(places) > 1 else ""
        yield (
            f"the range has table {label(places[0])}{more} without the sequence {name!r}, so the target database would "
            "give out the same ids again: in the target, move the sequence past the largest id with `advance`"
        )
