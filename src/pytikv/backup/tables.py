"""Finds tables in a backup or a store, and turns their names into the ranges to restore."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import combinations, islice
from typing import Final, NamedTuple

from pytikv.backup.errors import BackupDamaged, BackupError
from pytikv.backup.reader import BLOCK_PAIRS
from pytikv.backup.routes import Route, Source
from pytikv.backup.spans import Span, joined
from pytikv.backup.stores import Store, patiently
from pytikv.backup.writer import Writer
from pytikv.client.pages import Pair
from pytikv.client.txn.blocking import Transaction
from pytikv.errors import InvalidArgument, WrongType, format_key
from pytikv.model.catalog import leases
from pytikv.model.schema.discovery import MAX_OTHER_KEYS
from pytikv.model.schema.footprint import (
    ROWS,
    TEXT_CATALOGS,
    Footprint,
    Place,
    footprint,
    is_catalog,
    later_sequence,
    place_of,
    renamed,
)

Scan = Callable[[Span], Iterator[Pair]]
"""Iterates over the pairs of a span in a backup or a store."""

_MAX_PREFIX_BYTES: Final = 128
_MAX_CATALOGS: Final = 10_000
_NAMES_SHOWN: Final = 20


def _spans(ranges: Iterable[tuple[bytes, bytes]]) -> list[Span]:
    return [Span("txn", *each) for each in ranges]


def _point(key: bytes) -> Span:
    return Span("txn", key, key + b"\0")


def _essentials(table: Footprint) -> list[Span]:
    return [*_spans(table.data), _point(table.place.catalog_key)]


def _label(place: Place) -> str:
    return f"{place.name!r}" + (f" with the prefix {format_key(place.prefix)}" if place.prefix else "")


# --- finding tables ---------------------------------------------------------------------------------------------------


def _table_at(scan: Scan, place: Place) -> Footprint | None:
    """Return the table at a place, if there is its catalog row or, without text keys, one of its rows."""
    _, catalog = next(scan(_point(place.catalog_key)), (None, None))
    if is_catalog(catalog):
        return footprint(place, catalog)
    # The first release wrote no catalog row for a table without indexes.
    table = footprint(place, None)
    first = None if place.is_text else next(scan(Span("txn", *table.data[0])), None)
    return table if first is not None and place_of(first[0]) == place else None


def _text_tables(scan: Scan, prefix: bytes) -> Iterator[Footprint]:
    """Iterate over the tables that have text keys and this prefix."""
    head = prefix + TEXT_CATALOGS
    for key, value in islice(scan(Span("txn", head, head + b"\xff")), _MAX_CATALOGS):
        if is_catalog(value) and (place := place_of(key)) is not None:
            yield footprint(place, value)


def _all_tables(scan: Scan) -> Iterator[Footprint]:
    """Walk over the keys and jump over each table. The search ends after many keys that belong to no table."""
    rest: list[Span] = [Span("txn", b"", b"")]
    others, refuted = 0, None
    while rest:
        span = rest.pop()
        for key, _ in scan(span):
            if (place := place_of(key)) is not None and place != refuted:
                if (table := _table_at(scan, place)) is not None:
                    yield table
                    known = [Span("txn", b"", key + b"\0"), *_essentials(table), *_spans(table.notes)]
                    rest = [part for each in [*rest, span] for part in reversed(each.without(known))]
                    break
                refuted = place
            if (others := others + 1) > MAX_OTHER_KEYS:
                return


def _tables_around(scan: Scan, spans: Sequence[Span], catalogs: Iterable[bytes] = ()) -> list[Footprint]:
    """Return the tables that may have keys on both sides of a bound of `spans`, and those of some catalog keys."""
    bounds = {key for span in spans if span.kind == "txn" for key in (span.start, span.end) if key}
    evident = {place_of(key) or place_of(key[:-1]) for key in bounds} | set(map(place_of, catalogs))
    # A key between two keys of a table begins with the table's prefix.
    prefixes = sorted({key[:size] for key in bounds for size in range(min(len(key), _MAX_PREFIX_BYTES) + 1)})
    possible = {place_of(prefix + ROWS) for prefix in prefixes}
    for prefix in prefixes:
        with contextlib.suppress(BackupDamaged):
            possible.update(table.place for table in _text_tables(scan, prefix))
    found = []
    for place in sorted(filter(None, evident | possible)):
        try:
            table = _table_at(scan, place)
        except BackupDamaged:
            table = footprint(place, None) if place in evident else None
        if table is not None:
            found.append(table)
    return found


def refuse_cut_tables(scan: Scan, spans: Sequence[Span], advice: str) -> None:
    """Raise BackupError if `spans` have such a part of a table that its queries would give wrong results."""
    for table in _tables_around(scan, spans):
        # Without its catalog row, a table with text keys takes its indexes for complete, and any other for missing.
        telling = _spans(table.data) if table.place.is_text else [_point(table.place.catalog_key)]
        has_indexes = len(table.data) > 1 or not table.place.is_text
        is_touched = any(each.overlaps(span) for each in telling for span in spans)
        left_out = (rest for each in _spans(table.data) for rest in each.without(spans))
        if table.catalog and has_indexes and is_touched and any(_may_have_pairs(scan, rest) for rest in left_out):
            raise BackupError(
                f"the range has only a part of table {_label(table.place)}, so its rows and indexes would not agree: "
                + advice.format(name=table.place.name)
            )


def _may_have_pairs(scan: Scan, span: Span) -> bool:
    try:
        return next(scan(span), None) is not None
    except BackupDamaged:
        return True


def tables_in(scan: Scan, spans: Sequence[Span], catalogs: Iterable[bytes]) -> list[str]:
    """Return the names of the tables that have keys in `spans`, as far as `catalogs` and the keys outside show."""
    tables = _tables_around(scan, spans, catalogs)
    return sorted({one.place.name for one in tables for own in _essentials(one) if any(map(own.overlaps, spans))})


# --- restoring tables -------------------------------------------------------------------------------------------------


class Move(NamedTuple):
    """A table in the backup, and as it will be in the store."""

    saved: Footprint
    restored: Footprint

    @property
    def routes(self) -> list[Route]:
        """The ranges to restore, without the catalog row."""
        if self.restored is self.saved:
            return [Route(span) for span in _spans([*self.saved.data, *self.saved.notes])]
        return [Route(Span("txn", *self.saved.data[0]), self.saved.place.head, self.restored.place.head)]


def new_names(tables: Sequence[str] | None, rename: Mapping[str, str] | None) -> dict[str, str]:
    """Return the name that each table gets. Raises WrongType and InvalidArgument."""
    if tables is not None and (not isinstance(tables, (list, tuple)) or not all(isinstance(t, str) for t in tables)):
        raise WrongType(f"tables must be a list of names, such as ['user'], not {tables!r}")
    if rename is not None and (not isinstance(rename, Mapping) or not all(isinstance(n, str) for n in rename.values())):
        raise WrongType(f"rename must map names to new names, not {rename!r}")
    if tables is not None and not tables:
        raise InvalidArgument("tables is empty: name a table, or leave the argument out to restore everything")
    names = {name: name for name in tables or ()}
    for name in rename or ():
        if name not in names:
            raise InvalidArgument(f"rename has {name!r}, which is not among the tables to restore: add it to tables")
    return names | dict(rename or {})


def _refuse_shared_indexes(store: Store, place: Place, ranges: Sequence[tuple[bytes, bytes]]) -> None:
    """Text keys of entries do not name their table, so two programs may have given their indexes the same keys."""
    for other in _text_tables(store.scan, place.prefix):
        if other.place != place and any(mine.overlaps(own) for mine in _spans(ranges) for own in _spans(other.data)):
            raise BackupError(
                f"an index of table {place.name!r} has the same text keys as one of table {other.place.name!r} in "
                f"{store}: restore it under a new name with --as"
            )


class Tables:
    """The tables that a restore brings back. Raises BackupError and InvalidArgument."""

    def __init__(self, source: Source, names: Mapping[str, str], prefix: bytes | None) -> None:
        self._scan = source.scan_sound
        self._listed = [place for place in map(place_of, source.archive.catalogs) if place is not None]
        self.moves: list[Move] = []
        for name, new in sorted(names.items()):
            table = self._find(name, prefix)
            if any(span.without(source.archive.plan.spans) for span in _essentials(table)):
                raise BackupError(f"the backup has only a part of table {name!r}: use a backup of the whole keyspace")
            self.moves.append(Move(table, table if new == name else renamed(table, new)))
        for one, other in combinations([move.restored for move in self.moves], 2):
            if any(mine.overlaps(theirs) for mine in _essentials(one) for theirs in _essentials(other)):
                raise InvalidArgument(
                    f"the tables {one.place.name!r} and {other.place.name!r} would have the same keys"
                )

    def _find(self, name: str, prefix: bytes | None) -> Footprint:
        if name.isascii() and (table := self._at_prefix(name, prefix or b"")) is not None:
            return table
        places = self._listed or [table.place for table in _all_tables(self._scan)]
        fitting = [place for place in places if place.name == name and prefix in (None, place.prefix)]
        if len(fitting) == 1:
            # The catalog row may be in a damaged part that is skipped.
            return _table_at(self._scan, fitting[0]) or footprint(fitting[0], None)
        shown = ", ".join(map(_label, (fitting or places)[:_NAMES_SHOWN]))
        if fitting:
            raise BackupError(f"the backup has several such tables, {shown}: choose one with --prefix")
        raise BackupError(
            f"found no table {name!r} in the backup{f', only {shown}' if shown else ''}: check the name, and give the "
            "table's prefix with --prefix if it has one"
        )

    def _at_prefix(self, name: str, prefix: bytes) -> Footprint | None:
        try:
            table = _table_at(self._scan, Place(name, prefix, is_text=False))
        except BackupDamaged:
            # The table may have text keys, and no key in the damaged part.
            if (table := _table_at(self._scan, Place(name, prefix, is_text=True))) is None:
                raise
        return table or _table_at(self._scan, Place(name, prefix, is_text=True))

    @property
    def extras(self) -> list[Route]:
        """What is read from the backup besides the routes of `moves`."""
        return [
            Route(span) for span in (*self._sequences(), *(_point(move.saved.place.catalog_key) for move in self.moves))
        ]

    def _sequences(self) -> list[Span]:
        return sorted({span for move in self.moves for span in _spans(move.saved.sequences)})

    def names_in(self, spans: Sequence[Span]) -> list[str]:
        """Return the new names of the tables that have keys in some spans of the backup."""
        return [
            restored.place.name
            for saved, restored in self.moves
            if any(own.overlaps(span) for own in _essentials(saved) for span in spans)
        ]

    def clears(self, store: Store, *, replace: bool) -> list[Span]:
        """Return what to delete in the store first. A table that was emptied still has its notes."""
        found: list[Span] = []
        for move in self.moves:
            place = move.restored.place
            catalog = patiently(partial(store.view("txn").get, place.catalog_key))
            # The live table may have indexes that the backup has not.
            live = footprint(place, catalog if is_catalog(catalog) else None)
            for span in _spans([*move.restored.data, *live.data, *live.notes] if replace else live.notes):
                found += span.without(found)
            if place.is_text:
                _refuse_shared_indexes(store, place, [*move.restored.data, *live.data])
        return joined(found)

    def raise_sequences(self, writer: Writer) -> None:
        """Move each sequence forward that is behind the backup's, so that it repeats no id of a restored row."""

        def raise_to(pairs: list[Pair], txn: Transaction) -> None:
            present = txn.batch_get([key for key, _ in pairs])
            for key, value in pairs:
                if later_sequence(present.get(key), value) != present.get(key):
                    txn.put(key, value)

        for span in self._sequences():
            saved = self._scan(span)
            while pairs := list(islice(saved, BLOCK_PAIRS)):
                writer.transact(partial(raise_to, pairs))

    def write_catalogs(self, writer: Writer) -> list[Pair]:
        """Write the catalog rows, and return them.

        They are outside the run's spans, because a program that only looks at an empty table writes its catalog row.
        """
        wanted = {move.restored.place.catalog_key: move.restored.catalog for move in self.moves}

        def write(txn: Transaction) -> bool:
            present = txn.batch_get(list(wanted))
            for key, value in wanted.items():
                txn.delete(key) if value is None else txn.put(key, value)
            return any(value != wanted[key] for key, value in present.items())

        if writer.transact(write):
            # Programs follow the former row for a lease, and the last check must see what they write meanwhile.
            time.sleep(leases.LEASE_S)
        return [(key, value) for key, value in wanted.items() if value is not None]
